"""The check whether this node's disk was reset to an earlier state, before the node serves.

A data directory counts its commits, and peers remember the highest number they have seen
(`dynamo.kernel.wire.commit_watermarks`). In the handshake at each start they report it. If a peer
saw a later commit in an earlier start, the disk was reset, for example to a snapshot. Then the node
does not know which dots it has given out. So it starts a new actor epoch, and copies what it has
lost from the other owners. It does the same on a disk that returns after another has replaced it.

If a live member does not answer, the node cannot know. It starts a new actor epoch as a
precaution. It copies nothing yet, because its disk was most likely never reset. Until the silent
member answers or is held dead, every read here waits for its answer too. If the member then
reports a later commit, the node copies what it has lost.

The only member of a ring takes the same precaution if its seeds do not answer. They may be members
that joined after the state of its disk.
"""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from dynamo.kernel.gossip.udp import GossipProtocol
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.wire.commit_watermarks import MessageOrigin, was_rolled_back
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import FaultLog, make_logger

AGAIN_S = 1.0
"""Seconds until a failed write of the new actor epoch is tried again."""

WENT_BACK = (
    "The data directory of {name} was reset to an earlier state: it is at commit {commit}, and "
    "other members have seen a later state."
)
UNKNOWN = (
    "A live member or a seed does not answer, so {name} cannot tell whether its data directory, "
    "now at commit {commit}, was reset to an earlier state."
)
SO = "From now on {name} marks its writes with a new actor epoch"
AND_SO = f"{SO}, and it copies what it has lost from the other members."
NOT_STORED = "The new actor epoch cannot be stored. This node tries again: {why}"

log = make_logger()


@attrs.define(eq=False)
class RollbackDetector:
    """The check during one start of a node."""

    _opened: MessageOrigin
    """This node's disk, as this process found it."""
    _identity: NodeIdentity
    _gossip: GossipProtocol
    _rng: Random
    _fault: FaultLog = attrs.field(factory=lambda: FaultLog(log, NOT_STORED))
    is_renewing: bool = False
    """True while a new actor epoch is being stored."""
    doubted: bool = False
    """True if the node has started a new actor epoch, for certain or as a precaution."""
    found: bool = False
    """True if the disk was certainly reset, and the node has started a new actor epoch."""

    def renew_epoch_if_reset(
        self, hellos: Iterable[NodeInfo], *, silent: bool = False
    ) -> Deferred[None] | None:
        """Start a new actor epoch if the disk was reset, or if that cannot be ruled out. The result
        fires when it is stored, and is None if this call starts none.

        `hellos` are the answers of the peers. `silent` is True if the node is about to serve
        although a live member has not answered.
        """
        if self.is_renewing or self.found:
            return None
        seen = [origin for hello in hellos for origin in hello.seen.get(self._opened.name, ())]
        sure = was_rolled_back(self._opened, seen)
        # The precaution is taken at most once.
        if not sure and (self.doubted or not silent):
            return None
        told = f"{WENT_BACK} {AND_SO}" if sure else f"{UNKNOWN} {SO}."
        log.warn(told, name=self._opened.name, commit=self._opened.commit)
        return Deferred.fromCoroutine(self._renew_until_stored(sure))

    async def _renew_until_stored(self, sure: bool) -> None:
        self.is_renewing = True
        while self.is_renewing:
            try:
                await self._renew(sure)
                self.is_renewing, self.doubted, self.found = False, True, sure
            except Exception:
                self._fault.failed(Failure())
                await deferLater(self._identity.clock, AGAIN_S)  # type: ignore[arg-type]
        self._fault.succeeded()

    async def _renew(self, sure: bool) -> None:
        """Store an actor epoch with a random number, so that no dot is used twice.

        A node that was certainly reset (`sure`) may have forgotten a vote on the next layout. So
        its vote then counts only if all members vote. A mere suspicion does not restrict the vote.
        If it did, all nodes could be suspicious at once, and no layout could be decided while one
        is down.
        """
        identity, actor_epoch = self._identity, random_epoch(self._rng)
        if sure:
            why = "This node may have forgotten votes on the layout, and cannot store that: {f}"
            identity.layout_store.forget().addErrback(lambda f: log.error(why, f=f.value))
        await identity.node_state.start_actor_epoch(actor_epoch, refill=sure)
        # The incarnation was rolled back too, so peers would refuse requests that carry it as too
        # old. A change of the member record makes gossip claim a higher one.
        self._gossip.update_description(meta=identity.meta() + b"%d" % actor_epoch)
