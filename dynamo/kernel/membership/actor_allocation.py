"""The choice of an actor for a new data directory.

The actor is the name in the dots of a node's writes. No member may have seen it before. If a node
used an earlier actor again with an empty disk, it would count from 1 again. Then two different
writes would get the same dot.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from random import Random

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import FaultLog, make_logger

SAVE_AGAIN_S = 1.0
"""Seconds until a failed write of the actor is tried again."""

NOT_STORED = "This node cannot store its actor, so it does not serve yet and tries again: {why}"

log = make_logger()


@attrs.define(eq=False)
class ActorAllocator:
    """The choice of this node's own actor, and the record of the actors of the others."""

    _node_state: NodeState
    _settings: Settings
    _clock: IReactorTime
    _rng: Random
    is_drawing: bool = False
    _writing: bool = False
    _unwritten: bool = False
    fault: FaultLog = attrs.field(factory=lambda: FaultLog(log, NOT_STORED))

    async def draw(self, hellos: Sequence[NodeInfo], *, refill: bool) -> None:
        """Take an actor that no other member has seen, and store it.

        `hellos` are the answers of the members. `refill` is True if others hold data that was on
        this node's lost disk. If the disk fails, this returns when it is time for another try.
        """
        self.is_drawing = True
        actor = _unused(self._settings.node.name, hellos)
        # The answers may not tell all: a member that is out of reach may know a later actor, and
        # the others may have lost their disks too. Without seeds there is nobody to ask.
        actor_epoch = random_epoch(self._rng)
        cluster = f"{self._settings.cluster.name}/{self._settings.cluster.partitions}"
        try:
            await self._node_state.save(actor, cluster, refill=refill, actor_epoch=actor_epoch)
            self.fault.succeeded()
        except Exception:
            self.fault.failed(Failure())
            await deferLater(self._clock, SAVE_AGAIN_S)  # type: ignore[arg-type]
        self.is_drawing = False

    def note(self, name: str, actor: str) -> None:
        """Remember the last actor under which a member wrote.

        After a reset to an earlier state, a member may write under an earlier actor again. So only
        a later actor replaces the known one. All actors share one row on disk. Changes during a
        write go into the next one.
        """
        known = self._node_state.actors.get(name)
        if actor and (not known or _number(actor) > _number(known)):
            self._node_state.actors[name] = actor
            self._unwritten = True
            if not self._writing:
                Deferred.fromCoroutine(self._write())

    async def _write(self) -> None:
        self._writing = True
        while self._unwritten:
            self._unwritten = False
            try:
                await self._node_state.save_actors()
            except Exception as error:
                log.error(
                    "The actors of the other members could not be stored. This node tries again "
                    "when one of them changes: {f}",
                    f=error,
                )
        self._writing = False


def _unused(name: str, hellos: Iterable[NodeInfo]) -> str:
    """Return the node's name, or "name~2" and so on if members have seen earlier actors of it."""
    seen = [hello.actors[name] for hello in hellos if hello.actors.get(name)]
    return f"{name}~{max(_number(a) for a in seen) + 1}" if seen else name


def _number(actor: str) -> int:
    return int(actor.rpartition("~")[2]) if "~" in actor else 1
