"""Every operation that a client can ask for, as the HTTP APIs call it.

`Coordinator` finds the bucket, works out the replication options of the request, and hands over to
the part that does the work: `WriteCoordinator`, `ReadCoordinator`, `FileContents`, `Lister` or
`BucketCoordinator`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack
from typing import Literal

import attrs
from msgspec.structs import replace

from dynamo.errors import (
    BucketFull,
    BucketLocked,
    FileExists,
    NoSuchBucket,
    NoSuchFile,
    NotReady,
    QuorumNotMet,
)
from dynamo.features.conditions.writer import ConditionalOrder, ConditionalWriter
from dynamo.features.encryption.service import Encryption
from dynamo.features.versioning.reader import FileVersions
from dynamo.features.versioning.rules.file_versions import make_delete_marker, versioning_of
from dynamo.features.versioning.writer import VersionWriter
from dynamo.kernel.coordinator.bodies.contents import FileContents
from dynamo.kernel.coordinator.bodies.uploads import INLINE_MAX, BodyTransfer
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.buckets.bucket_closing import BucketClosing
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotal, BucketTotals
from dynamo.kernel.coordinator.client_left import never_leaves, to_the_end
from dynamo.kernel.coordinator.listing import Lister
from dynamo.kernel.coordinator.preference_cache import PreferenceCache
from dynamo.kernel.coordinator.quorum_options import Defaults, QuorumOptions, resolve_options
from dynamo.kernel.coordinator.read_repair import ReadRepair
from dynamo.kernel.coordinator.reads import ReadCoordinator, ReplicaAnswers
from dynamo.kernel.coordinator.requests import (
    STRICT,
    Attempt,
    Page,
    ReadResult,
    RequestOptions,
    Upload,
    VersionPage,
    WriteResult,
)
from dynamo.kernel.coordinator.write_back import WriteBack
from dynamo.kernel.coordinator.write_order import WriteOrder
from dynamo.kernel.coordinator.writes import WriteCoordinator
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.conditions import Condition, Guard
from dynamo.kernel.model.formats.parts import Part
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.formats.versions import NULL, can_lock, is_delete_marker, record_key
from dynamo.kernel.model.record import EMPTY, RETRY_KEY_BYTES, Context, Record, Version
from dynamo.kernel.ring.preference_list import PreferenceList
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.context_token import ContextTokens

WRITING = ("write", "delete")
"""Operations that have to reach both rings while the ring changes."""


@attrs.define(eq=False)
class Coordinator:
    """The operations that a client can ask for, on any node.

    Operations that change something take a function `client_left`, which returns True once the
    client has closed its connection. They then raise `BadRequest("client_left")` and change
    nothing. Every operation may raise `NotReady` if this node has not joined its cluster yet.
    """

    name: str
    """This node's name."""
    view: ClusterView
    preferences: PreferenceCache
    defaults: Defaults
    buckets: BucketCoordinator
    totals: BucketTotals
    writer: WriteCoordinator
    reader: ReadCoordinator
    repairer: ReadRepair
    bodies: BodyTransfer
    lister: Lister
    tokens: ContextTokens
    encryption: Encryption
    contents: FileContents = attrs.field(init=False)
    versions: FileVersions = attrs.field(init=False)
    version_writer: VersionWriter = attrs.field(init=False)
    closing: BucketClosing = attrs.field(init=False)
    write_back: WriteBack = attrs.field(init=False)
    conditional: ConditionalWriter = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        writer, rng = self.writer, self.bodies.rng
        self.contents = FileContents(
            self.view, self.preferences, self.defaults, self.bodies, self.encryption
        )
        self.closing = BucketClosing(self.buckets, self.reader.clock, rng)
        self.write_back = WriteBack(
            writer.replication, self.preferences, writer.wall_ms, self.reader.lateness
        )
        self.versions = FileVersions(
            self.lister, writer.hybrid, writer.wall_ms, rng, self.write_back
        )
        self.conditional = ConditionalWriter(writer, self.versions, self.write_back, rng)
        self.version_writer = VersionWriter(self.versions, writer)

    async def create_bucket(
        self,
        name: str,
        properties: BucketProperties,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> tuple[str, Bucket]:
        """Create a bucket, and return when every member that is up has stored it.

        The result has the name of the coordinating node and the bucket. Raises `BucketExists` and
        `QuorumNotMet`.
        """
        self._require_joined()
        made = await self.buckets.make(
            name, properties, change=False, attempt=attempt, client_left=client_left
        )
        return made.coordinator, made.bucket

    async def put_bucket(
        self,
        name: str,
        properties: BucketProperties,
        *,
        edit: Callable[[BucketProperties], BucketProperties] | None = None,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> tuple[str, Bucket, bool]:
        """Create a bucket, or change the properties of an existing one, by `edit` if it is given.

        The result also has a flag that is True for a new bucket.
        """
        self._require_joined()
        made = await self.buckets.make(
            name, properties, change=True, edit=edit, attempt=attempt, client_left=client_left
        )
        return made.coordinator, made.bucket, made.new

    async def change_documents(
        self,
        name: str,
        edit: Callable[[BucketProperties], Mapping[str, str]],
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> Bucket:
        """Change documents of a bucket, as in `BucketCoordinator.change_documents`."""
        self._require_joined()
        return await self.buckets.change_documents(
            name, edit, attempt=attempt, client_left=client_left
        )

    async def delete_bucket(
        self,
        name: str,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> tuple[str, Bucket]:
        """Delete a bucket with all its files.

        Raises `NoSuchBucket` and `QuorumNotMet`. Raises `BucketLocked` if its files can be locked
        and there are any.
        """
        try:
            locks = can_lock((await self.find_bucket(name)).properties)
        except NoSuchBucket:
            if attempt is None:
                raise
            locks = False  # An earlier try may have deleted the bucket, and gets the same answer.
        if locks:
            refusal = BucketLocked(name)
            return await self.delete_empty_bucket(
                name, refusal, attempt=attempt, client_left=client_left
            )
        made = await self.buckets.delete(name, attempt=attempt, client_left=client_left)
        return made.coordinator, made.bucket

    async def delete_empty_bucket(
        self,
        name: str,
        refusal: Exception,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> tuple[str, Bucket]:
        """Delete a bucket, as in `BucketClosing.delete_if_empty`. If it has files, raise `refusal`.

        Old versions and delete markers count as files.
        """
        self._require_joined()

        async def require_empty() -> None:
            page = await self.list_versions(
                name,
                prefix="",
                delimiter="",
                start_after=("", ""),
                limit=1,
                options=STRICT,
            )
            if page.versions:
                raise refusal

        made = await self.closing.delete_if_empty(
            name, require_empty, attempt=attempt, client_left=client_left
        )
        return made.coordinator, made.bucket

    async def find_bucket(self, name: str) -> Bucket:
        """Return a bucket.

        Raises `NoSuchBucket` only if most members confirm that there is none, else `QuorumNotMet`.
        """
        self._require_joined()
        return await self.buckets.find(name)

    async def list_buckets(self) -> list[Bucket]:
        """Return all buckets that this node knows, sorted by name."""
        self._require_joined()
        return await self.buckets.list_all()

    async def count_files(self, buckets: Sequence[Bucket]) -> Mapping[str, BucketTotal]:
        """Return the number of files and their size for each of these buckets, by name.

        If no member answers, the result is empty.
        """
        return await self.totals.of(buckets)

    async def put(
        self,
        bucket: str,
        key: str,
        upload: Upload,
        *,
        context: Context | None = None,
        options: RequestOptions,
        expect: Literal["any", "absent", "present"] = "any",
        condition: Condition | None = None,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> WriteResult:
        """Store a body as a new version of a file.

        `context` says which versions the client has seen, and these are replaced. With None the
        write replaces whatever the node that gives the dot holds. With an empty context it replaces
        nothing.

        If `expect` is "absent" or "present", a read quorum is asked first. This raises `FileExists`
        or `NoSuchFile` if the file is not as expected, but two writes at once may both pass. A
        `condition` is exact, and takes the place of the context (`ConditionalWriter`). Also raises
        `NoSuchBucket`, `TooLarge`, `QuorumNotMet`, `StorageFull` and
        `BadRequest("digest_mismatch")`.
        """
        found, quorum = await self._resolve_request(bucket, options, "write")
        length, has_limit = upload.body.length, found.properties.max_bytes is not None
        if has_limit:
            await self._require_room(found, key, upload, length or 1, attempt)
        if expect != "any":
            await self._expect(found, key, options, expect, attempt)
        asked = None
        if condition is not None and self._is_heeded(condition, found):
            asked = self._conditional_order(found, key, options, condition, attempt, client_left)
            await self.conditional.check(asked, is_large=length is None or length > INLINE_MAX)
        write = self.bodies.write_id(attempt) if asked is None else asked.write
        raw, ring = key.encode(), self.view.layout
        received = await self.contents.receive(upload, found, raw, quorum, write)
        try:
            if has_limit and length is None:
                await self._require_room(found, key, upload, received.draft.size, attempt)
            # The ring or the bucket may have changed while the body arrived.
            before, found = found, self._latest_of(found)
            if found is not before or self.view.layout is not ring:
                quorum = self.quorum_for(found, options, "write")
            order = WriteOrder(
                found.bucket_id, raw, received.draft, context, quorum, attempt, client_left
            )
            written = await self._write(found, key, order, asked)
        except BaseException:
            self.bodies.discard(received)
            raise
        if written.is_repeated:
            self.bodies.discard(received)  # The earlier try has stored its own chunks.
        elif received.keepers:
            self.contents.release_fallbacks(received, found, raw, quorum)
        await self.closing.require_open(found)
        return written

    def _write(
        self, bucket: Bucket, key: str, order: WriteOrder, asked: ConditionalOrder | None
    ) -> Awaitable[WriteResult]:
        """Start a PUT whose body has arrived, with the writer for its kind."""
        if asked is not None:
            assert order.draft is not None
            return to_the_end(self.conditional.write(asked, order.draft))
        if _keeps_versions(bucket, key):
            return self.version_writer.store(bucket, key, order)
        return self.writer.write(order)

    def _is_heeded(self, condition: Condition, bucket: Bucket) -> bool:
        """Return False for a guard in a bucket that takes no conditions."""
        if not isinstance(condition, Guard):
            return True
        return self.conditional.is_offered(self.quorum_for(bucket, STRICT, "write"))

    def _conditional_order(
        self,
        bucket: Bucket,
        key: str,
        options: RequestOptions,
        condition: Condition,
        attempt: Attempt | None,
        client_left: Callable[[], bool],
    ) -> ConditionalOrder:
        def settings() -> tuple[Bucket, QuorumOptions]:
            latest = self._latest_of(bucket)
            return latest, self.quorum_for(latest, options, "write")

        # With an id of this length, records remember the request after its version is replaced.
        attempt = attempt or Attempt(self.bodies.rng.randbytes(RETRY_KEY_BYTES), first=True)
        return ConditionalOrder(
            settings=settings,
            key=key,
            condition=condition,
            attempt=attempt,
            client_left=client_left,
        )

    async def close_proposal(self, proposal: Proposal) -> int:
        """Complete or close a proposal that nobody waits for. Return a ballot that closes it."""
        table = self.buckets.buckets
        bucket = table.by_id.get(proposal.bucket_id)
        if bucket is None and proposal.bucket_id not in table.gone:
            raise NotReady("This node does not know the bucket of a proposal yet.")
        if bucket is None or bucket.properties.conflicts != "latest":
            return proposal.ballot
        return await self.conditional.close(proposal, self.quorum_for(bucket, STRICT, "write"))

    def _latest_of(self, bucket: Bucket) -> Bucket:
        """Return what this node knows of the same generation of a bucket now."""
        known = self.buckets.buckets.get(bucket.name)
        return known if known.generation == bucket.generation and known.is_there else bucket

    async def _require_room(
        self, bucket: Bucket, key: str, upload: Upload, more: int, attempt: Attempt | None
    ) -> None:
        """Raise `BucketFull` if a new file of `more` bytes does not fit into its bucket.

        The size of the bucket may be some seconds old, so it can exceed its limit a little.
        """
        excess = 0 if upload.is_counted else await self.totals.excess(bucket, more)
        if excess <= 0:
            return
        there = (await self.get(bucket.name, key, options=RequestOptions())).record
        if attempt is not None and there.has_write(attempt.write):
            return  # An earlier try has stored the file, so it is counted already.
        replaced = () if _keeps_versions(bucket, key) else there.siblings()
        if excess > sum(version.size for version in replaced):
            raise BucketFull(bucket.name, bucket.properties.max_bytes or 0)

    async def stage(self, upload: Upload, scope: ExitStack) -> Upload:
        """Receive a whole body before its bucket and key are known, and return an upload for `put`.

        A form may send the file before the fields that name it. Large bodies wait on this node's
        disk, until the end of `scope`.
        """
        self._require_joined()
        return replace(upload, body=await self.bodies.stage(upload, scope))

    async def delete(
        self,
        bucket: str,
        key: str,
        *,
        context: Context | None = None,
        options: RequestOptions,
        expect: Literal["any", "present"] = "any",
        condition: Condition | None = None,
        version_id: str = "",
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> WriteResult:
        """Delete the versions that `context` has seen.

        With None, delete all versions that a read shows. `expect` and `condition` are as in `put`.

        In a bucket that keeps all versions, add a delete marker instead. With a `version_id`,
        delete that version for good.
        """
        found, quorum = await self._resolve_request(bucket, options, "delete")
        if expect != "any":
            await self._expect(found, key, options, expect, attempt)
        # Only a guard comes with a context, and a context spares newer versions by itself.
        if condition is not None and context is None and self._is_heeded(condition, found):
            asked = self._conditional_order(found, key, options, condition, attempt, client_left)
            await self.conditional.check(asked, is_large=False)
            return await to_the_end(self.conditional.write(asked, None))
        raw = record_key(key, version_id or NULL).encode()
        order = WriteOrder(found.bucket_id, raw, None, context, quorum, attempt, client_left)
        if version_id or not _keeps_versions(found, key):
            return await self.writer.write(order)
        write = self.bodies.write_id(attempt)
        return await self.version_writer.store(
            found, key, replace(order, draft=make_delete_marker(write))
        )

    async def get(
        self, bucket: str, key: str, *, options: RequestOptions, version_id: str = ""
    ) -> ReadResult:
        """Ask R replicas for a key and merge their records.

        In a bucket that keeps all versions, the result has the newest one, or that with the id
        `version_id`. Raises `NoSuchBucket` and `QuorumNotMet`.
        """
        found, quorum = await self._resolve_request(bucket, options, "read")
        if not version_id and _keeps_versions(found, key):
            return await self._get_newest(found, key, quorum, options)
        place = (found.bucket_id, (record_key(key, version_id) if version_id else key).encode())
        in_flight = self.repairer.in_flight
        since = in_flight.enter()
        try:
            answers = await self.reader.read(*place, quorum, True)
            if not answers.are_equal or self.view.second_ring is not None:
                await self._bring_up_to_date(place, answers, quorum, since)
        finally:
            in_flight.leave(since)
        return ReadResult(
            bucket=found,
            key=key,
            coordinator=self.name,
            replicas=answers.replicas,
            record=answers.record,
            clocks={name: record.context for name, record in answers.records.items()},
            version_id=version_id,
        )

    async def _bring_up_to_date(
        self, place: tuple[bytes, bytes], answers: ReplicaAnswers, quorum: QuorumOptions, since: int
    ) -> None:
        """Send what a read has found to owners that lack it. Wait only for a needed majority."""
        record, copies, sent = answers.record, answers.records, tuple[str, ...]()
        if quorum.is_exact:
            sent = await self.write_back.confirm(place, record, copies, quorum, since)
        if not all(name in sent or c.has_same_versions(record) for name, c in copies.items()):
            self.repairer.repair(*place, answers, quorum, since)

    async def _get_newest(
        self, bucket: Bucket, key: str, quorum: QuorumOptions, options: RequestOptions
    ) -> ReadResult:
        """Read the current version of a file in a bucket that keeps all versions."""
        while True:
            newest, nodes = await self.versions.newest(bucket, quorum, key, full=True)
            if newest is not None and not (version := _as_shown(newest.version)).stripped:
                return ReadResult(
                    bucket=bucket,
                    key=key,
                    coordinator=self.name,
                    replicas=nodes,
                    record=Record({}, (version,)),
                    clocks={},
                    version_id=newest.id,
                )
            version_id = NULL if newest is None else newest.id
            found = await self.get(bucket.name, key, options=options, version_id=version_id)
            if newest is None or found.record.siblings():
                return _without_marker(found)
            # Somebody has deleted this version in the meantime, so look for the next one.

    def stream(
        self,
        found: ReadResult,
        version: Version,
        start: int,
        stop: int,
        customer_key: bytes | None = None,
    ) -> AsyncIterator[bytes]:
        """Yield bytes of one version, as `FileContents.stream` does."""
        return self.contents.stream(found, version, start, stop, customer_key)

    async def parts(self, found: ReadResult, version: Version) -> list[Part]:
        """Return the parts in which a version was uploaded, or [] if it came as a whole."""
        return await self.contents.parts(found, version)

    async def list(
        self,
        bucket: str,
        *,
        prefix: str,
        delimiter: str,
        start_after: str,
        limit: int,
        options: RequestOptions,
    ) -> Page:
        """Return the keys after `start_after` that begin with `prefix`, as one page.

        If there is a `delimiter`, keys that have it after the prefix are grouped into common
        prefixes. `limit` counts files and common prefixes together.
        """
        found, quorum = await self._resolve_request(bucket, options, "listing")
        # If the ring has changed, previous owners delete their copies only after every request that
        # began before has ended. `enter` and `leave` mark this listing as such a request.
        in_flight = self.repairer.in_flight
        since = in_flight.enter()
        try:
            return await self.lister.page(
                found,
                quorum,
                prefix=prefix,
                delimiter=delimiter,
                start_after=start_after,
                limit=limit,
            )
        finally:
            in_flight.leave(since)

    async def list_versions(
        self,
        bucket: str,
        *,
        prefix: str,
        delimiter: str,
        start_after: tuple[str, str],
        limit: int,
        options: RequestOptions,
    ) -> VersionPage:
        """Return all versions of the files that begin with `prefix`, as one page.

        `start_after` is described at `FileVersions.page`, and the other arguments at `list`.
        """
        found, quorum = await self._resolve_request(bucket, options, "listing")
        in_flight = self.repairer.in_flight
        since = in_flight.enter()
        try:
            return await self.versions.page(
                found,
                quorum,
                prefix=prefix,
                delimiter=delimiter,
                start_after=start_after,
                limit=limit,
            )
        finally:
            in_flight.leave(since)

    async def inspect(
        self, bucket: str, key: str
    ) -> tuple[int, PreferenceList, dict[str, peer_messages.InspectReply | Exception]]:
        """Ask each replica of a key what it holds right now, for `GET /v1/ring`.

        Return the key's partition, its preference list, and the reply or the error of each node.
        """
        found, quorum = await self._resolve_request(bucket, RequestOptions(), "look-up")
        raw = key.encode()
        if _keeps_versions(found, key):
            try:
                newest, _ = await self.versions.newest(found, quorum, key)
            except QuorumNotMet:
                # Operators look for copies above all when nodes are away.
                alone = self.quorum_for(found, RequestOptions(r=1), "look-up")
                newest, _ = await self.versions.newest(found, alone, key)
            raw = record_key(key, NULL if newest is None else newest.id).encode()
        ring = self.view.ring
        preference = self.preferences.preference_list(found.bucket_id, raw, quorum.n, quorum.strict)
        asked = [*preference.owners, *(t.name for t in preference.targets if t.fallback_for)]
        replies: dict[str, peer_messages.InspectReply | Exception] = {}
        for name in asked:
            call = self.view.replica(name).call(peer_messages.Inspect(found.bucket_id, raw))
            call.addTimeout(min(quorum.timeout, 2.0), self.reader.clock)
            try:
                reply = await call
                assert isinstance(reply, peer_messages.InspectReply)
                replies[name] = reply
            except Exception as error:
                replies[name] = error
        return ring.partition(found.bucket_id, raw), preference, replies

    def _require_joined(self) -> None:
        if not self.view.joined:
            raise NotReady(self.view.why_not_joined())

    async def _resolve_request(
        self, bucket: str, options: RequestOptions, operation: str
    ) -> tuple[Bucket, QuorumOptions]:
        """Find the bucket and the replication options of a request."""
        if not self.view.joined:
            raise NotReady(self.view.why_not_joined())
        found = await self.buckets.find(bucket)
        return found, self.quorum_for(found, options, operation)

    def quorum_for(self, bucket: Bucket, options: RequestOptions, operation: str) -> QuorumOptions:
        """Return the replication options of a request.

        A write has to reach both rings while the ring changes, so the larger ring limits `n`.
        """
        members = len(self.view.ring.hosts)
        if self.view.second_ring is not None and operation in WRITING:
            members = max(members, len(self.view.second_ring.hosts))
        return resolve_options(options, bucket.properties, self.defaults, members, operation)

    async def _expect(
        self,
        bucket: Bucket,
        key: str,
        options: RequestOptions,
        expect: Literal["absent", "present"],
        attempt: Attempt | None,
    ) -> None:
        """Check with a read quorum that the file is absent or present, as `expect` says.

        Raises `FileExists` or `NoSuchFile` if not.
        """
        quorum = self.quorum_for(bucket, options, "read")
        if _keeps_versions(bucket, key):
            newest, _ = await self.versions.newest(bucket, quorum, key)
            record = EMPTY
            if newest is not None and not newest.is_delete_marker:
                record = Record({}, (newest.version,))
        else:
            answers = await self.reader.read(bucket.bucket_id, key.encode(), quorum, False)
            record = answers.record
        if attempt is not None and record.has_write(attempt.write):
            # An earlier try of this request was stored, so the file may be present or absent
            # because of it. The write then finds the answer to that try.
            return
        there = bool(record.siblings())
        if there and expect == "absent":
            raise FileExists(bucket.name, key)
        if not there and expect == "present":
            raise NoSuchFile(bucket.name, key)


def _as_shown(version: Version) -> Version:
    """Return the current version of a file as a read shows it. A delete marker is deleted."""
    if is_delete_marker(version):
        return replace(version, deleted=True, stripped=False)
    return version


def _without_marker(found: ReadResult) -> ReadResult:
    """Return the read of a current version. The version `null` may have become a delete marker."""
    shown = tuple(map(_as_shown, found.record.versions))
    return replace(found, record=replace(found.record, versions=shown))


def _keeps_versions(bucket: Bucket, key: str) -> bool:
    """Return True if each write of a key makes a version with an id. Companions have none."""
    return "\0" not in key and versioning_of(bucket.properties) != ""
