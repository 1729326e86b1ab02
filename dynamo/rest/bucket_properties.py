"""A change of a bucket's properties, and its validation. This module does no I/O."""

from collections.abc import Mapping
from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, UnsetType

from dynamo.errors import BadRequest
from dynamo.kernel.model.bucket import REPLICAS_MAX, BucketProperties
from dynamo.kernel.model.formats.versions import has_versions
from dynamo.text.values import SIZE

ReplicaCountParam = Annotated[int, msgspec.Meta(ge=1, le=REPLICAS_MAX)]
_Bytes = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1, description="a number of bytes"), SIZE]


class BucketChangeJson(msgspec.Struct, forbid_unknown_fields=True):
    """Properties of a bucket. Null means the default. A change keeps those that it omits."""

    n: ReplicaCountParam | UnsetType | None = UNSET
    """The replication factor."""

    r: ReplicaCountParam | Literal["quorum"] | UnsetType | None = UNSET
    """The read quorum: replicas that must respond to a read."""

    w: ReplicaCountParam | Literal["quorum"] | UnsetType | None = UNSET
    """The write quorum: replicas that must acknowledge a write."""

    conflicts: Literal["siblings", "latest"] | UnsetType | None = UNSET
    """Conflict resolution: keep concurrent writes as `siblings`, or last-write-wins (`latest`)."""

    quorum: Literal["sloppy", "strict"] | UnsetType | None = UNSET
    """`strict` counts only the key's owners; `sloppy` also counts fallback nodes."""

    public: Literal["read", "list"] | UnsetType | None = UNSET
    """The permission granted to anonymous clients. `list` includes `read`."""

    max_bytes: _Bytes | UnsetType | None = UNSET
    """The bucket's quota in bytes."""

    dry_run: bool = False
    """True to get the response or the refusal, but change nothing."""

    def apply_to(self, current: BucketProperties) -> BucketProperties:
        """Return the properties with these changes. Raise `BadRequest` if they conflict."""
        changes = {
            name: value
            for name, value in msgspec.structs.asdict(self).items()
            if value is not UNSET and name != "dry_run"
        }
        if has_versions(current) and self.conflicts == "siblings" != current.conflicts:
            raise BadRequest(
                "bad_properties",
                "A bucket with versioning cannot keep siblings.",
            )
        if self.conflicts is None:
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

    def list_differences(self, current: BucketProperties) -> list[str]:
        """Return the names of the properties that this would change."""
        old, new = map(msgspec.structs.asdict, (current, self.apply_to(current)))
        return [name for name in new if new[name] != old[name]]


def overlay_documents(old: BucketProperties, documents: Mapping[str, str]) -> BucketProperties:
    """Return the properties with these configuration entries, for a review before the write."""
    last_stamp = max((document.stamp for document in old.documents), default=0)
    return old.with_documents(last_stamp + 1, documents)
