"""The check whether this node's disk was reset to an earlier state, before the node serves.

A data directory counts its commits, and peers remember the highest number they have seen
(`dynamo.kernel.wire.commit_watermarks`). In the handshake at each start they report it. If a peer
saw a later commit in an earlier start, the disk was reset, for example to a snapshot. Then the node
does not know which dots it has given out. So it starts a new actor epoch, and copies what it has
lost from the other owners.

If a live member does not answer, the node cannot know. It starts a new actor epoch as a
precaution. It copies nothing yet, because its disk was most likely never reset. Until the silent
member answers or is held dead, every read here waits for its answer too. If the member then
reports a later commit, the node copies what it has lost.

The only member of a ring takes the same precaution if its seeds do not answer. They may be members
that joined after the state of its disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.kernel.wire.commit_watermarks import MessageOrigin, was_rolled_back
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import FaultLog, make_logger

AGAIN_S = 1.0
"""Seconds until a failed write of the new actor epoch is tried again."""

WENT_BACK = (
    "The data directory of {name} was reset to an earlier state: it is at commit {commit}, and "
    "other members have seen later ones."
)
UNKNOWN = (
    "A live member or a seed does not answer, so {name} cannot tell whether its data directory, "
    "now at commit {commit}, was reset to an earlier state."
)
SO = "From now on {name} marks its writes with a new actor epoch"
AND_SO = f"{SO}, and it copies what it has lost from the other members."

log = make_logger()


class RollbackDetector:
    """The check during one start of a node."""

    def __init__(
        self, opened: MessageOrigin, clock: IReactorTime, renew: Callable[[bool], Deferred[None]]
    ) -> None:
        self._opened = opened
        """This node's disk, as this process found it."""
        self._clock = clock
        self._renew = renew
        """Starts a new actor epoch on disk. The argument is True if the disk was certainly reset.

        A node that was certainly reset may have forgotten a vote on the next layout. So its vote
        then counts only if all members vote. A mere suspicion does not restrict the vote. If it
        did, all nodes could be suspicious at once, and no layout could be decided while one is
        down.
        """
        self._renewing = False
        self._fault = FaultLog(
            log, "The new actor epoch cannot be stored. This node tries again: {why}"
        )
        self.doubted = False
        """True if the node has started a new actor epoch, for certain or as a precaution."""
        self.found = False
        """True if the disk was certainly reset, and the node has started a new actor epoch."""

    def renew_epoch_if_reset(
        self, hellos: Iterable[NodeInfo], after: Callable[[], None], *, silent: bool = False
    ) -> bool:
        """Start a new actor epoch if the disk was reset, or if that cannot be ruled out. Return
        True while the epoch is being stored. `after` is called when it is stored.

        `hellos` are the answers of the peers. `silent` is True if the node is about to serve
        although a live member has not answered.
        """
        if self._renewing:
            return True
        if self.found:
            return False
        seen = [origin for hello in hellos for origin in hello.seen.get(self._opened.name, ())]
        sure = was_rolled_back(self._opened, seen)
        # The precaution is taken at most once.
        if not sure and (self.doubted or not silent):
            return False
        told = f"{WENT_BACK} {AND_SO}" if sure else f"{UNKNOWN} {SO}."
        log.warn(told, name=self._opened.name, commit=self._opened.commit)
        self._begin(sure, after)
        # The write may already have ended.
        return self._renewing

    def _begin(self, sure: bool, after: Callable[[], None]) -> None:
        self._renewing = True
        self._renew(sure).addCallbacks(
            self._renewed, self._failed, callbackArgs=(sure, after), errbackArgs=(sure, after)
        )

    def _renewed(self, _: None, sure: bool, after: Callable[[], None]) -> None:
        self._renewing, self.doubted = False, True
        self._fault.succeeded()
        self.found = self.found or sure
        after()

    def _failed(self, failure: Failure, sure: bool, after: Callable[[], None]) -> None:
        self._fault.failed(failure)
        self._clock.callLater(AGAIN_S, self._begin, sure, after)
