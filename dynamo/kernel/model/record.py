"""The replicated state of one key: its versions and their causal history.

A `Record` is a dotted version vector set (Almeida, Baquero, Gonçalves, Preguiça and Fonte:
"Scalable and accurate causality tracking for eventually consistent stores", 2014). Each write gets
a *dot*, a unique (actor, counter) pair. The *context* is a version vector that covers every write
the record has seen, including superseded ones. Concurrent versions are *siblings*. The invariants:

- Each dot is issued once, by the node that owns the actor.
- A version is dropped only if a context covers its dot, never because of its age. Duplicates and
  last-write-wins, both described below, are the exceptions.
- `Record.merge` is associative, commutative and idempotent, so replicas converge (Dynamo §4.4).

Retries. A record remembers superseded writes that had an idempotency key for some time
(`Record.replaced`), so that a late retry creates no version. Concurrent attempts create one version
each. If they supersede the same versions, they are duplicates: they share a deduplication tag
(`Version.twin`), and superseding one supersedes all. Any other attempt is kept. It may have
superseded the write that superseded the first attempt, so dropping it could lose the file.

Last-write-wins (LWW). For buckets with `conflicts: latest`, callers pass `latest=True`. The record
then keeps only the version with the highest timestamp, and a delete is a version too. A conditional
write is ordered directly after the version that it replaces (`Version.place`), ahead of all
unconditional writes with higher timestamps (`dynamo.features.conditional_writes.rules.proposals`).

Mutable metadata. Tags, ACLs and locks (`Version.notes`) can change while the file is overwritten.
Such an update gets a new dot but keeps the version's timestamp, so it never wins over a newer
version. Writes at the same position are revisions of one version, and a merge joins their metadata.

Deleting a single version is a revision too (`Version.removal`). It lists the object locks that its
sender saw. A newer lock keeps the version alive, in whichever order replicas receive the two.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from itertools import accumulate
from typing import Any

import msgspec

from dynamo.kernel.model.documents import Document, Documents, join_documents
from dynamo.kernel.model.formats.merge_attributes import LOCKS, REMOVED, SETTLED
from dynamo.kernel.model.formats.metadata import AUTHOR_META
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS

Context = Mapping[str, int]
"""A version vector. It covers each actor's writes up to and including its counter."""

RecordId = tuple[bytes, bytes]
"""The bucket id and the key under which a record is stored."""

CONTEXT_LONG = 16
"""Version vector size above which tombstone garbage collection prunes unused entries."""

WRITE_BYTES = 12
"""Length of the random id of a write without an idempotency key."""

IDEMPOTENT_ID_BYTES = 16
"""Length of a write id that is derived from an idempotency key."""

RETRIED_MS = 15 * 60 * 1000
"""How long a record remembers a superseded write that had an idempotency key."""

REPLACED_MAX = 32
"""The limit on superseded writes in `Record.replaced`; the oldest are evicted. Deduplication tags
and rejection ids together have a separate limit of the same size."""

DECIDED = "if/decided"
"""The context entry that holds the Paxos ballot of the last conditional write."""

REPLACED_IF_DECIDED_MAX = 128
"""Number of superseded writes remembered for a file with conditional writes. It is high enough to
give retries a definite result even if a client renews a lease every second."""

REFUSAL_BYTES = 10
"""Length of the entries in `Record.replaced` that are not stored writes: ids of rejected
conditional requests, and deduplication tags. Only the length tells them from write ids."""


Position = tuple[int, str, int]
"""A version's position in LWW order: the timestamp and ETag of an unconditional write, then 0 for
that write or the ballot of a conditional write that follows it."""

_BEFORE_ALL: Position = (-1, "", 0)


_NEVER = (-1, "")
"""The timestamp and value of a lock that was never set."""


class Version(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One write of a key, identified by the dot (`actor`, `counter`).

    A version without a dot is a *draft*. Its content is inline in `body`, or stored in chunks.
    """

    actor: str
    counter: int
    stamp: int
    """The hybrid logical clock timestamp. In a draft it is 0, unless the draft revises a stored
    version and keeps its timestamp."""

    write: bytes
    """Id of the client's request. If a client retries a write through another coordinator, two
    versions may have the same id."""

    size: int
    """Length of the content in bytes."""

    etag: str
    content_type: str = ""
    meta: dict[str, str] = {}
    body: bytes = b""
    chunk_size: int = 0
    """Length of each chunk in bytes, 0 if the content is in `body`. The last chunk may be
    shorter."""

    chunks: tuple[bytes, ...] = ()
    """Digests of the chunks, in order."""

    deleted: bool = False
    """True for a delete in a last-write-wins bucket."""

    stripped: bool = False
    """True if the content was left out (`strip`), or is stored apart from the record
    (`dynamo.kernel.storage.records.bodies`)."""

    sizes: tuple[int, ...] = ()
    """Length of each chunk, if several of them are shorter than `chunk_size`."""

    notes: Documents = ()
    """Mutable metadata, such as tags and object locks."""

    follows: Position | None = None
    """The position of a conditional write. None if the timestamp determines the position."""

    twin: bytes = b""
    """The deduplication tag, shared by duplicates of a retried write. Empty without an idempotency
    key, and under last-write-wins."""

    coded: bool = False
    """True if the content is erasure-coded, so that this replica needs no chunks. Each owner sets
    the flag locally, so Merkle fingerprints exclude it. It is never cleared, and is valid only for
    the key under which it was set (`dynamo.kernel.model.formats.fragments`)."""

    def with_dot(self, actor: str, counter: int, stamp: int, twin: bytes = b"") -> Version:
        """Return a copy with its dot (actor and counter) assigned, and its timestamp if unset."""
        stamp = self.stamp or stamp
        return msgspec.structs.replace(self, actor=actor, counter=counter, stamp=stamp, twin=twin)

    @property
    def id(self) -> str:
        """Return the id by which a client can fetch this version."""
        return f"{self.actor}.{self.counter}"

    @property
    def is_readable(self) -> bool:
        """Return False for the placeholder version in `UNREADABLE`."""
        return bool(self.actor)

    @property
    def place(self) -> Position:
        """Return the position in LWW order, which all revisions of the version share."""
        return self.follows or (self.stamp, self.etag, 0)

    @property
    def is_settled(self) -> bool:
        """Return True if this is a delete, and no node still stores an older version."""
        return self.deleted and any(note.name == SETTLED for note in self.notes)

    @property
    def order(self) -> tuple[Position, str, int]:
        """Return a sort key for last-write-wins, so that the newest version sorts last."""
        if self.deleted and self.is_settled:
            return (_BEFORE_ALL, self.actor, self.counter)
        return (self.follows or (self.stamp, self.etag, 0), self.actor, self.counter)

    def strip(self) -> Version:
        """Return the version's metadata, without its inline body or chunk list."""
        if not (self.body or self.chunks):
            return self
        return msgspec.structs.replace(self, body=b"", chunks=(), sizes=(), stripped=True)

    def change(self, write: bytes, notes: Documents) -> Version:
        """Return a new write, without a dot yet, that updates this version's mutable metadata."""
        notes = join_documents(self.notes, notes)
        return msgspec.structs.replace(self, actor="", counter=0, write=write, notes=notes)

    def removal(self, write: bytes, stamp: int, author: str = "") -> Version:
        """Return a draft that deletes this version, but no newer one.

        It has no effect if an object lock has changed since the version was read. This is for
        last-write-wins buckets; elsewhere a delete with a causal context does the same.
        """
        observed_locks = [
            Document(f"{REMOVED} {note.name}", note.stamp, note.text)
            for note in self.notes
            if note.name in LOCKS
        ]
        return make_draft(
            write=write,
            size=0,
            etag=self.etag,
            notes=join_documents(self.notes, (Document(REMOVED, stamp, author),), observed_locks),
            stamp=self.stamp,
            deleted=True,
            follows=self.follows,
        )

    def spans(self, start: int, stop: int) -> list[tuple[int, int, int]]:
        """Map a byte range of the content to (chunk index, start, stop) within each chunk."""
        if start >= stop:
            return []
        # A loop over hundreds of thousands of chunks would take half a second.
        if self.sizes:
            ends = [*accumulate(self.sizes)]
            first_index = bisect_right(ends, start)
            last_index = bisect_left(ends, stop)
            first_start = ends[first_index] - self.sizes[first_index]
            last_start = ends[last_index] - self.sizes[last_index]
            stops = [*self.sizes[first_index : last_index + 1]]
        else:
            first_index = start // self.chunk_size
            last_index = (stop - 1) // self.chunk_size
            first_start = first_index * self.chunk_size
            last_start = last_index * self.chunk_size
            stops = [self.chunk_size] * (last_index - first_index + 1)
        starts = [start - first_start, *([0] * (last_index - first_index))]
        stops[-1] = stop - last_start
        return list(zip(range(first_index, last_index + 1), starts, stops, strict=True))


def make_draft(*, write: bytes, size: int, etag: str, stamp: int = 0, **fields: Any) -> Version:
    """Return a version that has no dot yet. `fields` are its other fields."""
    return Version("", 0, stamp, write, size, etag, **fields)


class Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The versions and causal history of one key.

    The fields are sorted, so that equal records have the same encoding.
    """

    context: dict[str, int] = {}
    """The version vector, which also covers superseded versions."""

    versions: tuple[Version, ...] = ()
    """The versions that no write has superseded."""

    replaced: dict[bytes, int] = {}
    """Timestamps of superseded idempotent writes, deduplication tags and rejections, by id."""

    def siblings(self) -> tuple[Version, ...]:
        """Return the concurrent versions that a client should see, newest first.

        If one retried write became several versions, only the newest of them is returned.
        """
        if len(self.versions) == 1:  # Fast path.
            return () if self.versions[0].deleted else self.versions
        by_write: dict[bytes, Version] = {}
        for version in self.versions:
            if version.deleted:
                continue
            duplicate = by_write.get(version.write)
            if duplicate is None or duplicate.order < version.order:
                by_write[version.write] = version
        return tuple(sorted(by_write.values(), key=lambda v: v.order, reverse=True))

    def is_tombstone(self) -> bool:
        """Return True if the key has a history but no live version."""
        for version in self.versions:
            if not version.deleted:
                return False
        return self.has_history()

    def is_purgeable(self) -> bool:
        """Return True if garbage collection can remove something once no node has older data.

        That is a whole tombstone, or the entries of a long context that no version needs.
        """
        for version in self.versions:
            if not version.deleted:
                entries = len(self.context)
                return entries > CONTEXT_LONG and entries > len(self.versions)
        return self.has_history()

    def with_trimmed_context(self) -> Record:
        """Return the record without the context entries that no version needs."""
        live_actors = {version.actor for version in self.versions}
        context = {actor: n for actor, n in self.context.items() if actor in live_actors}
        return Record(context, self.versions, self.replaced)

    def as_settled(self) -> Record:
        """Return this tombstone, flagged to say that no node still stores an older version."""
        note = (Document(SETTLED, 0, "true"),)
        replace = msgspec.structs.replace
        versions = [replace(v, notes=join_documents(v.notes, note)) for v in self.versions]
        return Record(self.context, tuple(versions), self.replaced)

    def version_of(self, write: bytes) -> Version | None:
        """Return the version with this write id, without content, or None."""
        for version in self.versions:
            if version.write == write:
                return version.strip()
        return None

    def has_write(self, write: bytes) -> bool:
        """Return True if the record has seen this idempotent write, even if it was superseded."""
        return write in self.replaced or any(v.write == write for v in self.versions)

    def may_have_forgotten(self, stamp: int, remembered: int = REPLACED_MAX) -> bool:
        """Return True if a write after `stamp` may have been evicted from `replaced`.

        `remembered` is the number of recent writes that every node retains.
        """
        stamps = [
            write_stamp
            for write, write_stamp in self.replaced.items()
            if len(write) != REFUSAL_BYTES
        ]
        return sum(write_stamp > stamp for write_stamp in stamps) >= remembered

    def newest_repeatable(self) -> int:
        """Return the newest timestamp of any write with an idempotency key, or 0.

        If the record were purged, a retry of that write could resurrect or delete the file.
        """
        stamps = [v.stamp for v in self.versions if len(v.write) == IDEMPOTENT_ID_BYTES]
        return max([*self.replaced.values(), *stamps], default=0)

    def newest_stamp(self) -> int:
        """Return the newest timestamp in the record, or 0.

        A delete leaves a timestamp only with an idempotency key, or under last-write-wins.
        """
        return max([*self.replaced.values(), *(v.stamp for v in self.versions)], default=0)

    def has_history(self) -> bool:
        """Return True if the key was ever written, or deleted with an idempotency key."""
        return bool(self.context or self.replaced)

    def strip(self) -> Record:
        """Return the record without the content of its versions."""
        if len(self.versions) == 1:  # Fast path.
            return Record(self.context, (self.versions[0].strip(),), self.replaced)
        return Record(self.context, tuple([v.strip() for v in self.versions]), self.replaced)

    def has_same_versions(self, other: Record) -> bool:
        """Return True if contexts, dots, mutable metadata and superseded writes are equal."""
        if self.context != other.context or len(self.versions) != len(other.versions):
            return False
        if self.replaced != other.replaced:
            return False
        for version, other_version in zip(self.versions, other.versions, strict=True):
            if version.counter != other_version.counter or version.actor != other_version.actor:
                return False
            if version.notes != other_version.notes:
                return False
        return True

    def put(
        self,
        draft: Version | None,
        *,
        actor: str,
        stamp: int,
        context: Context | None = None,
        latest: bool = False,
        min_counter: int = 0,
        counter: int = 0,
        write: bytes = b"",
        author: str = "",
    ) -> Record:
        """Return the record after one write, or unchanged if it has already seen that write.

        `draft` is the new content, None for a delete. `context` is the client's causal context:
        None supersedes every local version, and `{}` none. `write` is the id of a delete with an
        idempotency key. With `latest`, a delete is stored as a version, with its `author`.

        The new dot belongs to `actor`. It uses `counter` if one was reserved, and otherwise the
        next one above both `min_counter` and the actor's counter in the context.

        The new context entry also covers the actor's lower counters. The caller must ensure that no
        other node has a version of this key with such a dot that is missing here.
        """
        write = write if draft is None else draft.write
        if write and self.has_write(write):
            return self
        client_context = self.context if context is None else context
        survivors = [v for v in self.versions if v.counter > client_context.get(v.actor, 0)]
        union = join_contexts(self.context, client_context)
        # A delete needs no dot, because the extended context covers what it removes.
        if draft is None and not latest:
            replaced = {write: stamp} if len(write) == IDEMPOTENT_ID_BYTES else {}
            return _build_record(union, survivors, self.versions, self.replaced, replaced)
        counter = counter or max(union.get(actor, 0), min_counter) + 1
        union[actor] = max(counter, union.get(actor, 0))
        if draft is None:
            meta = {AUTHOR_META: author} if author else {}
            new_version = Version(actor, counter, stamp, write, 0, "", meta=meta, deleted=True)
        else:
            new_version = draft.with_dot(
                actor, counter, stamp, b"" if latest else _deduplication_tag(write, client_context)
            )
        if latest:
            # The caller advances its clock past all stamps held here, so the new version wins.
            survivors = [_latest_of([*self.versions, new_version])]
            return _build_record(
                union, survivors, [*self.versions, new_version], self.replaced, latest=True
            )
        return _build_record(union, [*survivors, new_version], self.versions, self.replaced)

    def without(self, context: Context, *, latest: bool = False) -> Record:
        """Return the record without the versions that a write with `context` replaces.

        With `latest`, no version is left.
        """
        survivors = [v for v in self.versions if v.counter > context.get(v.actor, 0)]
        if latest:
            return _build_record(dict(self.context), [], self.versions, self.replaced, latest=True)
        return _build_record(
            join_contexts(self.context, context), survivors, self.versions, self.replaced
        )

    def merge(self, other: Record, *, latest: bool = False) -> Record:
        """Return the join of two replicas' records."""
        if not self.has_history() and len(other.versions) < 2 > len(other.context):
            return other  # The key's first write, a frequent case that needs no merging.
        # If content was left out here, `other` may have it.
        if self.has_same_versions(other):
            for version in self.versions:
                if version.stripped:
                    break
            else:
                return self
        union = join_contexts(self.context, other.context)
        own_by_dot = {(v.actor, v.counter): v for v in self.versions}
        other_by_dot = {(v.actor, v.counter): v for v in other.versions}
        # If a side lacks a version although its context covers the dot, it has seen it replaced.
        survivors = [
            _choose_replica(own_by_dot, other_by_dot, dot)
            for dot in {**own_by_dot, **other_by_dot}
            if (dot in own_by_dot or dot[1] > self.context.get(dot[0], 0))
            and (dot in other_by_dot or dot[1] > other.context.get(dot[0], 0))
        ]
        all_versions = [*self.versions, *other.versions]
        if latest:
            if self.versions and other.versions:
                # Under LWW a context may cover newer versions. Only a tombstone from before the
                # bucket switched to LWW deletes by its context.
                survivors = [
                    _choose_replica(own_by_dot, other_by_dot, dot)
                    for dot in {**own_by_dot, **other_by_dot}
                ]
                if DECIDED in union:
                    survivors = [
                        v for v in survivors if not (self._has_dropped(v) or other._has_dropped(v))
                    ]
            if survivors:
                survivors = [
                    _with_merged_metadata(max(survivors, key=lambda v: v.order), all_versions)
                ]
            return _build_record(
                union, survivors, all_versions, self.replaced, other.replaced, latest=True
            )
        return _build_record(union, survivors, all_versions, self.replaced, other.replaced)

    def merge_local(self, other: Record, *, may_be_latest: bool) -> Record:
        """Merge two local records when the bucket's conflict policy may be unknown.

        The sibling merge is tried first, because it preserves all concurrent versions. Under LWW,
        however, each record may cover the other's version without a client having superseded it, as
        with two attempts of one write. The sibling merge would then drop both.
        """
        merged = self.merge(other)
        return self.merge(other, latest=True) if may_be_latest and not merged.versions else merged

    def _has_dropped(self, version: Version) -> bool:
        """Return True if this record has dropped a newer version in favor of a conditional one.

        Some stored records lack all attempts of a write that a conditional version follows, and
        would never converge with a replica that keeps one. In all others, superseded versions are
        older than the surviving one, so this is False for them.
        """
        is_dropped = not version.follows and self.replaced.get(version.write, -1) >= version.stamp
        return is_dropped and any(v.follows and v.place < version.place for v in self.versions)

    def covers(self, other: Record, *, latest: bool = False) -> bool:
        """Return True if a merge with `other` would change nothing."""
        return self.has_history() and self.merge(other, latest=latest).has_same_versions(self)

    def newest(self) -> Record:
        """Return the record with only the version that wins under last-write-wins."""
        if len(self.versions) < 2:
            return self
        winner = _latest_of(self.versions)
        return _build_record(
            dict(self.context), [winner], self.versions, self.replaced, latest=True
        )

    def chunk_lists(self) -> list[tuple[bytes, ...]]:
        """Return the chunk digests of each version that is neither inline nor erasure-coded."""
        return [v.chunks for v in self.versions if v.chunks and not v.coded]

    def chunk_digests(self) -> set[bytes]:
        """Return the digests of all chunks in `chunk_lists`."""
        for version in self.versions:
            if version.chunks:
                return {digest for chunks in self.chunk_lists() for digest in chunks}
        return set()  # Fast path.


EMPTY = Record()
"""The record of a key that was never written."""

UNREADABLE = Record({}, (Version("", 0, 0, b"", 0, ""),))
"""The placeholder in listings for a record that too few replicas can read."""


def join_contexts(first: Context, second: Context) -> dict[str, int]:
    """Merge two version vectors, taking each actor's maximum counter."""
    union = dict(first)
    for actor, counter in second.items():
        if counter > union.get(actor, 0):
            union[actor] = counter
    return union


def _deduplication_tag(write: bytes, context: Context) -> bytes:
    """Return the deduplication tag for attempts of a write with this causal context."""
    if len(write) != IDEMPOTENT_ID_BYTES:
        return b""
    encoded = msgspec.msgpack.encode(sorted(context.items()))
    return b"t" + blake2b(write + encoded, digest_size=REFUSAL_BYTES - 1).digest()


def _latest_of(versions: Sequence[Version]) -> Version:
    """Return the last-write-wins winner, with the merged metadata of its revisions."""
    if len(versions) == 1:
        return versions[0]
    return _with_merged_metadata(max(versions, key=lambda v: v.order), versions)


def _with_merged_metadata(winner: Version, versions: Sequence[Version]) -> Version:
    """Return `winner` with the merged metadata of its revisions in `versions`.

    If any revision is a delete, so is the result, unless a newer object lock protects it.
    """
    revisions = [v for v in versions if v.notes != winner.notes and v.place == winner.place]
    if not revisions:
        return winner
    notes = join_documents(winner.notes, *(version.notes for version in revisions))
    live_versions = [version for version in (winner, *revisions) if not version.deleted]
    if live_versions and not _is_removed(notes):
        # A deleted `winner` has no content, so a live revision replaces it.
        winner = max(live_versions, key=lambda v: (v.order, not v.stripped))
        return msgspec.structs.replace(winner, notes=notes)
    return msgspec.structs.replace(
        winner,
        size=0,
        content_type="",
        meta={},
        body=b"",
        chunk_size=0,
        chunks=(),
        sizes=(),
        notes=notes,
        deleted=True,
        stripped=False,
        coded=False,
    )


def _is_removed(notes: Documents) -> bool:
    """Return True if the metadata records a delete whose sender had seen every object lock."""
    by_name = {note.name: (note.stamp, note.text) for note in notes}
    return REMOVED in by_name and all(
        by_name.get(name, _NEVER) <= by_name.get(f"{REMOVED} {name}", _NEVER) for name in LOCKS
    )


def _choose_replica(
    own_by_dot: dict[tuple[str, int], Version],
    other_by_dot: dict[tuple[str, int], Version],
    dot: tuple[str, int],
) -> Version:
    """Choose between two replicas of a version. Prefer one with content, or a purgeable
    tombstone."""
    version = own_by_dot.get(dot)
    if version is None or (
        dot in other_by_dot and (version.stripped or other_by_dot[dot].is_settled)
    ):
        return other_by_dot[dot]
    return version


def _build_record(
    context: dict[str, int],
    versions: list[Version],
    old_versions: Iterable[Version],
    *histories: Mapping[bytes, int],
    latest: bool = False,
) -> Record:
    """Build a record of `versions`, and update its history of superseded idempotent writes.

    `old_versions` and `histories` are the versions and the history before the change. Duplicates of
    superseded versions are dropped, except with `latest`, where only LWW order counts.
    """
    versions.sort(key=_dot)
    if len(context) > 1:
        context = dict(sorted(context.items()))
    idempotent_versions = [v for v in old_versions if len(v.write) == IDEMPOTENT_ID_BYTES]
    # Fast path: few writes have an idempotency key.
    if not idempotent_versions and not any(histories):
        return Record(context, tuple(versions))
    superseded_writes: dict[bytes, int] = {}
    for history in histories:
        for write, stamp in history.items():
            superseded_writes[write] = max(stamp, superseded_writes.get(write, 0))
    _remember_superseded(superseded_writes, idempotent_versions, versions)
    if latest:
        for version in versions:
            superseded_writes.pop(version.write, None)
    elif any(v.twin in superseded_writes for v in versions):
        versions = [v for v in versions if v.twin not in superseded_writes]
        _remember_superseded(superseded_writes, idempotent_versions, versions)
    limit = REPLACED_IF_DECIDED_MAX if DECIDED in context else REPLACED_MAX
    return Record(
        context,
        tuple(versions),
        _prune_history(superseded_writes, limit) if superseded_writes else {},
    )


def _remember_superseded(
    superseded_writes: dict[bytes, int], old_versions: list[Version], survivors: list[Version]
) -> None:
    """Add the write ids and deduplication tags of the dropped versions to `superseded_writes`."""
    surviving_dots = {_dot(version) for version in survivors}
    for version in old_versions:
        if _dot(version) not in surviving_dots:
            for entry_id in filter(None, (version.write, version.twin)):
                # Attempts differ in timestamp. The maximum is independent of the merge order.
                superseded_writes[entry_id] = max(version.stamp, superseded_writes.get(entry_id, 0))


def _prune_history(replaced: dict[bytes, int], limit: int) -> dict[bytes, int]:
    """Evict expired entries from the history, and keep at most `limit` stored writes."""
    # Equal stamps are ordered by id, so that all replicas forget the same writes.
    entries = sorted(replaced.items(), key=lambda entry: (entry[1], entry[0]))
    if len(entries) > REPLACED_MAX:
        # Deduplication tags and rejection ids must not evict writes.
        tags = [entry for entry in entries if len(entry[0]) == REFUSAL_BYTES]
        writes = [entry for entry in entries if len(entry[0]) != REFUSAL_BYTES]
        evicted_entries = {*tags[:-REPLACED_MAX], *writes[:-limit]}
        entries = [entry for entry in entries if entry not in evicted_entries]
    cutoff = entries[-1][1] - (RETRIED_MS << LOGICAL_BITS)
    return dict(sorted(entry for entry in entries if entry[1] >= cutoff))


def _dot(version: Version) -> tuple[str, int]:
    return (version.actor, version.counter)
