"""Dots that a node reserves for writes that it has not stored yet.

The node that a client talks to publishes the new version itself. Unless it stores the version
first (`dynamo.kernel.coordinator.writes`), it asks an owner to reserve a dot, which may be itself.
The owner remembers this dot as *open* until the version has arrived.

Three rules prevent lost versions:

- Each dot is given to one try of one write.
- A new dot must not claim a version that is still on its way. A context maps an actor to its
  highest counter, so a new dot claims all earlier dots of its actor. Therefore a write with a
  context gets a dot of an actor without open dots. Each node has several actor names for this, its
  *slots*.
- A write without a context replaces all that the owner holds, and claims the open dots as well. But
  it claims no dot of its own earlier tries. Their versions would count as replaced when they
  arrive, and nodes before release 0.4 then drop all tries of the write.

If the client may repeat a write, its dot stays open even after the write has arrived under another
owner's dot, because another try may still publish it.
"""

from __future__ import annotations

from typing import NamedTuple

import attrs

from dynamo.errors import Overloaded
from dynamo.kernel.model.record import RETRY_KEY_BYTES, Context, Record, RecordId

FIRST_SLOT = 2
"""Number of the first slot for reserved dots. Slot 1 is for the node's own writes, and its name has
no number."""

SLOTS_MAX = 16
"""Highest slot number. It limits concurrent writes to one key through nodes that do not own it."""

OPEN_MAX = 50_000
"""Open dots of one process, over all keys."""


class Open(NamedTuple):
    """An open dot, and the id of the write that it was reserved for."""

    actor: str
    counter: int
    write: bytes

    @property
    def may_repeat(self) -> bool:
        """Return True if the client may send the same write again."""
        return len(self.write) == RETRY_KEY_BYTES


@attrs.define
class Reservations:
    """The open dots of one process, by key. `len()` counts them."""

    _open: dict[RecordId, list[Open]] = attrs.field(factory=dict)
    _count: int = 0

    def __len__(self) -> int:
        return self._count

    def reserve(
        self,
        record_id: RecordId,
        write: bytes,
        held: Record,
        seen: Context | None,
        *,
        actor_epoch: str,
        min_counter: int = 0,
    ) -> tuple[str, int]:
        """Reserve a dot for a write and return it as actor and counter.

        `write` is the id of the write. If a node asks again for a write that no client repeats, it
        gets the same dot. `held` is the record on this node's disk. `seen` is the context that the
        client sent, or None. The slots are named after the node's `actor_epoch`: `n1~7~2`, `n1~7~3`
        and so on. The counter is higher than `min_counter`, as in `Record.put`.

        Raises `Overloaded` if too many dots are open.
        """
        self.close_known(record_id, held)
        known = self._open.get(record_id, [])
        for dot in known:
            # A sender repeats its request if the answer was lost.
            if dot.write == write and not dot.may_repeat:
                return dot.actor, dot.counter
        if self._count >= OPEN_MAX:
            raise Overloaded("list of reserved versions")
        # A write without a context claims open dots, except those of its earlier tries.
        taken = {dot.actor for dot in known if seen is not None or dot.write == write}
        slot = FIRST_SLOT
        while f"{actor_epoch}~{slot}" in taken:
            slot += 1
            if slot > SLOTS_MAX:
                raise Overloaded("list of concurrent writes to this file")
        actor = f"{actor_epoch}~{slot}"
        last = max([dot.counter for dot in known if dot.actor == actor], default=0)
        counter = max(held.context.get(actor, 0), (seen or {}).get(actor, 0), last, min_counter) + 1
        self._open.setdefault(record_id, []).append(Open(actor, counter, write))
        self._count += 1
        return actor, counter

    def claims(self, record_id: RecordId, write: bytes) -> Context:
        """Return the open dots of a key that a write without a context claims.

        These are all except the dots of the actors that have signed earlier tries of `write`.
        """
        known, dots = self._open.get(record_id, ()), dict[str, int]()
        own = {dot.actor for dot in known if dot.write == write}
        for dot in known:
            if dot.actor not in own:
                dots[dot.actor] = max(dot.counter, dots.get(dot.actor, 0))
        return dots

    def close_known(self, record_id: RecordId, held: Record) -> None:
        """Close the open dots of a key whose writes have arrived in `held`, the record on disk."""
        known = self._open.get(record_id)
        if known is None:
            return
        writes = {version.write for version in held.versions}
        left = [
            dot
            for dot in known
            if dot.counter > held.context.get(dot.actor, 0)
            and (dot.may_repeat or dot.write not in writes)
        ]
        self._keep(record_id, known, left)

    def forget(self, but: str) -> None:
        """Forget all open dots, except those of the actor epoch `but`.

        After a node has started a new actor epoch, it never again claims dots of the earlier ones.
        """
        for record_id, known in list(self._open.items()):
            left = [dot for dot in known if dot.actor.startswith(f"{but}~")]
            self._keep(record_id, known, left)

    def _keep(self, record_id: RecordId, known: list[Open], left: list[Open]) -> None:
        """Replace the open dots `known` of a key with `left`."""
        self._count -= len(known) - len(left)
        if left:
            self._open[record_id] = left
        else:
            del self._open[record_id]
