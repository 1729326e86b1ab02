"""Checks at startup whether this node's disk was rolled back, for example to a snapshot.

Peers report the highest commit that they saw from this node
(`dynamo.kernel.wire.commit_watermarks`). If the disk is behind, or was replaced in between, the
node no longer knows which dots it issued. It starts a new actor epoch and recovers the lost data
from other replicas. It does the same after a copy of its directory has run beside it, which may
have issued dots and acknowledged writes.

If a live member, or the seeds of a single-member ring, do not respond, the node starts a new epoch
as a precaution but defers recovery. Reads then also wait for that member, until it responds or is
declared dead.
"""

from collections.abc import Iterable, Sequence
from random import Random

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from dynamo.kernel.gossip.udp import GossipProtocol
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.wire.commit_watermarks import (
    MessageOrigin,
    earlier_process_watermarks,
    find_lost_state,
    was_rolled_back,
)
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import RetryFailureLogger, make_logger

RETRY_S = 1.0
"""Seconds until a failed write of the new actor epoch is tried again."""

ROLLED_BACK = (
    "The data directory of {name} was reset to an earlier state: it is at commit {commit}, and "
    "other members have seen a later state."
)
COPIED = "Another process has run as {name} since this one started."
UNKNOWN = (
    "A live member or a seed does not answer, so {name} cannot tell whether its data directory, "
    "now at commit {commit}, was reset to an earlier state."
)
NEW_EPOCH = "From now on {name} marks its writes with a new actor epoch"
NEW_EPOCH_AND_RECOVERY = f"{NEW_EPOCH}, and it copies what it lacks from the other members."
NOT_STORED = "The new actor epoch cannot be stored. This node tries again: {why}"

log = make_logger()


@attrs.define(eq=False, repr=False)
class RollbackDetector:
    """The disk rollback check for one process start."""

    _initial_origin: MessageOrigin
    """The disk's commit number and incarnation at startup."""
    _identity: NodeIdentity
    _gossip: GossipProtocol
    _rng: Random
    _fault: RetryFailureLogger = attrs.field(factory=lambda: RetryFailureLogger(log, NOT_STORED))
    is_renewing: bool = False
    """True while a new actor epoch is being stored."""
    has_renewed_epoch: bool = False
    """True if the node has started a new actor epoch after a confirmed or suspected rollback."""
    is_confirmed: bool = False
    """True if a rollback or a copy was confirmed and a new actor epoch is stored."""
    is_reset: bool = False
    """True if the later state preceded this process, so that this directory is the outdated one."""

    def renew_epoch_if_reset(
        self, hellos: Sequence[NodeInfo], *, has_silent_peer: bool = False
    ) -> Deferred[None] | None:
        """Start a new actor epoch if a rollback is confirmed or cannot be ruled out.

        `has_silent_peer` means that a live member has not responded. Return a Deferred that fires
        when the epoch is stored, or None if none is needed.
        """
        if self.is_renewing or self.is_confirmed:
            return None
        initial_origin = self._initial_origin
        histories = [hello.seen.get(initial_origin.name, ()) for hello in hellos]
        earlier_origins = [origin for hello in hellos for origin in self._list_earlier(hello)]
        is_confirmed = any(was_rolled_back(initial_origin, history) for history in histories)
        self.is_reset = was_rolled_back(initial_origin, earlier_origins)
        if lost_state := find_lost_state(initial_origin, earlier_origins):
            self._identity.lost = (lost_state.boot, lost_state.commit)
        # The precaution is taken at most once.
        if not is_confirmed and (self.has_renewed_epoch or not has_silent_peer):
            return None
        cause = ROLLED_BACK if self.is_reset else COPIED
        message = f"{cause} {NEW_EPOCH_AND_RECOVERY}" if is_confirmed else f"{UNKNOWN} {NEW_EPOCH}."
        log.warn(message, name=initial_origin.name, commit=initial_origin.commit)
        return Deferred.fromCoroutine(self._renew_until_stored(is_confirmed))

    def has_seen_later_state(self, hello: NodeInfo) -> bool:
        """Return True if a peer has met a state of this very directory that was rolled back."""
        return find_lost_state(self._initial_origin, self._list_earlier(hello)) is not None

    def has_lost_sole_tombstones(self, hellos: Sequence[NodeInfo]) -> bool:
        """Return True if the rollback has undone deletes of which no other member has a record.

        Only a peer that has been running since the lost state can report that. Otherwise it may
        have been restored too, and its snapshot is just newer.
        """
        watermarks = (
            watermark
            for hello in hellos
            for watermark in self._list_earlier(hello)
            if watermark.boot in hello.testimony.boots
        )
        lost_state = find_lost_state(self._initial_origin, watermarks)
        return lost_state is not None and lost_state.has_sole_tombstones

    def _list_earlier(self, hello: NodeInfo) -> Iterable[MessageOrigin]:
        """Return what a peer has seen of this node's earlier processes."""
        origin = self._initial_origin
        return earlier_process_watermarks(origin, hello.seen.get(origin.name, ()))

    def renew_epoch_as_precaution(self) -> None:
        """Start a new actor epoch, because only members that are down could report a rollback.

        Their tombstones could otherwise cover the dots that this process issues again.
        """
        if not self.has_renewed_epoch:
            saving = self._identity.node_state.start_precautionary_epoch(random_epoch(self._rng))
            saving.addErrback(lambda f: log.debug("No actor epoch was started: {f}", f=f.value))

    async def _renew_until_stored(self, is_confirmed: bool) -> None:
        self.is_renewing = True
        while self.is_renewing:
            try:
                await self._renew_epoch(is_confirmed)
                self.is_renewing = False
                self.has_renewed_epoch = True
                self.is_confirmed = is_confirmed
            except Exception:
                self._fault.record_failure(Failure())
                await deferLater(self._identity.clock, RETRY_S)  # type: ignore[arg-type]
        self._fault.record_success()

    async def _renew_epoch(self, is_confirmed: bool) -> None:
        """Persist a random actor epoch, so that no dot is issued twice.

        After a confirmed rollback the node may have lost Paxos promises, so its layout
        vote counts only if all members vote. A mere suspicion does not restrict the vote, because
        all nodes could suspect at once and block consensus.
        """
        identity = self._identity
        actor_epoch = random_epoch(self._rng)
        if is_confirmed:
            log_format = (
                "This node may have forgotten votes on the layout, and cannot store that: {f}"
            )
            identity.layout_store.mark_vote_lost().addErrback(
                lambda f: log.error(log_format, f=f.value)
            )
        await identity.node_state.start_actor_epoch(actor_epoch, refill=is_confirmed)
        # The incarnation was rolled back too, so peers would refuse requests that carry it as too
        # old. A change of the member record makes gossip claim a higher one.
        self._gossip.update_description(meta=identity.meta() + b"%d" % actor_epoch)
