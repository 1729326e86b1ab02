"""Confirms which files of a listing have lost their content.

A node only knows that some version of a file was lost a while ago. The file may have been repaired
or uploaded again since, so its current content is located anew. Without suspects, this is free.
"""

from collections.abc import Sequence
from contextlib import suppress

from dynamo.errors import DynamoError
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.model.formats.versions import record_key
from dynamo.kernel.wire.redundancy_messages import FileRef
from dynamo.runtime.outcomes import gather_in_batches


async def find_lost(
    coordinator: Coordinator, bucket_name: str, suspects: Sequence[str], options: RequestOptions
) -> set[str]:
    """Return those of `Page.suspects` whose listed version is proven to be lost."""
    if not suspects or coordinator.locator is None:
        return set()
    names: dict[FileRef, str] = {}

    async def identify(name: str) -> None:
        if (file := await _find_content(coordinator, bucket_name, name, options)) is not None:
            names[file] = name

    with suppress(DynamoError):  # The listing itself has succeeded.
        await gather_in_batches(map(identify, suspects))
    return {names[file] for file in await coordinator.locator.select_lost(list(names))}


async def is_lost(
    coordinator: Coordinator, bucket_name: str, name: str, options: RequestOptions
) -> bool:
    """Like `find_lost` for one suspect, but raise the errors of its read."""
    if coordinator.locator is None:
        return False
    file = await _find_content(coordinator, bucket_name, name, options)
    return file is not None and bool(await coordinator.locator.select_lost([file]))


async def _find_content(
    coordinator: Coordinator, bucket_name: str, name: str, options: RequestOptions
) -> FileRef | None:
    """Return the content of a file's current version, or None if it has no chunks."""
    result = await coordinator.get(bucket_name, name, options=options)
    newest = next(iter(result.record.siblings()), None)
    if newest is None or not newest.chunks:
        return None
    key = record_key(name, result.version_id) if result.version_id else name
    return FileRef(result.bucket.bucket_id, key.encode(), content_id(newest.chunks))
