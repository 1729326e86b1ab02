"""The state of a bucket name, and how nodes merge different states of it.

A bucket name can be created, deleted and created again. Each creation starts a new *generation*,
and deleting marks the current generation as deleted. Keys are stored under an id that is derived
from the name and the generation.

If two clients create the same bucket at once, both make the same generation with the same id. Their
files land in the same place, and a merge never undoes the success of either.

`Bucket.merge` is the join of a lattice. The higher generation wins, then the deleted state, then
the later creation, then the later stamp. So nodes can receive changes late, twice or in any order,
and still agree. An old delete ends only the generation that it was meant for.

A creation may fail half-way and arrive much later, when another creation of the same generation is
in use. It must not undo the changes made since. So a request first tells most members its *intent*
to create the bucket, with its stamp. A change ranks its own creation above the latest intent.

A client that got no answer may repeat a change with the same retry key. So a state remembers the
last changes that had one (`Bucket.changes`), also those of earlier generations.

The *documents* of a bucket, such as its rules for lifecycle, each have a stamp of their own. All
other properties share one. So *ballots* order the requests that change a bucket, and a state
remembers the latest ballot.

A state also lists the deleted generations whose data is *retained*, so that they can be undeleted
(`dynamo.kernel.model.retention`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from functools import cached_property, lru_cache
from typing import Literal

import msgspec

from dynamo.kernel.model.documents import Documents, join_documents, make_documents, text_of
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, wall_ms_of
from dynamo.kernel.model.record import RETRIED_MS

BUCKET_ID_BYTES = 8
"""Length of a bucket id."""

GENERATIONS_MAX = 100_000
"""Number of times that a bucket name can be created. A node remembers every deleted generation, so
a false state from outside must not name more of them than fit into memory."""


CLOSING = "closing"
"""Name of the document of a bucket that is being deleted unless it has files
(`dynamo.kernel.coordinator.buckets.bucket_closing`)."""

DELETION = "deletion"
"""Name of the document which says that such a bucket was found empty, and that members are told
that it is deleted."""

ENTRY_MARK = "\0"
"""First character of names that are no buckets. All members replicate these entries as they do
buckets. They hold access keys and rights (`dynamo.features.access.rules.entries`)."""


CHANGES_MAX = 16
"""Number of changes that a bucket's state remembers because clients may repeat them."""

INTENT = b"create"
"""The id under which `Bucket.changes` has the stamp of the latest intent to create the bucket."""

BALLOT = b"turn"
"""The id under which `Bucket.changes` has the latest ballot to change the bucket
(`dynamo.kernel.coordinator.buckets.bucket_ballots`)."""

_PROPERTIES = ""
"""Among the names of documents, this one stands for all other properties of a bucket."""

DOCUMENTS_BYTES_MAX = 128 * 1024
"""Size of all documents of a bucket together, in bytes. Every member keeps them in memory."""

PAGE_BYTES_MAX = 1024 * 1024
"""Size of the bucket states in one message, in bytes, if there are several."""

PAGE_BUCKETS_MAX = 500


Changes = tuple[tuple[bytes, int], ...]


class BucketProperties(msgspec.Struct, frozen=True, array_like=True):
    """The settings of a bucket. `None` means the cluster's default."""

    n: int | None = None
    """Copies of each file."""

    r: int | Literal["quorum"] | None = None
    """Replicas that must answer a read."""

    w: int | Literal["quorum"] | None = None
    """Replicas that must acknowledge a write."""

    conflicts: Literal["siblings", "latest"] = "siblings"
    """Keep concurrent versions as siblings, or only the latest one."""

    quorum: Literal["sloppy", "strict"] | None = None

    public: Literal["read", "list"] | None = None
    """The right of clients without a key: to read files, or also to list them. None is no right."""

    owner: str = ""
    """Id of the access key that made the bucket, "" if it was made without one."""

    entry: bytes = b""
    """Content of an entry that is no bucket."""

    documents: Documents = ()
    """Pieces of configuration that only some APIs know."""

    max_bytes: int | None = None
    """Size in bytes that the files of the bucket may have together. None means no limit."""

    def document(self, name: str) -> str:
        """Return the text of a document, "" if there is none."""
        return text_of(self.documents, name) if self.documents else ""

    def with_documents(self, stamp: int, texts: Mapping[str, str]) -> BucketProperties:
        """Return the properties with other texts for some documents. The text "" deletes one."""
        changed = make_documents(texts, stamp)
        return msgspec.structs.replace(self, documents=join_documents(self.documents, changed))


class RetainedBucket(msgspec.Struct, frozen=True, array_like=True):
    """A deleted generation whose data the members still store and repair."""

    bucket: Bucket
    """Its last state before the deletion."""

    stamp: int
    """The stamp of the deletion."""

    until_ms: int
    """The end of the grace period in milliseconds since the epoch, 0 if there is none."""

    @property
    def generation(self) -> int:
        """Return the generation that was deleted."""
        return self.bucket.generation


class BucketVote(msgspec.Struct, frozen=True, array_like=True):
    """The Paxos state of a name (`dynamo.kernel.coordinator.buckets.bucket_consensus`)."""

    promised: tuple[int, bytes] = (0, b"")
    accepted: tuple[int, bytes] = (0, b"")
    proposal: Bucket | None = None
    """The state that the ballot `accepted` proposes. None once it has taken effect."""

    def merge(self, other: BucketVote) -> BucketVote:
        """Return the highest promise with the latest proposal."""
        latest = max(self, other, key=lambda vote: (vote.accepted, vote.proposal is None))
        return msgspec.structs.replace(latest, promised=max(self.promised, other.promised))


class Bucket(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """A state of a bucket name."""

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
    """Ids of the last changes that clients may repeat, each with its stamp. Creating and deleting
    the bucket are changes too."""

    since: int = 0
    """Stamp of the deletion of the generation before this one, 0 if there was none."""

    made: int = 0
    """Stamp of the creation of this generation. A change raises it above that of a rival."""

    data_generation: int = 0
    """After an undelete, the earlier generation whose bucket id this one uses. Otherwise 0."""

    retained: tuple[RetainedBucket, ...] = ()
    """Sorted by generation. A deleted generation that is not listed was purged or undeleted."""

    vote: BucketVote = BucketVote()

    @cached_property
    def is_there(self) -> bool:
        """Return True if the bucket exists."""
        return not self.deleted

    @property
    def is_entry(self) -> bool:
        """Return True if this is no bucket, but an entry that is replicated like one."""
        return self.name.startswith(ENTRY_MARK)

    @property
    def is_in_doubt(self) -> bool:
        """Return True if a deletion of this generation, which was empty, may have failed.

        Its message may still wait in the socket of a member that sleeps.
        """
        documents = self.properties.documents
        return any(each.name == DELETION and each.stamp > self.made for each in documents)

    @property
    def generations_gone(self) -> int:
        """Return the number of deleted generations."""
        return self.generation if self.deleted else self.generation - 1

    @property
    def emptied_ms(self) -> int:
        """Return the time of the last deletion, in milliseconds since the epoch.

        If the bucket was never deleted, this is the time of its creation. A file that was written
        later belongs to the present generation (`dynamo.kernel.model.isolated_writes`).
        """
        stamp = self.stamp if self.deleted else self.since
        return wall_ms_of(stamp) if stamp else self.created_ms

    @cached_property
    def bucket_id(self) -> bytes:
        """Return the id under which the keys of this generation are stored, 8 bytes."""
        return _bucket_id(self.data_generation or self.generation, self.name)

    @property
    def is_retaining(self) -> bool:
        """Return True if data of a deleted generation is needed. Older releases would free it."""
        return bool(self.retained or (self.is_there and self.data_generation))

    def stored_buckets(self) -> dict[bytes, Bucket]:
        """Return the retained buckets and the existing one, by bucket id."""
        found = {each.bucket.bucket_id: each.bucket for each in self.retained}
        return found | {self.bucket_id: self} if self.is_there else found

    def without_history(self) -> Bucket:
        """Return only the part of the state that describes this generation."""
        return msgspec.structs.replace(self, changes=(), retained=(), vote=BucketVote())

    def with_vote(self, vote: BucketVote) -> Bucket:
        """Return the same state, merged with a vote."""
        return msgspec.structs.replace(self, vote=self.vote.merge(vote))

    @property
    def last_stamp(self) -> int:
        """Return the stamp that the next creation, change or deletion has to exceed."""
        return max(self.stamp, self._made_unrivalled)

    @property
    def revision(self) -> int:
        """Return the highest stamp of the properties and the documents."""
        return max([self.stamp, *(each.stamp for each in self.properties.documents)])

    @property
    def last_ballot(self) -> int:
        """Return the stamp that the next ballot to change the bucket has to exceed."""
        return max(self.last_stamp, self.revision, dict(self.changes).get(BALLOT, 0))

    @property
    def _made_unrivalled(self) -> int:
        """The stamp with which this creation ranks above all others that were intended.

        All nodes that know the same intent get the same result, so their documents still merge.
        """
        intended = dict(self.changes).get(INTENT, 0)
        return intended + 1 if intended > self.made else self.made

    @property
    def _origin(self) -> tuple[int, int]:
        """The generation and the creation that a state comes from."""
        return self.generation, self.made

    def intend(self, stamp: int) -> Bucket:
        """Return the same state, which says that a creation with this stamp may follow."""
        return self.with_change(INTENT, stamp)

    def with_ballot(self, stamp: int) -> Bucket:
        """Return the same state, which says that a change with this stamp may follow."""
        taken = self.with_change(BALLOT, stamp)
        if taken._made_unrivalled == self._made_unrivalled:
            return taken
        # The ballot has pushed an old intent out of `changes`.
        return msgspec.structs.replace(taken, made=self._made_unrivalled)

    def is_like(self, other: Bucket) -> bool:
        """Return True if two states differ at most in the changes that they remember."""
        return msgspec.structs.replace(self, changes=other.changes) == other

    def has_overtaken(self, changed: Bucket, ballot: int) -> bool:
        """Return True if this state knows of a request that may undo the change of a ballot."""
        if self.generations_gone >= changed.generation:
            return False  # The change counts as made before the deletion.
        return self.last_ballot > ballot or self.made > changed.made

    def parts_of(self, stamp: int) -> frozenset[str]:
        """Return the names of the parts that the change with this stamp has set, for `restamp`."""
        stamps = {_PROPERTIES: self.stamp, **{d.name: d.stamp for d in self.properties.documents}}
        return frozenset(name for name, each in stamps.items() if each == stamp)

    def restamp(self, parts: frozenset[str], stamp: int) -> Bucket:
        """Return the same state with a later stamp for these parts."""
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
        """Return the same generation with other properties."""
        made = self._made_unrivalled
        return msgspec.structs.replace(self, stamp=stamp, properties=properties, made=made)

    def delete(self, stamp: int) -> Bucket:
        """Return the same generation, marked as deleted."""
        return msgspec.structs.replace(self, stamp=stamp, deleted=True)

    def restore(self) -> Bucket:
        """Return the state that makes a deleted bucket again, with the properties that it had.

        All nodes return the same state, so it does no harm if several of them do this. It counts as
        created at the moment of the deletion.
        """
        stamp = self.stamp + 1
        properties = self.properties
        if properties.document(CLOSING):
            properties = properties.with_documents(stamp, {CLOSING: ""})
        return self.create(stamp, wall_ms_of(self.stamp), properties)

    def with_change(self, write: bytes, stamp: int) -> Bucket:
        """Return the same state, which remembers the change with the id `write`."""
        return self.merge(msgspec.structs.replace(self, changes=((write, stamp),)))

    def merge(self, other: Bucket) -> Bucket:
        """Return the later of two states of the same name, with the later text of each document.

        It remembers the changes of both.
        """
        latest = self._merge(other)
        if self.retained or other.retained or self.vote != other.vote:
            retained, vote = _join_retained(self, other), self.vote.merge(other.vote)
            latest = msgspec.structs.replace(latest, retained=retained, vote=vote)
        if self.changes == other.changes:
            return latest
        return msgspec.structs.replace(latest, changes=_join_changes(self.changes, other.changes))

    def _merge(self, other: Bucket) -> Bucket:
        latest = max(self, other, key=_order)
        mine, theirs = self.properties.documents, other.properties.documents
        if mine == theirs or latest.deleted or self._origin != other._origin:
            return latest
        properties = msgspec.structs.replace(
            latest.properties, documents=join_documents(mine, theirs)
        )
        return msgspec.structs.replace(latest, properties=properties)


def _join_retained(first: Bucket, second: Bucket) -> tuple[RetainedBucket, ...]:
    """Return the generations that one state retains, and that the other has not released."""
    joined = {}
    for mine, theirs in ((first, second), (second, first)):
        twins = {each.generation: each for each in theirs.retained}
        for each in mine.retained:
            if (twin := twins.get(each.generation)) is not None:
                joined[each.generation] = RetainedBucket(
                    each.bucket.merge(twin.bucket),
                    max(each.stamp, twin.stamp),
                    min(each.until_ms, twin.until_ms),
                )
            elif theirs.generations_gone < each.generation:
                # A change that raced with the deletion may have revoked a permission.
                bucket = each.bucket.merge(theirs.without_history())
                joined[each.generation] = msgspec.structs.replace(each, bucket=bucket)
    return tuple(joined[generation] for generation in sorted(joined))


def _join_changes(mine: Changes, theirs: Changes) -> Changes:
    """Return the last changes of both, as long as clients may repeat them."""
    joined = dict(sorted({*mine, *theirs}))  # Of two stamps for one change, this keeps the later.
    found = sorted(joined.items(), key=lambda item: (item[1], item[0]))[-CHANGES_MAX:]
    oldest = found[-1][1] - (RETRIED_MS << LOGICAL_BITS)
    return tuple(sorted(item for item in found if item[1] >= oldest))


def describe_name(name: str) -> str:
    """Return what a name stands for, in a few words for a log line or an error."""
    return "an access key" if name.startswith(ENTRY_MARK) else f"bucket {name!r}"


@lru_cache(maxsize=10_000)
def _bucket_id(generation: int, name: str) -> bytes:
    text = f"{generation}:{name}".encode()
    return hashlib.blake2b(text, digest_size=BUCKET_ID_BYTES).digest()


class Claims:
    """Claims of requests on the next generation of a bucket, as one node grants them.

    A claim expires after `seconds`, so that a failed request does not block the name for long. A
    claim on the next change has the bucket's revision in place of a generation.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._held: dict[str, tuple[int, str, float]] = {}
        """Generation, request and expiry of each bucket's last claim, the oldest claim first."""

    def __len__(self) -> int:
        return len(self._held)

    def grant(self, name: str, generation: int, request: str, now: float) -> bool:
        """Return True if no other request has a claim on this generation or a later one.

        `request` is unique. If the same request asks again, the answer is the same, but its claim
        is not prolonged.
        """
        # All claims last equally long, so the oldest one expires first.
        while self._held and next(iter(self._held.values()))[2] <= now:
            del self._held[next(iter(self._held))]
        held = self._held.get(name)
        if held is not None and held[0] >= generation:
            return held[:2] == (generation, request)
        self._held.pop(name, None)
        self._held[name] = (generation, request, now + self._seconds)
        return True


def first_page(buckets: Iterable[Bucket]) -> tuple[Bucket, ...]:
    """Return the first of these buckets, as many as fit into one message. It is at least one."""
    page: list[Bucket] = []
    size = 0
    for bucket in buckets:
        size += _text_size(bucket)
        if page and (len(page) >= PAGE_BUCKETS_MAX or size > PAGE_BYTES_MAX):
            break
        page.append(bucket)
    return tuple(page)


def _text_size(state: Bucket) -> int:
    nested = [state.vote.proposal, *(each.bucket for each in state.retained)]
    own = sum(len(document.text) for document in state.properties.documents)
    return own + sum(_text_size(each) for each in nested if each is not None)


def _order(bucket: Bucket) -> tuple[int, bool, int, int, bytes, bytes]:
    # If all else is equal, the encoded state decides, so that all nodes choose alike. The documents
    # come last, because the merge of two living states joins them.
    bucket = msgspec.structs.replace(bucket, retained=(), vote=BucketVote())
    documents = bucket.properties.documents
    if documents:
        properties = msgspec.structs.replace(bucket.properties, documents=())
        bucket = msgspec.structs.replace(bucket, properties=properties)
    encode = msgspec.msgpack.encode
    place = (bucket.generation, bucket.deleted, bucket.made, bucket.stamp)
    return (*place, encode(bucket), encode(documents))
