"""Checks at each commit that erasure-coded versions have enough fragments (I25).

A version counts as erasure-coded once any disk has set its `coded` flag. Fragments on a lost disk
still count until the cluster has recovered, since nodes cannot detect the loss immediately.
"""

from collections.abc import Iterator, Mapping
from itertools import combinations
from typing import Any, Protocol

import attrs

from dynamo.features.erasure_coding.rules.scheme import code_setting_of
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.fragments import Fragment, content_id
from dynamo.kernel.model.record import EMPTY, Version
from dynamo.kernel.storage.records import fragment_rows, row_keys
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import FRAGMENT
from sim.oracle.chunks import describe_chunks_at_risk
from sim.oracle.disk_mirror import DriveShadowCopy, RowLocation, knows_dot
from sim.oracle.hints import DriveRegistry
from sim.world.disk import SimulatedDrive
from sim.world.history import FileId
from sim.world.memory_tables import Changes

RowContent = tuple[bytes, bytes]
"""A record's row key and the content id of one of its bodies."""

FragmentPlace = tuple[str, int, int]
"""A fragment's location: (node name, number of data fragments k, fragment index)."""


class CodedDriveRegistry(DriveRegistry, Protocol):
    """The interface that `FragmentChecker` requires of `DiskRegistry`."""

    drives: Mapping[str, SimulatedDrive]

    def file_rows(self, file: FileId) -> list[tuple[Bucket, bytes]]: ...

    def locate(self, row: bytes) -> RowLocation | None: ...

    def is_bucket_deleted(self, row: bytes) -> bool: ...


@attrs.define(eq=False)
class FragmentChecker:
    """Tracks and checks the fragments on all drives."""

    registry: CodedDriveRegistry
    places: dict[RowContent, set[FragmentPlace]] = attrs.field(factory=dict)
    lost_places: dict[RowContent, set[FragmentPlace]] = attrs.field(factory=dict)
    """Fragments lost to disk faults since the cluster last converged."""

    revived_bodies: set[RowContent] = attrs.field(factory=set)
    """Erasure-coded bodies resurrected by a disk rollback. Their fragments may have been freed."""

    min_parity: dict[bytes, int] = attrs.field(factory=dict)
    """The lowest parity count m that each bucket has ever used, by bucket id."""

    abandoned_members: set[str] = attrs.field(factory=set)
    """The members that are being removed, and have been down during their removal."""

    def track_bucket(self, bucket: Bucket) -> None:
        if parity := code_setting_of(bucket.properties).m:
            lowest_parity = self.min_parity.get(bucket.bucket_id, parity)
            self.min_parity[bucket.bucket_id] = min(parity, lowest_parity)

    def handle_commit(self, node: str, mirror: DriveShadowCopy, changes: Changes) -> None:
        """Track and check a commit whose records are already in the shadow copy."""
        if not self.min_parity:
            return
        for row, (_, new_data) in changes.get(fragment_rows.FRAGMENTS, {}).items():
            if (old_fragment := mirror.fragments.pop(row, None)) is not None:
                content = fragment_content_id(row, old_fragment)
                self.places[content].discard((node, old_fragment.k, old_fragment.index))
                for digest in old_fragment.own_chunks:
                    mirror.unreferenced_at[digest] = self.registry.now()
                if new_data is None:
                    self._check_redundancy(content, f"{node} has freed a fragment")
            if new_data is not None:
                chunks = set(self._add_fragment(node, mirror, row, new_data).own_chunks)
                if risk := describe_chunks_at_risk(self.registry.drives[node], chunks):
                    self.registry.record_violation("I25", f"{node} stored a fragment, but {risk}")
        for row in (*changes.get("records", ()), *changes.get("held", ())):
            for version in _coded_versions(mirror, row):
                self._check_redundancy((row, content_id(version.chunks)), f"{node} has no copy")

    def reload_drive(
        self, node: str, old_mirror: DriveShadowCopy, mirror: DriveShadowCopy, view: Any
    ) -> None:
        """Reload a drive's fragments after a disk fault."""
        self._drop_fragments(node, old_mirror, is_excused=True)
        mirror.fragments = {}
        for row, data in view.scan(fragment_rows.FRAGMENTS, b""):
            self._add_fragment(node, mirror, row, data)
        for row in mirror.rows():
            old_bodies = [version.chunks for version in old_mirror.merged_record(row).versions]
            for version in _coded_versions(mirror, row):
                if version.chunks not in old_bodies:
                    self.revived_bodies.add((row, content_id(version.chunks)))

    def handle_departure(self, node: str, mirror: DriveShadowCopy, *, is_excused: bool) -> None:
        """Check that enough fragments remain after a node has left the ring."""
        self._drop_fragments(node, mirror, is_excused=is_excused)
        for row, fragment in mirror.fragments.items():
            self._check_redundancy(fragment_content_id(row, fragment), f"{node} has left")

    def end_rollback(self) -> None:
        """Revoke the exemption of the revived bodies that a node has set aside."""
        self.revived_bodies = set(filter(self.is_coded, self.revived_bodies))

    def is_unreadable(self, file: FileId) -> bool:
        """Return True if a disk rollback resurrected a version whose fragments were freed."""
        rows = [row for _, row in self.registry.file_rows(file)] if self.revived_bodies else []
        return any(
            content[0] in rows and not self.can_survive(content, 0)
            for content in self.revived_bodies
        )

    def is_coded(self, content: RowContent) -> bool:
        """Return True if any drive has flagged a version with this body as erasure-coded."""
        return any(self._find_coded(content))

    def _find_coded(self, content: RowContent) -> Iterator[tuple[str, Version]]:
        """Yield each erasure-coded version with this body, and the node that has it."""
        for node, mirror in self.registry.mirrors.items():
            for version in _coded_versions(mirror, content[0]):
                if content_id(version.chunks) == content[1]:
                    yield node, version

    def can_survive(self, content: RowContent, losses: int, *, count_lost: bool = False) -> bool:
        """Return True if the body can be reconstructed after any `losses` hosts fail."""
        places = {
            *self.places.get(content, ()),
            *(self.lost_places.get(content, ()) if count_lost else ()),
        }
        hosts = sorted({host_of(node) for node, _, _ in places})
        return len(hosts) > losses and all(
            _is_readable(
                {(k, index) for node, k, index in places if host_of(node) not in lost_hosts}
            )
            for lost_hosts in combinations(hosts, losses)
        )

    def _is_needed(self, content: RowContent) -> bool:
        """Return True if an erasure-coded version with this body must remain readable.

        Even a stale replica counts, since the superseding write may yet be lost, unless the replica
        is on a member that was removed while down.
        """
        return any(
            node not in self.abandoned_members or not self._is_replaced(content[0], version)
            for node, version in self._find_coded(content)
        )

    def _is_replaced(self, row: bytes, version: Version) -> bool:
        """Return True if a remaining member has superseded the version and dropped its body."""
        mirrors = self.registry.mirrors
        records = (mirrors[n].merged_record(row) for n in mirrors.keys() - self.abandoned_members)
        return any(
            knows_dot(record, version.actor, version.counter)
            and all(sibling.chunks != version.chunks for sibling in record.versions)
            for record in records
        )

    def _add_fragment(
        self, node: str, mirror: DriveShadowCopy, row: bytes, data: bytes
    ) -> Fragment:
        fragment = mirror.fragments[row] = FRAGMENT.decode(row, data)
        self.places.setdefault(fragment_content_id(row, fragment), set()).add(
            (node, fragment.k, fragment.index)
        )
        return fragment

    def _drop_fragments(self, node: str, mirror: DriveShadowCopy, *, is_excused: bool) -> None:
        for row, fragment in mirror.fragments.items():
            content = fragment_content_id(row, fragment)
            place = (node, fragment.k, fragment.index)
            self.places[content].discard(place)
            if is_excused:
                self.lost_places.setdefault(content, set()).add(place)

    def _check_redundancy(self, content: RowContent, event: str) -> None:
        registry = self.registry
        row = content[0]
        if not self._is_needed(content) or registry.is_bucket_deleted(row):
            return
        location = registry.locate(row)
        assert location is not None
        parity = self.min_parity[location.bucket.bucket_id]
        if self.can_survive(content, parity, count_lost=True):
            registry.record_pass("I25")
        elif not registry.losses.excuse("put back", content in self.revived_bodies):
            registry.record_violation(
                "I25",
                f"{event} of {registry.describe_row(row)}, which does not survive the loss of "
                f"{parity}: {describe_fragment_places(self.places.get(content, set()))}",
            )


def fragment_content_id(row: bytes, fragment: Fragment) -> RowContent:
    """Identify the file body to which a fragment row belongs."""
    return row_keys.row_key(row[:BASE_BYTES], fragment.key), fragment_rows.parse_row_key(row)[0]


def describe_fragment_places(places: set[FragmentPlace]) -> str:
    """Return fragments as text, for example `n1 has 0 of k=2, n3 has 2 of k=2`."""
    return (
        ", ".join(f"{node} has {index} of k={k}" for node, k, index in sorted(places))
        or "nobody has any"
    )


def _is_readable(fragments: set[tuple[int, int]]) -> bool:
    sizes = [k for k, _ in fragments]
    return any(sizes.count(k) >= k for k in sizes)


def _coded_versions(mirror: DriveShadowCopy, row: bytes) -> Iterator[Version]:
    for records in (mirror.records, mirror.fallback_records):
        yield from (version for version in records.get(row, EMPTY).versions if version.coded)
