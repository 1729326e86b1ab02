"""Compares the history of a file in the source with its copy, and returns what must be done.

A copy belongs to the source's version that `ORIGIN_META` names. It is current if the two agree in
date, ETag and size, and if it has the right position among the other copies.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import groupby

import msgspec

from dynamo.features.migration.rules.entries import SourceEntry, has_attributes
from dynamo.features.migration.rules.protocol import Attributes
from dynamo.features.record_transfer.rules.histories import CurrentFile
from dynamo.features.record_transfer.rules.records import SavedRecord
from dynamo.kernel.model.dates import date_ms_of
from dynamo.kernel.model.formats.metadata import visible_meta
from dynamo.kernel.model.formats.migration import ORIGIN_META
from dynamo.kernel.model.formats.versions import NULL, make_version_id
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS

POSITION_STEP = 256
"""The distance between the timestamps of versions with one date. It leaves room for latecomers."""


class Copy(msgspec.Struct, frozen=True, omit_defaults=True, tag=True):
    """Copy a version. `stamp` is its position in the file's history."""

    entry: SourceEntry
    version_id: str
    stamp: int
    supersedes: bool = False
    """True if an outdated copy remains under another id. The next plan removes that."""


class Review(msgspec.Struct, frozen=True, omit_defaults=True, tag=True):
    """Read the headers and attributes of a version, and update its copy if they have changed."""

    copy: Copy
    """What to do if the headers differ."""

    headers: tuple[str, dict[str, str]]
    """The content type and the metadata of the copy."""

    notes: dict[str, str]


class Removal(msgspec.Struct, frozen=True, omit_defaults=True, tag=True):
    """Remove a copy. Unless it is superseded, the source must confirm that `origin` is gone."""

    key: str
    version_id: str
    origin: str
    is_superseded: bool


Step = Copy | Review | Removal


class ForeignFile(Exception):
    """The cluster has a version of the file that is no readable copy, so it is left alone."""


def pair_files(
    entries: Iterable[SourceEntry], records: Iterable[SavedRecord]
) -> Iterator[tuple[str, list[SourceEntry], list[SavedRecord]]]:
    """Merge two listings that are sorted by key, and yield each key with what both have of it."""
    sources = ((key, list(group)) for key, group in groupby(entries, lambda entry: entry.key))
    targets = ((key, list(group)) for key, group in groupby(records, lambda record: record.key))
    source = next(sources, None)
    target = next(targets, None)
    while source or target:
        key = min(side[0] for side in (source, target) if side)
        history = source[1] if source and source[0] == key else []
        copies = target[1] if target and target[0] == key else []
        yield key, history, copies
        source = next(sources, None) if history else source
        target = next(targets, None) if copies else target


def plan_file(
    history: Sequence[SourceEntry],
    records: Sequence[SavedRecord],
    *,
    now_ms: int,
    reviews_unknown: bool = False,
    avoids_null: bool = False,
) -> list[Step]:
    """Return the steps for one file, whose `history` begins with the newest version.

    `reviews_unknown` reviews the copies whose attributes the listing does not show. `avoids_null`
    gives every copy its own id, for a source whose null versions can be both locked and replaced.
    Raises `ForeignFile`.
    """
    copies = _group_by_origin(records)
    current = [
        next((file for file in copies.get(entry.version_id, ()) if _is_copy(file, entry)), None)
        for entry in history
    ]
    upper_bounds = _list_upper_bounds(current)
    steps = list[Step]()
    position = 0
    for entry, file, upper in reversed(list(zip(history, current, upper_bounds, strict=True))):
        others = [other for other in copies.pop(entry.version_id, ()) if other is not file]
        if file is not None and file.rank[0] > position:
            position = file.rank[0]
            steps += (Removal(o.key, o.version_id, entry.version_id, True) for o in others)
            if _needs_review(entry, file, reviews_unknown):
                steps.append(_make_review(entry, file))
            continue
        others += filter(None, [file])
        # A date in the future would outrank the writes of clients.
        lower = max(position, min(entry.date_ms, now_ms) << LOGICAL_BITS)
        if avoids_null:
            lower = max([lower, *(other.rank[0] for other in others)])
        position = lower + POSITION_STEP
        if lower + 1 < upper:
            position = min(position, (lower + upper) // 2)
        version_id = NULL
        if avoids_null or entry.version_id != NULL:
            salt = blake2b(entry.version_id.encode(), digest_size=4).digest()
            version_id = make_version_id(position, int.from_bytes(salt))
        supersedes = any(other.version_id != version_id for other in others)
        steps.append(Copy(entry, version_id, position, supersedes))
    steps.reverse()  # Readers see the current version first.
    steps += (
        Removal(f.key, f.version_id, origin, False) for origin in copies for f in copies[origin]
    )
    return steps


def _group_by_origin(records: Sequence[SavedRecord]) -> dict[str, list[CurrentFile]]:
    """Return the copies of each of the source's versions, the newest first."""
    files = []
    for record in records:
        if record.problem:
            raise ForeignFile(f"Its copy cannot be checked. {record.problem}")
        if not all(ORIGIN_META in version.meta for version in record.versions):
            raise ForeignFile("A client has stored a file of that name here. It is left as it is.")
        files.append(CurrentFile(record.key, record.version_id, record.versions[0]))
    copies = defaultdict[str, list[CurrentFile]](list)
    for file in sorted(files, key=lambda file: file.rank, reverse=True):
        copies[file.version.meta[ORIGIN_META]].append(file)
    return dict(copies)


def _list_upper_bounds(current: Sequence[CurrentFile | None]) -> list[int]:
    """Return for each version the position of the next newer one that has a copy, or 0."""
    bounds = [0]
    for file in current:
        bounds.append(bounds[-1] if file is None else file.rank[0])
    return bounds[:-1]


def _is_copy(file: CurrentFile, entry: SourceEntry) -> bool:
    described = file.is_deleted, file.content, date_ms_of(file.as_version())
    return described == (entry.is_marker, (entry.etag, entry.size), entry.date_ms)


def _needs_review(entry: SourceEntry, file: CurrentFile, reviews_unknown: bool) -> bool:
    attributes: Attributes | None = entry.attributes
    if attributes is None:
        return reviews_unknown
    return not has_attributes(file.as_version().notes, attributes)


def _make_review(entry: SourceEntry, file: CurrentFile) -> Review:
    version = file.version
    return Review(
        Copy(entry, file.version_id, file.rank[0]),
        (version.content_type, visible_meta(version.meta)),
        {name: text for name, _, text in version.notes},
    )
