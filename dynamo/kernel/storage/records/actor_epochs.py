"""Actor epochs: the names by which this node signs its dots, and the bounds of its counters.

The functions here run inside a job (`dynamo.kernel.storage.disk.engine.Job`). What they store is
committed together with the record that it is about, or not at all.

Each write gets a dot: an actor name and a counter. A context with counter 7 of an actor claims to
know its dots 1 to 7. If a node forgot some of its dots and went on counting, its contexts would
claim versions that it does not have. All replicas would then drop these versions (riak_kv issue
679). So a node that may have forgotten dots starts a new actor epoch and signs by a new name, such
as `n1~1~2` and then `n1~1~3` (`dynamo.kernel.model.actors`). A new epoch starts if:

- a record with dots of the present epoch leaves this disk;
- a row is corrupt;
- a record or a client names a higher counter than this node has given out. Merges keep the highest
  counter, so a false one would otherwise stay for ever;
- the last process stopped while dots were reserved for other nodes' writes. Reservations are only
  in memory (`dynamo.kernel.model.reservations`);
- too many reserved dots still wait for their versions.

Purging a tombstone needs no new epoch, because all nodes forget it
(`dynamo.kernel.replica.tombstone_responder`). Instead a minimum is stored. The counters and stamps
of all later writes lie above it.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

from dynamo.kernel.model.record import Context, Record
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import read_fact, write_fact

ACTOR_EPOCH = b"hand"
"""The row of `meta` with the number of the present actor epoch."""

FLOOR = b"floor"
"""The row of `meta` with the minimum for later dots (`min_dot`)."""

GIVEN = b"given"
"""The row of `meta` with an upper bound for the counters that this node has given out."""

GIVEN_STEP = 4096
"""The distance of the stored bound from the last counter, so that few writes have to raise it."""

GIVEN_UNKNOWN = 1 << 40
"""The bound for a data directory without that row. No node gives out so many dots."""

RESERVING = b"reserving"
"""The row of `meta` that exists while dots may be reserved for other nodes' writes."""

_FLOOR = struct.Struct(">QQ")
DOUBTFUL = b"doubtful"
"""The row of `meta` that exists if references and totals have to be counted again. Its value is
another one for each corrupt record that is found."""

_U64 = struct.Struct(">Q")


def current_actor(view: View, actor: str) -> str:
    """Return the actor name that the next dot gets. `actor` is the node's own, without an epoch."""
    return actor if epoch_number(view) == 1 else actor_epoch_of(view, actor)


def actor_epoch_of(view: View, actor: str) -> str:
    """Return the present epoch's full name, such as `n1~1~1`. Reserved dots extend this name."""
    return f"{actor if '~' in actor else actor + '~1'}~{epoch_number(view)}"


def highest_counter(view: View, actor: str, context: Context) -> int:
    """Return the highest counter that a context has for the present actor epoch, or 0."""
    name, slots = current_actor(view, actor), actor_epoch_of(view, actor) + "~"
    mine = [n for by, n in context.items() if by == name or by.startswith(slots)]
    return max(mine, default=0)


def given_counter(view: View) -> int:
    """Return a counter above which this node has given out no dot."""
    held = read_fact(view, GIVEN)
    return GIVEN_UNKNOWN if held is None else int(_U64.unpack(held)[0])


def note_given(txn: Transaction, counter: int) -> None:
    """Raise the stored bound if a dot with this counter exceeds it."""
    if txn.get("meta", GIVEN) is None or counter > given_counter(txn):
        write_fact(txn, GIVEN, _U64.pack(counter + GIVEN_STEP))


class Signature(NamedTuple):
    """The actor of a key's next dot, and the bounds for its counter and stamp."""

    actor: str

    counter: int
    """The dot's counter must be higher than this."""

    stamp: int
    """The version's stamp must be higher than this."""

    given: int
    """No dot with a higher counter was given out so far."""


def next_signature(txn: Transaction, actor: str, *claimed: Context) -> Signature:
    """Return the actor and the bounds for a key's next dot.

    If the minimum or a context in `claimed` names dots of this epoch that the node never gave out,
    this starts a new actor epoch first.
    """
    while True:
        signature = txn.remembered.get(actor)
        if signature is None:
            counter, stamp = min_dot(txn, actor)
            signature = Signature(current_actor(txn, actor), counter, stamp, given_counter(txn))
            # All writes of a commit share this, unless one of them changes a fact.
            txn.remembered[actor] = signature
        highest = signature.counter
        for context in claimed:
            highest = max(highest, context.get(signature.actor, 0))
        if highest <= signature.given:
            return signature
        next_actor_epoch(txn)


def next_actor_epoch(txn: Transaction) -> None:
    write_fact(txn, ACTOR_EPOCH, _U64.pack(epoch_number(txn) + 1))


def note_departure(txn: Transaction, actor: str, record: Record) -> None:
    """Start a new actor epoch if a record with dots of the present one leaves this disk, while
    other nodes may keep it."""
    if highest_counter(txn, actor, record.context):
        next_actor_epoch(txn)


def note_open_dots(txn: Transaction) -> None:
    """Store that dots may be reserved when this process ends."""
    write_fact(txn, RESERVING, b"")


def note_no_open_dots(txn: Transaction) -> None:
    """Store that no dot is reserved. This process must not reserve any more."""
    txn.delete("meta", RESERVING)


def resume_actor_epoch(txn: Transaction) -> None:
    """Start a new actor epoch if the last process may have left reserved dots."""
    if txn.get("meta", RESERVING) is not None:
        next_actor_epoch(txn)
        txn.delete("meta", RESERVING)


def note_lost_record(txn: Transaction) -> None:
    """Start a new actor epoch and request a recount, because a corrupt record was found."""
    next_actor_epoch(txn)
    request_recount(txn)


def request_recount(txn: Transaction) -> None:
    """Let the next start count references and sizes again."""
    write_fact(txn, DOUBTFUL, _U64.pack(epoch_number(txn)))


def start_actor_epoch(txn: Transaction, actor_epoch: int) -> None:
    """Start the actor epoch with the number `actor_epoch`, which must never have been used."""
    write_fact(txn, ACTOR_EPOCH, _U64.pack(actor_epoch))


def min_dot(view: View, actor: str) -> tuple[int, int]:
    """Return a counter and a stamp. All later dots of this node have higher ones."""
    held = read_fact(view, FLOOR)
    if held is None:
        return 0, 0
    counter, stamp = _FLOOR.unpack_from(held)
    signed = held[_FLOOR.size :].decode()
    return (counter if signed == current_actor(view, actor) else 0), stamp


def note_purged(txn: Transaction, actor: str, record: Record) -> None:
    """Raise the minimum for later dots before a tombstone or an old context is purged."""
    last = highest_counter(txn, actor, record.context)
    if last > given_counter(txn):
        # This node never gave out that dot, so it must not count for the minimum.
        next_actor_epoch(txn)
        last = 0
    name = current_actor(txn, actor)
    counter, stamp = min_dot(txn, actor)
    counter = max(counter, last)
    stamp = max([stamp, *(version.stamp for version in record.versions)])
    write_fact(txn, FLOOR, _FLOOR.pack(counter, stamp) + name.encode())


def epoch_number(view: View) -> int:
    held = read_fact(view, ACTOR_EPOCH)
    return 1 if held is None else int(_U64.unpack(held)[0])
