"""A write of one record, after its bucket was found and its body has arrived."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from dynamo.errors import QuorumNotMet, Replaced
from dynamo.kernel.coordinator.client_disconnects import never_leaves
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.requests import Attempt, WriteResult
from dynamo.kernel.hosts import spoken_member
from dynamo.kernel.model.record import Context, Record, RecordId, Version
from dynamo.kernel.ring.preference_list import PreferenceList


class WriteOrder(msgspec.Struct, frozen=True):
    """A write or delete by a client, as `WriteCoordinator` carries it out."""

    bucket_id: bytes
    key: bytes
    draft: Version | None
    """The version to store, None for a delete."""
    context: Context | None
    """The versions that the client has seen, and that the write replaces. None means all that the
    node that gives the dot holds, and for a delete all that a read shows."""
    quorum: QuorumOptions
    attempt: Attempt | None = None
    """The client's retry key, None if the client will not send the request again."""
    client_left: Callable[[], bool] = never_leaves
    """A function that returns True once the client has gone. Its write must then not take
    effect."""
    after: int = 0
    """A stamp that the new version's stamp must exceed."""
    is_new_key: bool = False
    """True if nobody can have written this key before."""
    author: str = ""
    """The encoded author of a delete. A draft has its own."""

    @property
    def record_id(self) -> RecordId:
        return self.bucket_id, self.key

    @property
    def competes_by_stamp(self) -> bool:
        """Return True if the version needs a higher stamp than those that the owners hold."""
        return self.quorum.keeps_latest and not self.is_new_key

    @property
    def may_meet_others(self) -> bool:
        """Return True for a retry, and for a change of a stored version. Their answers depend on
        the other tries and locks that have just reached the disk."""
        is_retry = self.attempt is not None and not self.attempt.first
        return is_retry or (self.draft is not None and bool(self.draft.stamp))

    @property
    def write(self) -> bytes:
        """Return the id of the write. It is empty for a delete that the client does not repeat."""
        if self.draft is not None:
            return self.draft.write
        return b"" if self.attempt is None else self.attempt.write

    def result(self, record: Record, acks: Mapping[str, Context], node: str) -> WriteResult:
        """Return the answer for the client when the nodes in `acks` have stored `record`.

        `node` is the node that gave the version its dot. Raises `Replaced` if this write was done
        before and a newer one has replaced it.
        """
        made: Version | None = None
        if self.draft is not None:
            made = record.version_of(self.draft.write)
            # A change of notes may have been joined to another state of the same version.
            if made is None and not self.draft.stamp:
                raise Replaced
        return WriteResult(
            coordinator=node,
            clocks=dict(acks),
            replicas=tuple(acks),
            context=record.context,
            version=made,
        )


def require_reachable(preference: PreferenceList, w: int) -> None:
    """Raise `QuorumNotMet` if so many nodes are down that `w` of them cannot store a write."""
    for half in preference.by_ring:
        if len(half.targets) < min(w, len(half.owners)) and not half.more_fallbacks:
            raise QuorumNotMet("write", 0, w, f"down: {', '.join(map(spoken_member, half.missed))}")
