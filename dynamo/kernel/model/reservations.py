"""Tracks dots that an owner has reserved for writes that it has not stored yet.

A coordinator that does not store a write first (`dynamo.kernel.coordinator.writes`) asks an owner
to reserve its dot. The dot stays *open* until the version arrives. Three rules prevent lost writes:

- Each dot goes to one attempt of one write.
- A new dot covers all lower dots of its actor, and must not supersede a version still in flight. A
  write with a causal context therefore gets an actor with no open dots. Each node has several actor
  ids, its *slots*, for this.
- A write without a context supersedes everything, including open dots, except those of its own
  earlier attempts, so that a write never records itself as superseded.

An idempotent write's dot stays open even after the write arrives under another dot, because another
attempt may still use it.
"""

from typing import NamedTuple

import attrs

from dynamo.errors import Overloaded
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES, Context, Record, RecordId

FIRST_SLOT = 2
"""The lowest actor id suffix (slot) for reserved dots. Local writes use slot 1."""

SLOTS_MAX = 16
"""Maximum actor ids (slots) per node. Limits concurrent writes to a key through non-owners."""

OPEN_MAX = 50_000
"""Maximum number of outstanding dot reservations per process."""


class OpenDot(NamedTuple):
    """A reserved dot whose write has not arrived yet."""

    actor: str
    counter: int
    write: bytes

    @property
    def may_repeat(self) -> bool:
        """Return True if the write has an idempotency key."""
        return len(self.write) == IDEMPOTENT_ID_BYTES


@attrs.define
class Reservations:
    """The outstanding dot reservations of one process, by key."""

    _open_dots: dict[RecordId, list[OpenDot]] = attrs.field(factory=dict)
    _count: int = 0

    def __len__(self) -> int:
        return self._count

    def reserve(
        self,
        record_id: RecordId,
        write: bytes,
        record: Record,
        context: Context | None,
        *,
        actor_epoch: str,
        min_counter: int = 0,
    ) -> tuple[str, int]:
        """Reserve a dot above `min_counter` for the write with id `write`; return (actor, counter).

        `record` is the local replica and `context` the client's causal context. Actor ids are
        `actor_epoch` plus a slot number. A repeated request for a write without an idempotency key
        gets the same dot. Raises `Overloaded` if too many dots are open.
        """
        self.release_arrived(record_id, record)
        open_dots = self._open_dots.get(record_id, [])
        for dot in open_dots:
            # A sender repeats its request if the answer was lost.
            if dot.write == write and not dot.may_repeat:
                return dot.actor, dot.counter
        if self._count >= OPEN_MAX:
            raise Overloaded("list of reserved versions")
        # A write without a context supersedes open dots, except those of its earlier attempts.
        busy_actors = {dot.actor for dot in open_dots if context is not None or dot.write == write}
        slot = FIRST_SLOT
        while f"{actor_epoch}~{slot}" in busy_actors:
            slot += 1
            if slot > SLOTS_MAX:
                raise Overloaded("list of concurrent writes to this file")
        actor = f"{actor_epoch}~{slot}"
        last_counter = max([dot.counter for dot in open_dots if dot.actor == actor], default=0)
        counter = (
            max(
                record.context.get(actor, 0),
                (context or {}).get(actor, 0),
                last_counter,
                min_counter,
            )
            + 1
        )
        self._open_dots.setdefault(record_id, []).append(OpenDot(actor, counter, write))
        self._count += 1
        return actor, counter

    def claims(self, record_id: RecordId, write: bytes) -> Context:
        """Return the reserved dots that a write without a causal context supersedes.

        Actors that issued a dot to an earlier attempt of `write` are excluded.
        """
        open_dots = self._open_dots.get(record_id, ())
        dots = dict[str, int]()
        own_actors = {dot.actor for dot in open_dots if dot.write == write}
        for dot in open_dots:
            if dot.actor not in own_actors:
                dots[dot.actor] = max(dot.counter, dots.get(dot.actor, 0))
        return dots

    def release_arrived(self, record_id: RecordId, record: Record) -> None:
        """Release the reservations whose writes have arrived in the local record."""
        open_dots = self._open_dots.get(record_id)
        if open_dots is None:
            return
        writes = {version.write for version in record.versions}
        remaining_dots = [
            dot
            for dot in open_dots
            if dot.counter > record.context.get(dot.actor, 0)
            and (dot.may_repeat or dot.write not in writes)
        ]
        self._replace_dots(record_id, open_dots, remaining_dots)

    def drop_past_epochs(self, current_epoch: str) -> None:
        """Drop the reservations of past actor epochs. `current_epoch` is the current epoch."""
        for record_id, open_dots in list(self._open_dots.items()):
            remaining_dots = [dot for dot in open_dots if dot.actor.startswith(f"{current_epoch}~")]
            self._replace_dots(record_id, open_dots, remaining_dots)

    def _replace_dots(
        self, record_id: RecordId, open_dots: list[OpenDot], remaining_dots: list[OpenDot]
    ) -> None:
        self._count -= len(open_dots) - len(remaining_dots)
        if remaining_dots:
            self._open_dots[record_id] = remaining_dots
        else:
            del self._open_dots[record_id]
