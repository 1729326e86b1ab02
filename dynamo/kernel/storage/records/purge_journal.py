"""The purge journal: the deletes whose tombstones are gone, for nodes that have missed them.

Model
-----

A tombstone is purged once no member has an older version of its key. But a snapshot or an evicted
node may still have one, and would bring the file back. That the other members lack the file proves
nothing, because they may have lost it. So before a purge, every member writes the tombstones to its
journal, whether it owns their keys or not. A node that returns replays what it has missed
(`dynamo.kernel.membership.journal_replay`).

Tombstones are purged in batches, called *rounds*. Each round gets a *generation*, a number above
all that the members have stored when it begins. Concurrent rounds may share one. A data directory
stores the highest generation in which it took part as `Standing.prepared`.

A journal can lack rounds. The oldest expire at `JOURNAL_BYTES_MAX`, a full disk refuses one, or a
row is corrupt. Its `JournalCoverage` therefore states what a reader can rely on:

    The journal has every round with  after < generation <= through.

A missing round is a *gap*, and raises `after` to its generation. Earlier rounds stay readable, but
are no longer promised. A journal may thus claim less than it has, but never more. If it claimed
more, a reader would take a deleted file for one that nobody has deleted, and serve it.

A round is stored before `prepared` rises. So if `prepared` is ahead of `through`, rounds are
missing: the node has just joined, kept no journal yet, or has rebuilt its store. `read_header`
reports that as a gap too. Such a node copies the earlier rounds from a peer, marked as *inherited*,
and `extend_coverage` then lowers `after` again.

This module only stores rounds. `dynamo.kernel.repair.tombstone_collector` decides what is purged,
and `dynamo.kernel.model.purge_evidence` which versions a round deletes. Table `purges` has:

    h                        the header: coverage and size
    r GENERATION ROUND_ID    a `JournalRound`

Example
-------

The operator takes a snapshot of n1 at generation 4. Then clients delete three files:

    generation   purges   journal of n2                     journal of n3
    5            a.jpg    after=0, through=5                after=0, through=5
    6            b.jpg    after=6, through=6 (disk full)    after=0, through=6
    7            c.jpg    after=6, through=7                after=0, through=7

n1 is restored from the snapshot, and needs every round after generation 4. The journal of n3 covers
that, so n1 replays it and frees all three files. The journal of n2 would free only `a.jpg` and
`c.jpg`, but its coverage admits the gap. n1 would then compare its older records with those of the
other owners, and could at most set `b.jpg` aside (`dynamo.kernel.rebalance.record_review`).
tests/kernel/test_worked_examples.py checks the table and both replays.
"""

import msgspec
from msgspec.structs import replace

from dynamo.kernel.model.purge_evidence import JournalCoverage, JournalRound
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.row_codec import RowCodec
from dynamo.kernel.storage.state.standing_store import read_standing

PURGES = "purges"

JOURNAL_BYTES_MAX = 64 * 1024 * 1024
"""The limit on the keys and values of all rounds. The oldest rounds expire first."""

PAGE_BYTES = 32 * 1024
"""A page of rounds ends once it has this size."""

_HEADER = b"h"
_ROUND = b"r"


class JournalHeader(msgspec.Struct, frozen=True, array_like=True):
    coverage: JournalCoverage
    size: int


_HEADER_ROW = RowCodec(JournalHeader, PURGES)
_ROUND_ROW = RowCodec(JournalRound, PURGES)


def position_after(generation: int) -> bytes:
    """Return the position of the first round with a higher generation."""
    return (generation + 1).to_bytes(8)


def read_header(view: View) -> JournalHeader:
    header = _HEADER_ROW.decode_intact(_HEADER, view.get(PURGES, _HEADER))
    if header is None:
        size = sum(len(row) + len(data) for row, data in view.scan(PURGES, _ROUND))
        header = JournalHeader(JournalCoverage(), size)
    prepared = read_standing(view).prepared
    if header.coverage.through < prepared:
        return JournalHeader(JournalCoverage(prepared, prepared), header.size)
    return header


def read_page(view: View, start: bytes) -> tuple[JournalCoverage, list[JournalRound], bytes | None]:
    """Return the coverage, the rounds from position `start` on, and the next page's position."""
    coverage = read_header(view).coverage
    rounds: list[JournalRound] = []
    size = 0
    for row, data in view.scan(PURGES, _ROUND + start):
        if size >= PAGE_BYTES:
            return coverage, rounds, row.removeprefix(_ROUND)
        size += len(data)
        if journal_round := _ROUND_ROW.decode_intact(row, data):
            rounds.append(journal_round)
        else:
            coverage = _with_gap(coverage, coverage.through, None)
    return coverage, rounds, None


def append_round(journal_round: JournalRound, txn: Transaction, effects: CommitEffects) -> None:
    """Store a round, and let the oldest ones expire."""
    header = read_header(txn)
    coverage = header.coverage
    if coverage.gap_stamp is None and journal_round.generation > coverage.after:
        coverage = replace(coverage, gap_stamp=journal_round.stamp)
    coverage = replace(coverage, through=max(coverage.through, journal_round.generation))
    size = header.size
    row = _row_of(journal_round)
    if txn.get(PURGES, row) is None:
        data = _ROUND_ROW.encode(row, journal_round)
        txn.put(PURGES, row, data)
        size += len(row) + len(data)
    header = JournalHeader(coverage, size)
    while header.size > JOURNAL_BYTES_MAX and (oldest_row := next(txn.keys(PURGES, _ROUND), None)):
        header = _delete_round(txn, header, oldest_row)
    _write_header(txn, header)


def record_gap(
    generation: int, stamp: int | None, txn: Transaction, effects: CommitEffects
) -> None:
    """Record that a round of this generation is missing. `stamp` is the current time, if known."""
    header = read_header(txn)
    _write_header(txn, replace(header, coverage=_with_gap(header.coverage, generation, stamp)))


def extend_coverage(
    after: int,
    source: JournalCoverage,
    first_round: JournalRound | None,
    txn: Transaction,
    effects: CommitEffects,
) -> None:
    """Record that the rounds of `source` were appended, from `first_round` through `after`."""
    header = read_header(txn)
    if first_round is not None and txn.get(PURGES, _row_of(first_round)) is None:
        oldest_rounds = read_page(txn, b"")[1]  # The earlier ones have expired already.
        if not oldest_rounds:
            return
        source = _with_gap(source, oldest_rounds[0].generation, oldest_rounds[0].stamp)
    if source.after < header.coverage.after == after:  # No other gap has arisen meanwhile.
        coverage = replace(source, through=header.coverage.through)
        _write_header(txn, JournalHeader(coverage, header.size))


def delete_corrupt_row(row: bytes, txn: Transaction, effects: CommitEffects) -> None:
    """Give up a corrupt row. The other members have the same rounds."""
    header = read_header(txn)
    _write_header(txn, header if row == _HEADER else _delete_round(txn, header, row))


def _row_of(journal_round: JournalRound) -> bytes:
    return _ROUND + journal_round.generation.to_bytes(8) + journal_round.round_id.to_bytes(8)


def _delete_round(txn: Transaction, header: JournalHeader, row: bytes) -> JournalHeader:
    data = txn.get(PURGES, row)
    if data is None:
        return header
    txn.delete(PURGES, row)
    coverage = header.coverage
    journal_round = _ROUND_ROW.decode_intact(row, data)
    if journal_round is None:  # Its key may be damaged too.
        coverage = _with_gap(coverage, coverage.through, None)
    elif journal_round.generation > coverage.after or coverage.gap_stamp is not None:
        coverage = _with_gap(coverage, journal_round.generation, journal_round.stamp)
    return JournalHeader(coverage, header.size - len(row) - len(data))


def _with_gap(coverage: JournalCoverage, generation: int, stamp: int | None) -> JournalCoverage:
    return JournalCoverage(
        max(coverage.after, generation),
        max(coverage.through, generation),
        None if stamp is None else max(stamp, coverage.gap_stamp or 0),
    )


def _write_header(txn: Transaction, header: JournalHeader) -> None:
    _HEADER_ROW.write(txn, _HEADER, header)
