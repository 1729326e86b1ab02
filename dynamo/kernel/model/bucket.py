"""Bucket metadata, replicated to every member as a state-based CRDT.

Each creation of a bucket name starts a new *generation*. Keys are stored under a bucket id derived
from name and generation, so concurrent creations yield the same bucket, and a late delete affects
only its own generation.

`Bucket.merge` is a lattice join: the higher generation wins, then deletion, then the later
creation, then the later timestamp. Updates may arrive late, repeatedly and in any order.

The restore of snapshots can fork this history, so that a generation is deleted after its successor
was undeleted. `Bucket.merge` then repeats a *confirmed* deletion in that successor. The result
outranks the join, so all members converge on it.

A failed creation may surface much later, and must not undo newer changes. A creation therefore
first records its *intent* on a majority, and later changes rank above the latest intent.

Configuration entries (*documents*), such as lifecycle rules, have individual timestamps. The other
properties share one, so *ballots* serialise changes. The state also remembers recent idempotency
keys (`Bucket.changes`) and the deleted generations that can still be undeleted
(`dynamo.kernel.model.retention`).
"""

import hashlib
from collections.abc import Iterable, Mapping
from functools import cached_property, lru_cache
from typing import Literal

import msgspec

from dynamo.kernel.model.documents import Documents, join_documents, make_documents, text_of
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, wall_ms_of
from dynamo.kernel.model.record import RETRIED_MS

BUCKET_ID_BYTES = 8

GENERATIONS_MAX = 100_000
"""How often a bucket name can be created. Nodes track every deleted generation, so this bounds the
memory that a corrupt message can consume."""


CLOSING = "closing"
"""The configuration entry that blocks writes while a delete checks that the bucket is empty
(`dynamo.kernel.coordinator.buckets.bucket_closing`)."""

DELETION = "deletion"
"""The configuration entry that records that the bucket was empty and its deletion has begun."""

ENTRY_PREFIX = "\0"
"""Name prefix of system entries, such as access keys and permissions, which are replicated in the
bucket table (`dynamo.features.access.rules.entries`)."""


CHANGES_MAX = 16
"""Number of idempotency keys that a bucket's metadata remembers."""

INTENT = b"create"
"""The key in `Bucket.changes` of the latest announced intent to create the bucket."""

BALLOT = b"turn"
"""The key in `Bucket.changes` of the latest ballot for changing the bucket."""

CONFIRMED = b"deleted"
"""The key in `Bucket.changes` of a deletion that a majority has stored before any other change."""

_PROPERTIES = ""
"""The name that stands for a bucket's plain properties in a set of configuration entry names."""

DOCUMENTS_BYTES_MAX = 128 * 1024
"""Size limit for a bucket's configuration documents together. Every member holds them in memory."""

PAGE_BYTES_MAX = 1024 * 1024
"""Size limit for a message with the metadata of several buckets."""

PAGE_BUCKETS_MAX = 500


Changes = tuple[tuple[bytes, int], ...]


class BucketProperties(msgspec.Struct, frozen=True, array_like=True):
    """The settings of a bucket. `None` means the cluster's default."""

    n: int | None = None
    """Replication factor."""

    r: int | Literal["quorum"] | None = None
    """Replicas that must answer a read."""

    w: int | Literal["quorum"] | None = None
    """Replicas that must acknowledge a write."""

    conflicts: Literal["siblings", "latest"] = "siblings"
    """Conflict resolution: keep siblings, or last-write-wins."""

    quorum: Literal["sloppy", "strict"] | None = None

    public: Literal["read", "list"] | None = None
    """Anonymous access: read files, also list them, or none."""

    owner: str = ""
    """Id of the access key that created the bucket, or ""."""

    entry: bytes = b""
    """The payload of a system entry (`ENTRY_PREFIX`)."""

    documents: Documents = ()
    """Feature configuration, such as lifecycle rules or the bucket policy."""

    max_bytes: int | None = None
    """Quota in bytes, or None."""

    def document(self, name: str) -> str:
        """Return the configuration document with this name, or ""."""
        return text_of(self.documents, name) if self.documents else ""

    def with_documents(self, stamp: int, texts: Mapping[str, str]) -> BucketProperties:
        """Return a copy with these configuration documents replaced. "" deletes one."""
        updates = make_documents(texts, stamp)
        return msgspec.structs.replace(self, documents=join_documents(self.documents, updates))


class RetainedBucket(msgspec.Struct, frozen=True, array_like=True):
    """A deleted generation whose data the members still store and repair."""

    bucket: Bucket
    """The bucket's metadata just before the deletion."""

    stamp: int
    """The timestamp of the deletion."""

    until_ms: int
    """The end of the grace period in milliseconds since the epoch, 0 if there is none."""

    @property
    def generation(self) -> int:
        return self.bucket.generation


class BucketVote(msgspec.Struct, frozen=True, array_like=True):
    """Paxos acceptor state for a bucket name
    (`dynamo.kernel.coordinator.buckets.bucket_consensus`)."""

    promised: tuple[int, bytes] = (0, b"")
    accepted: tuple[int, bytes] = (0, b"")
    proposal: Bucket | None = None
    """The value of the accepted ballot, or None once it has been applied."""

    def merge(self, other: BucketVote) -> BucketVote:
        """Return the highest promise with the latest proposal."""
        latest = max(self, other, key=lambda vote: (vote.accepted, vote.proposal is None))
        return msgspec.structs.replace(latest, promised=max(self.promised, other.promised))


class Bucket(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """The replicated metadata of a bucket name, whether or not the bucket exists."""

    name: str
    generation: int = 0
    """Number of times the bucket was created, 0 if never."""

    deleted: bool = True
    stamp: int = 0
    """Hybrid clock reading of the last change."""

    created_ms: int = 0
    """Wall clock time of the creation, in milliseconds since the epoch."""

    properties: BucketProperties = BucketProperties()

    changes: Changes = ()
    """(id, timestamp) of recent idempotent changes, including creations and deletions."""

    since: int = 0
    """Timestamp of the previous generation's deletion, or 0."""

    made: int = 0
    """Creation timestamp. Updates raise it so that a delayed concurrent creation cannot win."""

    data_generation: int = 0
    """After an undelete, the earlier generation whose bucket id this one uses. Otherwise 0."""

    retained: tuple[RetainedBucket, ...] = ()
    """Deleted generations whose data is retained, in order. Others were purged or undeleted."""

    vote: BucketVote = BucketVote()

    @cached_property
    def exists(self) -> bool:
        return not self.deleted

    @property
    def is_system_entry(self) -> bool:
        """Return True for a system entry, such as an access key, as opposed to a bucket."""
        return self.name.startswith(ENTRY_PREFIX)

    @property
    def is_deletion_in_doubt(self) -> bool:
        """Return True if an attempted deletion of this bucket may still arrive at a paused
        member."""
        documents = self.properties.documents
        return any(
            document.name == DELETION and document.stamp > self.made for document in documents
        )

    @property
    def deleted_generations(self) -> int:
        """Return the number of deleted generations."""
        return self.generation if self.deleted else self.generation - 1

    @property
    def last_emptied_at_ms(self) -> int:
        """Return the Unix time in ms of the last deletion, or of the creation if there was none.

        Files written later belong to the current generation
        (`dynamo.kernel.model.isolated_writes`).
        """
        stamp = self.stamp if self.deleted else self.since
        return wall_ms_of(stamp) if stamp else self.created_ms

    @cached_property
    def bucket_id(self) -> bytes:
        """Return the id under which the keys of this generation are stored, 8 bytes."""
        return _bucket_id(self.data_generation or self.generation, self.name)

    @property
    def retains_deleted_data(self) -> bool:
        """Return True if data of a deleted generation is needed."""
        return bool(self.retained or (self.exists and self.data_generation))

    def stored_buckets(self) -> dict[bytes, Bucket]:
        """Return the retained buckets and the existing one, by bucket id."""
        buckets = {retained.bucket.bucket_id: retained.bucket for retained in self.retained}
        return buckets | {self.bucket_id: self} if self.exists else buckets

    def without_history(self) -> Bucket:
        """Return a copy without idempotency keys, retained generations and Paxos state."""
        return msgspec.structs.replace(self, changes=(), retained=(), vote=BucketVote())

    def with_vote(self, vote: BucketVote) -> Bucket:
        """Return a copy with `vote` merged into the Paxos state."""
        return msgspec.structs.replace(self, vote=self.vote.merge(vote))

    @property
    def last_stamp(self) -> int:
        """Return the timestamp that the next creation, change or deletion must exceed."""
        return max(self.stamp, self._winning_creation_stamp)

    @property
    def revision(self) -> int:
        """Return the newest timestamp of any property or configuration document."""
        return max([self.stamp, *(document.stamp for document in self.properties.documents)])

    @property
    def last_ballot(self) -> int:
        """Return the timestamp that the next ballot for changing the bucket must exceed."""
        return max(self.last_stamp, self.revision, dict(self.changes).get(BALLOT, 0))

    @property
    def _winning_creation_stamp(self) -> int:
        """A creation timestamp that outranks every announced competing creation.

        It is deterministic, so changes made on different nodes still merge.
        """
        intent_stamp = dict(self.changes).get(INTENT, 0)
        return intent_stamp + 1 if intent_stamp > self.made else self.made

    @property
    def _origin(self) -> tuple[int, int]:
        return self.generation, self.made

    def with_intent(self, stamp: int) -> Bucket:
        """Return a copy that records the intent to create the bucket at this timestamp."""
        return self.with_idempotency_key(INTENT, stamp)

    def with_ballot(self, stamp: int) -> Bucket:
        """Return a copy that records a ballot for a change at this timestamp."""
        state = self.with_idempotency_key(BALLOT, stamp)
        if state._winning_creation_stamp == self._winning_creation_stamp:
            return state
        # The ballot has pushed an old intent out of `changes`.
        return msgspec.structs.replace(state, made=self._winning_creation_stamp)

    def as_confirmed(self) -> Bucket:
        """Return a copy of a deleted state that records its deletion as `CONFIRMED`."""
        return self.with_idempotency_key(CONFIRMED, self.stamp)

    def has_same_metadata(self, other: Bucket) -> bool:
        """Return True if the metadata is equal, ignoring idempotency keys, intents and ballots."""
        return msgspec.structs.replace(self, changes=other.changes) == other

    def may_overwrite_change(self, changed_state: Bucket, ballot: int) -> bool:
        """Return True if a later ballot or creation may overwrite the change made under
        `ballot`."""
        if self.deleted_generations >= changed_state.generation:
            return False  # The change counts as made before the deletion.
        return self.last_ballot > ballot or self.made > changed_state.made

    def overrides_later_deletion(self, old_state: Bucket) -> bool:
        """Return True if this state brings back what `old_state` seems to have deleted afterwards.

        Restored members delete a generation that a member with its present data has left behind.
        A delayed deletion with a fast clock looks the same, but is never `CONFIRMED`.
        """
        is_same = self.is_system_entry or self.bucket_id == old_state.bucket_id
        return self.exists and old_state.deleted and is_same and self.made < old_state.stamp

    def settings_stamped_at(self, stamp: int) -> frozenset[str]:
        """Return the names of the configuration entries (and `_PROPERTIES`) with this timestamp."""
        stamps = {_PROPERTIES: self.stamp, **{d.name: d.stamp for d in self.properties.documents}}
        return frozenset(name for name, part_stamp in stamps.items() if part_stamp == stamp)

    def restamp(self, parts: frozenset[str], stamp: int) -> Bucket:
        """Return a copy in which the named configuration entries have a new timestamp."""
        texts = {name: self.properties.document(name) for name in parts - {_PROPERTIES}}
        return msgspec.structs.replace(
            self,
            stamp=stamp if _PROPERTIES in parts else self.stamp,
            properties=self.properties.with_documents(stamp, texts),
        )

    def create(self, stamp: int, wall_ms: int, properties: BucketProperties) -> Bucket:
        """Return the state that starts the next generation. The bucket must not exist."""
        return Bucket(
            self.name,
            self.generation + 1,
            False,
            stamp,
            wall_ms,
            properties,
            self.changes,
            self.stamp,
            stamp,
            retained=self.retained,
            vote=self.vote,
        )

    def change(self, stamp: int, properties: BucketProperties) -> Bucket:
        creation_stamp = self._winning_creation_stamp
        return msgspec.structs.replace(
            self, stamp=stamp, properties=properties, made=creation_stamp
        )

    def delete(self, stamp: int) -> Bucket:
        return msgspec.structs.replace(self, stamp=stamp, deleted=True)

    def restore(self) -> Bucket:
        """Recreate a deleted bucket with its old properties, as of the moment of deletion.

        The result is deterministic, so several nodes may do this concurrently.
        """
        stamp = self.stamp + 1
        properties = self.properties
        if properties.document(CLOSING):
            properties = properties.with_documents(stamp, {CLOSING: ""})
        return self.create(stamp, wall_ms_of(self.stamp), properties)

    def with_idempotency_key(self, write_id: bytes, stamp: int) -> Bucket:
        """Return a copy that remembers the idempotent change with this id."""
        return self.merge(msgspec.structs.replace(self, changes=((write_id, stamp),)))

    def merge(self, other: Bucket) -> Bucket:
        """Return the join of two states: the later one, with the newest value of each document."""
        latest = self._merge(other)
        if self.retained or other.retained or self.vote != other.vote:
            retained = _join_retained(self, other)
            vote = self.vote.merge(other.vote)
            latest = msgspec.structs.replace(latest, retained=retained, vote=vote)
        if self.deleted != other.deleted:
            latest = latest._with_missed_deletion(self if self.deleted else other)
        if self.changes == other.changes:
            return latest
        return msgspec.structs.replace(latest, changes=_join_changes(self.changes, other.changes))

    def _with_missed_deletion(self, deletion: Bucket) -> Bucket:
        """Repeat a confirmed deletion, if this state has only undone an earlier one."""
        is_missed = (
            (CONFIRMED, deletion.stamp) in deletion.changes
            and self.overrides_later_deletion(deletion)
            and self.since > deletion.made  # A merge of clusters also starts a generation.
        )
        if not is_missed:
            return self
        state = self.delete(max(self.stamp, deletion.stamp))
        if self.is_system_entry:
            return state
        if self.created_ms != deletion.created_ms:
            return self  # Another cluster's bucket has the same id.
        deadlines_ms = {old.generation: old.until_ms for old in deletion.retained}
        until_ms = deadlines_ms.get(deletion.generation, 0)
        retained = RetainedBucket(self.without_history(), state.stamp, until_ms)
        return msgspec.structs.replace(state, retained=(*self.retained, retained))

    def _merge(self, other: Bucket) -> Bucket:
        latest = max(self, other, key=_merge_rank)
        own_documents = self.properties.documents
        other_documents = other.properties.documents
        if own_documents == other_documents or latest.deleted or self._origin != other._origin:
            return latest
        properties = msgspec.structs.replace(
            latest.properties, documents=join_documents(own_documents, other_documents)
        )
        return msgspec.structs.replace(latest, properties=properties)


def _join_retained(first: Bucket, second: Bucket) -> tuple[RetainedBucket, ...]:
    """Merge two lists of retained buckets, omitting those that either side purged or undeleted."""
    by_generation = {}
    for state, other_state in ((first, second), (second, first)):
        counterparts = {retained.generation: retained for retained in other_state.retained}
        for retained in state.retained:
            if (counterpart := counterparts.get(retained.generation)) is not None:
                by_generation[retained.generation] = RetainedBucket(
                    retained.bucket.merge(counterpart.bucket),
                    max(retained.stamp, counterpart.stamp),
                    min(retained.until_ms, counterpart.until_ms),
                )
            elif other_state.deleted_generations < retained.generation:
                # A change that raced with the deletion may have revoked a permission.
                bucket = retained.bucket.merge(other_state.without_history())
                by_generation[retained.generation] = msgspec.structs.replace(
                    retained, bucket=bucket
                )
    return tuple(by_generation[generation] for generation in sorted(by_generation))


def _join_changes(first: Changes, second: Changes) -> Changes:
    """Merge two histories of idempotent changes, dropping expired and excess entries."""
    stamps = dict(sorted({*first, *second}))  # Keeps the later timestamp of a duplicate.
    changes = sorted(stamps.items(), key=lambda change: (change[1], change[0]))[-CHANGES_MAX:]
    cutoff = changes[-1][1] - (RETRIED_MS << LOGICAL_BITS)
    return tuple(sorted(change for change in changes if change[1] >= cutoff))


def describe_name(name: str) -> str:
    """Describe a bucket table name for a log line or an error."""
    return "an access key" if name.startswith(ENTRY_PREFIX) else f"bucket {name!r}"


@lru_cache(maxsize=10_000)
def _bucket_id(generation: int, name: str) -> bytes:
    identity = f"{generation}:{name}".encode()
    return hashlib.blake2b(identity, digest_size=BUCKET_ID_BYTES).digest()


class BucketLeaseTable:
    """Short leases that let one request at a time create or change a bucket.

    A lease expires after `lease_s`. For a change, the bucket's revision serves as the generation.
    """

    def __init__(self, lease_s: float) -> None:
        self._lease_s = lease_s
        self._leases: dict[str, tuple[int, str, float]] = {}
        """Generation, request and expiry of each bucket's last claim, the oldest claim first."""

    @property
    def lease_count(self) -> int:
        """The number of leases in memory, including expired ones."""
        return len(self._leases)

    def grant(self, name: str, generation: int, request: str, now: float) -> bool:
        """Grant the lease unless another request holds one for this or a later generation.

        Repeating a request gives the same result but does not extend its lease.
        """
        # All claims last equally long, so the oldest one expires first.
        while self._leases and next(iter(self._leases.values()))[2] <= now:
            del self._leases[next(iter(self._leases))]
        lease = self._leases.get(name)
        if lease is not None and lease[0] >= generation:
            return lease[:2] == (generation, request)
        self._leases.pop(name, None)
        self._leases[name] = (generation, request, now + self._lease_s)
        return True


def fit_into_message(buckets: Iterable[Bucket]) -> tuple[Bucket, ...]:
    """Return the longest prefix of `buckets` that fits into one message, at least one bucket."""
    page: list[Bucket] = []
    size = 0
    for bucket in buckets:
        size += _text_size(bucket)
        if page and (len(page) >= PAGE_BUCKETS_MAX or size > PAGE_BYTES_MAX):
            break
        page.append(bucket)
    return tuple(page)


def _text_size(state: Bucket) -> int:
    nested_buckets = [state.vote.proposal, *(retained.bucket for retained in state.retained)]
    own_size = sum(len(document.text) for document in state.properties.documents)
    return own_size + sum(_text_size(bucket) for bucket in nested_buckets if bucket is not None)


def _merge_rank(bucket: Bucket) -> tuple[int, bool, int, int, bytes, bytes]:
    # The encoding breaks ties deterministically. Documents come last, because they are merged
    # individually.
    bucket = msgspec.structs.replace(bucket, retained=(), vote=BucketVote())
    documents = bucket.properties.documents
    if documents:
        properties = msgspec.structs.replace(bucket.properties, documents=())
        bucket = msgspec.structs.replace(bucket, properties=properties)
    encode = msgspec.msgpack.encode
    rank = (bucket.generation, bucket.deleted, bucket.made, bucket.stamp)
    return (*rank, encode(bucket), encode(documents))
