"""Reads the metadata and content of files on a mirror's target."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from datetime import datetime
from email.utils import parsedate_to_datetime

import attrs

from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.encryption.service import key_kind
from dynamo.features.mirrors.rules.last_copies import Copy
from dynamo.features.mirrors.s3_client.labels import label_in, sender_in
from dynamo.features.mirrors.s3_client.listing import Listed
from dynamo.features.mirrors.s3_client.remote_bucket import RemoteBucket, etag_in
from dynamo.features.mirrors.source_bucket import Original, SourceBucket
from dynamo.kernel.coordinator.bodies.uploads import StreamedBody
from dynamo.kernel.model.formats.versions import NULL, is_id, stamp_of

PIECE_BYTES = 4 * 1024 * 1024
"""Size of each ranged GET to the target."""

_NULL_LABEL = re.compile(r"([0-9a-f]{1,16})-.*")


def describe_head(head: TargetResponse, sender: str) -> Copy:
    """Parse a HEAD response. `sender` is the id that this source bucket writes on its copies."""
    copy = Copy(etag_in(head), 0, time_in(head, b"last-modified"), is_ours=False)
    return _with_label(copy, (label_in(head), sender_in(head)), sender)


def describe_listed(listed: Listed, label: tuple[str, str], sender: str) -> Copy:
    """Parse a target listing entry. `label` holds the copy's source version and bucket ids."""
    copy = Copy(listed.etag, 0, modified_ms(listed), False, NULL, listed.id, listed.is_marker)
    return _with_label(copy, label, sender)


def _with_label(copy: Copy, label: tuple[str, str], sender: str) -> Copy:
    text = label[0]
    is_ours = not sender or label[1] in ("", sender)
    if found := _NULL_LABEL.fullmatch(text):
        return copy._replace(stamp=int(found[1], 16), is_ours=is_ours)
    if is_id(text) and text != NULL:
        return copy._replace(stamp=stamp_of(text), is_ours=is_ours, id=text)
    return copy


def time_in(answer: TargetResponse, header: bytes) -> int:
    """Parse an HTTP date header to Unix milliseconds, or return 0."""
    with suppress(ValueError, OverflowError):
        text = answer.headers.get(header, b"").decode("latin-1")
        return int(parsedate_to_datetime(text).timestamp() * 1000)
    return 0


def modified_ms(listed: Listed) -> int:
    """Return a listing entry's LastModified in Unix milliseconds, or 0."""
    with suppress(ValueError, OverflowError):
        return round(datetime.fromisoformat(listed.modified).timestamp() * 1000)
    return 0


def size_in(head: TargetResponse) -> int:
    """Return a HEAD response's Content-Length. Raise `DeliveryFailed` if the file is missing."""
    text = head.headers.get(b"content-length", b"")
    if head.status != 200 or not text.isdigit():
        raise DeliveryFailed("The copy no longer exists, or the target did not report its size.")
    return int(text)


async def read_copy(
    target: RemoteBucket, key: str, target_version: str, head: TargetResponse
) -> AsyncGenerator[bytes, None]:
    """Yield the content of the copy that `head` describes. Raise `DeliveryFailed` if it changes."""
    query = {"versionId": target_version} if target_version else {}
    size = size_in(head)
    for start in range(0, size, PIECE_BYTES):
        stop = min(start + PIECE_BYTES, size)
        headers = {b"range": b"bytes=%d-%d" % (start, stop - 1)} if size > PIECE_BYTES else {}
        answer = await target.ask("GET", key, query, headers=headers)
        if len(answer.body) != stop - start or etag_in(answer) not in ("", etag_in(head)):
            raise DeliveryFailed(
                "The target copy changed while it was being read, or is truncated."
            )
        yield answer.body


@attrs.define(eq=False)
class ContentCheck:
    """Compares source and target content byte by byte."""

    source: SourceBucket
    target: RemoteBucket

    unread: int = 0
    """Number of versions skipped because they use SSE-C."""

    async def explain(self, original: Original, target_version: str) -> str:
        """Describe how the target's content differs from the source's, or return ""."""
        if key_kind(original.version) == "customer":
            self.unread += 1
            return ""
        loaded = await self.source.load(original)
        if loaded.version.deleted or loaded.version.place != original.version.place:
            raise DeliveryFailed("The file changed during the comparison.")
        head = await self.target.head(original.key, target_version)
        size = loaded.version.size
        if size_in(head) != size:
            return "The size differs."
        async with (
            aclosing(self.source.stream(loaded, 0, size)) as own,
            aclosing(read_copy(self.target, original.key, target_version, head)) as pieces,
        ):
            local = StreamedBody(own, size)
            async for piece in pieces:
                if piece != await local.read(len(piece)):
                    return "The content differs."
        return ""
