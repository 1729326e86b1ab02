"""The parameters of a record write, once its bucket is resolved and its body received."""

from collections.abc import Callable, Mapping

import msgspec

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.bodies.chunk_fan_out import ChunkFanOut
from dynamo.kernel.coordinator.default_lock import DefaultLock
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.requests import (
    Attempt,
    WriteResult,
    never_disconnects,
    reject_replaced_retry,
)
from dynamo.kernel.hosts import format_member
from dynamo.kernel.model.dates import NEW_FILE, Dating
from dynamo.kernel.model.record import Context, Record, RecordId, Version
from dynamo.kernel.ring.preference_list import PreferenceList


class WriteRequest(msgspec.Struct, frozen=True):
    """A write or delete for `WriteCoordinator` to execute."""

    bucket_id: bytes
    key: bytes
    draft: Version | None
    """The version to store, None for a delete."""
    context: Context | None
    """The causal context to supersede. None means all versions on the node that issues the dot, or
    for a delete, all that a quorum read returns."""
    quorum: QuorumOptions
    attempt: Attempt | None = None
    """The client's idempotency key, if it sent one."""
    client_left: Callable[[], bool] = never_disconnects
    """Returns True once the client has disconnected, in which case the write must be abandoned."""
    after: int = 0
    """A timestamp that the new version's timestamp must exceed."""
    replaced: Dating = NEW_FILE
    """The date of the file's current version, if that is stored under another key."""
    is_new_key: bool = False
    """True if the key cannot have been written before, so its timestamps need not be read."""
    author: str = ""
    """The encoded author of a delete. For a write, the author is in `draft`."""
    transfer: ChunkFanOut | None = None
    """The replication of the draft's chunks, which must complete before the version is created."""
    default_lock: DefaultLock | None = None

    @property
    def record_id(self) -> RecordId:
        return self.bucket_id, self.key

    @property
    def may_be_retry(self) -> bool:
        """True if the write has an idempotency key, and is not known to be the first attempt."""
        return self.attempt is not None and not self.attempt.first

    @property
    def needs_context_read(self) -> bool:
        """True for a delete that must first find the siblings to remove."""
        return self.draft is None and self.context is None and not self.quorum.keeps_latest

    @property
    def needs_timestamp_read(self) -> bool:
        """True if the write needs a timestamp above those that the owners hold
        (last-write-wins)."""
        return self.quorum.keeps_latest and not self.is_new_key

    @property
    def depends_on_local_commit(self) -> bool:
        """True for retries and metadata updates. They must commit locally first, to see any
        concurrent attempt or object lock."""
        return self.may_be_retry or (self.draft is not None and bool(self.draft.stamp))

    @property
    def write_id(self) -> bytes:
        """The write id. Empty for a delete without an idempotency key."""
        if self.draft is not None:
            return self.draft.write
        return b"" if self.attempt is None else self.attempt.write

    def make_result(self, record: Record, acks: Mapping[str, Context], node: str) -> WriteResult:
        """Build the result of a write that the nodes in `acks` stored. `node` issued its dot.

        Raises `ResultReplaced` if this is a retry of a write that has since been superseded.
        """
        version: Version | None = None
        if self.draft is not None:
            version = record.version_of(self.draft.write)
            # A metadata update may have merged into another revision of the same version.
            if version is None and not self.draft.stamp:
                reject_replaced_retry(self.attempt)
                # The record has forgotten the version's dot. Counter 0 matches no version.
                version = self.draft.with_dot(
                    node, 0, record.replaced.get(self.write_id, 0)
                ).strip()
        return WriteResult(
            coordinator=node,
            clocks=dict(acks),
            replicas=tuple(acks),
            context=record.context,
            version=version,
        )


def require_reachable(preference: PreferenceList, w: int) -> None:
    """Raise `QuorumNotMet` if too few nodes are up to reach the write quorum `w`."""
    for ring_preference in preference.by_ring:
        if ring_preference.count_tolerable_failures(w) < 0:
            raise QuorumNotMet(
                "write",
                0,
                w,
                f"down: {', '.join(map(format_member, ring_preference.uncovered_owners))}",
            )
