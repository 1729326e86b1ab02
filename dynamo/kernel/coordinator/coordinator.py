"""The client operations that the HTTP APIs call (Dynamo §4.5).

Any node can coordinate any request. It looks up the bucket, resolves N, R and W, transfers the body
(`FileContentService`), and reads or writes the record with a quorum (`Replicas`). Features hook in
only through `extension_points`.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Literal

import attrs
from msgspec.structs import replace

from dynamo.errors import FileExists, NoSuchFile, QuorumNotMet, StorageFault
from dynamo.kernel.coordinator.bodies.chunk_fan_out import ChunkFanOut
from dynamo.kernel.coordinator.bodies.contents import FileContentService
from dynamo.kernel.coordinator.bodies.uploads import INLINE_MAX, BodyReplicator, StoredBody
from dynamo.kernel.coordinator.buckets.operations import BucketOperations
from dynamo.kernel.coordinator.client_disconnects import run_shielded
from dynamo.kernel.coordinator.default_lock import DefaultLock
from dynamo.kernel.coordinator.extension_points import (
    ConditionalRequest,
    ConditionalWrites,
    ContentLocator,
    CoordinatorExtensions,
    Files,
    require_extension,
)
from dynamo.kernel.coordinator.listing import PageQuery
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import (
    Attempt,
    Page,
    PutRequest,
    ReadResult,
    RequestOptions,
    Upload,
    WriteResult,
    never_disconnects,
)
from dynamo.kernel.coordinator.unversioned_files import UnversionedFiles
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import Condition, PermissionGuard
from dynamo.kernel.model.formats.authors import with_author
from dynamo.kernel.model.formats.versions import (
    NULL,
    keeps_versions,
    record_key,
    supports_object_lock,
)
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES, Context, Version
from dynamo.kernel.wire.context_token import ContextTokenCodec


class Coordinator(BucketOperations):
    """Executes client operations on files and buckets.

    Mutations take a `client_left` callback. If it reports a disconnect, they raise `ClientLeft` and
    change nothing. `author` comes from `encode_author`. All operations raise `NotReady` until the
    node has joined its cluster.
    """

    def __init__(
        self,
        replicas: Replicas,
        bodies: BodyReplicator,
        tokens: ContextTokenCodec,
        extensions: CoordinatorExtensions,
    ) -> None:
        super().__init__(replicas, extensions.locks)
        self.view = replicas.view
        self.clock = replicas.clock
        self.name = replicas.view.name
        self.bodies = bodies
        self.tokens = tokens
        self.extensions = extensions
        self.contents = FileContentService(replicas, bodies, extensions.cipher, extensions.coded)
        self._unversioned_files = UnversionedFiles(replicas)
        self.locator: ContentLocator | None = None

    async def put(self, request: PutRequest) -> WriteResult:
        """Store a body as a new version of a file.

        Raises `FileExists` or `NoSuchFile` if `request.expect` does not hold. Also raises
        `NoSuchBucket`, `TooLarge`, `QuorumNotMet`, `StorageFull`, and errors from reading the body.
        """
        key = request.key
        options = request.options
        bucket = await self.replicas.find_bucket(request.bucket_name)
        quorum = self.replicas.quorum_for(bucket, options, "write")
        encoded_key = key.encode()
        length = request.upload.body.length

        # Run the checks that can fail before the client sends the body.
        self.replicas.writer.require_writer(bucket.bucket_id, encoded_key, quorum)
        has_quota = bucket.properties.max_bytes is not None and not request.upload.is_counted
        if has_quota:
            await self._require_capacity(bucket, request, length or 1)
        if request.expect != "any":
            await self._check_expected_existence(
                bucket, key, options, request.expect, request.attempt
            )
        conditional = self._make_conditional(
            bucket, key, options, request.condition, request.attempt, request.client_left
        )
        if conditional is not None:
            await self._check_condition(conditional, length)

        # Replicate the chunks first, then the record that references them.
        attempt = request.attempt if conditional is None else conditional.attempt
        write_id = self.replicas.write_id(attempt)
        upload = request.upload
        if type(upload.body) is StoredBody:
            upload = replace(upload, body=await self._protect_target(bucket, request, upload.body))
        body = await self.contents.receive(upload, bucket, encoded_key, quorum, write_id)
        draft = with_author(body.draft, request.author)
        try:
            late_context = (
                None if request.before_write is None else await request.before_write(body)
            )
            # A plain last-write-wins write overlaps this wait with its timestamp read.
            if conditional is not None or not quorum.keeps_latest:
                await body.wait_until_stored(leaves_stragglers=True)
            if has_quota and length is None:
                await self._require_capacity(bucket, request, draft.size)
            bucket = self.replicas.refresh_bucket(bucket)  # The bucket or ring may have changed.
            write = self._make_write(bucket, request, draft, late_context, body.transfer)
            result = await self._write(bucket, key, write, conditional)
        except BaseException:
            self.bodies.discard(body)
            raise
        self.contents.release_unneeded_chunks(body, result, bucket, encoded_key, write.quorum)
        await self.closer.require_open(bucket)
        return result

    async def get(
        self, bucket_name: str, key: str, *, options: RequestOptions, version_id: str = ""
    ) -> ReadResult:
        """Read a key from R replicas and merge their records. Use `stream` for the content.

        In a versioned bucket, return the newest version or `version_id`. Raises `NoSuchBucket` and
        `QuorumNotMet`.
        """
        bucket = await self.replicas.find_bucket(bucket_name)
        if version_id:
            result = await self.replicas.read(bucket, key, options, version_id)
        else:
            result = await self.files_of(bucket, key).read(bucket, key, options)
        # Callers authorize after the read, and a deleted bucket has no policy left to deny access.
        self.buckets.require_not_deleted(bucket)
        return result

    def stream(
        self,
        read_result: ReadResult,
        version: Version,
        start: int,
        stop: int,
        customer_key: bytes | None = None,
    ) -> AsyncIterator[bytes]:
        """Yield bytes of one version, as `FileContentService.stream` does."""
        return self.contents.stream(read_result, version, start, stop, customer_key)

    async def delete(
        self,
        bucket_name: str,
        key: str,
        *,
        context: Context | None = None,
        options: RequestOptions,
        expect: Literal["any", "present"] = "any",
        condition: Condition | None = None,
        version_id: str = "",
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
        author: str = "",
    ) -> WriteResult:
        """Delete the versions that `context` covers, or with None, all that a quorum read returns.

        In a versioned bucket, add a delete marker instead, or permanently delete `version_id`.
        `expect` and `condition` are as in `PutRequest`.
        """
        bucket = await self.replicas.find_bucket(bucket_name)
        quorum = self.replicas.quorum_for(bucket, options, "delete")
        encoded_key = record_key(key, version_id or NULL).encode()
        self.replicas.writer.require_writer(bucket.bucket_id, encoded_key, quorum, is_delete=True)
        if expect != "any":
            await self._check_expected_existence(bucket, key, options, expect, attempt)
        # Only a `PermissionGuard` can accompany a context, and the context already protects newer
        # versions.
        condition = condition if context is None else None
        conditional = self._make_conditional(bucket, key, options, condition, attempt, client_left)
        if conditional is not None:
            conditional = conditional._replace(author=author)
            await self._conditional_writer.check(conditional, is_large=False)
        request = WriteRequest(
            bucket.bucket_id,
            encoded_key,
            None,
            context,
            quorum,
            attempt,
            client_left,
            author=author,
        )
        if version_id and conditional is None:
            return await self.replicas.write(request)
        return await self._write(bucket, key, request, conditional)

    async def list(
        self,
        bucket_name: str,
        *,
        prefix: str,
        delimiter: str,
        start_after: str,
        limit: int,
        options: RequestOptions,
        bounded: bool = False,
    ) -> Page:
        """Return the keys after `start_after` that begin with `prefix`, as one page.

        If there is a `delimiter`, keys that have it after the prefix are grouped into common
        prefixes. `limit` counts files and common prefixes together.

        Every page but the last is full. With `bounded`, raise `NotReady` if skipping deleted keys
        outlasts the timeout. A retry then gets further.
        """
        bucket = await self.replicas.find_bucket(bucket_name)
        quorum = self.replicas.quorum_for(bucket, options, "listing")
        query = PageQuery(prefix, delimiter, start_after, limit, bounded)
        with self.replicas.in_flight.track():
            return await self.files_of(bucket, prefix).list(bucket, query, quorum)

    async def stage(self, upload: Upload, scope: ExitStack) -> Upload:
        """Receive a body before its bucket and key are known, and return an upload for `put`.

        An HTML form may send the file before its other fields. Large bodies stay on the local disk
        until `scope` exits.
        """
        self.replicas.require_joined()
        return replace(upload, body=await self.bodies.stage(upload, scope))

    def wall_ms(self) -> int:
        """Return the Unix time in milliseconds."""
        return self.replicas.wall_ms()

    def files_of(self, bucket: Bucket, key: str) -> Files:
        """Return the versioned or unversioned `Files` implementation that handles this key."""
        if keeps_versions(bucket.properties, key):
            return require_extension(self.extensions.versioned, "versioning")
        return self._unversioned_files

    def _require_capacity(self, bucket: Bucket, request: PutRequest, size: int) -> Awaitable[None]:
        """Fail unless the bucket's quota allows a file of `size` bytes."""
        quotas = require_extension(self.extensions.quotas, "quotas")
        return quotas.require_capacity(self, bucket, request.key, size, request.attempt)

    async def _protect_target(
        self, bucket: Bucket, request: PutRequest, body: StoredBody
    ) -> StoredBody:
        """Have the only replica of shared chunks verified, if they would replace other content."""
        key = request.key
        quorum = self.replicas.quorum_for(bucket, request.options, "write")
        targets = self.contents.select_targets(bucket, key.encode(), quorum)
        if not body.depends_on_unread_replica(len(targets.names)):
            return body
        with suppress(QuorumNotMet, StorageFault):  # A target that cannot be read may exist.
            target = await self.files_of(bucket, key).read(bucket, key, request.options)
            if all(v.chunks == body.chunks and not v.coded for v in target.record.siblings()):
                return body
        return attrs.evolve(body, held_as="other")

    async def _check_condition(self, conditional: ConditionalRequest, length: int | None) -> None:
        """Check the condition of an upload before its body of `length` bytes is received."""
        is_large = length is None or length > INLINE_MAX
        await self._conditional_writer.check(conditional, is_large=is_large)

    def _make_write(
        self,
        bucket: Bucket,
        request: PutRequest,
        draft: Version,
        late_context: Context | None,
        transfer: ChunkFanOut | None,
    ) -> WriteRequest:
        """Build the record write for a received body, with the bucket's current quorum and lock."""
        default_lock = None
        if bucket.properties.documents and supports_object_lock(bucket.properties):
            locks = require_extension(self.extensions.locks, "object lock")
            apply_from = partial(locks.apply_default, bucket, request.key, draft)
            default_lock = DefaultLock(self.wall_ms(), apply_from)
            draft = apply_from(default_lock.start_ms)
        return WriteRequest(
            bucket.bucket_id,
            request.key.encode(),
            draft,
            request.context if late_context is None else late_context,
            self.replicas.quorum_for(bucket, request.options, "write"),
            request.attempt,
            request.client_left,
            is_new_key=request.upload.is_new_key,
            transfer=transfer,
            default_lock=default_lock,
        )

    def _write(
        self,
        bucket: Bucket,
        key: str,
        request: WriteRequest,
        conditional: ConditionalRequest | None,
    ) -> Awaitable[WriteResult]:
        if conditional is not None:
            conditional = conditional._replace(
                default_lock=request.default_lock, transfer=request.transfer
            )
            return run_shielded(self._conditional_writer.write(conditional, request.draft))
        return self.files_of(bucket, key).write(bucket, key, request)

    async def _check_expected_existence(
        self,
        bucket: Bucket,
        key: str,
        options: RequestOptions,
        expect: Literal["absent", "present"],
        attempt: Attempt | None,
    ) -> None:
        """Raise `FileExists` or `NoSuchFile` unless a quorum read confirms `expect`."""
        quorum = self.replicas.quorum_for(bucket, options, "read")
        write_id = b"" if attempt is None else attempt.write
        record = await self.files_of(bucket, key).read_metadata(bucket, key, quorum, write_id)
        if write_id and record.has_write(write_id):
            # An earlier attempt of this request created or deleted the file. The write will return
            # that attempt's result.
            return
        exists = bool(record.siblings())
        if exists and expect == "absent":
            raise FileExists(bucket.name, key, "POST /update/file/ replaces it.")
        if not exists and expect == "present":
            raise NoSuchFile(bucket.name, key)

    @property
    def _conditional_writer(self) -> ConditionalWrites:
        return require_extension(self.extensions.conditional, "conditional writes")

    def _make_conditional(
        self,
        bucket: Bucket,
        key: str,
        options: RequestOptions,
        condition: Condition | None,
        attempt: Attempt | None,
        client_left: Callable[[], bool],
    ) -> ConditionalRequest | None:
        """Build the parameters of a conditional write, or return None if a plain write will do.

        An implicit condition (`PermissionGuard`) is dropped if the bucket does not support it.
        """
        writer = self.extensions.conditional
        if condition is None or (
            isinstance(condition, PermissionGuard)
            and not (writer and writer.is_supported(bucket, condition))
        ):
            return None
        # Records remember write ids of this length even after their version is superseded.
        attempt = attempt or Attempt(self.replicas.rng.randbytes(IDEMPOTENT_ID_BYTES), first=True)
        return ConditionalRequest(bucket, key, options, condition, attempt, client_left)
