"""A change of a bucket's properties, and its validation. This module does no I/O."""

from collections.abc import Mapping

import msgspec
from msgspec import UNSET

from dynamo.api.buckets import BucketChangeJson
from dynamo.errors import BadRequest
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import has_versions


def apply_change(change: BucketChangeJson, current: BucketProperties) -> BucketProperties:
    """Return the properties with these changes. Raise `BadRequest` if they conflict."""
    changes = {
        name: value
        for name, value in msgspec.structs.asdict(change).items()
        if value is not UNSET and name != "dry_run"
    }
    if has_versions(current) and change.conflicts == "siblings" != current.conflicts:
        raise BadRequest("bad_properties", "A bucket with versioning cannot keep siblings.")
    if change.conflicts is None:
        changes["conflicts"] = "latest" if has_versions(current) else "siblings"
    updated = msgspec.structs.replace(current, **changes)
    for name, size in (("r", updated.r), ("w", updated.w)):
        if isinstance(size, int) and updated.n is not None and size > updated.n:
            raise BadRequest(
                "bad_properties",
                f"The bucket would have {name} = {size} and n = {updated.n}, but {name} cannot "
                "be more than n. Set both in one request.",
            )
    return updated


def list_differences(change: BucketChangeJson, current: BucketProperties) -> list[str]:
    """Return the names of the properties that this would change."""
    old, new = map(msgspec.structs.asdict, (current, apply_change(change, current)))
    return [name for name in new if new[name] != old[name]]


def overlay_documents(old: BucketProperties, documents: Mapping[str, str]) -> BucketProperties:
    """Return the properties with these configuration entries, for a review before the write."""
    last_stamp = max((document.stamp for document in old.documents), default=0)
    return old.with_documents(last_stamp + 1, documents)
