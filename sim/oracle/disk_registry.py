"""Tracks every commit on every drive, and checks the invariants that need only disk state.

A dot identifies one write (I5), each attempt has one dot (I11), records never lose causal history
(I7), and no node drops data that is still needed (I3, I7, I16).
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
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
from sim.oracle.chunks import describe_chunks_at_risk
from sim.oracle.disk_mirror import (
    DriveShadowCopy,
    RowLocation,
    covers,
    describe_record,
    knows_dot,
)
from sim.oracle.fragments import FragmentChecker
from sim.oracle.hints import HintChecker
from sim.oracle.visibility import DataLossTracker, Dot, VersionArrivalTracker
from sim.world.disk import SimulatedDrive
from sim.world.history import FileId, History, Write, format_file_id
from sim.world.memory_tables import Changes
from sim.world.schedule import START_S
from sim.world.tally import InvariantTally

RESERVED_TILDES = 3
"""Number of "~" characters in an actor name that identifies a dot as reserved.

Nodes reserve dots for writes that other nodes coordinate (`dynamo.kernel.model.reservations`).
"""


class DiskRegistry:
    """Shadow copies of all drives, with indexes of all versions ever stored."""

    def __init__(
        self,
        history: History,
        tally: InvariantTally,
        now: Callable[[], float],
        drives: Mapping[str, SimulatedDrive],
    ) -> None:
        self._history = history
        self._tally = tally
        self.record_pass = tally.record_pass
        self.now = now
        self.drives = drives
        self.mirrors: dict[str, DriveShadowCopy] = {}
        self.versions: dict[Dot, Version] = {}
        """Every version that was ever on a drive, without its content."""
        self.dots: dict[str, set[Dot]] = {}
        """The dots of each write, by the write's id."""
        self.buckets: dict[str, dict[int, Bucket]] = {}
        """The bucket states by name and generation."""
        self.dirty_rows: dict[bytes, None] = {}
        """Rows that changed since `Oracle` last compared their owners."""
        self.touched_rows: dict[bytes, None] = {}
        """Rows that changed since the last Merkle tree check."""
        self._purged_contexts: dict[bytes, dict[str, int]] = {}
        """Context entries purged from any drive, by row."""
        self.losses = DataLossTracker(history, self.mirrors)
        self.arrivals = VersionArrivalTracker()
        self.hint_checks = HintChecker(self)
        self.fragment_checks = FragmentChecker(self)
        self.owners: Callable[[bytes], tuple[str, ...]] = lambda row: ()
        """Returns the owners of a row."""
        self.on_layout_adopted: Callable[[str, Layout], None] = lambda node, layout: None
        """Called with a node and the layout that its drive has adopted."""
        self.may_drop_record: Callable[[str, bytes, Record], bool] = lambda node, row, record: False
        """Returns True if a node may drop a record because other nodes own it."""
        self.is_seen_down: Callable[[str, str], bool] = lambda node, peer: False
        """Returns True if the first node believes that the second one is down."""
        self._hidden_dots: set[Dot] = set()
        """Dots that appeared in a context without ever being stored as a version."""
        self._mirrors_before_loss: dict[str, DriveShadowCopy] = {}
        """The contents of each drive before it last lost data."""
        self._targets: dict[bytes, str] = {}
        """Node names by the target id that prefixes their hint rows."""
        self._locations: dict[bytes, RowLocation] = {}
        self._damaged_rows: set[bytes] = set()
        """Rows that were corrupt on any drive at any time."""

    def watch_drive(self, node: str) -> Callable[[Changes], None]:
        """Start tracking a node's drive, and return its commit callback."""
        mirror = self.mirrors[node] = DriveShadowCopy()
        self._targets[hints.target_id(node)] = node
        return partial(self.handle_commit, node, mirror)

    # Lookups.

    def file_rows(self, file: FileId) -> list[tuple[Bucket, bytes]]:
        """Return the rows of a key, one for each generation of its bucket, oldest first."""
        key = file[1].encode()
        generations = sorted(self.buckets.get(file[0], {}).items())
        return [(bucket, row_keys.row_key(bucket.bucket_id, key)) for _, bucket in generations]

    def locate(self, row: bytes) -> RowLocation | None:
        """Return the key and bucket of a row, or None if no client wrote the key."""
        location = self._locations.get(row)
        if location is None:
            for file in self._history.writes_by_file:
                for bucket, file_row in self.file_rows(file):
                    self._locations[file_row] = RowLocation(file, bucket)
                    if row.startswith(file_row + b"\0"):  # An object version of this file.
                        key = row.removeprefix(bucket.bucket_id).decode()
                        self._locations[row] = RowLocation((file[0], key), bucket)
            location = self._locations.get(row)
        return location

    def owned_record(self, node: str, row: bytes) -> Record:
        return self.mirrors[node].records.get(row, EMPTY)

    def is_last_write_wins(self, row: bytes) -> bool:
        """Return True if the row's bucket uses last-write-wins."""
        location = self.locate(row)
        return location is not None and location.bucket.properties.conflicts == "latest"

    def is_bucket_deleted(self, row: bytes) -> bool:
        """Return True if the row is unknown, or any drive has recorded its bucket's deletion."""
        location = self.locate(row)
        if location is None:
            return True
        generations = self.buckets[location.file[0]]
        generation = location.bucket.generation
        return generations[generation].deleted or max(generations) > generation

    def was_damaged(self, file: FileId) -> bool:
        """Return True if a drive has had a corrupt record of a file, or of one of its versions."""
        prefixes = tuple([row + b"\0" for _, row in self.file_rows(file)])
        return any((row + b"\0").startswith(prefixes) for row in self._damaged_rows)

    def without_purged(self, row: bytes, record: Record) -> Record:
        """Return a record without the tombstones and context entries that were purged anywhere."""
        purged_context = self._purged_contexts.get(row, {})
        versions = tuple(
            v
            for v in record.versions
            if not v.deleted or v.counter > purged_context.get(v.actor, 0)
        )
        needed_actors = {version.actor for version in versions}
        context = {
            actor: counter
            for actor, counter in record.context.items()
            if actor in needed_actors or counter > purged_context.get(actor, 0)
        }
        return Record(context, versions, record.replaced)

    def find_holders(self, dot: Dot) -> list[str]:
        """Return the nodes whose stored causal context covers a dot."""
        return [node for node, mirror in self.mirrors.items() if mirror.covers_dot(*dot)]

    def find_covering_nodes(self, row: bytes, context: Context) -> list[str]:
        """Return the nodes that have stored a delete with this context, or a later write."""
        return [
            node
            for node, mirror in self.mirrors.items()
            if covers((record := mirror.merged_record(row)).context, context)
            and not any(v.counter <= context.get(v.actor, 0) for v in record.versions)
        ]

    def find_hint_holders(self, row: bytes, target: str) -> list[str]:
        """Return the nodes that keep a hint of the key for `target`."""
        hint = self._hint_row(row, target)
        return [node for node, mirror in self.mirrors.items() if hint in mirror.hints]

    def is_hinted_while_down(self, dot: Dot, target: str) -> bool:
        """Return True if a hint covering the dot was stored while `target` was down.

        The target asks for such hints when it returns.
        """
        row, actor, counter = dot
        hint = self._hint_row(row, target)
        return any(
            mirror.hints.get(hint, False) and knows_dot(mirror.merged_record(row), actor, counter)
            for mirror in self.mirrors.values()
        )

    def _hint_row(self, row: bytes, target: str) -> bytes:
        location = self.locate(row)
        assert location is not None
        return hints.hint_row(target, location.bucket.bucket_id, location.file[1].encode())

    def hint_target(self, hint: bytes) -> str:
        """Return the node that a hint is for, or "" if its drive was never watched."""
        return self._targets.get(hint[:8], "")

    # Commits.

    def handle_commit(self, node: str, mirror: DriveShadowCopy, changes: Changes) -> None:
        """Apply a commit to the node's shadow copy, and check it."""
        if self.mirrors.get(node) is not mirror:
            return  # The node has left the ring, and is no longer tracked.
        layout_data = changes.get("meta", {}).get(LAYOUT_ROW, (None, None))[1]
        if layout_data is not None:
            self.on_layout_adopted(node, _decode_layout(layout_data))
            if self.mirrors.get(node) is not mirror:
                return
        if standing := changes.get("meta", {}).get(STANDING_ROW, (None, None))[1]:
            self._track_standing(mirror, standing)
        for row, (_, new_data) in changes.get("buckets", {}).items():
            self._track_bucket(mirror, row, new_data)
        for row, (_, new_data) in changes.get("hints", {}).items():
            mirror.track_hint(
                row, new_data is not None, self.is_seen_down(node, self.hint_target(row))
            )
        for table, records in (("records", mirror.records), ("held", mirror.fallback_records)):
            for row, (_, new_data) in changes.get(table, {}).items():
                if new_data == b"":
                    continue  # Marker rows only help to list long keys.
                self.dirty_rows[row] = self.touched_rows[row] = None
                old_record = records.get(row, EMPTY)
                # `QuiescentStateChecker` ignores chunks that the new record still references.
                for digest in sorted(old_record.chunk_digests()):
                    mirror.unreferenced_at[digest] = self.now()
                if new_data is None:
                    records.pop(row, None)
                    if records is mirror.records:
                        mirror.corrupt_records.pop(row, None)
                    self._check_deletion(node, table, row, old_record, changes)
                    continue
                decoded_row = record_rows.decode_stored(table, row, new_data)
                if not decoded_row.is_corrupt and records is mirror.records:
                    mirror.corrupt_records.pop(row, None)
                record = records[row] = decoded_row.record
                self._register_versions(node, row, old_record, record, table == "records")
                self._check_chunks(node, table, row, old_record, record)
                self._check_lww_local_write(node, row, old_record, record)
                if not decoded_row.is_corrupt or covers(record.context, old_record.context):
                    self._check_causal_history_kept(node, table, row, old_record, record)
                else:
                    # The row was corrupt, and now contains only the versions merged into it
                    # afterwards.
                    self.losses.record_loss(row, old_record, record)
        self.hint_checks.handle_commit(node, changes)
        self.fragment_checks.handle_commit(node, mirror, changes)

    def _track_standing(self, mirror: DriveShadowCopy, data: bytes) -> None:
        was_outdated = mirror.is_outdated
        mirror.is_outdated = _is_outdated(data)
        if was_outdated and not mirror.is_outdated:
            self.losses.end_rollback()
            self.fragment_checks.end_rollback()

    def _track_bucket(self, mirror: DriveShadowCopy, row: bytes, data: bytes | None) -> None:
        if data is None:
            return
        bucket_name = row.decode()
        state = mirror.buckets[bucket_name] = STATE.decode(row, data)
        generations = self.buckets.setdefault(bucket_name, {})
        previous = generations.get(state.generation)
        generations[state.generation] = state if previous is None else previous.merge(state)
        self.fragment_checks.track_bucket(state)
        self._locations.clear()  # The keys of a new generation have other rows.

    def _register_versions(
        self, node: str, row: bytes, old_record: Record, new_record: Record, is_owner: bool
    ) -> None:
        """Check the dots of the versions that are new in a row (I5, I11)."""
        old_dots = {(v.actor, v.counter) for v in old_record.versions}
        for version in new_record.versions:
            if (version.actor, version.counter) in old_dots:
                continue
            dot = (row, version.actor, version.counter)
            if is_owner:
                self.arrivals.record_arrival(dot, node, self.now() + START_S)
            known_version = self.versions.get(dot)
            write = self._history.by_etag.get(version.etag)
            is_stored_again = known_version is not None and not version.deleted
            if is_stored_again and write and write.id in self.losses.restored_writes:
                self.record_violation(
                    "I3", f"{node} stored {write.id} of {self.describe_row(row)} after its purge"
                )
            if known_version is None:
                self.versions[dot] = version.strip()
                # A delete by version id carries the deleted version's ETag.
                if write is not None and not version.deleted:
                    self._register_dot(write, dot)
            elif _write_identity(known_version) != _write_identity(version):
                self.record_violation(
                    "I5",
                    f"the dot {version.id} of {self.describe_row(row)} identifies two writes: "
                    f"{self.describe_write(known_version)}, and on {node} "
                    f"{self.describe_write(version)}",
                )
                continue
            self.record_pass("I5")

    def _register_dot(self, write: Write, dot: Dot) -> None:
        dots = self.dots.setdefault(write.id, set())
        dots.add(dot)
        # A recreated bucket may hold another copy, in a different row.
        row_dots = sorted(f"{actor}.{counter}" for row, actor, counter in dots if row == dot[0])
        if len(row_dots) > write.attempt_count:
            message = f"{write.id} of {self.describe_row(dot[0])} has several dots per attempt"
            invariant = "I24" if write.is_idempotent_resend else "I11"
            self.record_violation(invariant, f"{message}: {', '.join(row_dots)}")

    def _check_chunks(
        self, node: str, table: str, row: bytes, old_record: Record, new_record: Record
    ) -> None:
        new_chunks = new_record.chunk_digests() - old_record.chunk_digests()
        if new_chunks and (risk := describe_chunks_at_risk(self.drives[node], new_chunks)):
            message = f"{node} stored a record of {self.describe_row(row)} in table {table}"
            self.record_violation("I6", f"{message}, but {risk}")
        elif new_chunks:
            self.record_pass("I6")

    def _check_lww_local_write(
        self, node: str, row: bytes, old_record: Record, new_record: Record
    ) -> None:
        """In last-write-wins buckets, check that a local write beats the stored version (I1).

        A commit that adds a local dot but no new version has lost that write. Versions from other
        nodes may lose, since their timestamps were chosen without seeing this record.
        """
        if not self.is_last_write_wins(row):
            return
        local_actors = [
            actor
            for actor in new_record.context
            if actor.split("~")[0] == node and actor.count("~") < RESERVED_TILDES
        ]
        dots = [
            (row, actor, counter)
            for actor in local_actors
            if (counter := new_record.context[actor]) > old_record.context.get(actor, 0)
        ]
        hidden_dots = [
            dot for dot in dots if dot not in self.versions and dot not in self._hidden_dots
        ]
        is_same = Record({}, new_record.versions).has_same_versions(Record({}, old_record.versions))
        if hidden_dots and old_record.versions and is_same:
            self.record_violation(
                "I1",
                f"a write of {self.describe_row(row)} lost to an older version that {node} held: "
                f"{describe_record(old_record)} became {describe_record(new_record)}",
            )
        self._hidden_dots.update(hidden_dots)

    def _check_causal_history_kept(
        self, node: str, table: str, row: bytes, old_record: Record, new_record: Record
    ) -> None:
        """Check that an updated record retains the old record's causal history (I7)."""
        if not old_record.context:
            return
        if covers(new_record.context, old_record.context):
            merged_record = old_record.merge(new_record, latest=self.is_last_write_wins(row))
            if merged_record.has_same_versions(new_record):
                self.record_pass("I7")
                return
        elif table == "records" and old_record.is_tombstone():
            # The tombstone was purged, and the key was written again in the same commit.
            self._check_purge(node, row, old_record)
            return
        elif table == "records" and new_record == old_record.with_trimmed_context():
            self._check_purge(node, row, old_record, new_record)
            return
        if table == "held" and self.hint_checks.confirm_delivery(node, row, old_record):
            return
        self.record_violation(
            "I7",
            f"in table {table}, the record of {self.describe_row(row)} on {node} lost causal "
            f"history: {describe_record(old_record)} became {describe_record(new_record)}",
        )

    def _check_deletion(
        self, node: str, table: str, row: bytes, old_record: Record, changes: Changes
    ) -> None:
        """Check that a row deletion is legal: tombstone purge, cleanup or completed handoff."""
        if table == "records":
            for version in old_record.versions:
                self.arrivals.record_removal((row, version.actor, version.counter), node)
        if self.is_bucket_deleted(row):
            return
        if self.mirrors[node].is_outdated:
            self._check_set_aside(node, row, old_record, changes)
            return
        if table == "records":
            if self.may_drop_record(node, row, old_record):
                self.record_pass("I16")
            else:
                self._check_purge(node, row, old_record)
            return
        for hint, (_, hint_data) in changes.get("hints", {}).items():
            target = self.hint_target(hint)
            if hint_data is not None or not target or self._hint_row(row, target) != hint:
                continue
            # The target may have acknowledged the handoff, and then lost its disk.
            lost_mirror = self._mirrors_before_loss.get(target, DriveShadowCopy())
            problem = self.hint_checks.delivery_problem(row, old_record.context, target)
            if not problem or covers(lost_mirror.merged_record(row).context, old_record.context):
                self.record_pass("I7")
            else:
                self.record_violation(
                    "I7",
                    f"{node} dropped its copy of {self.describe_row(row)} for {target}, "
                    f"{describe_record(old_record)}. But {problem}",
                )

    def _check_set_aside(self, node: str, row: bytes, old_record: Record, changes: Changes) -> None:
        """Check that an outdated node erases only versions that were deleted or replaced."""
        purged_context = self._purged_contexts.get(row, {})
        versions = tuple(
            v for v in old_record.versions if v.counter > purged_context.get(v.actor, 0)
        )
        if ASIDE not in changes and not all(
            v.deleted or is_delete_marker(v) or self.losses.is_replaced(row, v) for v in versions
        ):
            message = f"{node} erased its record of {self.describe_row(row)}"
            self.record_violation("I7", f"{message}, {describe_record(old_record)}")
        unpurged_record = Record(old_record.context, versions, old_record.replaced)
        self.losses.record_loss(row, self.without_purged(row, unpurged_record), EMPTY)

    def _check_purge(
        self, node: str, row: bytes, old_record: Record, new_record: Record = EMPTY
    ) -> None:
        """Check that an owner may purge a record or trim its context.

        Only deleted or superseded data may be dropped, and only if no other drive still holds a
        superseded version, which would be resurrected.
        """
        purged_context = self._purged_contexts.setdefault(row, {})
        for actor, counter in old_record.context.items():
            if actor not in new_record.context:
                purged_context[actor] = max(counter, purged_context.get(actor, 0))
        remaining_ids = {version.id for version in new_record.versions}
        message = (
            f"{node} dropped its record of {self.describe_row(row)}, {describe_record(old_record)}"
        )
        if any(
            not version.deleted and version.id not in remaining_ids
            for version in old_record.versions
        ):
            self.record_violation("I7", message)
            return
        for peer, mirror in self.mirrors.items():
            superseded_ids = [
                version.id
                for version in mirror.merged_record(row).versions
                if not version.deleted
                and version.id not in remaining_ids
                and knows_dot(old_record, version.actor, version.counter)
                and not self.losses.excuse_revived(peer, row, version)
            ]
            if superseded_ids:
                self.record_violation(
                    "I3", f"{message}, but {peer} still holds {' '.join(superseded_ids)}"
                )
                return
        self.record_pass("I7")

    def record_lost_row(self, row: bytes, old_record: Record) -> None:
        """Record the loss of a record on a permanently removed drive."""
        self.dirty_rows[row] = self.touched_rows[row] = None
        self.losses.record_loss(row, old_record, EMPTY)

    # Drives that lost durable data.

    def reload_drive(self, node: str, view: Any) -> bool:
        """Reload a shadow copy from `view` after a disk fault. Return True if a row is corrupt."""
        mirror = self.mirrors[node]
        reloaded = DriveShadowCopy()
        has_corrupt_row = False
        tables = (
            ("records", mirror.records, reloaded.records),
            ("held", mirror.fallback_records, reloaded.fallback_records),
        )
        for table, old_records, records in tables:
            for row, data in view.scan(table, b""):
                if data:
                    decoded_row = record_rows.decode_stored(table, row, data)
                    records[row] = decoded_row.record
                    if decoded_row.is_corrupt:
                        self._damaged_rows.add(row)
                        mirror.pinned_chunks |= old_records.get(row, EMPTY).chunk_digests()
                        has_corrupt_row = True
                    if decoded_row.is_corrupt and records is reloaded.records:
                        # The node can get this record back from the other owners.
                        reloaded.corrupt_records[row] = mirror.intact_record(row)
        reloaded.hints = {row: mirror.hints.get(row, False) for row, _ in view.scan("hints", b"")}
        for row, data in view.scan("buckets", b""):
            with suppress(Corrupt):
                reloaded.buckets[row.decode()] = STATE.decode(row, data)
        self.on_layout_adopted(node, _decode_layout(view.get("meta", LAYOUT_ROW)))
        mirror.is_outdated = _is_outdated(view.get("meta", STANDING_ROW))
        self.hint_checks.forget_drive(node)
        # Update in place, since the callback from `watch_drive` references this object.
        old_mirror = self._mirrors_before_loss[node] = copy(mirror)
        mirror.records = reloaded.records
        mirror.fallback_records = reloaded.fallback_records
        mirror.hints = reloaded.hints
        mirror.buckets = reloaded.buckets
        mirror.corrupt_records = reloaded.corrupt_records
        self.fragment_checks.reload_drive(node, old_mirror, mirror, view)
        for row in mirror.rows():
            purged_context = self._purged_contexts.get(row, {})
            self.losses.record_rollback(
                node, row, old_mirror.merged_record(row), mirror.merged_record(row), purged_context
            )
        for row in old_mirror.rows():
            self.dirty_rows[row] = self.touched_rows[row] = None
            self.losses.record_loss(row, old_mirror.merged_record(row), mirror.merged_record(row))
        return has_corrupt_row

    # Report formatting.

    def describe_write(self, version: Version) -> str:
        """Describe the client write that created a version."""
        if version.deleted:
            return f"a delete stamped {version.stamp}"
        write = self._history.by_etag.get(version.etag)
        return write.id if write is not None else f"no client's write (ETag {version.etag[:12]})"

    def describe_row(self, row: bytes) -> str:
        """Format a row as "bucket/key"."""
        location = self.locate(row)
        return f"row {row.hex()}" if location is None else format_file_id(location.file)

    def record_violation(self, invariant: str, message: str) -> None:
        self._tally.record_violation(invariant, self.now(), message)


_write_identity = attrgetter("write", "stamp", "etag")


def _is_outdated(data: bytes | None) -> bool:
    return data is not None and STANDING.decode(bytes(META.unseal(STANDING_ROW, data))).is_outdated


def _decode_layout(data: bytes | None) -> Layout:
    if data is None:
        return NONE
    return LAYOUT.decode(bytes(META.unseal(LAYOUT_ROW, data)))
