"""Allocates a vector clock actor id for a new data directory.

The id must be new: an empty disk restarts its counters at 1, so reuse would duplicate dots.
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
"""Retry interval if the actor id cannot be persisted."""

NOT_STORED = "This node cannot store its actor id, so it is not ready; retrying: {why}"

log = make_logger()


@attrs.define(eq=False)
class ActorAllocator:
    """Allocates this node's actor id and records those of the other members."""

    _node_state: NodeState
    _settings: Settings
    _clock: IReactorTime
    _rng: Random
    is_allocating: bool = False
    _writing: bool = False
    _unwritten: bool = False
    fault: FaultLog = attrs.field(factory=lambda: FaultLog(log, NOT_STORED))

    async def draw(self, hellos: Sequence[NodeInfo], *, refill: bool) -> None:
        """Choose and persist an actor id that appears in none of the members' `hellos`.

        `refill` schedules disk recovery. After a disk error, this returns when a retry is due.
        """
        self.is_allocating = True
        actor = _unused(self._settings.node.name, hellos)
        # The epoch is random because the responses may be incomplete: members may be unreachable,
        # or may have lost their disks too.
        actor_epoch = random_epoch(self._rng)
        cluster = f"{self._settings.cluster.name}/{self._settings.cluster.partitions}"
        try:
            await self._node_state.save(actor, cluster, refill=refill, actor_epoch=actor_epoch)
            self.fault.succeeded()
        except Exception:
            self.fault.failed(Failure())
            await deferLater(self._clock, SAVE_AGAIN_S)  # type: ignore[arg-type]
        self.is_allocating = False

    def note(self, name: str, actor: str) -> None:
        """Record a member's newest actor id, ignoring older ones that reappear after a rollback."""
        known_actor = self._node_state.actors.get(name)
        if actor and (not known_actor or _number(actor) > _number(known_actor)):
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
                    "The actor ids of the other members could not be stored. This node tries again "
                    "when one of them changes: {f}",
                    f=error,
                )
        self._writing = False


def _unused(name: str, hellos: Iterable[NodeInfo]) -> str:
    """Return the node's name, or "name~2" and so on if members have seen earlier actors of it."""
    earlier_actors = [hello.actors[name] for hello in hellos if hello.actors.get(name)]
    return (
        f"{name}~{max(_number(actor) for actor in earlier_actors) + 1}" if earlier_actors else name
    )


def _number(actor: str) -> int:
    return int(actor.rpartition("~")[2]) if "~" in actor else 1
