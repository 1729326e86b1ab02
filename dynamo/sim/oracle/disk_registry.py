"""The content of all simulated drives, updated and checked at each commit.

A `Mirror` holds the decoded records of each drive. The checks here need only the drives. A dot
names one write (I5), and a try has one dot (I11). No record forgets (I7), and no node drops what
others still need (I3, I7, I16).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from operator import attrgetter
from typing import Any

from dynamo.errors import Corrupt
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import EMPTY, Context, Record, Version
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.storage.records import hints, record_rows, row_keys
from dynamo.kernel.storage.row_codec import LAYOUT, META, STATE
from dynamo.kernel.storage.state.layout_store import LAYOUT_ROW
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
"""Number of "~" in the actor names of reserved dots (`dynamo.kernel.model.reservations`). A node
uses them for writes that other nodes coordinate."""


class DiskRegistry:
    """The mirrors of all drives, and what follows from them."""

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
        self.now, self.drives = now, drives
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
        """Rows that changed since `TreeChecks` last looked at them."""
        self._purged: dict[bytes, dict[str, int]] = {}
        """The context entries that a purge has removed from any drive, by row."""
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
        """Dots of writes that no commit has shown as a version."""
        self._before_loss: dict[str, Mirror] = {}
        """The contents of each drive before it last lost data."""
        self._targets: dict[bytes, str] = {}
        """Names of the nodes, by the id at the start of their hints' rows."""
        self._located: dict[bytes, Located] = {}
        self._damaged: set[bytes] = set()
        """Rows that were corrupt on any drive at any time."""

    def watch(self, name: str) -> Callable[[Changes], None]:
        """Return the function that takes the commits of a node's drive."""
        mirror = self.mirrors[name] = Mirror()
        self._targets[hints.target_id(name)] = name
        return partial(self.committed, name, mirror)

    # Look-ups.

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
                    if row.startswith(theirs + b"\0"):  # It is a version of this file.
                        self._located[row] = Located((file[0], _key_of(row, bucket)), bucket)
            found = self._located.get(row)
        return found

    def is_latest(self, row: bytes) -> bool:
        """Return True if the row's bucket keeps only the newest version."""
        found = self.locate(row)
        return found is not None and found.bucket.properties.conflicts == "latest"

    def is_gone(self, row: bytes) -> bool:
        """Return True if any drive knows that the row's bucket was deleted, or if the row is
        unknown."""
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
        """Return the nodes whose drives know a dot."""
        return [name for name, mirror in self.mirrors.items() if mirror.holds(*dot)]

    def covering(self, row: bytes, context: Context) -> list[str]:
        """Return the nodes that know a whole context and show none of its versions.

        They have stored a delete with this context, or something later.
        """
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
        """Return True if `target` will hear of the dot through a hint.

        The hint is on a drive that knows the dot, and it was written while the target was down. So
        the target asks for it when it is back.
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
        """Apply a commit of the node `name` to its mirror, and check it."""
        if self.mirrors.get(name) is not mirror:
            return  # The node has left the ring, and this mirror is no longer in use.
        data = changes.get("meta", {}).get(LAYOUT_ROW, (None, None))[1]
        if data is not None:
            self.adopted(name, _layout(data))
            if self.mirrors.get(name) is not mirror:
                return
        for row, (_, new) in changes.get("buckets", {}).items():
            self._bucket(mirror, row, new)
        for row, (_, new) in changes.get("hints", {}).items():
            mirror.note_hint(row, new is not None, self.away(name, self.target(row)))
        for table, kept in (("records", mirror.records), ("held", mirror.held)):
            for row, (_, new) in changes.get(table, {}).items():
                if new == b"":
                    continue  # Marker rows only help to list long keys.
                self.dirty[row] = self.touched[row] = None
                old = kept.get(row, EMPTY)
                # The new record may name the same chunks. `QuiescentChecks` ignores those.
                for digest in sorted(old.chunk_digests()):
                    mirror.unnamed[digest] = self.now()
                if new is None:
                    kept.pop(row, None)
                    if kept is mirror.records:
                        mirror.rotten.pop(row, None)
                    self._left(name, table, row, old, changes)
                    continue
                found = record_rows.decode(table, row, new)
                if not found.is_corrupt and kept is mirror.records:
                    mirror.rotten.pop(row, None)
                record = kept[row] = found.record
                self._register(name, row, old, record, table == "records")
                self._has_chunks(name, table, row, old, record)
                self._look_for_hidden(name, row, old, record)
                if not found.is_corrupt or covers(record.context, old.context):
                    self._grew(name, table, row, old, record)
                else:
                    # The row was corrupt. From now on it holds only what was merged since.
                    self.losses.note_lost(row, old, record)
        self.noted.committed(name, changes)
        self.coded.committed(name, mirror, changes)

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
            if known is None:
                self.versions[dot] = version.strip()
                write = self._history.by_etag.get(version.etag)
                # A delete by id has the ETag of the version that it deletes.
                if write is not None and not version.deleted:
                    dots = self.dots.setdefault(write.id, set())
                    dots.add(dot)
                    # A bucket that was made again may have a copy, in a row of its own.
                    here = sorted(f"{a}.{c}" for at, a, c in dots if at == row)
                    if len(here) > write.tries:
                        told = f"{write.id} of {self.told(row)} was stored more than once a try"
                        broken = "I24" if write.is_recalled else "I11"
                        self.broken(broken, f"{told}: {', '.join(here)}")
            elif _identity(known) != _identity(version):
                self.broken(
                    "I5",
                    f"the dot {version.id} of {self.told(row)} names two writes: "
                    f"{self.write_of(known)}, and on {name} {self.write_of(version)}",
                )
                continue
            self.held("I5")

    def _has_chunks(self, name: str, table: str, row: bytes, old: Record, new: Record) -> None:
        named = new.chunk_digests() - old.chunk_digests()
        if named and (risk := chunks_at_risk(self.drives[name], named)):
            told = f"{name} stored a record of {self.told(row)} in table {table}"
            self.broken("I6", f"{told}, but {risk}")
        elif named:
            self.held("I6")

    def _look_for_hidden(self, name: str, row: bytes, old: Record, new: Record) -> None:
        """Check that a node's own write won over what the node held (I1).

        This concerns buckets that keep only the newest version. If a commit contains a new dot of
        this node but no new version, the write was lost. If another write in the same commit
        replaced it, there is a new version. A version from another node may lose, because that node
        did not know what it would meet.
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

    def _grew(self, name: str, table: str, row: bytes, old: Record, new: Record) -> None:
        """Check that a new record knows all that the old one knew (I7)."""
        if not old.context:
            return
        if covers(new.context, old.context):
            merged = old.merge(new, latest=self.is_latest(row))
            if merged.has_same_versions(new):
                self.held("I7")
                return
        elif table == "records" and old.is_tombstone():
            # The tombstone was purged, and the key was written again in the same commit.
            self._buried(name, row, old)
            return
        elif table == "records" and new == old.trimmed():
            self._buried(name, row, old, new)
            return
        if table == "held" and self.noted.delivered(name, row, old):
            return
        self.broken(
            "I7",
            f"in table {table}, the record of {self.told(row)} on {name} forgot something: "
            f"{describe(old)} became {describe(new)}",
        )

    def _left(self, name: str, table: str, row: bytes, old: Record, changes: Changes) -> None:
        """Check that a node may remove a row.

        It may purge a tombstone, and drop a record that other nodes own now. It may drop a copy for
        another node after that node has it.
        """
        if table == "records":
            for version in old.versions:
                self.arrivals.left((row, version.actor, version.counter), name)
        if self.is_gone(row):
            return
        if table == "records":
            if self.cleared(name, row, old):
                self.held("I16")
            else:
                self._buried(name, row, old)
            return
        for hint, (_, new) in changes.get("hints", {}).items():
            target = self.target(hint)
            if new is not None or not target or self._hint(row, target) != hint:
                continue
            # The target may have confirmed the copy and lost its disk since.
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

    def _buried(self, name: str, row: bytes, old: Record, new: Record = EMPTY) -> None:
        """Check that an owner may purge a record, or old entries of its context.

        All that it drops must be deleted or replaced. No other drive may still hold a version that
        the record marks as replaced, because that version would come back.
        """
        purged = self._purged.setdefault(row, {})
        for actor, counter in old.context.items():
            if actor not in new.context:
                purged[actor] = max(counter, purged.get(actor, 0))
        stay = {version.id for version in new.versions}
        told = f"{name} dropped its record of {self.told(row)}, {describe(old)}"
        if any(not version.deleted and version.id not in stay for version in old.versions):
            self.broken("I7", told)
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
                # Nothing would tell now that these versions were replaced.
                self.broken("I3", f"{told}, but {other} still holds {' '.join(left)}")
                return
        self.held("I7")

    def gone_with(self, row: bytes, old: Record) -> None:
        """Record that a drive left the cluster for good with this record on it."""
        self.dirty[row] = self.touched[row] = None
        self.losses.note_lost(row, old, EMPTY)

    # Drives that lost durable data.

    def reread(self, name: str, view: Any) -> bool:
        """Replace the mirror of a drive whose data changed without a commit.

        `view` shows what the drive holds now. Return True if it has a corrupt row.
        """
        before = self.mirrors[name]
        now, has_corrupt_row = Mirror(), False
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
        self.noted.forget(name)
        # The function from `watch` refers to this mirror, so it is changed and not replaced.
        old = Mirror(before.records, before.held, before.hints, before.buckets)
        before.records, before.held = now.records, now.held
        before.hints, before.buckets, before.rotten = now.hints, now.buckets, now.rotten
        self._before_loss[name] = old
        old.fragments = before.fragments
        self.coded.reread(name, old, before, view)
        for row in dict.fromkeys((*now.records, *now.held)):
            self.losses.note_put_back(name, row, old.known(row), before.known(row))
        for row in dict.fromkeys((*old.records, *old.held)):
            self.dirty[row] = self.touched[row] = None
            self.losses.note_lost(row, old.known(row), before.known(row))
        return has_corrupt_row

    # Texts for reports.

    def write_of(self, version: Version) -> str:
        """Return as text which client's write a version is."""
        if version.deleted:
            return f"a delete stamped {version.stamp}"
        write = self._history.by_etag.get(version.etag)
        return write.id if write is not None else f"no client's write (ETag {version.etag[:12]})"

    def told(self, row: bytes) -> str:
        """Return the bucket and key of a row as text."""
        found = self.locate(row)
        return f"row {row.hex()}" if found is None else path(found.file)

    def broken(self, invariant: str, text: str) -> None:
        """Report a violation."""
        self._tally.broken(invariant, self.now(), text)


_identity = attrgetter("write", "stamp", "etag")


def _key_of(row: bytes, bucket: Bucket) -> str:
    return row.removeprefix(bucket.bucket_id).decode()


def _layout(data: bytes | None) -> Layout:
    if data is None:
        return NONE
    return LAYOUT.decode(bytes(META.unseal(LAYOUT_ROW, data)))
