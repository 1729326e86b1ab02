"""Hints: notes that an owner which was down still needs this node's record of a key (Dynamo §4.6).

Table `hints` has a row for each target and key. The row key consists of the target's id, the bucket
id and a digest of the key. A hint contains no data, because hinted handoff sends the record that
this node has when the target is back. An owner sends its record from table `records`. A fallback
sends the one in table `held`, which is deleted with the key's last hint.

A hint is deleted when its target acknowledges the record. If the key has changed since the hint was
read, the hint stays.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping

from dynamo.errors import Corrupt
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.storage.disk.engine import Transaction, View, after_prefix
from dynamo.kernel.storage.facts import read_sound_fact, write_fact
from dynamo.kernel.storage.records import actor_epochs, record_rows
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import HELD
from dynamo.kernel.storage.row_codec import HINT, Hint

HINTS = "hints"
TARGET_PREFIX = b"target:"
"""Prefix of the rows in `meta` that map a target's id to its name."""

COUNT_PREFIX = b"hints:"
"""Prefix of the rows in `meta` with the number of hints for a target. The target's id follows."""

_ID, _KEY = 8, 16
"""Offsets in a hint's row key, at which the bucket id and the digest of the key begin."""

UNKNOWN_TARGET = "(unknown)"
"""The target of a hint that replaces lost ones. No member can have this name. So the record goes to
all owners of its key, like that for a member that has left the ring."""

RENEWED = 1 << 32
"""The sequence number of a hint that replaces a corrupt one. No delivery in progress knows it."""


class HintStore:
    """The hints that this node holds for other nodes."""

    def __init__(self, view: View) -> None:
        self.counts: dict[str, int] = {}
        """The number of hints for each target. Targets without hints are left out."""
        self.unstored = 0
        """The number of hints that this process needed as a coordinator, and no node stored."""
        for key, name in view.scan("meta", TARGET_PREFIX, after_prefix(TARGET_PREFIX)):
            target = key[len(TARGET_PREFIX) :]
            there = _stored_count(view, target)
            there = _count(view, target) if there is None else there
            if there and target_id_of(name) == target:
                self.counts[name.decode()] = there

    def has_any(self) -> bool:
        """Return True if this node holds any hint. Every read asks this, so it has to be fast."""
        return bool(self.counts)

    def apply(self, effects: CommitEffects) -> None:
        """Update the counts after a job was committed."""
        for target, change in effects.hinted:
            left = self.counts.get(target, 0) + change
            if left > 0:
                self.counts[target] = left
            else:
                self.counts.pop(target, None)

    def batch(self, view: View, target: str, after: bytes, limit: int) -> list[tuple[bytes, Hint]]:
        """Return up to `limit` hints for `target` after the row `after`, each with its row key."""
        base = target_id(target)
        found = []
        for row, data in view.scan(HINTS, max(base, after + b"\x00"), after_prefix(base)):
            hint = _hint(row, data)
            if hint is not None:
                found.append((row, hint))
            if len(found) >= limit:
                break
        return found

    def targets_of(self, view: View, bucket_id: bytes, key: bytes) -> tuple[str, ...]:
        """Return the targets that have a hint for a key."""
        return tuple(t for t in sorted(self.counts) if view.get(HINTS, hint_row(t, bucket_id, key)))


def put_hint(
    txn: Transaction, effects: CommitEffects, target: str, bucket_id: bytes, key: bytes
) -> None:
    """Store a hint for `target` about a key, inside a job."""
    row = hint_row(target, bucket_id, key)
    there = txn.get(HINTS, row)
    if there:
        hint = _hint(row, there)
        sequence = RENEWED if hint is None else hint.sequence + 1
    else:
        sequence = 0
        effects.hinted.append((target, 1))
        named = TARGET_PREFIX + target_id(target)
        if txn.get("meta", named) != target.encode():
            txn.put("meta", named, target.encode())
    txn.put(HINTS, row, HINT.encode(row, Hint(sequence, bucket_id, key)))


def store_counts(txn: Transaction, changes: Mapping[str, int]) -> None:
    """Change the stored numbers of hints by target, at the end of a commit.

    With them, a start need not count the hints.
    """
    for target, change in changes.items():
        there = _stored_count(txn, target_id(target))
        there = _count(txn, target_id(target)) if there is None else there + change
        write_fact(txn, COUNT_PREFIX + target_id(target), max(there, 0).to_bytes(8))


def _stored_count(view: View, target: bytes) -> int | None:
    """Return the stored number of hints for the target with this id, or None if it is not known."""
    held = read_sound_fact(view, COUNT_PREFIX + target)
    return int.from_bytes(held) if held else None


def _count(view: View, target: bytes) -> int:
    return sum(1 for _ in view.scan(HINTS, target, after_prefix(target)))


def delete_hints(
    txn: Transaction, effects: CommitEffects, target: str, actor: str, delivered: Iterable[Hint]
) -> None:
    """Delete delivered hints, inside a job, unless their keys have changed since they were read.

    If no other target needs the held record of a key, delete that too. `actor` is this node's own.
    """
    others = all_targets(txn, but=target)
    for hint in delivered:
        row = hint_row(target, hint.bucket_id, hint.key)
        there = txn.get(HINTS, row)
        now = _hint(row, there) if there else None
        if now is None or now.sequence != hint.sequence:
            continue
        txn.delete(HINTS, row)
        effects.hinted.append((target, -1))
        if has_hint_for(txn, others, hint.bucket_id, hint.key):
            continue
        # This was the last hint for the key, so nobody needs the held record any more.
        record_id = hint.bucket_id, hint.key
        copy = record_rows.look(txn, HELD, *record_id)
        # The repair of a corrupt row may have left an empty record, which has to go too.
        if copy is not record_rows.NOTHING:
            record_rows.note_damage(txn, effects, HELD, *record_id, copy)
            actor_epochs.note_departure(txn, actor, copy.record)
            record_rows.delete_record(txn, effects, HELD, *record_id, copy)


def all_targets(view: View, but: str = "") -> list[bytes]:
    """Return the ids of all targets that ever had a hint here, except the one named `but`."""
    named = view.scan("meta", TARGET_PREFIX, after_prefix(TARGET_PREFIX))
    return [key[len(TARGET_PREFIX) :] for key, name in named if name != but.encode()]


def has_hint_for(view: View, targets: Iterable[bytes], bucket_id: bytes, key: bytes) -> bool:
    """Return True if one of these targets has a hint for a key."""
    shared = tail(bucket_id, key)
    return any(view.get(HINTS, target + shared) for target in targets)


def corrupt_hints(view: View, after: bytes, limit: int) -> tuple[list[bytes], bytes]:
    """Check up to `limit` hints after the row `after`. Return the rows of the corrupt ones, and the
    last row checked, which is empty at the end of the table."""
    found: list[bytes] = []
    for looked, (row, data) in enumerate(view.scan(HINTS, after + b"\x00"), 1):
        if _hint(row, data) is None:
            found.append(row)
        if looked >= limit:
            return found, row
    return found, b""


def record_id_of(row: bytes, data: bytes) -> RecordId | None:
    """Return the bucket id and the key that a hint is about, or None if it is corrupt."""
    hint = _hint(row, data)
    return None if hint is None else (hint.bucket_id, hint.key)


def rewrite_hint(txn: Transaction, row: bytes, key: bytes) -> None:
    """Replace a corrupt hint, inside a job, by one for `key`. The row key stays the same."""
    data = txn.get(HINTS, row)
    if data is not None and _hint(row, data) is None:
        txn.put(HINTS, row, HINT.encode(row, Hint(RENEWED, row[_ID:_KEY], key)))


def delete_corrupt_hint(txn: Transaction, effects: CommitEffects, row: bytes) -> None:
    """Delete a corrupt hint, inside a job. This node holds no record that it could be about."""
    data = txn.get(HINTS, row)
    if data is not None and _hint(row, data) is None:
        txn.delete(HINTS, row)
        name = txn.get("meta", TARGET_PREFIX + row[:_ID])
        if name is not None:
            effects.hinted.append((name.decode(), -1))


def hint_row(target: str, bucket_id: bytes, key: bytes) -> bytes:
    return target_id(target) + tail(bucket_id, key)


def target_id(target: str) -> bytes:
    """Return the 8 bytes that stand for a target in row keys."""
    return target_id_of(target.encode())


def target_id_of(name: bytes) -> bytes:
    """Return the id of a target whose name is encoded already."""
    return hashlib.blake2b(name, digest_size=8).digest()


def _hint(row: bytes, data: bytes) -> Hint | None:
    """Return the hint in a row, or None if it is corrupt. The scrub repairs corrupt hints."""
    try:
        return HINT.decode(row, data)
    except Corrupt:
        return None


def tail_of(row: bytes) -> bytes:
    """Return the part of a hint's row key that all hints for the same key share."""
    return row[_ID:]


def tail(bucket_id: bytes, key: bytes) -> bytes:
    """Return the part of a hint's row key that stands for the key."""
    return bucket_id + hashlib.blake2b(key, digest_size=16).digest()
