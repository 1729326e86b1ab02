"""Hints: markers that an owner still needs this node's record of a key (Dynamo §4.6).

There is one row per target and key, without data: handoff sends the current record. A fallback
keeps that record in table `held` until the key's last hint is deleted. An acknowledged hint is
deleted unless the key has changed since it was sent.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice

from dynamo.kernel.model.receipts import (
    Receipt,
)
from dynamo.kernel.storage.disk.engine import Transaction, View, prefix_upper_bound, scan_prefix
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records import actor_epochs, record_rows
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import HELD
from dynamo.kernel.storage.row_codec import HINT, Hint

HINTS = "hints"
TARGET_PREFIX = b"target:"
"""Prefix of the rows in `meta` that map a target's id to its name."""

COUNT_PREFIX = b"hints:"
"""Prefix of the rows in `meta` with the number of hints for a target. The target's id follows."""

_BUCKET_ID_OFFSET = 8
_KEY_HASH_OFFSET = 16
"""Offsets in a hint's row key, at which the bucket id and the digest of the key begin."""

UNKNOWN_TARGET = "(unknown)"
"""An invalid member name for hints whose target was lost. Such hints go to all owners of the
key."""

RESTORED_SEQUENCE = 1 << 32
"""The sequence number of a restored hint, chosen so that no in-flight delivery matches it."""


class HintStore:
    """The hints that this node holds for other nodes."""

    def __init__(self, view: View) -> None:
        self.counts: dict[str, int] = {}
        """The number of hints for each target. Targets without hints are left out."""
        self.failed_stores = 0
        """Hints that this coordinator failed to store on any node since startup."""
        self.finished_backlogs = 0
        """How often this process has delivered the last hint of a backlog."""
        for target, name in parse_target_names(scan_prefix(view, "meta", TARGET_PREFIX)).items():
            if count := _count_hints(view, target):
                self.counts[name] = count

    def has_any(self) -> bool:
        """Return True if this node holds any hint. Called on every read."""
        return bool(self.counts)

    def apply(self, effects: CommitEffects) -> None:
        """Update the counts after a job was committed."""
        for target, change in effects.hint_deltas:
            new_count = self.counts.get(target, 0) + change
            if new_count > 0:
                self.counts[target] = new_count
            else:
                self.counts.pop(target, None)

    def read_batch(
        self, view: View, target: str, after: bytes, limit: int
    ) -> list[tuple[bytes, Hint]]:
        """Return up to `limit` hints for `target` after the row `after`, each with its row key."""
        prefix = target_id(target)
        rows = view.scan(HINTS, max(prefix, after + b"\x00"), prefix_upper_bound(prefix))
        # The scrub repairs corrupt hints.
        intact_hints = (
            (row, hint) for row, data in rows if (hint := HINT.decode_intact(row, data))
        )
        return list(islice(intact_hints, limit))

    def targets_of(self, view: View, bucket_id: bytes, key: bytes) -> tuple[str, ...]:
        """Return the targets that have a hint for a key."""
        return tuple(
            target
            for target in sorted(self.counts)
            if view.get(HINTS, hint_row(target, bucket_id, key))
        )


def put_hint(
    txn: Transaction, effects: CommitEffects, target: str, bucket_id: bytes, key: bytes
) -> None:
    """Store a hint, or increment its sequence number if it exists."""
    row = hint_row(target, bucket_id, key)
    data = txn.get(HINTS, row)
    if data:
        hint = HINT.decode_intact(row, data)
        sequence = RESTORED_SEQUENCE if hint is None else hint.sequence + 1
    else:
        sequence = 0
        effects.hint_deltas.append((target, 1))
        target_row = TARGET_PREFIX + target_id(target)
        if txn.get("meta", target_row) != target.encode():
            txn.put("meta", target_row, target.encode())
    txn.put(HINTS, row, HINT.encode(row, Hint(sequence, bucket_id, key)))


def store_counts(txn: Transaction, changes: Sequence[tuple[str, int]]) -> None:
    """Update the stored hint count of each target, which saves a scan at startup."""
    for target in dict(changes):
        count = _count_hints(
            txn, target_id(target), sum(delta for name, delta in changes if name == target)
        )
        write_fact(txn, COUNT_PREFIX + target_id(target), count.to_bytes(8))


def _count_hints(view: View, target: bytes, change: int = 0) -> int:
    """Return a target's stored number of hints plus `change`. If none is stored, count the rows."""
    if stored_count := read_optional_fact(view, COUNT_PREFIX + target):
        return max(int.from_bytes(stored_count) + change, 0)
    return sum(1 for _ in scan_prefix(view, HINTS, target))


def parse_target_names(meta_rows: Iterable[tuple[bytes, bytes]]) -> dict[bytes, str]:
    """Return the intact target names among these rows of `meta`, by id."""
    names = [(row, name.decode(errors="replace")) for row, name in meta_rows]
    return {target_id(name): name for row, name in names if row == TARGET_PREFIX + target_id(name)}


def delete_hints(
    txn: Transaction,
    effects: CommitEffects,
    target: str,
    actor: str,
    delivered_hints: Iterable[Hint],
    receipt: Receipt,
) -> list[Hint]:
    """Delete delivered hints whose keys are unchanged, and fallback replicas without hints left.

    Return the hints that stay because the receipt does not include their fallback replica.
    """
    other_targets = list_target_ids(txn, exclude=target)
    retained_hints = []
    for hint in delivered_hints:
        row = hint_row(target, hint.bucket_id, hint.key)
        stored_hint = HINT.decode_intact(row, txn.get(HINTS, row))
        if stored_hint is None or stored_hint.sequence != hint.sequence:
            continue
        record_id = hint.bucket_id, hint.key
        fallback = record_rows.read_stored(txn, HELD, *record_id)
        # An empty record counts too. The repair of a corrupt row can leave one.
        has_fallback = fallback is not record_rows.NO_ROW
        if has_fallback and not receipt.includes(record_id, fallback.record):
            retained_hints.append(hint)
            continue
        txn.delete(HINTS, row)
        effects.hint_deltas.append((target, -1))
        if has_fallback and not has_hint_for(txn, other_targets, *record_id):
            record_rows.handle_corrupt_row(txn, effects, HELD, *record_id, fallback)
            actor_epochs.end_epoch_if_dots_leave(txn, actor, fallback.record)
            record_rows.delete_record(txn, effects, HELD, *record_id, fallback)
    return retained_hints


def list_target_ids(view: View, exclude: str = "") -> list[bytes]:
    """Return the ids of all targets that ever had a hint here, except the one named `exclude`."""
    rows = scan_prefix(view, "meta", TARGET_PREFIX)
    return [key[len(TARGET_PREFIX) :] for key, name in rows if name != exclude.encode()]


def has_hint_for(view: View, targets: Iterable[bytes], bucket_id: bytes, key: bytes) -> bool:
    """Return True if one of these targets has a hint for a key."""
    suffix = row_suffix(bucket_id, key)
    return any(view.get(HINTS, target + suffix) for target in targets)


def repair_hints(
    keys: Mapping[bytes, bytes | None], txn: Transaction, effects: CommitEffects
) -> None:
    """Restore corrupt hint rows from their recovered `keys`, and delete those without one."""
    for row, key in keys.items():
        data = txn.get(HINTS, row)
        if data is None or HINT.decode_intact(row, data):
            continue
        if key is not None:
            bucket_id = row[_BUCKET_ID_OFFSET:_KEY_HASH_OFFSET]
            HINT.write(txn, row, Hint(RESTORED_SEQUENCE, bucket_id, key))
            continue
        txn.delete(HINTS, row)
        if name := txn.get("meta", TARGET_PREFIX + row[:_BUCKET_ID_OFFSET]):
            effects.hint_deltas.append((name.decode(), -1))


def hint_row(target: str, bucket_id: bytes, key: bytes) -> bytes:
    return target_id(target) + row_suffix(bucket_id, key)


def target_id(target: str) -> bytes:
    """Return the 8-byte hash that identifies a target in row keys."""
    return hashlib.blake2b(target.encode(), digest_size=8).digest()


def suffix_of(row: bytes) -> bytes:
    """Return the part of a hint's row key that all hints for the same key share."""
    return row[_BUCKET_ID_OFFSET:]


def row_suffix(bucket_id: bytes, key: bytes) -> bytes:
    """Return the suffix of a hint's row key: the bucket id and a hash of the key."""
    return bucket_id + hashlib.blake2b(key, digest_size=16).digest()
