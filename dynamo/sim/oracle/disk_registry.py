"""Tracks every commit on every drive, and checks the invariants that need only disk state.

A dot identifies one write (I5), each attempt has one dot (I11), records never lose causal history
(I7), and no node drops data that is still needed (I3, I7, I16).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from operator import attrgetter
from typing import Any

from dynamo.errors import Corrupt
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import is_delete_marker
from dynamo.kernel.model.record import EMPTY, Context, Record, Version
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.storage.records import hints, record_rows, row_keys
from dynamo.kernel.storage.records.set_aside import ASIDE
from dynamo.kernel.storage.row_codec import LAYOUT, META, STANDING, STATE
from dynamo.kernel.storage.state.layout_store import LAYOUT_ROW
from dynamo.kernel.storage.state.standing_store import STANDING_ROW
from dynamo.sim.oracle.chunks import chunks_at_risk
from dynamo.sim.oracle.disk_mirror import Located, Mirror, covers, describe, knows
from dynamo.sim.oracle.fragments import FragmentChecks
from dynamo.sim.oracle.hints import HintChecks
from dynamo.sim.oracle.visibility import Dot, Losses, Visibility
from dynamo.sim.world.disk import SimulatedDrive
from dynamo.sim.world.history import FileId, History, path
from dynamo.sim.world.memory_tables import Changes
from dynamo.sim.world.schedule import START_S
from dynamo.sim.world.tally import Tally

RESERVED = 3
"""Number of "~" characters in an actor name that identifies a dot as reserved.

Nodes reserve dots for writes that other nodes coordinate (`dynamo.kernel.model.reservations`).
"""


class DiskRegistry:
    """Shadow copies of all drives, with indexes of all versions ever stored."""

    def __init__(
        self,
        history: History,
        tally: Tally,
        now: Callable[[], float],
        drives: Mapping[str, SimulatedDrive],
    ) -> None:
        self._history = history
        self._tally = tally
        self.held = tally.held
        self.now = now
        self.drives = drives
        self.mirrors: dict[str, Mirror] = {}
        self.versions: dict[Dot, Version] = {}
        """Every version that was ever on a drive, without its content."""
        self.dots: dict[str, set[Dot]] = {}
        """The dots of each write, by the write's id."""
        self.buckets: dict[str, dict[int, Bucket]] = {}
        """The bucket states by name and generation."""
        self.dirty: dict[bytes, None] = {}
        """Rows that changed since `Oracle` last compared their owners."""
        self.touched: dict[bytes, None] = {}
        """Rows that changed since the last Merkle tree check."""
        self._purged: dict[bytes, dict[str, int]] = {}
        """Context entries purged from any drive, by row."""
        self.losses = Losses(history, self.mirrors)
        self.arrivals = Visibility()
        self.noted = HintChecks(self)
        self.coded = FragmentChecks(self)
        self.owners: Callable[[bytes], tuple[str, ...]] = lambda row: ()
        """Returns the owners of a row."""
        self.adopted: Callable[[str, Layout], None] = lambda name, layout: None
        """Called with a node and the layout that its drive has adopted."""
        self.cleared: Callable[[str, bytes, Record], bool] = lambda name, row, old: False
        """Returns True if a node may drop a record because other nodes own it."""
        self.away: Callable[[str, str], bool] = lambda name, other: False
        """Returns True if the first node believes that the second one is down."""
        self._hidden: set[Dot] = set()
        """Dots that appeared in a context without ever being stored as a version."""
        self._before_loss: dict[str, Mirror] = {}
        """The contents of each drive before it last lost data."""
        self._targets: dict[bytes, str] = {}
        """Node names by the target id that prefixes their hint rows."""
        self._located: dict[bytes, Located] = {}
        self._damaged: set[bytes] = set()
        """Rows that were corrupt on any drive at any time."""

    def watch(self, name: str) -> Callable[[Changes], None]:
        """Start tracking a node's drive, and return its commit callback."""
        mirror = self.mirrors[name] = Mirror()
        self._targets[hints.target_id(name)] = name
        return partial(self.committed, name, mirror)

    # Lookups.

    def rows(self, file: FileId) -> list[tuple[Bucket, bytes]]:
        """Return the rows of a key, one for each generation of its bucket, oldest first."""
        key = file[1].encode()
        generations = sorted(self.buckets.get(file[0], {}).items())
        return [(b, row_keys.row(b.bucket_id, key)) for _, b in generations]

    def locate(self, row: bytes) -> Located | None:
        """Return the key and bucket of a row, or None if no client wrote the key."""
        found = self._located.get(row)
        if found is None:
            for file in self._history.at:
                for bucket, theirs in self.rows(file):
                    self._located[theirs] = Located(file, bucket)
                    if row.startswith(theirs + b"\0"):  # The row is an object version of this file.
                        self._located[row] = Located((file[0], _key_of(row, bucket)), bucket)
            found = self._located.get(row)
        return found

    def is_latest(self, row: bytes) -> bool:
        """Return True if the row's bucket uses last-write-wins."""
        found = self.locate(row)
        return found is not None and found.bucket.properties.conflicts == "latest"

    def is_gone(self, row: bytes) -> bool:
        """Return True if the row is unknown, or any drive has recorded its bucket's deletion."""
        found = self.locate(row)
        if found is None:
            return True
        states = self.buckets[found.file[0]]
        return states[found.bucket.generation].deleted or max(states) > found.bucket.generation

    def was_damaged(self, file: FileId) -> bool:
        """Return True if a drive has had a corrupt record of a file, or of one of its versions."""
        starts = tuple([row + b"\0" for _, row in self.rows(file)])
        return any((row + b"\0").startswith(starts) for row in self._damaged)

    def without_purged(self, row: bytes, record: Record) -> Record:
        """Return a record without the tombstones and context entries that were purged anywhere."""
        purged = self._purged.get(row, {})
        versions = tuple(
            [v for v in record.versions if not v.deleted or v.counter > purged.get(v.actor, 0)]
        )
        needed = {version.actor for version in versions}
        context = {a: n for a, n in record.context.items() if a in needed or n > purged.get(a, 0)}
        return Record(context, versions, record.replaced)

    def holders(self, dot: Dot) -> list[str]:
        """Return the nodes whose stored causal context covers a dot."""
        return [name for name, mirror in self.mirrors.items() if mirror.holds(*dot)]

    def covering(self, row: bytes, context: Context) -> list[str]:
        """Return the nodes that have stored a delete with this context, or a later write."""
        return [
            name
            for name, mirror in self.mirrors.items()
            if covers((known := mirror.known(row)).context, context)
            and not any(v.counter <= context.get(v.actor, 0) for v in known.versions)
        ]

    def hinted(self, row: bytes, target: str) -> list[str]:
        """Return the nodes that keep a hint of the key for `target`."""
        hint = self._hint(row, target)
        return [name for name, mirror in self.mirrors.items() if hint in mirror.hints]

    def missed(self, dot: Dot, target: str) -> bool:
        """Return True if a hint covering the dot was stored while `target` was down.

        The target asks for such hints when it returns.
        """
        row, actor, counter = dot
        hint = self._hint(row, target)
        return any(
            mirror.hints.get(hint, False) and knows(mirror.known(row), actor, counter)
            for mirror in self.mirrors.values()
        )

    def _hint(self, row: bytes, target: str) -> bytes:
        found = self.locate(row)
        assert found is not None
        return hints.hint_row(target, found.bucket.bucket_id, found.file[1].encode())

    def target(self, hint: bytes) -> str:
        """Return the node that a hint is for, or "" if its drive was never watched."""
        return self._targets.get(hint[:8], "")

    # Commits.

    def committed(self, name: str, mirror: Mirror, changes: Changes) -> None:
        """Apply a commit to the node's shadow copy, and check it."""
        if self.mirrors.get(name) is not mirror:
            return  # The node has left the ring, and is no longer tracked.
        data = changes.get("meta", {}).get(LAYOUT_ROW, (None, None))[1]
        if data is not None:
            self.adopted(name, _layout(data))
            if self.mirrors.get(name) is not mirror:
                return
        if standing := changes.get("meta", {}).get(STANDING_ROW, (None, None))[1]:
            self._track_standing(mirror, standing)
        for row, (_, new) in changes.get("buckets", {}).items():
            self._bucket(mirror, row, new)
        for row, (_, new) in changes.get("hints", {}).items():
            mirror.track_hint(row, new is not None, self.away(name, self.target(row)))
        for table, kept in (("records", mirror.records), ("held", mirror.held)):
            for row, (_, new) in changes.get(table, {}).items():
                if new == b"":
                    continue  # Marker rows only help to list long keys.
                self.dirty[row] = self.touched[row] = None
                old = kept.get(row, EMPTY)
                # `QuiescentChecks` ignores chunks that the new record still references.
                for digest in sorted(old.chunk_digests()):
                    mirror.unnamed[digest] = self.now()
                if new is None:
                    kept.pop(row, None)
                    if kept is mirror.records:
                        mirror.rotten.pop(row, None)
                    self._check_deletion(name, table, row, old, changes)
                    continue
                found = record_rows.decode(table, row, new)
                if not found.is_corrupt and kept is mirror.records:
                    mirror.rotten.pop(row, None)
                record = kept[row] = found.record
                self._register(name, row, old, record, table == "records")
                self._has_chunks(name, table, row, old, record)
                self._check_local_write_wins(name, row, old, record)
                if not found.is_corrupt or covers(record.context, old.context):
                    self._check_history(name, table, row, old, record)
                else:
                    # The row was corrupt, and now contains only the versions merged into it
                    # afterwards.
                    self.losses.record_loss(row, old, record)
        self.noted.committed(name, changes)
        self.coded.committed(name, mirror, changes)

    def _track_standing(self, mirror: Mirror, data: bytes) -> None:
        was_outdated = mirror.is_outdated
        mirror.is_outdated = _is_outdated(data)
        if was_outdated and not mirror.is_outdated:
            self.losses.end_rollback()
            self.coded.end_rollback()

    def _bucket(self, mirror: Mirror, row: bytes, data: bytes | None) -> None:
        if data is None:
            return
        name = row.decode()
        state = mirror.buckets[name] = STATE.decode(row, data)
        known = self.buckets.setdefault(name, {})
        before = known.get(state.generation)
        known[state.generation] = state if before is None else before.merge(state)
        self.coded.note_bucket(state)
        self._located.clear()  # The keys of a new generation have other rows.

    def _register(self, name: str, row: bytes, old: Record, new: Record, own: bool) -> None:
        """Check the dots of the versions that are new in a row (I5, I11)."""
        had = {(v.actor, v.counter) for v in old.versions}
        for version in new.versions:
            if (version.actor, version.counter) in had:
                continue
            dot = (row, version.actor, version.counter)
            if own:
                self.arrivals.note(dot, name, self.now() + START_S)
            known = self.versions.get(dot)
            write = self._history.by_etag.get(version.etag)
            if known and write and write.id in self.losses.put_back and not version.deleted:
                self.broken("I3", f"{name} stored {write.id} of {self.told(row)} after its purge")
            if known is None:
                self.versions[dot] = version.strip()
                # A delete by version id carries the deleted version's ETag.
                if write is not None and not version.deleted:
                    dots = self.dots.setdefault(write.id, set())
                    dots.add(dot)
                    # A recreated bucket may hold another copy, in a different row.
                    here = sorted(f"{a}.{c}" for at, a, c in dots if at == row)
                    if len(here) > write.tries:
                        message = f"{write.id} of {self.told(row)} has several dots per attempt"
                        broken = "I24" if write.is_recalled else "I11"
                        self.broken(broken, f"{message}: {', '.join(here)}")
            elif _identity(known) != _identity(version):
                self.broken(
                    "I5",
                    f"the dot {version.id} of {self.told(row)} identifies two writes: "
                    f"{self.write_of(known)}, and on {name} {self.write_of(version)}",
                )
                continue
            self.held("I5")

    def _has_chunks(self, name: str, table: str, row: bytes, old: Record, new: Record) -> None:
        named = new.chunk_digests() - old.chunk_digests()
        if named and (risk := chunks_at_risk(self.drives[name], named)):
            message = f"{name} stored a record of {self.told(row)} in table {table}"
            self.broken("I6", f"{message}, but {risk}")
        elif named:
            self.held("I6")

    def _check_local_write_wins(self, name: str, row: bytes, old: Record, new: Record) -> None:
        """In last-write-wins buckets, check that a local write beats the stored version (I1).

        A commit that adds a local dot but no new version has lost that write. Versions from other
        nodes may lose, since their timestamps were chosen without seeing this record.
        """
        if not self.is_latest(row):
            return
        own = [a for a in new.context if a.split("~")[0] == name and a.count("~") < RESERVED]
        dots = [(row, a, n) for a in own if (n := new.context[a]) > old.context.get(a, 0)]
        hidden = [d for d in dots if d not in self.versions and d not in self._hidden]
        is_same = Record({}, new.versions).has_same_versions(Record({}, old.versions))
        if hidden and old.versions and is_same:
            self.broken(
                "I1",
                f"a write of {self.told(row)} lost to an older version that {name} held: "
                f"{describe(old)} became {describe(new)}",
            )
        self._hidden.update(hidden)

    def _check_history(self, name: str, table: str, row: bytes, old: Record, new: Record) -> None:
        """Check that an updated record retains the old record's causal history (I7)."""
        if not old.context:
            return
        if covers(new.context, old.context):
            merged = old.merge(new, latest=self.is_latest(row))
            if merged.has_same_versions(new):
                self.held("I7")
                return
        elif table == "records" and old.is_tombstone():
            # The tombstone was purged, and the key was written again in the same commit.
            self._check_purge(name, row, old)
            return
        elif table == "records" and new == old.trimmed():
            self._check_purge(name, row, old, new)
            return
        if table == "held" and self.noted.delivered(name, row, old):
            return
        self.broken(
            "I7",
            f"in table {table}, the record of {self.told(row)} on {name} lost causal history: "
            f"{describe(old)} became {describe(new)}",
        )

    def _check_deletion(
        self, name: str, table: str, row: bytes, old: Record, changes: Changes
    ) -> None:
        """Check that a row deletion is legal: tombstone purge, cleanup or completed handoff."""
        if table == "records":
            for version in old.versions:
                self.arrivals.left((row, version.actor, version.counter), name)
        if self.is_gone(row):
            return
        if self.mirrors[name].is_outdated:
            self._check_set_aside(name, row, old, changes)
            return
        if table == "records":
            if self.cleared(name, row, old):
                self.held("I16")
            else:
                self._check_purge(name, row, old)
            return
        for hint, (_, new) in changes.get("hints", {}).items():
            target = self.target(hint)
            if new is not None or not target or self._hint(row, target) != hint:
                continue
            # The target may have acknowledged the handoff, and then lost its disk.
            had = self._before_loss.get(target, Mirror()).known(row)
            lacking = self.noted.lacking(row, old.context, target)
            if not lacking or covers(had.context, old.context):
                self.held("I7")
            else:
                self.broken(
                    "I7",
                    f"{name} dropped its copy of {self.told(row)} for {target}, {describe(old)}. "
                    f"But {lacking}",
                )

    def _check_set_aside(self, name: str, row: bytes, old: Record, changes: Changes) -> None:
        """Check that an outdated node keeps the files that it takes out of service."""
        if any(not (v.deleted or is_delete_marker(v)) for v in old.versions) and (
            ASIDE not in changes
        ):
            self.broken("I7", f"{name} erased its record of {self.told(row)}, {describe(old)}")
        self.losses.record_loss(row, self._without_purged_versions(row, old), EMPTY)

    def _without_purged_versions(self, row: bytes, record: Record) -> Record:
        purged = self._purged.get(row, {})
        versions = tuple([v for v in record.versions if v.counter > purged.get(v.actor, 0)])
        return self.without_purged(row, Record(record.context, versions, record.replaced))

    def _check_purge(self, name: str, row: bytes, old: Record, new: Record = EMPTY) -> None:
        """Check that an owner may purge a record or trim its context.

        Only deleted or superseded data may be dropped, and only if no other drive still holds a
        superseded version, which would be resurrected.
        """
        purged = self._purged.setdefault(row, {})
        for actor, counter in old.context.items():
            if actor not in new.context:
                purged[actor] = max(counter, purged.get(actor, 0))
        stay = {version.id for version in new.versions}
        message = f"{name} dropped its record of {self.told(row)}, {describe(old)}"
        if any(not version.deleted and version.id not in stay for version in old.versions):
            self.broken("I7", message)
            return
        for other, mirror in self.mirrors.items():
            left = [
                version.id
                for version in mirror.known(row).versions
                if not version.deleted
                and version.id not in stay
                and knows(old, version.actor, version.counter)
                and not self.losses.was_revived(other, row, version)
            ]
            if left:
                self.broken("I3", f"{message}, but {other} still holds {' '.join(left)}")
                return
        self.held("I7")

    def gone_with(self, row: bytes, old: Record) -> None:
        """Record the loss of a record on a permanently removed drive."""
        self.dirty[row] = self.touched[row] = None
        self.losses.record_loss(row, old, EMPTY)

    # Drives that lost durable data.

    def reread(self, name: str, view: Any) -> bool:
        """Reload a shadow copy from `view` after a disk fault. Return True if a row is corrupt."""
        before = self.mirrors[name]
        now = Mirror()
        has_corrupt_row = False
        tables = ("records", before.records, now.records), ("held", before.held, now.held)
        for table, had, kept in tables:
            for row, data in view.scan(table, b""):
                if data:
                    found = record_rows.decode(table, row, data)
                    kept[row] = found.record
                    if found.is_corrupt:
                        self._damaged.add(row)
                        before.pinned |= had.get(row, EMPTY).chunk_digests()
                        has_corrupt_row = True
                    if found.is_corrupt and kept is now.records:
                        # The node can get this record back from the other owners.
                        now.rotten[row] = before.seems(row)
        now.hints = {r: before.hints.get(r, False) for r, _ in view.scan("hints", b"")}
        for row, data in view.scan("buckets", b""):
            try:
                now.buckets[row.decode()] = STATE.decode(row, data)
            except Corrupt:
                continue
        self.adopted(name, _layout(view.get("meta", LAYOUT_ROW)))
        before.is_outdated = _is_outdated(view.get("meta", STANDING_ROW))
        self.noted.forget(name)
        # Update in place, since the callback from `watch` references this object.
        old = Mirror(before.records, before.held, before.hints, before.buckets)
        before.records = now.records
        before.held = now.held
        before.hints = now.hints
        before.buckets = now.buckets
        before.rotten = now.rotten
        self._before_loss[name] = old
        old.fragments = before.fragments
        self.coded.reread(name, old, before, view)
        for row in dict.fromkeys((*now.records, *now.held)):
            purged = self._purged.get(row, {})
            self.losses.record_rollback(name, row, old.known(row), before.known(row), purged)
        for row in dict.fromkeys((*old.records, *old.held)):
            self.dirty[row] = self.touched[row] = None
            self.losses.record_loss(row, old.known(row), before.known(row))
        return has_corrupt_row

    # Report formatting.

    def write_of(self, version: Version) -> str:
        """Describe the client write that created a version."""
        if version.deleted:
            return f"a delete stamped {version.stamp}"
        write = self._history.by_etag.get(version.etag)
        return write.id if write is not None else f"no client's write (ETag {version.etag[:12]})"

    def told(self, row: bytes) -> str:
        """Format a row as "bucket/key"."""
        found = self.locate(row)
        return f"row {row.hex()}" if found is None else path(found.file)

    def broken(self, invariant: str, text: str) -> None:
        self._tally.broken(invariant, self.now(), text)


_identity = attrgetter("write", "stamp", "etag")


def _key_of(row: bytes, bucket: Bucket) -> str:
    return row.removeprefix(bucket.bucket_id).decode()


def _is_outdated(data: bytes | None) -> bool:
    return data is not None and STANDING.decode(bytes(META.unseal(STANDING_ROW, data))).is_outdated


def _layout(data: bytes | None) -> Layout:
    if data is None:
        return NONE
    return LAYOUT.decode(bytes(META.unseal(LAYOUT_ROW, data)))
