"""A bucket in another S3 store: signed requests at a limited pace, and what their answers mean."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import AsyncGenerator, Callable, Container, Mapping
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from html import unescape
from typing import NamedTuple
from urllib.parse import quote, unquote_plus, urlencode
from xml.etree.ElementTree import Element

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.coordinator.bodies.unfinished_uploads import PARTS_MAX
from dynamo.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.core.access.signature_v4 import (
    ALGORITHM,
    ClientSignature,
    RequestLine,
    sign,
    signing_key,
)
from dynamo.core.delivery.mirrors import Remote
from dynamo.delivery.exchange import TargetAnswer
from dynamo.delivery.outbound import TargetClient
from dynamo.delivery.targets import DeliveryFailed
from dynamo.wire.xml_tree import read_tree

HELD_BYTES_MAX = 8 * 1024 * 1024
"""Size of the largest body that waits in memory. A larger one is read twice."""

ANSWER_BYTES_MAX = 4 * 1024 * 1024
PAGE = 250
"""Entries on one page of a listing."""

_SLICES_PER_S = 10
_SHOWN_CHARS_MAX = 300
_OF_ALL_FILES = frozenset(
    (
        *("NoSuchBucket", "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken"),
        *("RequestTimeTooSkewed", "AuthorizationHeaderMalformed", "QuotaExceeded"),
    )
)
"""The codes of errors that any other file would get too."""

Headers = Mapping[bytes, bytes]
Pieces = Callable[[], AsyncGenerator[bytes, None]]


class Payload(NamedTuple):
    """The body of a request, with the digests by which the other store checks it."""

    size: int
    md5: bytes
    sha256: bytes
    data: bytes | Pieces


def make_payload(data: bytes) -> Payload:
    """Return the payload of some bytes."""
    md5 = hashlib.md5(data, usedforsecurity=False).digest()
    return Payload(len(data), md5, hashlib.sha256(data).digest(), data)


async def read_payload(pieces: Pieces, size: int) -> Payload:
    """Return the payload of the `size` bytes that `pieces()` yields."""
    md5, sha256, held = hashlib.md5(usedforsecurity=False), hashlib.sha256(), []
    async with aclosing(pieces()) as stream:
        async for piece in stream:
            md5.update(piece)
            sha256.update(piece)
            if size <= HELD_BYTES_MAX:
                held.append(piece)
    data = b"".join(held) if size <= HELD_BYTES_MAX else pieces
    return Payload(size, md5.digest(), sha256.digest(), data)


def piece_bytes(size: int) -> int:
    """Return the size of the pieces in which a content is uploaded. They are whole chunks."""
    return max(HELD_BYTES_MAX, -(-size // (PARTS_MAX * CHUNK_BYTES)) * CHUNK_BYTES)


NOTHING = make_payload(b"")


class Listed(NamedTuple):
    """A file, a version or a delete marker in a listing."""

    key: str
    id: str
    is_marker: bool
    is_latest: bool
    modified: str
    etag: str = ""
    size: int = 0


class StoreRefused(DeliveryFailed):
    """An answer with the status of an error."""

    def __init__(self, answer: TargetAnswer) -> None:
        self.status = answer.status
        self.store_code, said = (_find(answer.body, name) for name in (b"Code", b"Message"))
        text = f"The other store has answered {answer.status} {self.store_code}".strip()
        text += f": {said.rstrip('.')}." if said else "."
        if region := answer.headers.get(b"x-amz-bucket-region", b"").decode("latin-1"):
            text += f" The region of its bucket is {region[:40]!r}."
        is_busy = answer.status in (429, 502, 503, 504, 507) or 300 <= answer.status < 400
        super().__init__(text, is_down=is_busy or self.store_code in _OF_ALL_FILES)


@attrs.define(eq=False)
class RemoteBucket:
    """The bucket `name` at a remote."""

    client: TargetClient
    remote: Remote
    find_secret: Callable[[Remote], str]
    name: str
    clock: IReactorTime
    wall_ms: Callable[[], int]
    _free_at: float = 0.0
    """The time from which on the limit of the bandwidth allows more bytes."""

    async def ask(
        self,
        method: str,
        key: str = "",
        query: Mapping[str, str] = {},
        *,
        headers: Mapping[bytes, bytes] = {},
        body: Payload = NOTHING,
        accept: Container[int] = (),
    ) -> TargetAnswer:
        """Return the answer to a request about the file `key`, or about the bucket.

        Raise `StoreRefused` for an error whose status is not in `accept`, else `DeliveryFailed`.
        """
        path = quote(f"/{self.name}/{key}" if key else f"/{self.name}").encode()
        asked = urlencode(query, quote_via=quote).encode()
        fields = {**headers, b"x-amz-content-sha256": body.sha256.hex().encode()}
        if body.size:
            fields[b"content-md5"] = base64.b64encode(body.md5)
        if self.remote.key_id:
            fields = self._signed(RequestLine(method.encode(), path, asked, fields))
        pieces, is_quick = self._paced(body), not (self.remote.bytes_per_s and body.size)
        try:
            answer = await self.client.request(
                method.encode(),
                path + b"?" + asked if asked else path,
                fields,
                body.data if is_quick and isinstance(body.data, bytes) else pieces,
                length=body.size,
                answer_bytes_max=ANSWER_BYTES_MAX,
            )
        finally:
            with suppress(RuntimeError):  # The connection still reads it, and will end it.
                await pieces.aclose()
        if answer.status >= 300 and answer.status not in accept:
            raise StoreRefused(answer)
        if answer.is_cut:
            raise DeliveryFailed("The answer of the other store is too long, or has broken off.")
        return answer

    def _signed(self, line: RequestLine) -> dict[bytes, bytes]:
        """Return the headers of a request with its signature."""
        now = datetime.fromtimestamp(self.wall_ms() / 1000, UTC)
        time = now.strftime("%Y%m%dT%H%M%SZ").encode()
        scope = b"%b/%b/s3/aws4_request" % (time[:8], self.remote.region.encode())
        fields = {**line.fields, b"x-amz-date": time}
        covered = {**fields, b"host": self.client.url.authority.encode()}
        names, key_id = tuple(sorted(covered)), self.remote.key_id
        draft = ClientSignature(key_id, time, scope, names, b"", fields[b"x-amz-content-sha256"])
        text = draft.describe(RequestLine(line.method, line.path, line.query, covered))
        value = sign(signing_key(self.find_secret(self.remote), scope), text["StringToSign"])
        said = (ALGORITHM, key_id.encode(), scope, b";".join(names), value)
        fields[b"authorization"] = b"%b Credential=%b/%b, SignedHeaders=%b, Signature=%b" % said
        return fields

    async def _paced(self, body: Payload) -> AsyncGenerator[bytes, None]:
        """Yield a body no faster than all requests together may send."""
        rate = self.remote.bytes_per_s
        pieces = _once(body.data) if isinstance(body.data, bytes) else body.data()
        async with aclosing(pieces):
            async for piece in pieces:
                step = rate // _SLICES_PER_S or body.size or 1
                for at in range(0, len(piece), step):
                    some, now = piece[at : at + step], self.clock.seconds()
                    if rate:
                        # The time that was just spent on reading the file counts.
                        earliest = max(self._free_at, now - 1 / _SLICES_PER_S)
                        self._free_at = earliest + len(some) / rate
                    if self._free_at > now:
                        await deferLater(self.clock, self._free_at - now)  # type: ignore[arg-type]
                    yield some

    async def head(self, key: str, version_id: str = "") -> TargetAnswer:
        """Return the headers of a file or of a version. The status is 404 if it is missing."""
        query = {"versionId": version_id} if version_id else {}
        return await self.ask("HEAD", key, query, accept=(404,))

    async def put_part(self, key: str, upload_id: str, number: int, body: Payload) -> TargetAnswer:
        """Store a part of an upload."""
        query = {"partNumber": str(number), "uploadId": upload_id}
        return await self.ask("PUT", key, query, body=body)

    async def list_page(
        self, prefix: str, after: tuple[str, str], *, with_versions: bool
    ) -> tuple[list[Listed], bool]:
        """Return the entries behind a key and the id of a version, and True if more follow."""
        query = {"prefix": prefix, "max-keys": str(PAGE), "encoding-type": "url"}
        if with_versions:
            marks = {"key-marker": after[0], "version-id-marker": after[1]}
            query |= {"versions": "", **{name: text for name, text in marks.items() if text}}
        else:
            query |= {"list-type": "2", **({"start-after": after[0]} if after[0] else {})}
        root = xml_in(await self.ask("GET", query=query))
        decode = unquote_plus if root.findtext("EncodingType") == "url" else str
        found = [
            Listed(
                decode(each.findtext("Key", "")),
                each.findtext("VersionId", ""),
                each.tag == "DeleteMarker",
                each.findtext("IsLatest") == "true",
                each.findtext("LastModified", ""),
                each.findtext("ETag", "").strip('"'),
                int(size) if (size := each.findtext("Size", "")).isdecimal() else 0,
            )
            for each in root
            if each.tag in ("Contents", "Version", "DeleteMarker")
        ]
        return found, bool(found) and root.findtext("IsTruncated") == "true"


def etag_in(answer: TargetAnswer) -> str:
    """Return the ETag in the headers of an answer, without quotes."""
    return answer.headers.get(b"etag", b"").decode("latin-1").strip('"')


def xml_in(answer: TargetAnswer) -> Element:
    """Return the root element of an answer. S3 may report an error so even with status 200."""
    try:
        root = read_tree(answer.body.lstrip())
    except ValueError:
        why = "The answer is not that of an S3 store. Check the port in the URL."
        raise DeliveryFailed(why, is_down=True) from None
    if root.tag == "Error":
        raise StoreRefused(answer)
    return root


async def _once(data: bytes) -> AsyncGenerator[bytes, None]:
    yield data


def _find(body: bytes, name: bytes) -> str:
    """Return the text of an element in an error, as far as people can read it."""
    found = re.search(rb"<%b>([^<]{0,%d})" % (name, _SHOWN_CHARS_MAX), body)
    text = unescape(found[1].decode("utf-8", "replace")) if found else ""
    return "".join(sign if sign.isprintable() else " " for sign in text)
