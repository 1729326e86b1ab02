"""Actor epochs: this node's name in version vectors, and the bounds of its counters.

Each write gets a dot (actor, counter), and a context with counter 7 covers dots 1 to 7. A node that
forgot dots but kept counting would cover versions that it lacks, and all replicas would drop them
(riak_kv issue 679). It therefore takes a new actor name, such as `n1~1~3` after `n1~1~2`, when:

- a record with dots of the current epoch leaves this disk;
- a row is corrupt;
- a record or client presents a counter that this node never issued;
- the previous process stopped with reserved dots, which exist only in memory;
- too many reserved dots are outstanding.

Purging a tombstone needs no new epoch, because all nodes forget it. It raises a stored floor for
all later counters and timestamps instead.
"""

import struct
from typing import NamedTuple

from dynamo.kernel.model.record import Context, Record
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import read_fact, write_fact

ACTOR_EPOCH = b"hand"
"""The row of `meta` with the current actor epoch number."""

DOT_FLOOR = b"floor"
"""The row of `meta` with the floor for new counters and timestamps (`read_dot_floor`)."""

ISSUED_BOUND = b"given"
"""The row of `meta` with an upper bound on the counters that this node has issued."""

ISSUED_BOUND_STEP = 4096
"""Headroom added to the stored counter bound, so that few writes have to raise it."""

ISSUED_BOUND_UNKNOWN = 1 << 40
"""The counter bound assumed if none is stored. No node issues this many dots."""

RESERVATION_MARKER = b"reserving"
"""The row of `meta` that exists while dots may be reserved for other nodes' writes, so that a
crash causes a new actor epoch."""

_FLOOR = struct.Struct(">QQ")
RECOUNT_REQUEST = b"doubtful"
"""The row of `meta` that requests a recount of references and sizes. Each new corruption changes
its value."""

_U64 = struct.Struct(">Q")


def current_actor(view: View, actor: str) -> str:
    """Return the actor name for the next dot, given the node's actor name without an epoch."""
    return actor if epoch_number(view) == 1 else actor_epoch_of(view, actor)


def actor_epoch_of(view: View, actor: str) -> str:
    """Return the current epoch's full name, such as `n1~1~1`: the prefix for reserved dots."""
    return f"{actor if '~' in actor else actor + '~1'}~{epoch_number(view)}"


def highest_counter(view: View, actor: str, context: Context) -> int:
    """Return a context's highest counter for the current actor epoch, or 0."""
    current_name = current_actor(view, actor)
    reserved_prefix = actor_epoch_of(view, actor) + "~"
    counters = [
        counter
        for name, counter in context.items()
        if name == current_name or name.startswith(reserved_prefix)
    ]
    return max(counters, default=0)


def issued_counter_bound(view: View) -> int:
    """Return an upper bound on the counters that this node has issued."""
    stored_value = read_fact(view, ISSUED_BOUND)
    return ISSUED_BOUND_UNKNOWN if stored_value is None else int(_U64.unpack(stored_value)[0])


def raise_issued_bound(txn: Transaction, counter: int) -> None:
    """Raise the stored bound on issued counters if `counter` exceeds it."""
    if txn.get("meta", ISSUED_BOUND) is None or counter > issued_counter_bound(txn):
        write_fact(txn, ISSUED_BOUND, _U64.pack(counter + ISSUED_BOUND_STEP))


class DotBounds(NamedTuple):
    """The actor of a key's next dot, and the bounds for its counter and timestamp."""

    actor: str

    counter: int
    """The dot's counter must be higher than this."""

    stamp: int
    """The version's timestamp must be higher than this."""

    issued_bound: int
    """An upper bound on the counters issued so far."""


def next_dot_bounds(txn: Transaction, actor: str, *contexts: Context) -> DotBounds:
    """Return the actor and bounds for a key's next dot.

    Starts a new actor epoch first if the floor or one of `contexts` has a counter never issued.
    """
    while True:
        bounds = txn.meta_cache.get(actor)
        if bounds is None:
            counter, stamp = read_dot_floor(txn, actor)
            bounds = DotBounds(current_actor(txn, actor), counter, stamp, issued_counter_bound(txn))
            # Cached for the whole commit, until table `meta` changes.
            txn.meta_cache[actor] = bounds
        max_counter = bounds.counter
        for context in contexts:
            max_counter = max(max_counter, context.get(bounds.actor, 0))
        if max_counter <= bounds.issued_bound:
            return bounds
        advance_actor_epoch(txn)


def advance_actor_epoch(txn: Transaction) -> None:
    write_fact(txn, ACTOR_EPOCH, _U64.pack(epoch_number(txn) + 1))


def end_epoch_if_dots_leave(txn: Transaction, actor: str, record: Record) -> None:
    """Start a new actor epoch if a record that is dropped locally has dots of the current one."""
    if highest_counter(txn, actor, record.context):
        advance_actor_epoch(txn)


def resume_actor_epoch(txn: Transaction) -> None:
    """Start a new actor epoch, because the last process may have left reserved dots."""
    advance_actor_epoch(txn)
    txn.delete("meta", RESERVATION_MARKER)


def handle_lost_record(txn: Transaction) -> None:
    """Start a new actor epoch and request a recount, because a corrupt record was found."""
    advance_actor_epoch(txn)
    request_recount(txn)


def request_recount(txn: Transaction) -> None:
    """Request a recount of chunk references and bucket sizes at the next start."""
    write_fact(txn, RECOUNT_REQUEST, _U64.pack(epoch_number(txn)))


def start_actor_epoch(txn: Transaction, actor_epoch: int) -> None:
    """Start the actor epoch with the number `actor_epoch`, which must never have been used."""
    write_fact(txn, ACTOR_EPOCH, _U64.pack(actor_epoch))


def read_dot_floor(view: View, actor: str) -> tuple[int, int]:
    """Return the counter and timestamp that all new dots of this node must exceed."""
    stored_value = read_fact(view, DOT_FLOOR)
    if stored_value is None:
        return 0, 0
    counter, stamp = _FLOOR.unpack_from(stored_value)
    floor_actor = stored_value[_FLOOR.size :].decode()
    return (counter if floor_actor == current_actor(view, actor) else 0), stamp


def raise_dot_floor(txn: Transaction, actor: str, record: Record) -> None:
    """Raise the floor for new dots above a record that is about to be purged or pruned."""
    max_counter = highest_counter(txn, actor, record.context)
    if max_counter > issued_counter_bound(txn):
        # This node never issued that counter, so it must not raise the floor.
        advance_actor_epoch(txn)
        max_counter = 0
    current_name = current_actor(txn, actor)
    counter, stamp = read_dot_floor(txn, actor)
    counter = max(counter, max_counter)
    stamp = max([stamp, *(version.stamp for version in record.versions)])
    write_fact(txn, DOT_FLOOR, _FLOOR.pack(counter, stamp) + current_name.encode())


def epoch_number(view: View) -> int:
    stored_value = read_fact(view, ACTOR_EPOCH)
    return 1 if stored_value is None else int(_U64.unpack(stored_value)[0])
