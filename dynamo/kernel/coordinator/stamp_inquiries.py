"""Questions for the highest stamps of keys, many of them in one message.

The version with the highest stamp wins in a bucket with `conflicts: latest`. So before a write, the
entry node asks other owners for the highest stamp of the key (`dynamo.kernel.coordinator.writes`).
Writes that ask at about the same time share a message.

That is as safe as a message for each write. A write joins a message only before it is sent. So the
other owners answer after the write began, and know all that was acknowledged before.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from math import inf
from typing import NamedTuple

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import QuorumNotMet
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.quorum.poll import ASK_NEXT_AFTER_S, Inquiry
from dynamo.kernel.quorum.timeout_queue import TimeoutQueue
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.wire.peer_messages import (
    STAMP_UNKNOWN,
    PeerReply,
    StampAnswer,
    StampQuestion,
    StampRead,
    StampReply,
)

JOIN_S = 0.01
"""Seconds for which writes can join a message that waits to be sent. A write that joined much later
would have less time to get an answer."""

KEYS_MAX = 64
"""Keys in one message, so that its answer does not occupy a peer for long."""

UNKNOWN: StampAnswer = (STAMP_UNKNOWN, False)


class Audience(NamedTuple):
    """The owners that a write has to ask. Writes with the same audience share messages."""

    names: tuple[str, ...]
    needed: int
    """The number of owners that must answer."""
    strict: bool
    """True if the write fails without their answers."""
    timeout: float
    """Seconds until the write fails."""


@lru_cache(maxsize=1024)
def find_audience(
    owners: tuple[str, ...], asked: str, strict: bool, timeout: float
) -> Audience | None:
    """Return the owners to ask for a key if the stamps of the node `asked` are known already.

    Most owners have to tell their stamps. Returns None if `asked` alone is most of them.
    """
    needed = majority(len(owners)) - (asked in owners)
    if needed <= 0:
        return None
    others = [name for name in owners if name != asked]
    # Each node begins with the next one by name, so that all nodes get the same share.
    others.sort(key=lambda name: (name < asked, name))
    return Audience(tuple(others), needed, strict, timeout)


@attrs.define(eq=False)
class _Message:
    """The questions of some writes."""

    until: float
    """Time until which more can be added, if the message is not sent earlier."""
    questions: list[StampQuestion]
    answers: list[Deferred[StampAnswer]]
    """The answers for the writes, in the same order."""

    def send(self) -> StampRead:
        """Return the request to another owner. It is the same for each of them."""
        self.until = -inf
        return StampRead(*self.questions[0], tuple(self.questions[1:]))


@attrs.define(eq=False)
class StampInquiries:
    """The questions for stamps that the writes of this node ask other owners."""

    view: ClusterView
    committer: GroupCommitter
    clock: IReactorTime
    lateness: TimeoutQueue
    _last: dict[Audience, _Message] = attrs.field(factory=dict)
    """The last message to each audience, until it is answered."""
    _pausing: list[tuple[Audience, StampQuestion, Deferred[StampAnswer]]] = attrs.field(
        factory=list
    )
    """The questions that wait for the end of a commit."""

    def ask(self, audience: Audience, question: StampQuestion) -> Deferred[StampAnswer]:
        """Return the highest stamp that the owners hold of a key, and True if one of them knows the
        write.

        With a sloppy quorum, the write goes on after a moment, even if too few owners have
        answered. With a strict one, the Deferred fails with `QuorumNotMet`.
        """
        answer: Deferred[StampAnswer] = Deferred()
        self._add(audience, question, answer)
        return answer

    def ask_between_commits(
        self, audience: Audience, question: StampQuestion
    ) -> Deferred[StampAnswer]:
        """Do the same for a write that this node will store itself.

        Between two commits many of them ask at once. So they share messages and the next commit.
        """
        answer: Deferred[StampAnswer] = Deferred()
        self._pausing.append((audience, question, answer))
        if len(self._pausing) == 1:
            self.committer.pause().addCallback(self._go_on)
        return answer

    def _go_on(self, _: None) -> None:
        pausing, self._pausing = self._pausing, []
        for waiting in pausing:
            self._add(*waiting)

    def _add(
        self, audience: Audience, question: StampQuestion, answer: Deferred[StampAnswer]
    ) -> None:
        now, message = self.clock.seconds(), self._last.get(audience)
        if message is not None and now < message.until and len(message.questions) < KEYS_MAX:
            message.questions.append(question)
            message.answers.append(answer)
            return
        self._last[audience] = message = _Message(now + JOIN_S, [question], [answer])
        Deferred.fromCoroutine(self._inquire(audience, message))

    async def _inquire(self, audience: Audience, message: _Message) -> None:
        """Send a message, and give each of its writes the answer."""
        try:
            replies = await self._replies(audience, message)
        except Exception:
            failure = Failure()
            for answer in message.answers:
                answer.errback(failure)
            return
        finally:
            if self._last.get(audience) is message:
                del self._last[audience]
        count = len(message.answers)
        told = [_answers_in(reply, count) for reply in replies]
        joined = told[0] if len(told) == 1 else _join(told, count)
        for question, answer, found in zip(message.questions, message.answers, joined, strict=True):
            if found[0] == STAMP_UNKNOWN and count > 1:
                alone = _Message(-inf, [question], [answer])
                Deferred.fromCoroutine(self._inquire(audience, alone))
            else:
                answer.callback(found)

    async def _replies(self, audience: Audience, message: _Message) -> Sequence[PeerReply]:
        """Send a message to as many owners as must answer, and return their replies."""
        view, patience = self.view, audience.timeout
        if not audience.strict:
            patience = min(patience, 2 * ASK_NEXT_AFTER_S)
        # One more question costs nothing for a node that is about to be sent a batch.
        names = sorted(
            audience.names,
            key=lambda name: (not view.is_healthy(name), not view.replica(name).is_batching),
        )
        inquiry = Inquiry(
            lambda name: view.replica(name).call_when_sent(StampRead, message.send),
            names,
            audience.needed,
            self.lateness,
        )
        await inquiry.start(patience)
        if audience.strict and len(inquiry.answers) < audience.needed:
            why = str(inquiry.error or "no answer")
            raise QuorumNotMet("write", len(inquiry.answers), audience.needed, why)
        return list(inquiry.answers.values())


def _answers_in(reply: PeerReply, count: int) -> Sequence[StampAnswer]:
    """Return the answers to `count` questions. Earlier releases answer only the first."""
    assert isinstance(reply, StampReply)
    answers = ((reply.stamp, reply.knows_write), *reply.others)
    return answers if len(answers) == count else (answers[0], *[UNKNOWN] * (count - 1))


def _join(told: Sequence[Sequence[StampAnswer]], count: int) -> Sequence[StampAnswer]:
    """Return the highest stamp of each key, and whether any owner knows the write."""
    joined = []
    for number in range(count):
        stamps = [answers[number][0] for answers in told]
        if STAMP_UNKNOWN in stamps:
            joined.append(UNKNOWN)
        else:
            knows_write = any(answers[number][1] for answers in told)
            joined.append((max(stamps, default=0), knows_write))
    return joined
