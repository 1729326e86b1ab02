"""Checks at each commit that erasure-coded versions have enough fragments (I25).

A version counts as erasure-coded once any disk has set its `coded` flag. Fragments on a lost disk
still count until the cluster has recovered, since nodes cannot detect the loss immediately.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import combinations
from typing import Any, Protocol

import attrs

from dynamo.features.erasure_coding.rules.scheme import setting_of
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.fragments import Fragment, content_id
from dynamo.kernel.model.record import EMPTY, Version
from dynamo.kernel.storage.records import fragment_rows, row_keys
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import FRAGMENT
from dynamo.sim.oracle.chunks import chunks_at_risk
from dynamo.sim.oracle.disk_mirror import Located, Mirror
from dynamo.sim.oracle.hints import Drives
from dynamo.sim.world.disk import SimulatedDrive
from dynamo.sim.world.history import FileId
from dynamo.sim.world.memory_tables import Changes

RowContent = tuple[bytes, bytes]
"""A record's row key and the content id of one of its bodies."""

Place = tuple[str, int, int]
"""A fragment's location: (node name, number of data fragments k, fragment index)."""


class CodedDrives(Drives, Protocol):
    """The interface that `FragmentChecks` requires of `DiskRegistry`."""

    drives: Mapping[str, SimulatedDrive]

    def rows(self, file: FileId) -> list[tuple[Bucket, bytes]]: ...

    def locate(self, row: bytes) -> Located | None: ...

    def is_gone(self, row: bytes) -> bool: ...


@attrs.define(eq=False)
class FragmentChecks:
    """Tracks and checks the fragments on all drives."""

    registry: CodedDrives
    places: dict[RowContent, set[Place]] = attrs.field(factory=dict)
    gone: dict[RowContent, set[Place]] = attrs.field(factory=dict)
    """Fragments lost to disk faults since the cluster last converged."""

    revived: set[RowContent] = attrs.field(factory=set)
    """Erasure-coded bodies resurrected by a disk rollback. Their fragments may have been freed."""

    spare: dict[bytes, int] = attrs.field(factory=dict)
    """The lowest parity count m that each bucket has ever used, by bucket id."""

    given_up: set[str] = attrs.field(factory=set)
    """The members that are being removed, and have been down during their removal."""

    def note_bucket(self, bucket: Bucket) -> None:
        if parity := setting_of(bucket.properties).m:
            self.spare[bucket.bucket_id] = min(parity, self.spare.get(bucket.bucket_id, parity))

    def committed(self, node: str, mirror: Mirror, changes: Changes) -> None:
        """Track and check a commit whose records are already in the shadow copy."""
        if not self.spare:
            return
        for row, (_, new_data) in changes.get(fragment_rows.FRAGMENTS, {}).items():
            if (old_fragment := mirror.fragments.pop(row, None)) is not None:
                self.places[content_of(row, old_fragment)].discard(
                    (node, old_fragment.k, old_fragment.index)
                )
                mirror.unnamed.update(dict.fromkeys(old_fragment.own_chunks, self.registry.now()))
            if new_data is not None:
                fragment = self._add(node, mirror, row, new_data)
                if risk := chunks_at_risk(self.registry.drives[node], set(fragment.own_chunks)):
                    self.registry.broken("I25", f"{node} stored a fragment, but {risk}")
            elif old_fragment is not None:
                self._check(content_of(row, old_fragment), f"{node} has freed a fragment")
        for row in (*changes.get("records", ()), *changes.get("held", ())):
            for version in _coded_in(mirror, row):
                self._check((row, content_id(version.chunks)), f"{node} has no copy")

    def reread(self, node: str, old_mirror: Mirror, mirror: Mirror, view: Any) -> None:
        """Reload a drive's fragments after a disk fault."""
        self._lose(node, old_mirror, is_excused=True)
        mirror.fragments = {}
        for row, data in view.scan(fragment_rows.FRAGMENTS, b""):
            self._add(node, mirror, row, data)
        for row in (*mirror.records, *mirror.held):
            old_bodies = [version.chunks for version in old_mirror.known(row).versions]
            revived_versions = [
                version for version in _coded_in(mirror, row) if version.chunks not in old_bodies
            ]
            self.revived.update((row, content_id(version.chunks)) for version in revived_versions)

    def departed(self, node: str, mirror: Mirror, *, is_excused: bool) -> None:
        """Check that enough fragments remain after a node has left the ring."""
        self._lose(node, mirror, is_excused=is_excused)
        for row, fragment in mirror.fragments.items():
            self._check(content_of(row, fragment), f"{node} has left")

    def end_rollback(self) -> None:
        """Revoke the exemption of the revived bodies that a node has set aside."""
        self.revived = set(filter(self.is_coded, self.revived))

    def is_unreadable(self, file: FileId) -> bool:
        """Return True if a disk rollback resurrected a version whose fragments were freed."""
        rows = [row for _, row in self.registry.rows(file)] if self.revived else []
        return any(content[0] in rows and not self.survives(content, 0) for content in self.revived)

    def is_coded(self, content: RowContent) -> bool:
        """Return True if any drive has flagged a version with this body as erasure-coded."""
        versions = (
            v for mirror in self.registry.mirrors.values() for v in _coded_in(mirror, content[0])
        )
        return any(content_id(version.chunks) == content[1] for version in versions)

    def survives(self, content: RowContent, losses: int, *, with_gone: bool = False) -> bool:
        """Return True if the body can be reconstructed after any `losses` hosts fail."""
        places = {*self.places.get(content, ()), *(self.gone.get(content, ()) if with_gone else ())}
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
        row = content[0]
        mirrors = self.registry.mirrors
        return any(
            node not in self.given_up or not self._is_replaced(row, version)
            for node, mirror in mirrors.items()
            for version in _coded_in(mirror, row)
            if content_id(version.chunks) == content[1]
        )

    def _is_replaced(self, row: bytes, version: Version) -> bool:
        """Return True if a remaining member has superseded the version and dropped its body."""
        mirrors = self.registry.mirrors
        return any(
            record.context.get(version.actor, 0) >= version.counter
            and all(sibling.chunks != version.chunks for sibling in record.versions)
            for record in (
                mirrors[node].known(row) for node in mirrors if node not in self.given_up
            )
        )

    def _add(self, node: str, mirror: Mirror, row: bytes, data: bytes) -> Fragment:
        fragment = mirror.fragments[row] = FRAGMENT.decode(row, data)
        self.places.setdefault(content_of(row, fragment), set()).add(
            (node, fragment.k, fragment.index)
        )
        return fragment

    def _lose(self, node: str, mirror: Mirror, *, is_excused: bool) -> None:
        for row, fragment in mirror.fragments.items():
            content = content_of(row, fragment)
            place = (node, fragment.k, fragment.index)
            self.places[content].discard(place)
            if is_excused:
                self.gone.setdefault(content, set()).add(place)

    def _check(self, content: RowContent, event: str) -> None:
        registry = self.registry
        row = content[0]
        if content in self.revived or not self._is_needed(content) or registry.is_gone(row):
            return
        location = registry.locate(row)
        assert location is not None
        parity = self.spare[location.bucket.bucket_id]
        if self.survives(content, parity, with_gone=True):
            registry.held("I25")
        else:
            message = (
                f"{event} of {registry.told(row)}, which does not survive the loss of {parity}"
            )
            registry.broken("I25", f"{message}: {describe_places(self.places.get(content, set()))}")


def content_of(row: bytes, fragment: Fragment) -> RowContent:
    """Identify the file body to which a fragment row belongs."""
    return row_keys.row(row[:BASE_BYTES], fragment.key), fragment_rows.split_row(row)[0]


def describe_places(places: set[Place]) -> str:
    """Return fragments as text, for example `n1 has 0 of k=2, n3 has 2 of k=2`."""
    return (
        ", ".join(f"{node} has {index} of k={k}" for node, k, index in sorted(places))
        or "nobody has any"
    )


def _is_readable(fragments: set[tuple[int, int]]) -> bool:
    sizes = [k for k, _ in fragments]
    return any(sizes.count(k) >= k for k in sizes)


def _coded_in(mirror: Mirror, row: bytes) -> Iterator[Version]:
    for records in (mirror.records, mirror.held):
        yield from (version for version in records.get(row, EMPTY).versions if version.coded)
