"""Sends the chunks of one upload to several replicas, each at its own speed.

The chunks go in *groups*. While a long body comes fast and all targets keep pace, a group has
several chunks, which share a request to each peer. Otherwise it has one.

A target that is `LAG_MAX` groups behind gets no more of them, and hinted handoff brings it the file
later. If fewer than W targets keep up, the client has to wait.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.errors import QuorumNotMet, StorageFull
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.quorum.counting import JointQuorum, fault_clause
from dynamo.kernel.quorum.poll import Poll
from dynamo.kernel.replica.transfer import ASK_MAX, Fetch, send_missing_chunks, tell_until_heard
from dynamo.kernel.wire.peer_messages import ChunksDiscard, ChunksMissing
from dynamo.runtime.memory_budget import MemoryBudget, MemoryLease, drop_frames
from dynamo.runtime.outcomes import all_results

WINDOW = 3
"""Groups that may be on their way to the targets while the next one is read from the client."""

WARM_CHUNKS = 4
"""Chunks after which one more may be on its way from a busy node, until there are `WINDOW`. There a
short body would gain nothing by a full window, and requests behind it would wait longer."""

LAG_MAX = 6
"""Groups that a target may be behind before it gets no more of them."""

GROUP_CHUNKS = 4
"""Chunks of the largest group."""

SINGLE_CHUNKS = 8
"""The first chunks of a body, which go alone. So a short body is stored while it arrives."""

GATHER_S = 0.1
"""Seconds for which the first chunk of a group waits for the others."""

STRAGGLE_S = 1.0
"""Seconds for which an upload waits for the other targets when enough of them have all chunks."""

RENEW_S = 15.0
"""Seconds after which the targets hear again that an upload goes on, however slow its client is."""


class _Piece(NamedTuple):
    """The name of a question: a target, and the number of what it was sent."""

    target: str
    number: int


class _Chunk(NamedTuple):
    digest: bytes
    data: bytes
    room: MemoryLease


class ChunkFanOut(Poll[_Piece, None]):
    """The chunks of an upload on their way to `targets`, of which `needed` must get them all.

    The targets keep the chunks until the upload with the name `upload` ends
    (`dynamo.kernel.storage.records.chunk_pins`). Call `complete` or `discard` in the end.

    The methods raise `QuorumNotMet` and `StorageFull`.
    """

    def __init__(
        self, upload: bytes, targets: Sequence[Replica], needed: JointQuorum, clock: IReactorTime
    ) -> None:
        Poll.__init__(self, clock)
        self.upload, self._needed = upload, needed
        self._replicas = {target.name: target for target in targets}
        self._keeping_up = dict.fromkeys(self._replicas)
        self._faults: dict[str, str] = {}
        """The reason for each target that does not keep up."""
        self._behind = Counter[str]()
        """The number of open questions to each target."""
        self._sent = 0
        self._group: list[_Chunk] = []
        """The chunks that wait for further ones."""
        self._gathering: IDelayedCall | None = None
        self._under_way: dict[int, tuple[tuple[bytes, ...], Sequence[MemoryLease]]] = {}
        """The chunks of each number that some target has not answered, and their memory."""
        self._unwanted: tuple[bytes, ...] = ()
        self._record_s: float | None = None
        """The time that the record may take to its replicas. None until all chunks were sent."""
        self._renewal = clock.callLater(RENEW_S, self._renew)

    def send(self, digest: bytes, data: bytes, room: MemoryLease) -> None:
        """Send a verified chunk to all targets that keep up. Free its memory after the answers."""
        self._group.append(_Chunk(digest, data, room))
        is_fast = self._sent >= SINGLE_CHUNKS and self._within(1) == self._keeping_up.keys()
        if len(self._group) == GROUP_CHUNKS or room.is_wanted or not is_fast:
            self._send_group()
        elif self._gathering is None:
            self._gathering = self.clock.callLater(GATHER_S, self._send_group)
        self._require_enough()

    async def wait_for_room(self, timeout: float, *, is_busy: bool) -> None:
        """Wait until enough targets have caught up, so that the next chunk may be read.

        `is_busy` tells that this node has other bodies to work on meanwhile.
        """
        await self._catch_up(min(WINDOW, self._sent // WARM_CHUNKS) if is_busy else WINDOW, timeout)

    async def share(
        self, digests: Sequence[bytes], source: Fetch, memory: MemoryBudget, timeout: float
    ) -> None:
        """Send each target those of the chunks that it lacks, until enough of them have all.

        That may take long. It fails if no target makes progress for `timeout` seconds.
        """
        progress = 0

        async def fetch(digest: bytes) -> bytes:
            nonlocal progress
            if self._unwanted:
                raise CancelledError  # The copy was given up, for example because its client went.
            progress += 1  # The target has the chunk before this one.
            return await source(digest)

        async def send(replica: Replica) -> None:
            nonlocal progress
            for at in range(0, len(digests), ASK_MAX):
                some = digests[at : at + ASK_MAX]
                await send_missing_chunks(replica, some, fetch, self.upload, memory=memory)
                progress += 1

        self._send_to_all(tuple(digests), (), lambda to: Deferred.fromCoroutine(send(to)))
        while True:
            before = progress
            try:
                return await self.complete(timeout)
            except QuorumNotMet:
                if progress == before:
                    raise

    async def complete(self, timeout: float) -> None:
        """Wait until enough targets have all chunks, and a moment longer for the others."""
        self._send_group()
        await self._catch_up(0, timeout)
        await self.wait(min(timeout, STRAGGLE_S), lambda: self._within(0) == {*self._keeping_up})
        self._record_s = timeout
        self._end_renewals()

    def discard(self, digests: Sequence[bytes]) -> None:
        """Delete the chunks of a failed upload on each target, once no more are on their way."""
        self._unwanted = tuple(digests)
        for chunk in self._end_group():
            chunk.room.free()
        self._end_renewals()
        for name, replica in self._replicas.items():
            if not self._behind[name]:
                free_chunks(replica, self._unwanted, self.upload, self.clock)

    def note_answer(self, name: _Piece, answer: None) -> None:
        if self._record_s is not None:
            # The target may have the record already, with chunks from another node. It would keep
            # these ones for a record that never comes.
            replica, digests = self._replicas[name.target], self._under_way[name.number][0]
            self.clock.callLater(
                self._record_s, free_chunks, replica, digests, self.upload, self.clock
            )
        self._arrived(name)

    def note_error(self, name: _Piece, error: BaseException) -> None:
        drop_frames(error)
        self.errors[name] = error
        self._drop(name.target, str(error))
        self._arrived(name)

    def _renew(self) -> None:
        self._renewal = self.clock.callLater(RENEW_S, self._renew)
        for name in self._keeping_up:
            tell_until_heard(self._replicas[name], ChunksMissing((), self.upload), self.clock, 1)

    def _end_renewals(self) -> None:
        if self._renewal.active():
            self._renewal.cancel()

    def _end_group(self) -> list[_Chunk]:
        """Return the chunks that wait, and begin a new group."""
        if self._gathering is not None and self._gathering.active():
            self._gathering.cancel()
        group, self._group, self._gathering = self._group, [], None
        return group

    def _send_group(self) -> None:
        if not (group := self._end_group()):
            return
        for name in [name for name in self._keeping_up if self._behind[name] >= LAG_MAX]:
            self._drop(name, "too slow")

        def write(to: Replica) -> Deferred[Any]:
            writes = [to.write_chunk(*chunk[:2], self.upload, is_verified=True) for chunk in group]
            return writes[0] if len(writes) == 1 else Deferred.fromCoroutine(all_results(writes))

        digests, _, rooms = zip(*group, strict=True)
        self._send_to_all(digests, rooms, write)

    def _send_to_all(
        self,
        digests: tuple[bytes, ...],
        rooms: Sequence[MemoryLease],
        send: Callable[[Replica], Deferred[None]],
    ) -> None:
        self._sent += 1
        self._under_way[self._sent] = (digests, rooms)
        pieces = [_Piece(name, self._sent) for name in self._keeping_up]
        # An early answer must not free the memory while others are still to be asked.
        self.open.update(pieces)
        self._behind.update(self._keeping_up.keys())
        for piece in pieces:
            self.ask(piece, send(self._replicas[piece.target]))
        self._release(self._sent)

    def _arrived(self, piece: _Piece) -> None:
        self._behind[piece.target] -= 1
        if self._unwanted and not self._behind[piece.target]:
            free_chunks(self._replicas[piece.target], self._unwanted, self.upload, self.clock)
        self._release(piece.number)

    def _release(self, number: int) -> None:
        """Free the memory of a group if all targets have answered."""
        if not any(piece.number == number for piece in self.open):
            _, rooms = self._under_way.pop(number, ((), ()))
            for room in rooms:
                room.free()

    async def _catch_up(self, behind: int, timeout: float) -> None:
        """Wait until enough targets are at most so many groups `behind`."""
        is_met = self._needed.is_met
        await self.wait(
            timeout, lambda: is_met(self._within(behind)) or not is_met(self._keeping_up.keys())
        )
        self._require_enough()
        if not is_met(self._within(behind)):
            answered = self._needed.shortfall(self._within(0))
            raise QuorumNotMet("write", *answered, "the chunks were not stored in time")

    def _within(self, behind: int) -> set[str]:
        """Return the targets that keep up, and that are at most so many groups `behind`."""
        return {name for name in self._keeping_up if self._behind[name] <= behind}

    def _drop(self, name: str, why: str) -> None:
        self._keeping_up.pop(name, None)
        self._faults.setdefault(name, why)

    def _require_enough(self) -> None:
        if self._needed.is_met(self._keeping_up.keys()):
            return
        why = fault_clause(self._faults)
        if any(isinstance(error, StorageFull) for error in self.errors.values()):
            raise StorageFull(f"Too few nodes have room ({why}).")
        raise QuorumNotMet("write", *self._needed.shortfall(self._keeping_up.keys()), why)


def free_chunks(
    replica: Replica, digests: Sequence[bytes], upload: bytes, clock: IReactorTime
) -> None:
    """Tell a node that an upload needs these chunks no more.

    A node that never hears it frees them after its next start, or after a day.
    """
    tell_until_heard(replica, ChunksDiscard(tuple(digests), upload), clock)
