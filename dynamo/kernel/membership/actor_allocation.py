"""Allocates a vector clock actor id for a new data directory.

The id must be new: an empty disk restarts its counters at 1, so reuse would duplicate dots.
"""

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
from dynamo.log import RetryFailureLogger, make_logger

SAVE_RETRY_S = 1.0
"""Retry interval if the actor id cannot be persisted."""

NOT_STORED = "This node cannot store its actor id, so it is not ready; retrying: {why}"

log = make_logger()


@attrs.define(eq=False, repr=False)
class ActorAllocator:
    """Allocates this node's actor id and records those of the other members."""

    _node_state: NodeState
    _settings: Settings
    _clock: IReactorTime
    _rng: Random
    is_allocating: bool = False
    _writing: bool = False
    _is_dirty: bool = False
    fault: RetryFailureLogger = attrs.field(factory=lambda: RetryFailureLogger(log, NOT_STORED))

    async def allocate(self, hellos: Sequence[NodeInfo], *, refill: bool) -> None:
        """Choose and persist an actor id that appears in none of the members' `hellos`.

        `refill` schedules disk recovery. After a disk error, this returns when a retry is due.
        """
        self.is_allocating = True
        actor = _unused_actor(self._settings.node.name, hellos)
        # The epoch is random because the responses may be incomplete: members may be unreachable,
        # or may have lost their disks too.
        actor_epoch = random_epoch(self._rng)
        cluster = f"{self._settings.cluster.name}/{self._settings.cluster.partitions}"
        try:
            await self._node_state.save(actor, cluster, refill=refill, actor_epoch=actor_epoch)
            self.fault.record_success()
        except Exception:
            self.fault.record_failure(Failure())
            await deferLater(self._clock, SAVE_RETRY_S)  # type: ignore[arg-type]
        self.is_allocating = False

    def record_actor(self, name: str, actor: str) -> None:
        """Record a member's newest actor id, ignoring older ones that reappear after a rollback."""
        known_actor = self._node_state.actors.get(name)
        if actor and (not known_actor or _actor_number(actor) > _actor_number(known_actor)):
            self._node_state.actors[name] = actor
            self._is_dirty = True
            if not self._writing:
                Deferred.fromCoroutine(self._save_actors())

    async def _save_actors(self) -> None:
        self._writing = True
        while self._is_dirty:
            self._is_dirty = False
            try:
                await self._node_state.save_actors()
            except Exception as error:
                log.error(
                    "The actor ids of the other members could not be stored. This node tries again "
                    "when one of them changes: {f}",
                    f=error,
                )
        self._writing = False


def _unused_actor(name: str, hellos: Iterable[NodeInfo]) -> str:
    """Return the node's name, or "name~2" and so on if members have seen earlier actors of it."""
    earlier_actors = [hello.actors[name] for hello in hellos if hello.actors.get(name)]
    return (
        f"{name}~{max(_actor_number(actor) for actor in earlier_actors) + 1}"
        if earlier_actors
        else name
    )


def _actor_number(actor: str) -> int:
    return int(actor.rpartition("~")[2]) if "~" in actor else 1
