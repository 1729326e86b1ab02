"""The choice of an actor for a new data directory.

The actor is the name in the dots of a node's writes. No member may have seen it before. If a node
used an earlier actor again with an empty disk, it would count from 1 again. Then two different
writes would get the same dot.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from random import Random

from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import FaultLog, make_logger

SAVE_AGAIN_S = 1.0
"""Seconds until a failed write of the actor is tried again."""

log = make_logger()


class ActorAllocator:
    """The choice of this node's own actor, and the record of the actors of the others."""

    def __init__(
        self,
        node_state: NodeState,
        settings: Settings,
        clock: IReactorTime,
        named: Callable[[], None],
        rng: Random,
    ) -> None:
        self._rng = rng
        self._node_state = node_state
        self._settings = settings
        self._clock = clock
        self._actor_chosen = named
        """Called when the actor is on disk, or when a failed attempt may be repeated."""
        self._saving = self._writing = self._unwritten = False
        self.fault = FaultLog(
            log,
            "This node cannot store its actor, so it does not serve yet and tries again: {why}",
        )

    def draw(self, hellos: Sequence[NodeInfo], *, refill: bool) -> None:
        """Take an actor that no other member has seen, and store it.

        `hellos` are the answers of the members. `refill` is True if others hold data that was on
        this node's lost disk.
        """
        if self._saving:
            return
        self._saving = True
        actor = _unused(self._settings.node.name, hellos)
        # The answers may not tell all: a member that is out of reach may know a later actor, and
        # the others may have lost their disks too. Without seeds there is nobody to ask.
        actor_epoch = random_epoch(self._rng)
        cluster = f"{self._settings.cluster.name}/{self._settings.cluster.partitions}"
        saved = self._node_state.save(actor, cluster, refill=refill, actor_epoch=actor_epoch)
        saved.addCallbacks(self._saved, self._not_saved)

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
            self._write()

    def _write(self) -> None:
        if self._unwritten and not self._writing:
            self._unwritten, self._writing = False, True
            written = self._node_state.save_actors()
            written.addErrback(
                lambda f: log.error(
                    "The actors of the other members could not be stored. This node tries again "
                    "when one of them changes: {f}",
                    f=f.value,
                )
            )
            written.addBoth(self._written)

    def _written(self, _: object) -> None:
        self._writing = False
        self._write()

    def _saved(self, _: None) -> None:
        self.fault.succeeded()
        self._go_on()

    def _go_on(self) -> None:
        self._saving = False
        self._actor_chosen()

    def _not_saved(self, failure: Failure) -> None:
        self.fault.failed(failure)
        self._clock.callLater(SAVE_AGAIN_S, self._go_on)


def _unused(name: str, hellos: Iterable[NodeInfo]) -> str:
    """Return the node's name, or "name~2" and so on if members have seen earlier actors of it."""
    seen = [hello.actors[name] for hello in hellos if hello.actors.get(name)]
    return f"{name}~{max(_number(a) for a in seen) + 1}" if seen else name


def _number(actor: str) -> int:
    return int(actor.rpartition("~")[2]) if "~" in actor else 1
