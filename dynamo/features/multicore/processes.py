"""Questions and orders to all processes of this host.

A request of an operator lands on any process of the host. That process asks the others over their
cluster ports, and puts the answers together. No question is sent unless somebody looks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.errors import BadRequest
from dynamo.features.multicore.messages import HostAnswer, HostQuestion
from dynamo.kernel.hosts import index_of
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.quorum.poll import Poll
from dynamo.kernel.wire.peer_messages import PeerReply, PeerRequest

PATIENCE_S = 1.5
"""Seconds for which a process waits for the others of its host."""

ORDER_TRIES, ORDER_PAUSE_S = 3, 0.25
"""Tries to give an order to a process, and the seconds between them. A stale rumour of its death
breaks the requests to a process, which refutes it in a moment."""

Answerer = Callable[[str], Awaitable[bytes]]
"""Returns this process's answer for the argument of a question."""


@attrs.define(eq=False)
class OwnProcesses:
    """The processes of this host, by their names as members. `clock` is the reactor."""

    me: str
    clock: Any
    others: Callable[[], Sequence[Replica]] = tuple
    """Returns the other processes that are up."""

    started: Callable[[str], float] = lambda name: 0.0
    """Returns the time at which a process started."""

    _topics: dict[str, Answerer] = attrs.field(factory=dict)

    def answer(self, topic: str, answerer: Answerer) -> None:
        """Let `answerer` answer all questions about a topic."""
        self._topics[topic] = answerer

    def handlers(self) -> dict[type[PeerRequest], Callable[[Any], Deferred[PeerReply]]]:
        """Return the function that answers the other processes."""
        return {HostQuestion: lambda question: Deferred.fromCoroutine(self._reply(question))}

    async def _reply(self, question: HostQuestion) -> PeerReply:
        if question.topic not in self._topics:
            raise BadRequest("bad_topic", f"{self.me} knows nothing of {question.topic!r}.")
        return HostAnswer(await self._topics[question.topic](question.argument))

    async def ask_all(self, topic: str, argument: str = "") -> dict[str, bytes]:
        """Return the answers of this process and of the others, in the order of the processes."""
        answers = {self.me: await self._topics[topic](argument)}
        answers |= await self.ask(self.others(), topic, argument)
        return _in_order(answers)

    async def order_all(self, topic: str, argument: str) -> tuple[dict[str, bytes], set[str]]:
        """Return the answers to an order that may be repeated, and the processes that gave none."""
        asked = {other.name: other for other in self.others()}
        answers = await self.ask_all(topic, argument)
        for _ in range(ORDER_TRIES - 1):
            if asked.keys() <= answers.keys():
                break
            await deferLater(self.clock, ORDER_PAUSE_S)
            asked |= {other.name: other for other in self.others()}
            silent = [other for name, other in asked.items() if name not in answers]
            answers |= await self.ask(silent, topic, argument)
        return _in_order(answers), asked.keys() - answers.keys()

    async def ask_eldest(self, topic: str, argument: str = "") -> bytes:
        """Return the answer of the process that has run longest, or else that of this one."""
        others = {other.name: other for other in self.others()}
        eldest = min((self.me, *others), key=lambda name: (self.started(name), index_of(name)))
        answers = await self.ask([others[eldest]] if eldest in others else (), topic, argument)
        return answers.get(eldest) or await self._topics[topic](argument)

    async def ask(
        self, others: Sequence[Replica], topic: str, argument: str = ""
    ) -> dict[str, bytes]:
        """Return the answers of other processes. One that gives none in time is left out."""
        poll = Poll[str, PeerReply](self.clock)
        for other in others:
            poll.ask(other.name, other.call(HostQuestion(topic, argument)))
        await poll.wait(PATIENCE_S)
        return {name: a.body for name, a in poll.answers.items() if isinstance(a, HostAnswer)}


def _in_order(answers: dict[str, bytes]) -> dict[str, bytes]:
    return {name: answers[name] for name in sorted(answers, key=index_of)}
