"""Hides one version behind a delete marker that no later write can end up behind."""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from dynamo.features.conditional_writes.rules.proposals import position_after
from dynamo.features.versioning.rules.file_versions import (
    FileVersion,
    make_delete_marker,
    version_id_after,
)
from dynamo.features.versioning.rules.history import with_history
from dynamo.features.versioning.version_changes import make_empty_read, replace_version
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.dates import latest_dating, with_current_date
from dynamo.kernel.model.formats.authors import with_author
from dynamo.kernel.model.formats.versions import NULL


async def add_marker_after(
    coordinator: Coordinator,
    bucket: Bucket,
    file: FileVersion,
    *,
    replaces_null: bool,
    author: str,
    meta: Mapping[str, str],
    client_left: Callable[[], bool],
    write_id: bytes = b"",
) -> bool:
    """Add a delete marker directly after a version, which needs no consensus.

    With `replaces_null`, the marker becomes the null version, as under suspended versioning.
    Return False if that has been overwritten meanwhile.
    """
    stamp = max(file.stamp, file.version.stamp) + 1
    # The marker must not hide a conditional write that directly follows the version.
    marker_id = version_id_after(file)
    draft = with_history(make_delete_marker(write_id or marker_id.encode()), file)
    draft = with_author(draft, author)
    draft = replace(draft, meta={**draft.meta, **meta})
    if replaces_null:
        read_result = await coordinator.get(bucket.name, file.key, options=STRICT, version_id=NULL)
        if any(version.stamp >= stamp for version in read_result.record.versions):
            return False
        position = position_after(read_result.record, file)
        draft = replace(draft, stamp=stamp, follows=position)
        draft = with_current_date(draft, coordinator.wall_ms(), latest_dating([file.version]))
    else:
        read_result = make_empty_read(coordinator, bucket, file.key, marker_id)
    await replace_version(coordinator, read_result, draft, options=STRICT, client_left=client_left)
    return True
