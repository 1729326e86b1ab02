"""Reads from the drives which writes can be recovered, independently of the nodes' own logic."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from itertools import combinations

import attrs

from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.model.formats.upload_names import marker_key
from dynamo.kernel.model.formats.versions import NULL, version_id_of
from dynamo.kernel.model.purge_evidence import JournalRound, unpack_entries
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import (
    fragment_rows,
    purge_journal,
    record_rows,
    set_aside,
    superseded_contents,
)
from dynamo.kernel.storage.records.record_rows import StoredRecord
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import FRAGMENT
from sim.combined.ledger import WRITE_META, Write
from sim.world.memory_tables import StoreView
from sim.world.monitored_disk import MonitoredDrive

Chunks = tuple[bytes, ...]

_PART_KEY = re.compile(rb"([^\0]+)\0part/(\w+)/\d+")


@attrs.frozen
class DriveContents:
    """The data on one drive. Writes are identified by their numbers."""

    member: str

    writes: dict[int, Chunks]
    """The writes in records, fallback replicas and set-aside files."""

    fragments: dict[Chunks, list[Fragment]]
    chunks: Set[bytes]

    flipped_chunks: Set[bytes] = frozenset()

    corrupt_keys: set[bytes] = attrs.field(factory=set)
    """The files that have a corrupt record."""

    records: dict[bytes, list[Record]] = attrs.field(factory=dict)
    journal: dict[bytes, list[Record]] = attrs.field(factory=dict)
    """The records and the entries of the purge journal, by key."""

    set_aside: set[int] = attrs.field(factory=set)
    """The writes that only set-aside files have, which wait for the operator."""

    coded_writes: set[int] = attrs.field(factory=set)
    """The writes whose records here have released their chunks in favor of fragments."""

    rounds: dict[tuple[int, int], JournalRound] = attrs.field(factory=dict)
    """The rounds of the purge journal, by generation and id."""

    superseded: list[bytes] = attrs.field(factory=list)
    """The row prefixes of the fragments for whose freeing it has evidence."""

    def add_round(self, journal_round: JournalRound) -> None:
        self.rounds[journal_round.generation, journal_round.round_id] = journal_round
        for _, key, record in unpack_entries(journal_round.entries):
            self.journal.setdefault(key, []).append(record)

    def chunks_of(self, content: Chunks) -> set[bytes]:
        """Return the data and parity chunks of a content that are on this drive."""
        fragment_chunks = (fragment.own_chunks for fragment in self.fragments.get(content, ()))
        return set(content).union(*fragment_chunks) & self.chunks


@attrs.define(eq=False)
class DriveInspector:
    """A cached reader of drive contents."""

    contents_by_write: dict[int, Chunks] = attrs.field(factory=dict)
    _dots: dict[int, set[tuple[bytes, str, int]]] = attrs.field(factory=dict)
    """The record keys and dots under which each write has been seen."""

    _record_chunks: dict[bytes, set[bytes]] = attrs.field(factory=dict)
    _fragment_chunks: dict[bytes, Chunks] = attrs.field(factory=dict)
    _fragment_rows: dict[bytes, str] = attrs.field(factory=dict)
    """The file of each fragment row that has been seen."""

    _cache: dict[MonitoredDrive, tuple[object, DriveContents]] = attrs.field(factory=dict)

    _origins: dict[int, int] = attrs.field(factory=dict)
    """For each copy, the number in its metadata, which is that of the original upload."""

    _copies: dict[tuple[str, int], int] = attrs.field(factory=dict)
    """The copies by their file's key and their origin."""

    def expect_copy(self, source: Write, copy: Write) -> None:
        origin = self._origins[copy.number] = self._origins.get(source.number, source.number)
        self._copies[copy.file.key, origin] = copy.number

    def identify(self, key: str, meta: Mapping[str, str]) -> int:
        """Return the number of the write that a file has with this metadata, or 0."""
        number = int(meta.get(WRITE_META, 0))
        return self._copies.get((key, number), number)

    def list_record_keys(self, number: int) -> set[bytes]:
        """Return the keys of the records in which a write has been seen."""
        return {key for key, _, _ in self._dots.get(number, ())}

    def find_version_id(self, number: int) -> str:
        """Return an id under which a write has been seen, or "" if it has none."""
        ids = {version_id_of(key.decode()) for key, _, _ in self._dots.get(number, ())}
        return min(ids - {NULL}, default="")

    def written_contents(self, drives: Mapping[str, MonitoredDrive]) -> list[DriveContents]:
        """Return the drives' contents, including chunks with undetected corruption."""
        return self._read_without(
            drives, lambda drive, flipped_chunks: flipped_chunks & drive.chunks_quarantined
        )

    def intact_contents(self, drives: Mapping[str, MonitoredDrive]) -> list[DriveContents]:
        """Return the drives' contents without corrupt chunks. Unreadable chunks count as intact."""
        return self._read_without(drives, lambda drive, flipped_chunks: flipped_chunks)

    def apparent_contents(self, drives: Mapping[str, MonitoredDrive]) -> list[DriveContents]:
        """Return the drives' contents without the chunks that their members know to be bad."""
        return self._read_without(
            drives, lambda drive, _: drive.failed_reads | drive.chunks_quarantined
        )

    def has_removal(self, number: int, drives: Sequence[DriveContents]) -> bool:
        """Return True if a record or a journal entry shows that a write was deleted or replaced.

        A settled tombstone loses every merge, so only the entry of its earlier round counts.
        """
        return any(
            record.context.get(actor, 0) >= counter
            and all(v.deleted or (v.actor, v.counter) != (actor, counter) for v in record.versions)
            for key, actor, counter in self._dots.get(number, ())
            for drive in drives
            for record in (*drive.records.get(key, ()), *drive.journal.get(key, ()))
            if not any(version.is_settled for version in record.versions)
        )

    def list_holders(self, number: int, drives: Sequence[DriveContents]) -> list[DriveContents]:
        """Return the drives that have the record or a fragment of a write."""
        content = self.contents_by_write.get(number, ())
        keys = {key for key, _, _ in self._dots.get(number, ())}
        return [
            drive
            for drive in drives
            if number in drive.writes
            or any(fragment.key in keys for fragment in drive.fragments.get(content, ()))
        ]

    def is_self_sufficient(self, number: int, drives: Sequence[DriveContents]) -> bool:
        """Return True if a write is recoverable without the chunks that only its copies keep."""
        content = self.contents_by_write.get(number, ())
        keys = {key for key, _, _ in self._dots.get(number, ())}
        holders = []
        for drive in self.list_holders(number, drives):
            if number in drive.coded_writes or number not in drive.writes:
                fragments = (f for f in drive.fragments.get(content, ()) if f.key in keys)
                own_chunks = set().union(*(fragment.own_chunks for fragment in fragments))
                drive = attrs.evolve(drive, chunks=own_chunks & drive.chunks)
            holders.append(drive)
        return is_recoverable(number, holders)

    def list_own_chunks(self, number: int, drive: DriveContents) -> set[bytes]:
        """Return a write's chunks on a drive, except those that it has only for a copy."""
        chunks = drive.chunks_of(self.contents_by_write.get(number, ()))
        if chunks and not self.list_holders(number, [drive]):
            for content in (*drive.writes.values(), *drive.fragments):
                chunks -= drive.chunks_of(content)
        return chunks

    def list_chunks(self, number: int, drive: DriveContents) -> set[bytes]:
        """Return a write's data chunks, and the parity chunks that a drive should have of it."""
        content = self.contents_by_write.get(number, ())
        return set(content).union(*(f.own_chunks for f in drive.fragments.get(content, ())))

    def list_known_files(self, drive: DriveContents) -> set[str]:
        """Return the keys of the files of which a drive has a record, or evidence of a delete."""
        keys = set(map(_file_key_of, (*drive.records, *drive.journal)))
        prefixes = tuple(drive.superseded)
        keys.update(key for row, key in self._fragment_rows.items() if row.startswith(prefixes))
        return keys

    def list_referenced_chunks(self, rows: Set[bytes]) -> set[bytes]:
        """Return the chunks that these rows of records and fragments had while they were intact."""
        chunks: set[bytes] = set()
        for row in rows:
            chunks.update(self._record_chunks.get(row, ()), self._fragment_chunks.get(row, ()))
        return chunks

    def has_lost_parts(
        self, number: int, before: Sequence[DriveContents], after: Sequence[DriveContents]
    ) -> bool:
        """Return True if the drives have fewer records or chunks of a write than before.

        Both count separately, because a restore may bring back the chunks of a copy's source.
        """
        content = self.contents_by_write.get(number, ())
        records = [sum(number in drive.writes for drive in drives) for drives in (before, after)]
        chunks = [sum(len(d.chunks_of(content)) for d in drives) for drives in (before, after)]
        return records[1] < records[0] or chunks[1] < chunks[0]

    def describe_copies(self, number: int, drives: Sequence[DriveContents]) -> str:
        """Describe which parts of a write each drive stores."""
        content = self.contents_by_write.get(number, ())
        descriptions = []
        for drive in drives:
            parts = ["the record"] if number in drive.writes else []
            parts += [
                f"fragment {fragment.index} of k={fragment.k}"
                for fragment in drive.fragments.get(content, ())
            ]
            if (chunks := drive.chunks_of(content)) or parts:
                descriptions.append(
                    f"{drive.member} has {', '.join([*parts, f'{len(chunks)} chunks'])}"
                )
        return f"It has {len(content)} chunks; {'; '.join(descriptions) or 'nothing is left'}."

    def _read_without(
        self,
        drives: Mapping[str, MonitoredDrive],
        bad_chunks: Callable[[MonitoredDrive, Set[bytes]], Set[bytes]],
    ) -> list[DriveContents]:
        contents = []
        for name, drive in drives.items():
            if drive not in self._cache or self._cache[drive][0] != drive.revision:
                self._cache[drive] = drive.revision, self._read_drive(drive)
            cached = self._cache[drive][1]
            chunks = cached.chunks - bad_chunks(drive, cached.flipped_chunks)
            contents.append(attrs.evolve(cached, member=name, chunks=chunks))
        return contents

    def _number_of(self, record_key: bytes, version: Version) -> int:
        return 0 if version.deleted else self.identify(_file_key_of(record_key), version.meta)

    def _read_drive(self, drive: MonitoredDrive) -> DriveContents:
        view = drive.view()
        files = drive.chunks_written
        flipped_chunks = {digest for digest, data in files.items() if digest_of(data) != digest}
        contents = DriveContents(drive.name, {}, {}, set(files), flipped_chunks)
        versions = [(file.key, file.version) for _, file in set_aside.walk_files(view)]
        contents.set_aside.update(self._number_of(key, version) for key, version in versions)
        for row, stored in _walk_records(view):
            key = row[BASE_BYTES:]
            self._record_chunks.setdefault(row, set()).update(stored.record.chunk_digests())
            contents.records.setdefault(key, []).append(stored.record)
            versions += [(key, version) for version in stored.record.versions]
            contents.set_aside.difference_update(
                self._number_of(key, version) for version in stored.record.versions
            )
            if stored.is_unmarked:
                contents.corrupt_keys.add(key.partition(b"\0")[0])
        for key, version in versions:
            # The marker of an incomplete upload has the metadata of its file.
            if (number := self._number_of(key, version)) and not key.startswith(b"\0"):
                contents.writes[number] = self.contents_by_write[number] = version.chunks
                if version.coded:
                    contents.coded_writes.add(number)
                self._dots.setdefault(number, set()).add((key, version.actor, version.counter))
        for row, data in view.scan(fragment_rows.FRAGMENTS, b""):
            if fragment := FRAGMENT.decode_intact(row, data):
                contents.fragments.setdefault(fragment.chunks, []).append(fragment)
                self._fragment_chunks[row] = fragment.own_chunks
                self._fragment_rows[row] = _file_key_of(fragment.key)
            else:  # Only its row says which chunks a fragment consists of.
                replicated = (version.chunks for _, version in versions if not version.coded)
                flipped_chunks |= set(self._fragment_chunks.get(row, ())).difference(*replicated)
        contents.superseded.extend(superseded_contents.list_prefixes(view))
        for journal_round in walk_rounds(view):
            contents.add_round(journal_round)
        return contents


def select_repeated_purges(drive: DriveContents, late_drive: DriveContents) -> DriveContents:
    """Return only a drive's rounds whose generations the late drive has used for other rounds."""
    generations = {generation for generation, _ in late_drive.rounds.keys() - drive.rounds.keys()}
    purges = DriveContents(drive.member, {}, {}, set())
    for position, journal_round in drive.rounds.items():
        if journal_round.generation in generations and position not in late_drive.rounds:
            purges.add_round(journal_round)
    return purges


def list_part_chunks(drive: DriveContents) -> dict[bytes, set[bytes]]:
    """Return the chunks of a drive's uploaded parts, by the key of their upload's marker."""
    chunks: dict[bytes, set[bytes]] = {}
    for key, records in drive.records.items():
        if match := _PART_KEY.fullmatch(key):
            marker = marker_key(match[1].decode(), match[2].decode()).encode()
            chunks.setdefault(marker, set()).update(*(r.chunk_digests() for r in records))
    return chunks


def list_chunks_of_ended_uploads(
    drive: DriveContents, drives: Sequence[DriveContents]
) -> set[bytes]:
    """Return the chunks of a drive's parts whose marker is missing, or deleted on any drive."""
    chunks: set[bytes] = set()
    for marker, part_chunks in list_part_chunks(drive).items():
        records = [
            r for d in drives for r in (*d.records.get(marker, ()), *d.journal.get(marker, ()))
        ]
        if not (records and all(record.siblings() for record in records)):
            chunks |= part_chunks
    return chunks


def list_chunks_of_deleted_parts(drives: Sequence[DriveContents]) -> set[bytes]:
    """Return the chunks of the parts that one drive has, although another has their delete."""
    return {
        digest
        for drive in drives
        for key, records in drive.records.items()
        if _PART_KEY.fullmatch(key)
        and any(not record.siblings() for other in drives for record in other.records.get(key, ()))
        for record in records
        for digest in record.chunk_digests()
    }


def _walk_records(view: StoreView) -> Iterator[tuple[bytes, StoredRecord]]:
    for table in record_rows.TABLES:
        for row, data in view.scan(table, b""):
            yield row, record_rows.decode_stored(table, row, data)


def walk_rounds(view: View) -> Iterator[JournalRound]:
    """Yield the rounds in a drive's purge journal."""
    position: bytes | None = b""
    while position is not None:
        _, rounds, position = purge_journal.read_page(view, position)
        yield from rounds


def _file_key_of(record_key: bytes) -> str:
    return record_key.partition(b"\0")[0].decode(errors="replace")


def is_recoverable(number: int, drives: Sequence[DriveContents]) -> bool:
    """Return True if the drives have a write's record, and can read or reconstruct its content."""
    contents = {drive.writes[number] for drive in drives if number in drive.writes}
    return any(has_content(content, drives) for content in contents)


def has_content(content: Chunks, drives: Sequence[DriveContents]) -> bool:
    def has_chunk(digest: bytes) -> bool:
        return any(digest in drive.chunks for drive in drives)

    fragments = [fragment for drive in drives for fragment in drive.fragments.get(content, ())]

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

    return all(
        has_chunk(digest)
        or any(can_reconstruct(position, k) for k in {fragment.k for fragment in fragments})
        for position, digest in enumerate(content)
    )


def can_survive_host_failures(number: int, drives: Sequence[DriveContents], failures: int) -> bool:
    """Return True if a write is recoverable after every combination of `failures` host failures."""
    hosts = {host_of(drive.member) for drive in drives}
    return len(hosts) > failures and all(
        is_recoverable(
            number, [drive for drive in drives if host_of(drive.member) not in failed_hosts]
        )
        for failed_hosts in combinations(hosts, failures)
    )
