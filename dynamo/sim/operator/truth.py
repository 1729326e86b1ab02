"""Computes actual redundancy from the drives, independently of the nodes' own logic."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from itertools import combinations

import attrs

from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.storage.records import fragment_rows, record_rows
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import FRAGMENT
from dynamo.sim.operator.files import ClientFile
from dynamo.sim.world.monitored_disk import MonitoredDrive


@attrs.frozen
class DriveContents:
    """The data on one drive."""

    member: str
    records: set[bytes]
    """Keys with a live version, stored as an owner or as a fallback."""

    fragments: dict[bytes, list[Fragment]]
    chunks: set[bytes]

    def refers_to(self, file: ClientFile) -> bool:
        """Return True if this drive has the record or a fragment of a file."""
        return file.key.encode() in self.records or file.key.encode() in self.fragments

    def chunks_of(self, file: ClientFile) -> set[bytes]:
        """Return the file's data and parity chunks that are on this drive."""
        fragment_chunks = (
            fragment.own_chunks for fragment in self.fragments.get(file.key.encode(), ())
        )
        return self.chunks & set(file.chunks).union(*fragment_chunks)


@attrs.define(eq=False)
class DriveInspector:
    """A cached reader of drive contents."""

    drives: Mapping[str, MonitoredDrive]
    _cache: dict[str, tuple[object, DriveContents]] = attrs.field(factory=dict)

    def written_contents(self, members: Iterable[str]) -> list[DriveContents]:
        """Return the drives' contents, including chunks with undetected corruption."""
        return self._read_without(
            members, lambda drive: drive.chunks_flipped & drive.chunks_quarantined
        )

    def intact_contents(self, members: Iterable[str]) -> list[DriveContents]:
        """Return the drives' contents without corrupt chunks. Unreadable chunks count as intact."""
        return self._read_without(members, lambda drive: drive.chunks_flipped)

    def apparent_contents(self, members: Iterable[str]) -> list[DriveContents]:
        """Return the drives' contents without the chunks that their members know to be bad."""
        return self._read_without(
            members, lambda drive: drive.failed_reads | drive.chunks_quarantined
        )

    def _read_without(
        self, members: Iterable[str], bad_chunks: Callable[[MonitoredDrive], Set[bytes]]
    ) -> list[DriveContents]:
        return [
            attrs.evolve(
                contents, chunks=contents.chunks - bad_chunks(self.drives[contents.member])
            )
            for contents in map(self._read_drive, members)
        ]

    def _read_drive(self, name: str) -> DriveContents:
        drive = self.drives[name]
        if name not in self._cache or self._cache[name][0] != drive.revision:
            view = drive.view()
            contents = DriveContents(name, set(), {}, set(drive.chunks_written))
            for table in record_rows.TABLES:
                for row, data in view.scan(table, b""):
                    versions = record_rows.decode_stored(table, row, data).record.versions
                    if not all(version.deleted for version in versions):
                        contents.records.add(row[BASE_BYTES:])
            for row, data in view.scan(fragment_rows.FRAGMENTS, b""):
                fragment = FRAGMENT.decode(row, data)
                contents.fragments.setdefault(fragment.key, []).append(fragment)
            self._cache[name] = drive.revision, contents
        return self._cache[name][1]


def has_record(file: ClientFile, drives: Sequence[DriveContents]) -> bool:
    return any(file.key.encode() in drive.records for drive in drives)


def is_recoverable(file: ClientFile, drives: Sequence[DriveContents]) -> bool:
    """Return True if the drives have a file's record, and can read or reconstruct all its
    chunks."""

    def has_chunk(digest: bytes) -> bool:
        return any(digest in drive.chunks for drive in drives)

    fragments = [
        fragment for drive in drives for fragment in drive.fragments.get(file.key.encode(), ())
    ]

    def can_reconstruct(position: int, k: int) -> bool:
        stripe = position // k
        scheme_fragments = [fragment for fragment in fragments if fragment.k == k]
        data_chunks = scheme_fragments[0].data_chunks[stripe * k : (stripe + 1) * k]
        parity = {
            fragment.index
            for fragment in scheme_fragments
            if fragment.parity and has_chunk(fragment.parity[stripe])
        }
        return sum(map(has_chunk, data_chunks)) + len(parity) >= len(data_chunks)

    return has_record(file, drives) and all(
        has_chunk(digest)
        or any(can_reconstruct(position, k) for k in {fragment.k for fragment in fragments})
        for position, digest in enumerate(file.chunks)
    )


def can_survive_host_failures(
    file: ClientFile, drives: Sequence[DriveContents], failures: int
) -> bool:
    """Return True if a file is recoverable after every combination of `failures` host failures."""
    hosts = {host_of(drive.member) for drive in drives}
    return len(hosts) > failures and all(
        is_recoverable(
            file, [drive for drive in drives if host_of(drive.member) not in failed_hosts]
        )
        for failed_hosts in combinations(hosts, failures)
    )


def describe_copies(file: ClientFile, drives: Sequence[DriveContents]) -> str:
    """Describe which parts of a file each drive stores."""
    key = file.key.encode()
    descriptions = []
    for drive in drives:
        parts = ["the record"] * (key in drive.records)
        parts += [
            f"fragment {fragment.index} of k={fragment.k}"
            for fragment in drive.fragments.get(key, ())
        ]
        if (chunks := drive.chunks_of(file)) or parts:
            descriptions.append(
                f"{drive.member} has {', '.join([*parts, f'{len(chunks)} chunks'])}"
            )
    return f"It has {len(file.chunks)} chunks; {'; '.join(descriptions) or 'nothing is left'}."
