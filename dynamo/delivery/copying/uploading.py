"""Stores one version in any S3 store, with the requests that all S3 clients send."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from html import escape
from itertools import accumulate, pairwise
from urllib.parse import quote, urlencode

import attrs

from dynamo.coordinator.secrets.encryption import key_kind
from dynamo.core.retention.tags import tags_of
from dynamo.core.versions.parts import PARTS_META
from dynamo.delivery.copying.labels import LABEL, META, headers_of, label_of
from dynamo.delivery.copying.originals import Original, Originals
from dynamo.delivery.copying.probing import ENCRYPTION, StoreProber
from dynamo.delivery.copying.remote_bucket import (
    HELD_BYTES_MAX,
    Headers,
    Payload,
    RemoteBucket,
    StoreRefused,
    etag_in,
    make_payload,
    piece_bytes,
    read_payload,
    xml_in,
)
from dynamo.delivery.exchange import TargetAnswer
from dynamo.delivery.targets import DeliveryFailed

__all__ = ["LABEL", "META", "Uploader", "headers_of", "label_of"]

PUT_BYTES_MAX = 5 * 1024**3
"""Size of the largest body that AWS takes in one request."""

UNFINISHED_MAX = 100
"""Interrupted uploads that a mirror remembers, so that it can go on with them."""

_MD5 = re.compile("[0-9a-f]{32}")
_TAGS = b"x-amz-tagging"
_SPARE = (b"x-amz-bucket-object-lock-enabled", _TAGS, b"if-match", b"if-none-match")
"""The headers that a mirror can do without, the least needed last."""


@attrs.define
class _Unfinished:
    """An upload in parts."""

    label: str
    id: str
    etags: list[str] = attrs.field(factory=list)


@attrs.define(eq=False)
class Uploader:
    """Sends versions to one bucket, and learns what its store cannot do."""

    target: RemoteBucket
    prober: StoreProber = attrs.Factory(lambda self: StoreProber(self.target), takes_self=True)
    lacks: set[bytes] = attrs.field(factory=set)
    """The names of the headers that the store has refused as not implemented."""

    has_other_etags: bool = False
    """True if the store's ETags are no MD5, as under SSE-KMS."""

    _unfinished: dict[str, _Unfinished] = attrs.field(factory=dict)

    async def put(
        self, originals: Originals, original: Original, condition: Headers, *, is_labelled: bool
    ) -> TargetAnswer:
        """Store a version that was loaded, if the condition holds or the store knows none."""
        version, key = original.version, original.key
        headers = headers_of(version)
        has_md5 = bool(_MD5.fullmatch(version.etag)) and version.size <= PUT_BYTES_MAX
        if is_labelled or self.has_other_etags or not (has_md5 and _are_simple(headers)):
            headers[LABEL] = label_of(original).encode()
        if tags := tags_of(version):
            headers[_TAGS] = urlencode(tags, quote_via=quote).encode()
        if key_kind(version):
            await self.prober.require_encryption(key)
            headers[ENCRYPTION] = b"AES256"
        if PARTS_META in version.meta or (version.size > HELD_BYTES_MAX and not has_md5):
            return await self._put_in_parts(originals, original, headers, condition)
        body = await _read(originals, original, 0, version.size)
        ask = partial(self.target.ask, "PUT", key, body=body)
        answer = await self.as_far_as_known(ask, {**headers, **condition})
        if not _has_arrived(answer, body):
            self.has_other_etags = True
            if LABEL not in headers:
                return await self.put(originals, original, {}, is_labelled=True)
        return answer

    async def _put_in_parts(
        self, originals: Originals, original: Original, headers: Headers, condition: Headers
    ) -> TargetAnswer:
        """Store a version in the parts in which it came, so that it keeps its ETag."""
        key, size = original.key, original.version.size
        assert original.found is not None
        parts = await originals.coordinator.parts(original.found, original.version)
        ends = [*accumulate(part.size for part in parts)]
        spans = list(pairwise([0, *ends] if ends else [*range(0, size, piece_bytes(size)), size]))
        upload = await self._begin(key, label_of(original), headers)
        query = {"uploadId": upload.id}
        try:
            for start, stop in spans[len(upload.etags) :]:
                body = await _read(originals, original, start, stop)
                answer = await self.target.put_part(key, upload.id, len(upload.etags) + 1, body)
                _has_arrived(answer, body)
                upload.etags.append(etag_in(answer))
            listed = "".join(
                f'<Part><PartNumber>{n}</PartNumber><ETag>"{escape(etag)}"</ETag></Part>'
                for n, etag in enumerate(upload.etags, 1)
            )
            text = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>"
            ask = partial(self.target.ask, "POST", key, query, body=make_payload(text.encode()))
            answer = await self.as_far_as_known(ask, condition)
            xml_in(answer)
        except StoreRefused as error:
            if error.status < 500 and not error.is_down:
                await self.give_up(key)
            raise
        self._unfinished.pop(key, None)
        return answer

    async def _begin(self, key: str, label: str, headers: Headers) -> _Unfinished:
        """Return the upload of a version, which an earlier try may have begun."""
        upload = self._unfinished.get(key)
        if upload is not None and upload.label == label:
            return upload
        await self.give_up(key)
        if len(self._unfinished) >= UNFINISHED_MAX:
            await self.give_up(next(iter(self._unfinished)))
        ask = partial(self.target.ask, "POST", key, {"uploads": ""})
        upload_id = xml_in(await self.as_far_as_known(ask, headers)).findtext("UploadId", "")
        upload = self._unfinished[key] = _Unfinished(label, upload_id)
        return upload

    async def give_up(self, key: str) -> None:
        """Abort the interrupted upload of a file, if there is one."""
        upload = self._unfinished.pop(key, None)
        if upload is not None:
            with suppress(DeliveryFailed):
                await self.target.ask("DELETE", key, {"uploadId": upload.id})

    async def read_tags(self, key: str, query: Mapping[str, str]) -> dict[str, str] | None:
        """Return the tags of a copy, or None if the store tells none. `query` names a version."""
        query = {**query, "tagging": ""}
        answer = await self.target.ask("GET", key, query, accept=(403, 404, 405, 501))
        if answer.status != 200:
            return None
        listed = xml_in(answer).iter("Tag")
        return {tag.findtext("Key", ""): tag.findtext("Value", "") for tag in listed}

    async def write_tags(self, key: str, query: Mapping[str, str], tags: Mapping[str, str]) -> None:
        """Replace the tags of a copy. `query` names a version."""
        query = {**query, "tagging": ""}
        pairs = "".join(
            f"<Tag><Key>{escape(name)}</Key><Value>{escape(value)}</Value></Tag>"
            for name, value in tags.items()
        )
        if not tags:
            await self.target.ask("DELETE", key, query)
            return
        body = make_payload(f"<Tagging><TagSet>{pairs}</TagSet></Tagging>".encode())
        await self.target.ask("PUT", key, query, body=body)

    async def as_far_as_known(
        self, ask: Callable[..., Awaitable[TargetAnswer]], headers: Headers
    ) -> TargetAnswer:
        """Send a request, and again without its condition or its tags if the store lacks them."""
        sent = {name: value for name, value in headers.items() if name not in self.lacks}
        spare = [name for name in _SPARE if name in sent]
        while True:
            try:
                answer = await ask(headers=sent)
            except StoreRefused as error:
                if error.status != 501 or not spare:
                    raise
                del sent[spare.pop()]
            else:
                self.lacks |= headers.keys() - sent.keys()
                return answer


def _are_simple(headers: Headers) -> bool:
    """Return True if any store gives these headers back as they are."""
    return all(re.fullmatch(rb"[!-~]+( [!-~]+)*", value) for value in headers.values())


def _has_arrived(answer: TargetAnswer, body: Payload) -> bool:
    """Return True if the ETag proves that a body has arrived whole, False if it proves nothing.

    Raise `DeliveryFailed` if it proves the opposite. Most stores check the digests themselves.
    """
    etag = etag_in(answer).lower()
    if etag != body.md5.hex() and _MD5.fullmatch(etag) and ENCRYPTION not in answer.headers:
        raise DeliveryFailed("The other store has received other bytes than those that were sent.")
    return etag == body.md5.hex()


async def _read(originals: Originals, original: Original, start: int, stop: int) -> Payload:
    return await read_payload(partial(originals.stream, original, start, stop), stop - start)
