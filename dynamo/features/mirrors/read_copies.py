"""Reads the metadata and content of files on a mirror's target."""

import re
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from datetime import datetime
from email.utils import parsedate_to_datetime

import attrs

from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.encryption.service import key_kind
from dynamo.features.mirrors.rules.last_copies import TargetCopy
from dynamo.features.mirrors.rules.offers import Reply
from dynamo.features.mirrors.s3_client.labels import read_label_ids
from dynamo.features.mirrors.s3_client.remote_bucket import RemoteBucketClient, read_etag
from dynamo.features.mirrors.source_bucket import SourceBucketReader, SourceVersion
from dynamo.features.s3_client.listing import ListingEntry
from dynamo.kernel.coordinator.bodies.uploads import StreamedBody
from dynamo.kernel.model.formats.versions import NULL, is_version_id, stamp_of

PIECE_BYTES = 4 * 1024 * 1024
"""Size of each ranged GET to the target."""

_NULL_LABEL = re.compile(r"([0-9a-f]{1,16})-.*")


def copy_from_head(head: TargetResponse, sender: str) -> TargetCopy:
    """Parse a HEAD response. `sender` is the id that this source bucket writes on its copies."""
    copy = TargetCopy(read_etag(head), 0, read_time_ms(head, b"last-modified"), is_ours=False)
    return _with_label(copy, read_label_ids(head), sender)


def copy_from_listing_entry(entry: ListingEntry, label: tuple[str, str], sender: str) -> TargetCopy:
    """Parse a target listing entry. `label` holds the copy's source version and bucket ids."""
    copy = TargetCopy(entry.etag, 0, modified_ms(entry), False, NULL, entry.id, entry.is_marker)
    return _with_label(copy, label, sender)


def copy_from_reply(reply: Reply, version_id: str, target_version: str) -> TargetCopy:
    """Describe the version that a cluster has reported in its reply to an offer."""
    return TargetCopy(
        reply.etag,
        reply.stamp,
        reply.arrived_ms,
        reply.is_yours,
        version_id,
        target_version,
        reply.is_marker,
    )


def _with_label(copy: TargetCopy, label: tuple[str, str], sender: str) -> TargetCopy:
    source_id = label[0]
    is_ours = not sender or label[1] in ("", sender)
    if match := _NULL_LABEL.fullmatch(source_id):
        return copy._replace(stamp=int(match[1], 16), is_ours=is_ours)
    if is_version_id(source_id) and source_id != NULL:
        return copy._replace(stamp=stamp_of(source_id), is_ours=is_ours, id=source_id)
    return copy


def read_time_ms(response: TargetResponse, header: bytes) -> int:
    """Parse an HTTP date header to Unix milliseconds, or return 0."""
    with suppress(ValueError, OverflowError):
        value = response.headers.get(header, b"").decode("latin-1")
        return int(parsedate_to_datetime(value).timestamp() * 1000)
    return 0


def modified_ms(entry: ListingEntry) -> int:
    """Return a listing entry's LastModified in Unix milliseconds, or 0."""
    with suppress(ValueError, OverflowError):
        return round(datetime.fromisoformat(entry.modified).timestamp() * 1000)
    return 0


def read_size(head: TargetResponse) -> int:
    """Return a HEAD response's Content-Length. Raise `DeliveryFailed` if the file is missing."""
    content_length = head.headers.get(b"content-length", b"")
    if head.status != 200 or not content_length.isdigit():
        raise DeliveryFailed("The copy no longer exists, or the target did not report its size.")
    return int(content_length)


async def read_copy(
    target: RemoteBucketClient, key: str, target_version: str, head: TargetResponse
) -> AsyncGenerator[bytes]:
    """Yield the content of the copy that `head` describes. Raise `DeliveryFailed` if it changes."""
    query = {"versionId": target_version} if target_version else {}
    size = read_size(head)
    for start in range(0, size, PIECE_BYTES):
        stop = min(start + PIECE_BYTES, size)
        headers = {b"range": b"bytes=%d-%d" % (start, stop - 1)} if size > PIECE_BYTES else {}
        response = await target.request("GET", key, query, headers=headers)
        if len(response.body) != stop - start or read_etag(response) not in ("", read_etag(head)):
            raise DeliveryFailed(
                "The target copy changed while it was being read, or is truncated."
            )
        yield response.body


@attrs.define(eq=False, repr=False)
class ContentComparer:
    """Compares source and target content byte by byte."""

    source: SourceBucketReader
    target: RemoteBucketClient

    unread: int = 0
    """Number of versions skipped because they use SSE-C."""

    async def find_difference(self, original: SourceVersion, target_version: str) -> str:
        """Describe how the target's content differs from the source's, or return ""."""
        if key_kind(original.version) == "customer":
            self.unread += 1
            return ""
        loaded_original = await self.source.load_version(original)
        if (
            loaded_original.version.deleted
            or loaded_original.version.place != original.version.place
        ):
            raise DeliveryFailed("The file changed during the comparison.")
        head = await self.target.head(original.key, target_version)
        size = loaded_original.version.size
        if read_size(head) != size:
            return "The size differs."
        async with (
            aclosing(self.source.stream(loaded_original, 0, size)) as source_pieces,
            aclosing(read_copy(self.target, original.key, target_version, head)) as target_pieces,
        ):
            source_body = StreamedBody(source_pieces, size)
            async for piece in target_pieces:
                if piece != await source_body.read(len(piece)):
                    return "The content differs."
        return ""
