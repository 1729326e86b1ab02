"""Lists, joins and deletes the parts of multipart uploads, also for lifecycle rules and imports."""

import re
from collections.abc import Awaitable, Container, Mapping

import attrs
from blake3 import blake3

from dynamo.api.limits import PARTS_MAX
from dynamo.features.old_formats.part_lists import find_part_list
from dynamo.features.s3.multipart.errors import NoSuchUpload
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES, StoredBody
from dynamo.kernel.coordinator.client_disconnects import run_shielded
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, Attempt, ListEntry, Page
from dynamo.kernel.model.formats.upload_names import (
    make_joined_write_id,
    marker_key,
    parse_marker_key,
    part_key,
    parts_prefix,
)
from dynamo.kernel.model.record import Version
from dynamo.runtime.outcomes import gather_in_batches, gather_results

_PAGE_MAX = 1000

DELETES_MAX = 64
DELETED_BYTES_MAX = 4 << 30
"""The number and size of the parts that are deleted at once. Their chunks share a commit."""


_UPLOAD_ID = re.compile("[^\0/]{1,256}")


@attrs.frozen
class UploadName:
    """The upload that a client names, which may not exist."""

    bucket: str
    key: str
    id: str

    def require_valid(self) -> None:
        """Raise `NoSuchUpload` for an id that could select other internal records."""
        if _UPLOAD_ID.fullmatch(self.id) is None:
            raise NoSuchUpload

    def part_key(self, number: int) -> str:
        """Return the key under which a part is stored."""
        return part_key(self.key, self.id, number)


def list_records(
    coordinator: Coordinator, bucket: str, prefix: str, limit: int, start_after: str = ""
) -> Awaitable[Page]:
    """List one page of the hidden records of uploads."""
    return coordinator.list(
        bucket, prefix=prefix, delimiter="", start_after=start_after, limit=limit, options=STRICT
    )


async def find_parts(
    coordinator: Coordinator, name: UploadName, after: int = 0, limit: int = PARTS_MAX
) -> list[ListEntry]:
    """Return up to `limit` parts with a number above `after`."""
    parts: list[ListEntry] = []
    prefix = parts_prefix(name.key, name.id)
    start_after = f"{prefix}{after:05d}" if after else ""
    while len(parts) < limit:
        page_size = min(limit - len(parts), _PAGE_MAX)
        page = await list_records(coordinator, name.bucket, prefix, page_size, start_after)
        parts += page.objects
        if page.next is None:
            break
        start_after = page.next
    return parts


def part_number(part: ListEntry) -> int:
    return int(part.key[-5:])


async def find_upload_ids(coordinator: Coordinator, bucket: str, key: str, limit: int) -> list[str]:
    """Return the ids of up to `limit` unfinished uploads of one object."""
    page = await list_records(coordinator, bucket, marker_key(key, ""), limit)
    return [parse_marker_key(entry.key)[1] for entry in page.objects]


def join_chunks(parts: list[Version], part_list: bytes, holders: tuple[str, ...]) -> StoredBody:
    """Concatenate the parts' chunk lists, followed by the chunk of `part_list` if there is one."""
    nonempty_parts = [part for part in parts if part.size]
    sizes = [stop - start for part in nonempty_parts for _, start, stop in part.spans(0, part.size)]
    chunk_size = max([CHUNK_BYTES, *(part.chunk_size for part in nonempty_parts)])
    is_uniform = all(size == chunk_size for size in sizes[:-1])
    chunks = [digest for part in parts for digest in part.chunks]
    if part_list:
        chunks.append(blake3(part_list).digest())
        sizes.append(len(part_list))
    return StoredBody(
        size=sum(part.size for part in parts),
        etag="",
        chunk_size=chunk_size,
        chunks=tuple(chunks),
        sizes=() if is_uniform else tuple(sizes),
        holders=holders,
        held_as="parts",
        last_chunk=part_list,
    )


async def remove_upload(coordinator: Coordinator, bucket: str, key: str, upload_id: str) -> None:
    """Delete an upload, even if the client disconnects."""
    name = UploadName(bucket, key, upload_id)

    async def delete_records() -> None:
        await delete_parts_and_marker(coordinator, name)
        await delete_parts(coordinator, name)

    await run_shielded(delete_records())


async def delete_parts_and_marker(
    coordinator: Coordinator,
    name: UploadName,
    part_keys: Mapping[str, int] | None = None,
    joined_keys: Container[str] = (),
) -> None:
    """Delete an upload's parts and then its marker, so that an interrupted call can be repeated.

    Call `delete_parts` afterwards for parts that arrived in between. Later ones are deleted by
    their own requests.
    """
    await delete_parts(coordinator, name, part_keys, joined_keys)
    await coordinator.delete(name.bucket, marker_key(name.key, name.id), options=STRICT)


async def delete_parts(
    coordinator: Coordinator,
    name: UploadName,
    part_keys: Mapping[str, int] | None = None,
    joined_keys: Container[str] = (),
) -> None:
    """Delete an upload's parts. `part_keys` is a recent result of `find_part_keys`.

    `joined_keys` are the parts of the completed object. A replica that lacks it keeps their chunks
    (`dynamo.kernel.storage.records.retained_parts`).
    """
    keys = await find_part_keys(coordinator, name) if part_keys is None else part_keys

    async def delete(key: str) -> None:
        attempt = None
        if key in joined_keys:
            attempt = Attempt(make_joined_write_id(coordinator.replicas.stamp()), first=True)
        await coordinator.delete(name.bucket, key, options=STRICT, attempt=attempt)

    batch_size = DELETED_BYTES_MAX // max([1, *keys.values()])
    await gather_in_batches(map(delete, keys), max(1, min(batch_size, DELETES_MAX)))


async def find_part_keys(coordinator: Coordinator, name: UploadName) -> dict[str, int]:
    """Return the sizes of an upload's parts by key, with any stored part list."""

    async def list_part_keys() -> dict[str, int]:
        return {part.key: part.size for part in await find_parts(coordinator, name)}

    part_sizes, list_size = await gather_results(
        [list_part_keys(), find_part_list(coordinator, name.bucket, name.key, name.id)]
    )
    return part_sizes | list_size
