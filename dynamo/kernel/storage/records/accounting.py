"""Counters that each commit keeps in step with the records: actor epochs, chunk references, sizes.

The functions here run inside a job (`dynamo.kernel.storage.disk.engine.Job`). What they store is
committed together with the record that it is about, or not at all.

**Actor epochs.** Each write gets a dot: an actor name and a counter. A context with counter 7 of an
actor claims to know its dots 1 to 7. If a node forgot some of its dots and went on counting, its
contexts would claim versions that it does not have. All replicas would then drop these versions
(riak_kv issue 679). So a node that may have forgotten dots starts a new actor epoch and signs by a
new name, such as `n1~1~2` and then `n1~1~3` (`dynamo.kernel.model.actors`). A new epoch
starts if:

- a record with dots of the present epoch leaves this disk;
- a row is corrupt;
- a record or a client names a higher counter than this node has given out. Merges keep the highest
  counter, so a false one would otherwise stay for ever;
- the last process stopped while dots were reserved for other nodes' writes. Reservations are only
  in memory (`dynamo.kernel.model.reservations`);
- too many reserved dots still wait for their versions.

Purging a tombstone needs no new epoch, because all nodes forget it
(`dynamo.kernel.peers.tombstone_responder`). Instead a minimum is stored. The counters and stamps of
all later writes lie above it.

**Chunk references.** A chunk is deleted when no record on this node names it. Nobody knows which
chunks a corrupt record named, so they stay counted. After the next start all references and sizes
are counted again (`dynamo.kernel.storage.records.recount`).

**Sizes.** A node counts what it owns of each bucket, and in total. Earlier releases only counted
the total. If the two disagree, the next start counts again.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from functools import lru_cache
from operator import add, sub
from typing import Any, NamedTuple

import msgspec

from dynamo.errors import Corrupt
from dynamo.features.deliveries.rules.deliveries import PROGRESS_MARK
from dynamo.kernel.model.formats.versions import VERSION_MARK
from dynamo.kernel.model.record import Context, Record
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.row_codec import META, REFS, SCRUB_POSITION, ScrubPosition


class BucketSize(NamedTuple):
    """The number and size of the files of a bucket that a node owns, or a change of them."""

    files: int = 0
    """Keys of files with a live version."""

    companions: int = 0
    """Keys that a listing hides, such as the parts of an unfinished upload."""

    size: int = 0
    """Bytes of all versions of both."""

    def plus(self, other: BucketSize) -> BucketSize:
        """Return the sum of two sizes."""
        return BucketSize(*map(add, self, other))

    def minus(self, other: BucketSize) -> BucketSize:
        """Return the difference of two sizes."""
        return BucketSize(*map(sub, self, other))


NO_FILES = BucketSize()


RecordChange = tuple[bytes, bytes, Record | None, Record]
"""Bucket id, key, and an owned record before and after a change. A corrupt one is None."""

ChunkLists = Sequence[Sequence[bytes]]
"""The chunks of some versions, one list for each version."""


class PendingList(NamedTuple):
    """The number and the chunks of a pending list
    (`dynamo.kernel.storage.records.chunk_references`)."""

    number: int
    chunks: ChunkLists


class CommitEffects(msgspec.Struct):
    """The side effects of one job. They are applied at the end of its commit and after it."""

    unused: list[bytes] = []
    """Digests of chunks that no record names any more."""

    arrived: list[tuple[bytes, tuple[bytes, ...]]] = []
    """Write id and chunks of each large version that came in, even if it changed nothing. This ends
    the uploads for the same write."""

    hinted: list[tuple[str, int]] = []
    """Changes of the number of hints, as target and difference."""

    broken: list[tuple[str, bytes, bytes]] = []
    """Table, bucket id and key of each record that was found corrupt."""

    moved: list[Any] = []
    """Changes of owned keys, as `dynamo.kernel.storage.records.key_index.Moved`."""

    changed: list[RecordChange] = []
    """The same changes, for `dynamo.features.feed.storage.logs`."""

    is_pulled: bool = False
    """True if the job stores what this node has fetched from the other owners of a partition."""

    crowded: list[tuple[bytes, bytes, int]] = []
    """Bucket id, key and number of versions of each owned record that has many of them, or had
    before."""

    sizes: dict[bytes, BucketSize] = {}
    """Changes of what this node owns of each bucket, by bucket id."""

    pending: PendingList | None = None
    """The chunks that were counted before for the record that this job stores."""

    released: tuple[int, ...] = ()
    """The pending lists whose chunks no record needs any more
    (`dynamo.kernel.storage.records.chunk_references`)."""


ACTOR_EPOCH = b"hand"
"""The row of `meta` with the number of the present actor epoch."""

TOTALS = b"totals"
"""The row of `meta` with the number of owned keys and their bytes."""

SIZE = b"size:"
"""Prefix of the rows of `meta` with the `BucketSize` of a bucket. The bucket id follows."""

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

SCRUBBING = b"scrubbing"
"""The row of `meta` with the position of the scrub."""

PINNED = 1 << 40
"""The reference count of a chunk whose stored count is corrupt. It is so high that no change of
records deletes the chunk."""

_U64 = struct.Struct(">Q")
_PAIR = struct.Struct(">qq")
_SIZE = struct.Struct(">qqq")
_PROGRESS = PROGRESS_MARK.encode()


def read_fact(view: View, key: bytes) -> bytes | None:
    """Return a value that the node has stored in `meta`, or None. Raises `Corrupt`."""
    data = view.get("meta", key)
    return None if data is None else _unseal(key, data)


@lru_cache(maxsize=64)
def _unseal(key: bytes, data: bytes) -> bytes:
    """Check and return a stored value. Each write reads some that hardly ever change."""
    return bytes(META.unseal(key, data))


def write_fact(txn: Transaction, key: bytes, said: bytes) -> None:
    """Store a value in `meta` with a checksum, inside a job."""
    txn.put("meta", key, META.seal(key, said))


def current_actor(view: View, actor: str) -> str:
    """Return the actor name that the next dot gets. `actor` is the node's own, without an epoch."""
    return actor if _epoch_number(view) == 1 else actor_epoch_of(view, actor)


def actor_epoch_of(view: View, actor: str) -> str:
    """Return the present epoch's full name, such as `n1~1~1`. Reserved dots extend this name."""
    return f"{actor if '~' in actor else actor + '~1'}~{_epoch_number(view)}"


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
    """Start the next actor epoch."""
    write_fact(txn, ACTOR_EPOCH, _U64.pack(_epoch_number(txn) + 1))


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
    write_fact(txn, DOUBTFUL, _U64.pack(_epoch_number(txn)))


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


def _epoch_number(view: View) -> int:
    held = read_fact(view, ACTOR_EPOCH)
    return 1 if held is None else int(_U64.unpack(held)[0])


def totals(view: View) -> tuple[int, int]:
    """Return the number of owned keys with a live version, and the bytes of all owned versions."""
    try:
        held = read_fact(view, TOTALS)
    except Corrupt:
        return (0, 0)
    return (0, 0) if held is None else _PAIR.unpack(held)


def bucket_sizes(view: View) -> dict[bytes, BucketSize]:
    """Return what this node owns of each bucket, by bucket id."""
    rows = [row for row, _ in view.scan("meta", SIZE, row_keys.after_prefix(SIZE))]
    return {row.removeprefix(SIZE): _size_in(view, row) for row in rows}


def _size_in(view: View, row: bytes) -> BucketSize:
    """Return the size in a row, and 0 if the row is missing or corrupt."""
    try:
        held = read_fact(view, row)
    except Corrupt:
        return NO_FILES  # It disagrees with the totals, so the next start counts again.
    return NO_FILES if held is None else BucketSize(*_SIZE.unpack(held))


def count_change(
    effects: CommitEffects, bucket_id: bytes, key: bytes, old: Record, new: Record
) -> None:
    """Add the difference between two states of an owned record to the sizes in `effects`."""
    objects, size = _extent(new)
    if old.versions:
        objects_before, size_before = _extent(old)
        objects, size = objects - objects_before, size - size_before
    if objects or size:
        files, companions, all_bytes = effects.sizes.get(bucket_id, NO_FILES)
        if not is_companion(key):
            files += objects
        elif key.startswith(_PROGRESS):
            return  # No client has stored it, and none could free its space.
        else:
            companions += objects
        effects.sizes[bucket_id] = BucketSize(files, companions, all_bytes + size)


def add_up(txn: Transaction, changes: Mapping[bytes, BucketSize]) -> None:
    """Add the changes of a whole commit to the stored sizes and totals."""
    objects, size = totals(txn)
    for bucket_id, change in changes.items():
        _put_size(txn, bucket_id, _size_in(txn, SIZE + bucket_id).plus(change))
        objects += change.files + change.companions
        size += change.size
    if changes:
        write_fact(txn, TOTALS, _PAIR.pack(objects, size))


def _put_size(txn: Transaction, bucket_id: bytes, size: BucketSize) -> None:
    if any(size):
        write_fact(txn, SIZE + bucket_id, _SIZE.pack(*size))
    else:
        txn.delete("meta", SIZE + bucket_id)


def change_references(txn: Transaction, digest: bytes, change: int) -> bool:
    """Change the count of a chunk. Return False if nothing refers to the chunk now."""
    left = references(txn, digest) + change
    if left > 0:
        txn.put("refs", digest, REFS.seal(digest, _U64.pack(left)))
        return True
    txn.delete("refs", digest)
    return False


def restore_references(txn: Transaction, record: Record) -> None:
    """Count one reference for each chunk of a record whose count was lost."""
    for digest in sorted(record.chunk_digests()):
        if not references(txn, digest):
            change_references(txn, digest, 1)


def references(view: View, digest: bytes) -> int:
    """Return how many records on this node name a chunk."""
    held = view.get("refs", digest)
    if held is None:
        return 0
    try:
        return int(_U64.unpack(REFS.unseal(digest, held))[0])
    except Corrupt:
        return PINNED


def needs_recount(view: View) -> bool:
    """Return True if references and sizes have to be counted again."""
    return view.get("meta", DOUBTFUL) is not None or _disagreement(view) != (0, 0)


def make_totals_agree(txn: Transaction, snapshot: View) -> None:
    """Correct the totals by as much as they differed from the sizes of all buckets in an earlier
    snapshot, inside a job."""
    (objects, size), (more, larger) = totals(txn), _disagreement(snapshot)
    write_fact(txn, TOTALS, _PAIR.pack(objects - more, size - larger))


def _disagreement(view: View) -> tuple[int, int]:
    """Return by how many objects and bytes the totals exceed the sizes of all buckets."""
    (objects, size), sizes = totals(view), bucket_sizes(view).values()
    counted = sum(each.files + each.companions for each in sizes)
    return objects - counted, size - sum(each.size for each in sizes)


def scrub_position(view: View) -> ScrubPosition:
    """Return the last stored position of the scrub."""
    try:
        held = read_fact(view, SCRUBBING)
        return ScrubPosition() if held is None else SCRUB_POSITION.decode(held)
    except Corrupt:
        return ScrubPosition()


def _extent(record: Record) -> tuple[int, int]:
    """Return 1 if the record has a live version, otherwise 0, and the bytes of all versions."""
    objects = size = 0
    for version in record.versions:
        size += version.size
        if not version.deleted:
            objects = 1
    return objects, size


def is_companion(key: bytes) -> bool:
    """Return True if a record is no file. Old versions of a file count as files of their own."""
    if b"\0" not in key:
        return False
    return not key.partition(b"\0")[2].startswith(VERSION_MARK)
