"""All that a node knows about one key: its versions and its causal history.

A `Record` is a dotted version vector set (Almeida, Baquero, Gonçalves, Preguiça and Fonte:
"Scalable and accurate causality tracking for eventually consistent stores", 2014). Each write gets
a *dot*, which is the name of an actor and that actor's next counter. The *context* maps each actor
to the highest counter seen. It says which writes the record knows, including those that were
replaced since. Three rules hold:

- Each dot is given out once, by the node that the actor's name belongs to.
- A version is dropped only if a context covers its dot, never because of its age. Twins and
  buckets with `conflicts: latest` are exceptions, which are described below.
- `Record.merge` is associative, commutative and idempotent. Replicas may exchange records in any
  order and any number of times, and they end up equal (Dynamo §4.4).

A client that does not know if its write succeeded may send it again with the same *retry key*.
A record remembers such a write for some time after it was replaced (`Record.replaced`), so a retry
that finds it makes no version. Tries that do not know of each other make one each. If they replace
the same versions they are *twins*, and whatever replaces one twin replaces all. Any other try
stays: it may have replaced the very write that replaced the first, and then the file would be gone.

In a bucket with `conflicts: latest`, callers pass `latest=True`. The record then keeps only the
version with the highest stamp. A delete becomes a version too, because it has to compete by stamp
with other writes.

A conditional write takes the *place* directly behind the version that it replaces, and so comes
before all plain writes with higher stamps (`dynamo.features.conditional_writes.rules.proposals`).

Clients may change the *notes* of a stored version, such as its tags, while others replace the
version. Such a change is a write with a dot of its own, but with the stamp of the version that it
changes. So it never wins against a newer version. Writes with the same place are *states* of one
version, and a merge joins their notes.

A version can be deleted alone in the same way (`Version.removal`). Somebody may lock it at the same
moment, so the removal names the locks that its sender has seen. If the notes have a newer one, the
version stays, in whatever order the replicas learn of both.
"""

from __future__ import annotations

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
"""Causal context. It maps an actor to a counter, and says that all writes of the actor up to this
counter are known."""

RecordId = tuple[bytes, bytes]
"""The bucket id and the key under which a record is stored."""

CONTEXT_LONG = 16
"""If a context has more entries than this, entries that no version needs are purged with the
tombstones."""

WRITE_BYTES = 12
"""Length of the random id of a write without a retry key."""

RETRY_KEY_BYTES = 16
"""Length of a write id that was made from a retry key."""

RETRIED_MS = 15 * 60 * 1000
"""Time for which a record remembers a replaced write with a retry key, in milliseconds."""

REPLACED_MAX = 32
"""Number of replaced writes with retry keys that a record remembers. The oldest are forgotten
first. As many marks are remembered besides."""

DECIDED = "if/decided"
"""The entry of a context that has the ballot of the last conditional write."""

REPLACED_IF_DECIDED_MAX = 128
"""The number in place of `REPLACED_MAX` for a file that has had a conditional write. So the retry
of such a write gets a certain answer even if the file is a lease that is renewed every second."""

REFUSAL_BYTES = 10
"""Length of the id of a request whose condition did not hold
(`dynamo.features.conditional_writes.rules.proposals`), and of the other *marks* in
`Record.replaced` that stand for no write: those of replaced twins."""


Position = tuple[int, str, int]
"""The place of a version in the history of its file: the stamp and the ETag of a plain write, and
0 or the ballot of a conditional write that follows it."""

_BEFORE_ALL: Position = (-1, "", 0)


_NEVER = (-1, "")
"""Stands for the state of a lock that a version never had."""


class Version(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A write of a key, named by its dot `actor` and `counter`.

    Until it has a dot, it is a *draft*. Its content is either in `body`, or in chunks that are
    stored elsewhere.
    """

    actor: str
    counter: int
    stamp: int
    """Hybrid clock reading of the write (`dynamo.kernel.model.hybrid_clock`). A draft has one only
    if it changes a stored version, whose stamp that is."""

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
    """True for a delete in a bucket that keeps only the latest version."""

    stripped: bool = False
    """True if the content was left out (`strip`), or is stored apart from the record
    (`dynamo.kernel.storage.records.bodies`)."""

    sizes: tuple[int, ...] = ()
    """Length of each chunk, if several of them are shorter than `chunk_size`."""

    notes: Documents = ()
    """Metadata that clients may change later."""

    follows: Position | None = None
    """The place of a conditional version. None for a plain one, whose stamp gives it its place."""

    twin: bytes = b""
    """The mark that this version shares with its twins. It is empty without a retry key, and where
    only the latest version is kept."""

    coded: bool = False
    """True if fragments keep the content (`dynamo.kernel.model.formats.fragments`). A node with
    this version then needs none of its chunks. Each owner sets it for itself, so it is no part of
    a fingerprint. It is never taken back, and holds only under the key where it was set."""

    def named(self, actor: str, counter: int, stamp: int, twin: bytes = b"") -> Version:
        """Return this draft with the dot `actor` and `counter`, and with `stamp` if it has none."""
        stamp = self.stamp or stamp
        return msgspec.structs.replace(self, actor=actor, counter=counter, stamp=stamp, twin=twin)

    @property
    def id(self) -> str:
        """Return the id by which a client can fetch this version."""
        return f"{self.actor}.{self.counter}"

    @property
    def is_readable(self) -> bool:
        """Return False if this stands for a version in an `UNREADABLE` record."""
        return bool(self.actor)

    @property
    def place(self) -> Position:
        """Return the place in the file's history, which all states of the version share."""
        return self.follows or (self.stamp, self.etag, 0)

    @property
    def is_settled(self) -> bool:
        """Return True if the version is deleted, and no node has anything older."""
        return self.deleted and any(note.name == SETTLED for note in self.notes)

    @property
    def order(self) -> tuple[Position, str, int]:
        """Return a sort key for last-write-wins, so that the newest version sorts last."""
        if self.deleted and self.is_settled:
            return (_BEFORE_ALL, self.actor, self.counter)
        return (self.follows or (self.stamp, self.etag, 0), self.actor, self.counter)

    def strip(self) -> Version:
        """Return the version without its content.

        This is enough to compare, list and describe it.
        """
        if not (self.body or self.chunks):
            return self
        return msgspec.structs.replace(self, body=b"", chunks=(), sizes=(), stripped=True)

    def change(self, write: bytes, notes: Documents) -> Version:
        """Return the write that adds `notes` to this version, or newer states of its notes."""
        notes = join_documents(self.notes, notes)
        return msgspec.structs.replace(self, actor="", counter=0, write=write, notes=notes)

    def removal(self, write: bytes, stamp: int) -> Version:
        """Return the write that deletes this version, but no newer one.

        If somebody has changed a lock of the version since it was read, it is not deleted.

        This is for buckets that keep only the latest version. Elsewhere a delete with a context
        does the same.
        """
        seen = [
            Document(f"{REMOVED} {note.name}", note.stamp, note.text)
            for note in self.notes
            if note.name in LOCKS
        ]
        return make_draft(
            write=write,
            size=0,
            etag=self.etag,
            notes=join_documents(self.notes, (Document(REMOVED, stamp, ""),), seen),
            stamp=self.stamp,
            deleted=True,
            follows=self.follows,
        )

    def spans(self, start: int, stop: int) -> list[tuple[int, int, int]]:
        """Return the chunks that contain the bytes from `start` up to `stop`.

        Each has its number, and the part of it that is needed: from which byte up to which.
        """
        if start >= stop:
            return []
        # A loop over hundreds of thousands of chunks would take half a second.
        if self.sizes:
            ends = [*accumulate(self.sizes)]
            first, last = bisect_right(ends, start), bisect_left(ends, stop)
            first_start, last_start = ends[first] - self.sizes[first], ends[last] - self.sizes[last]
            highs = [*self.sizes[first : last + 1]]
        else:
            first, last = start // self.chunk_size, (stop - 1) // self.chunk_size
            first_start, last_start = first * self.chunk_size, last * self.chunk_size
            highs = [self.chunk_size] * (last - first + 1)
        lows = [start - first_start, *([0] * (last - first))]
        highs[-1] = stop - last_start
        return list(zip(range(first, last + 1), lows, highs, strict=True))


def make_draft(*, write: bytes, size: int, etag: str, stamp: int = 0, **fields: Any) -> Version:
    """Return a version that has no dot yet. `fields` are its other fields."""
    return Version("", 0, stamp, write, size, etag, **fields)


class Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """All that is known about one key.

    The fields are sorted, so that equal records are equal bytes.
    """

    context: dict[str, int] = {}
    """The causal history, including versions that are gone."""

    versions: tuple[Version, ...] = ()
    """The versions that no write has replaced."""

    replaced: dict[bytes, int] = {}
    """Ids of replaced writes that had a retry key, and marks, each with its stamp."""

    def siblings(self) -> tuple[Version, ...]:
        """Return the concurrent versions that a client should see, newest first.

        If one retried write became several versions, only the newest of them is returned.
        """
        if len(self.versions) == 1:  # This is the usual case, and so it has to be quick.
            return () if self.versions[0].deleted else self.versions
        shown: dict[bytes, Version] = {}
        for version in self.versions:
            if version.deleted:
                continue
            other = shown.get(version.write)
            if other is None or other.order < version.order:
                shown[version.write] = version
        return tuple(sorted(shown.values(), key=lambda v: v.order, reverse=True))

    def is_tombstone(self) -> bool:
        """Return True if the key has a history but no live version."""
        for version in self.versions:
            if not version.deleted:
                return False
        return self.has_history()

    def is_purgeable(self) -> bool:
        """Return True if part of this record can go once no node holds older data.

        That is a whole tombstone, or the entries of a long context that no version needs.
        """
        for version in self.versions:
            if not version.deleted:
                entries = len(self.context)
                return entries > CONTEXT_LONG and entries > len(self.versions)
        return self.has_history()

    def trimmed(self) -> Record:
        """Return the record without the context entries that no version needs."""
        needed = {version.actor for version in self.versions}
        context = {actor: n for actor, n in self.context.items() if actor in needed}
        return Record(context, self.versions, self.replaced)

    def settled(self) -> Record:
        """Return this tombstone with the note that nothing older is left of its file."""
        note = (Document(SETTLED, 0, "true"),)
        replace = msgspec.structs.replace
        versions = [replace(v, notes=join_documents(v.notes, note)) for v in self.versions]
        return Record(self.context, tuple(versions), self.replaced)

    def version_of(self, write: bytes) -> Version | None:
        """Return the version that a write became, without its content.

        None if it is not among these.
        """
        for version in self.versions:
            if version.write == write:
                return version.strip()
        return None

    def has_write(self, write: bytes) -> bool:
        """Return True if the record knows this write, even if it was replaced.

        `write` is an id with a retry key.
        """
        return write in self.replaced or any(v.write == write for v in self.versions)

    def may_have_forgotten(self, stamp: int, remembered: int = REPLACED_MAX) -> bool:
        """Return True if so many writes came after `stamp` that one of them may be forgotten.

        `remembered` is the number of the newest writes that all nodes have kept.
        """
        stamps = [made for write, made in self.replaced.items() if len(write) != REFUSAL_BYTES]
        return sum(made > stamp for made in stamps) >= remembered

    def newest_repeatable(self) -> int:
        """Return the highest stamp of the writes with retry keys that this record knows, or 0.

        Without the record, another try of such a write could bring back or delete a file.
        """
        stored = [v.stamp for v in self.versions if len(v.write) == RETRY_KEY_BYTES]
        return max([*self.replaced.values(), *stored], default=0)

    def newest_stamp(self) -> int:
        """Return the highest stamp that the record knows, or 0.

        A delete leaves none if it had no retry key, unless the bucket keeps only the latest
        version.
        """
        return max([*self.replaced.values(), *(v.stamp for v in self.versions)], default=0)

    def has_history(self) -> bool:
        """Return True if the key was ever written, or deleted with a retry key."""
        return bool(self.context or self.replaced)

    def strip(self) -> Record:
        """Return the record without the content of its versions."""
        if len(self.versions) == 1:  # This is the usual case, and so it has to be quick.
            return Record(self.context, (self.versions[0].strip(),), self.replaced)
        return Record(self.context, tuple([v.strip() for v in self.versions]), self.replaced)

    def has_same_versions(self, other: Record) -> bool:
        """Return True if contexts, dots, notes and replaced writes are equal."""
        if self.context != other.context or len(self.versions) != len(other.versions):
            return False
        if self.replaced != other.replaced:
            return False
        for mine, its in zip(self.versions, other.versions, strict=True):
            if mine.counter != its.counter or mine.actor != its.actor:
                return False
            if mine.notes != its.notes:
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
        """Return the record after one write.

        `draft` is the new content, None for a delete. `context` is what the client had seen. None
        stands for all that is held here, and `{}` for nothing, as in a create. `write` is the id of
        a delete that has a retry key. With `latest`, a delete is a version, and has the `author`.

        The new dot belongs to `actor`. Its counter is `counter` if one was reserved. Otherwise it
        is higher than `min_counter` and than the actor's counter in the context.

        The new context entry also claims all lower counters of the actor. So the caller must make
        sure that no other node holds a version of this key with such a dot that is missing here.

        If the record knows this write already, it is returned unchanged.
        """
        write = write if draft is None else draft.write
        if write and self.has_write(write):
            return self
        seen = self.context if context is None else context
        kept = [v for v in self.versions if v.counter > seen.get(v.actor, 0)]
        union = join_contexts(self.context, seen)
        # A delete needs no dot, because the extended context covers what it removes.
        if draft is None and not latest:
            replaced = {write: stamp} if len(write) == RETRY_KEY_BYTES else {}
            return _record(union, kept, self.versions, self.replaced, replaced)
        counter = counter or max(union.get(actor, 0), min_counter) + 1
        union[actor] = max(counter, union.get(actor, 0))
        if draft is None:
            meta = {AUTHOR_META: author} if author else {}
            made = Version(actor, counter, stamp, write, 0, "", meta=meta, deleted=True)
        else:
            made = draft.named(actor, counter, stamp, b"" if latest else _twin_mark(write, seen))
        if latest:
            # The caller advances its clock past all stamps held here, so the new version wins.
            kept = [_latest_of([*self.versions, made])]
            return _record(union, kept, [*self.versions, made], self.replaced, latest=True)
        return _record(union, [*kept, made], self.versions, self.replaced)

    def without(self, seen: Context, *, latest: bool = False) -> Record:
        """Return the record without the versions that a write with the context `seen` replaces.

        With `latest`, no version is left.
        """
        kept = [v for v in self.versions if v.counter > seen.get(v.actor, 0)]
        if latest:
            return _record(dict(self.context), [], self.versions, self.replaced, latest=True)
        return _record(join_contexts(self.context, seen), kept, self.versions, self.replaced)

    def merge(self, other: Record, *, latest: bool = False) -> Record:
        """Return the record that knows all that either of the two records knows."""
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
        mine = {(v.actor, v.counter): v for v in self.versions}
        theirs = {(v.actor, v.counter): v for v in other.versions}
        # If a side lacks a version although its context covers the dot, it has seen it replaced.
        kept = [
            _fuller(mine, theirs, dot)
            for dot in {**mine, **theirs}
            if (dot in mine or dot[1] > self.context.get(dot[0], 0))
            and (dot in theirs or dot[1] > other.context.get(dot[0], 0))
        ]
        before = [*self.versions, *other.versions]
        if latest:
            if self.versions and other.versions:
                # Here a context may cover newer versions. Only a tombstone from the time when the
                # bucket kept siblings says by its context what was deleted.
                kept = [_fuller(mine, theirs, dot) for dot in {**mine, **theirs}]
                if DECIDED in union:
                    kept = [v for v in kept if not (self._has_passed(v) or other._has_passed(v))]
            if kept:
                kept = [_with_all_notes(max(kept, key=lambda v: v.order), before)]
            return _record(union, kept, before, self.replaced, other.replaced, latest=True)
        return _record(union, kept, before, self.replaced, other.replaced)

    def merge_own(self, other: Record, *, may_be_latest: bool) -> Record:
        """Merge two records of the same node, which cannot be sure of their bucket's rule.

        The rule for siblings spares all concurrent versions, so it comes first. But where only the
        latest version is kept, a record may cover one that no client has replaced, such as another
        try of the same write. By that rule, both records could lose their version.
        """
        merged = self.merge(other)
        return self.merge(other, latest=True) if may_be_latest and not merged.versions else merged

    def _has_passed(self, plain: Version) -> bool:
        """Return True if a node of 0.3.0 has dropped a newer plain version for a conditional one.

        It does so with all tries of a write that a conditional version follows, and would never
        agree with a node that keeps one. In the records of later releases, all that was replaced is
        older than what stays. So there this changes nothing.
        """
        is_dropped = not plain.follows and self.replaced.get(plain.write, -1) >= plain.stamp
        return is_dropped and any(v.follows and v.place < plain.place for v in self.versions)

    def covers(self, other: Record, *, latest: bool = False) -> bool:
        """Return True if a merge with `other` would change nothing."""
        return self.has_history() and self.merge(other, latest=latest).has_same_versions(self)

    def newest(self) -> Record:
        """Return the record with only the version of the highest stamp."""
        if len(self.versions) < 2:
            return self
        best = _latest_of(self.versions)
        return _record(dict(self.context), [best], self.versions, self.replaced, latest=True)

    def chunk_lists(self) -> list[tuple[bytes, ...]]:
        """Return the chunks of each version that needs any on the disk of its record."""
        return [v.chunks for v in self.versions if v.chunks and not v.coded]

    def chunk_digests(self) -> set[bytes]:
        """Return the digests of all chunks in `chunk_lists`."""
        for version in self.versions:
            if version.chunks:
                return {digest for chunks in self.chunk_lists() for digest in chunks}
        return set()  # This is the usual case, and so it has to be quick.


EMPTY = Record()
"""The record of a key that was never written."""

UNREADABLE = Record({}, (Version("", 0, 0, b"", 0, ""),))
"""Stands in listings for the record of a key that too few owners can read."""


def join_contexts(a: Context, b: Context) -> dict[str, int]:
    """Return a context that covers both. Each actor gets the higher of its two counters."""
    union = dict(a)
    for actor, counter in b.items():
        if counter > union.get(actor, 0):
            union[actor] = counter
    return union


def _twin_mark(write: bytes, seen: Context) -> bytes:
    """Return the mark of the tries of a write that replace the versions in `seen`."""
    if len(write) != RETRY_KEY_BYTES:
        return b""
    said = msgspec.msgpack.encode(sorted(seen.items()))
    return b"t" + blake2b(write + said, digest_size=REFUSAL_BYTES - 1).digest()


def _latest_of(versions: Sequence[Version]) -> Version:
    """Return the version with the highest stamp, with the notes of all its states."""
    if len(versions) == 1:
        return versions[0]
    return _with_all_notes(max(versions, key=lambda v: v.order), versions)


def _with_all_notes(best: Version, versions: Sequence[Version]) -> Version:
    """Return `best` with the notes of all its states among `versions`.

    If one of the states is deleted, so is the result, unless a lock protects it from that.
    """
    others = [v for v in versions if v.notes != best.notes and v.place == best.place]
    if not others:
        return best
    notes = join_documents(best.notes, *(version.notes for version in others))
    live = [version for version in (best, *others) if not version.deleted]
    if live and not _is_removed(notes):
        # If `best` is deleted, it has no content, so another state takes its place.
        best = max(live, key=lambda v: (v.order, not v.stripped))
        return msgspec.structs.replace(best, notes=notes)
    return msgspec.structs.replace(
        best,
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
    """Return True if a version with these notes was deleted by somebody who knew all its locks."""
    known = {note.name: (note.stamp, note.text) for note in notes}
    return REMOVED in known and all(
        known.get(name, _NEVER) <= known.get(f"{REMOVED} {name}", _NEVER) for name in LOCKS
    )


def _fuller(
    mine: dict[tuple[str, int], Version],
    theirs: dict[tuple[str, int], Version],
    dot: tuple[str, int],
) -> Version:
    """Return the copy of a version that has its content, or that is settled, if there is one."""
    version = mine.get(dot)
    if version is None or (dot in theirs and (version.stripped or theirs[dot].is_settled)):
        return theirs[dot]
    return version


def _record(
    context: dict[str, int],
    versions: list[Version],
    before: Iterable[Version],
    *replaced: Mapping[bytes, int],
    latest: bool = False,
) -> Record:
    """Return a record of `versions` that remembers replaced writes with retry keys.

    `before` are all versions held before the change, and `replaced` what was remembered then. The
    twins of replaced versions are dropped. With `latest` the order of the versions alone decides.
    """
    versions.sort(key=_dot)
    if len(context) > 1:
        context = dict(sorted(context.items()))
    repeatable = [v for v in before if len(v.write) == RETRY_KEY_BYTES]
    # This is the usual case, because few writes have a retry key.
    if not repeatable and not any(replaced):
        return Record(context, tuple(versions))
    gone: dict[bytes, int] = {}
    for known in replaced:
        for write, stamp in known.items():
            gone[write] = max(stamp, gone.get(write, 0))
    _remember(gone, repeatable, versions)
    if latest:
        for version in versions:
            gone.pop(version.write, None)
    elif any(v.twin in gone for v in versions):
        versions = [v for v in versions if v.twin not in gone]
        _remember(gone, repeatable, versions)
    most = REPLACED_IF_DECIDED_MAX if DECIDED in context else REPLACED_MAX
    return Record(context, tuple(versions), _newest(gone, most) if gone else {})


def _remember(gone: dict[bytes, int], before: list[Version], left: list[Version]) -> None:
    """Add those of the versions `before` that are not `left` to the replaced writes in `gone`."""
    there = {_dot(version) for version in left}
    for version in before:
        if _dot(version) not in there:
            for name in filter(None, (version.write, version.twin)):
                # Each try has its own stamp. Keep the highest, whatever the order of merges.
                gone[name] = max(version.stamp, gone.get(name, 0))


def _newest(replaced: dict[bytes, int], most: int) -> dict[bytes, int]:
    """Return the replaced writes that are new enough to be remembered, `most` stored ones."""
    # Equal stamps are ordered by id, so that all replicas forget the same writes.
    found = sorted(replaced.items(), key=lambda item: (item[1], item[0]))
    if len(found) > REPLACED_MAX:
        # Marks must not take the room of writes.
        marks = [item for item in found if len(item[0]) == REFUSAL_BYTES]
        stored = [item for item in found if len(item[0]) != REFUSAL_BYTES]
        forgotten = {*marks[:-REPLACED_MAX], *stored[:-most]}
        found = [item for item in found if item not in forgotten]
    oldest = found[-1][1] - (RETRIED_MS << LOGICAL_BITS)
    return dict(sorted(item for item in found if item[1] >= oldest))


def _dot(version: Version) -> tuple[str, int]:
    return (version.actor, version.counter)
