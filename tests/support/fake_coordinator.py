"""A coordinator for tests of the HTTP APIs. It keeps buckets and records in dicts."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Any, Literal

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.errors import (
    BucketExists,
    FileExists,
    MissingChunks,
    NoSuchBucket,
    NoSuchFile,
    NotOffered,
    QuorumNotMet,
    Replaced,
    TooLarge,
)
from dynamo.http.request_body import BufferedBody
from dynamo.http.site import Site, site
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotal
from dynamo.kernel.coordinator.client_left import never_leaves, require_client
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import (
    Attempt,
    ListEntry,
    Page,
    ReadResult,
    RequestOptions,
    Upload,
    WriteResult,
)
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.hybrid_clock import HybridClock, wall_ms_of
from dynamo.kernel.model.record import EMPTY, Context, Record, Version, make_draft
from dynamo.kernel.wire.context_token import ContextTokens
from dynamo.rest.forms_api import FormsApi
from dynamo.rest.objects_api import ObjectsApi

WALL_MS = 1_700_000_000_000


class FakeCoordinator(Coordinator):
    """A replacement for `dynamo.kernel.coordinator.coordinator.Coordinator` without other nodes.

    It follows all rules of the data model, such as contexts and siblings. Every result says that
    `replicas` have answered. Bodies above `inline_max` bytes are stored as chunks, and `stream`
    returns them in pieces of `piece` bytes.
    """

    def __init__(
        self,
        name: str = "n1",
        *,
        replicas: tuple[str, ...] = ("n1", "n2", "n3"),
        inline_max: int = 64 * 1024,
        piece: int = 32 * 1024,
        object_max: int = 1 << 40,
        read_size: int = 1 << 20,
    ) -> None:
        self.name = name
        self.tokens = ContextTokens(lambda: [b"shared by all members"])
        self.replicas = replicas
        self.inline_max, self.piece = inline_max, piece
        self.object_max, self.read_size = object_max, read_size
        self.calls: list[tuple[str, RequestOptions | None]] = []
        """The name and the options of each call."""
        self.fail: BaseException | None = None
        """An error that the next call raises."""
        self.fail_stream_after: int | None = None
        """Number of bytes after which `stream` fails, or None."""
        self.replaced: list[bytes] = []
        """New bodies, each written while a client reads the old one. Then `stream` fails."""
        self.hold: Deferred[None] | None = None
        """A Deferred that calls wait for, or None."""
        self.streams_closed = 0
        self.cancelled = 0
        """Number of calls that were cancelled while they waited for `hold`."""
        self._buckets: dict[str, Bucket] = {}
        self._records: dict[tuple[bytes, str], Record] = {}
        self._bytes: dict[bytes, bytes] = {}
        self._clock = HybridClock()
        self._writes = 0

    # Buckets.

    async def create_bucket(
        self,
        name: str,
        properties: BucketProperties,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> tuple[str, Bucket]:
        await self._enter("create_bucket", None)
        require_client(client_left)
        if name in self._buckets and self._buckets[name].is_there:
            raise BucketExists(name)
        return self.name, self._make(name, properties)

    async def put_bucket(
        self,
        name: str,
        properties: BucketProperties,
        *,
        edit: Callable[[BucketProperties], BucketProperties],
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> tuple[str, Bucket, bool]:
        await self._enter("put_bucket", None)
        require_client(client_left)
        old = self._buckets.get(name)
        if old is None or not old.is_there:
            return self.name, self._make(name, properties), True
        self._buckets[name] = old.change(self._clock.tick(WALL_MS), edit(old.properties))
        return self.name, self._buckets[name], False

    async def delete_bucket(
        self,
        name: str,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> tuple[str, Bucket]:
        await self._enter("delete_bucket", None)
        require_client(client_left)
        self._buckets[name] = self._bucket(name).delete(self._clock.tick(WALL_MS))
        return self.name, self._buckets[name]

    async def find_bucket(self, name: str) -> Bucket:
        await self._enter("find_bucket", None)
        return self._bucket(name)

    async def list_buckets(self) -> list[Bucket]:
        await self._enter("list_buckets", None)
        return sorted((b for b in self._buckets.values() if b.is_there), key=lambda b: b.name)

    async def count_files(self, buckets: Iterable[Bucket]) -> dict[str, BucketTotal]:
        totals = {}
        for bucket in buckets:
            of = [r for (bucket_id, _), r in self._records.items() if bucket_id == bucket.bucket_id]
            files = [record.siblings() for record in of if record.siblings()]
            size = sum(version.size for versions in files for version in versions)
            totals[bucket.name] = BucketTotal(len(files), size, exact=True)
        return totals

    # Files.

    async def put(
        self,
        bucket: str,
        key: str,
        upload: Upload,
        *,
        context: Context | None = None,
        options: RequestOptions,
        expect: Literal["any", "absent", "present"] = "any",
        condition: object = None,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> WriteResult:
        await self._enter("put", options)
        found = self._bucket(bucket)
        if condition is not None:
            raise NotOffered("This bucket takes no conditional writes.")
        self._check_presence(bucket, key, expect, attempt)
        draft = self._draft(await self._read(upload), upload)
        require_client(client_left)
        if attempt is not None:
            draft = msgspec.structs.replace(draft, write=attempt.write)
            self._bytes[attempt.write] = self._bytes[b"w%d" % self._writes]
            if attempt.write in self.record(bucket, key).replaced:
                raise Replaced
        return self._write(found, key, draft, context)

    async def stage(self, upload: Upload, scope: object) -> Upload:
        await self._enter("stage", None)
        data = await self._read(upload)
        return Upload(
            body=BufferedBody(data),
            content_type=upload.content_type,
            meta=upload.meta,
        )

    async def delete(
        self,
        bucket: str,
        key: str,
        *,
        context: Context | None = None,
        options: RequestOptions,
        expect: Literal["any", "present"] = "any",
        condition: object = None,
        version_id: str = "",
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> WriteResult:
        assert not version_id, "no bucket here keeps all versions"
        await self._enter("delete", options)
        found = self._bucket(bucket)
        if condition is not None:
            raise NotOffered("This bucket takes no conditional writes.")
        self._check_presence(bucket, key, expect, attempt)
        require_client(client_left)
        return self._write(found, key, None, context)

    async def get(
        self, bucket: str, key: str, *, options: RequestOptions, version_id: str = ""
    ) -> ReadResult:
        assert not version_id, "no bucket here keeps all versions"
        await self._enter("get", options)
        found = self._bucket(bucket)
        record = self._records.get((found.bucket_id, key), EMPTY)
        return ReadResult(
            bucket=found,
            key=key,
            coordinator=self.name,
            replicas=self.replicas,
            record=record,
            clocks={replica: dict(record.context) for replica in self.replicas},
        )

    async def stream(
        self,
        found: ReadResult,
        version: Version,
        start: int,
        stop: int,
        customer_key: bytes | None = None,
    ) -> AsyncIterator[bytes]:
        try:
            if self.replaced:
                data = self.replaced.pop(0)
                draft = self._draft(data, Upload(body=BufferedBody(data)))
                self._write(found.bucket, found.key, draft, None)
                raise MissingChunks((b"gone",))
            data = self._bytes[version.write][start:stop]
            for at in range(0, len(data), self.piece):
                if self.fail_stream_after is not None and at >= self.fail_stream_after:
                    raise QuorumNotMet("read", 0, 1, "every holder failed")
                if self.hold is not None:
                    await self.hold
                yield data[at : at + self.piece]
        finally:
            self.streams_closed += 1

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
        await self._enter("list", options)
        bucket_id = self._bucket(bucket).bucket_id
        names: dict[str, tuple[Version, ...]] = {}
        for (place, key), record in self._records.items():
            if place == bucket_id and record.siblings() and key.startswith(prefix):
                cut = key.find(delimiter, len(prefix)) if delimiter else -1
                shown = key if cut < 0 else key[: cut + len(delimiter)]
                names.setdefault(shown, record.siblings() if cut < 0 else ())
        after = start_after.encode()
        ordered = sorted(n for n in names if n.encode() > after)
        page, more = ordered[:limit], len(ordered) > limit
        objects = [
            ListEntry(
                key=name,
                size=names[name][0].size,
                etag=names[name][0].etag,
                modified_ms=wall_ms_of(names[name][0].stamp),
                versions=len(names[name]),
            )
            for name in page
            if names[name]
        ]
        return Page(
            objects=tuple(objects),
            prefixes=tuple(name for name in page if not names[name]),
            next=page[-1] if more else None,
        )

    # For tests.

    def bucket(self, name: str, **properties: Any) -> Bucket:
        """Create a bucket at once."""
        return self._make(name, BucketProperties(**properties))

    def file(
        self, bucket: str, key: str, data: bytes, *, actor: str | None = None, **fields: object
    ) -> Version:
        """Store a file at once, with an empty context. Existing versions stay as siblings."""
        draft = self._draft(data, Upload(body=BufferedBody(data)))
        draft = msgspec.structs.replace(draft, **fields)
        written = self._write(self._bucket(bucket), key, draft, {}, actor)
        assert written.version is not None
        return written.version

    def content(self, bucket: str, key: str) -> Sequence[bytes]:
        """Return the bodies of the siblings, newest first."""
        record = self._records.get((self._bucket(bucket).bucket_id, key), EMPTY)
        return [v.body if not v.chunks else self._bytes[v.write] for v in record.siblings()]

    def record(self, bucket: str, key: str) -> Record:
        return self._records.get((self._bucket(bucket).bucket_id, key), EMPTY)

    # Inside.

    async def _enter(self, operation: str, options: RequestOptions | None) -> None:
        self.calls.append((operation, options))
        error, self.fail = self.fail, None
        if error is not None:
            raise error
        if self.hold is not None and operation != "find_bucket":
            try:
                await self.hold
            except BaseException:
                self.cancelled += 1
                raise

    def _make(self, name: str, properties: BucketProperties) -> Bucket:
        old = self._buckets.get(name, Bucket(name))
        self._buckets[name] = old.create(self._clock.tick(WALL_MS), WALL_MS, properties)
        return self._buckets[name]

    def _bucket(self, name: str) -> Bucket:
        bucket = self._buckets.get(name)
        if bucket is None or not bucket.is_there:
            raise NoSuchBucket(name)
        return bucket

    def _check_presence(self, bucket: str, key: str, expect: str, attempt: Attempt | None) -> None:
        if attempt is not None and self.record(bucket, key).has_write(attempt.write):
            return
        live = self.record(bucket, key).siblings()
        if expect == "absent" and live:
            raise FileExists(bucket, key)
        if expect == "present" and not live:
            raise NoSuchFile(bucket, key)

    async def _read(self, upload: Upload) -> bytes:
        pieces = []
        size = 0
        while True:
            piece = await upload.body.read(self.read_size)
            size += len(piece)
            if size > self.object_max:
                raise TooLarge("object", self.object_max)
            pieces.append(piece)
            if len(piece) < self.read_size:
                break
        return b"".join(pieces)

    def _draft(self, data: bytes, upload: Upload) -> Version:
        self._writes += 1
        write = b"w%d" % self._writes
        large = len(data) > self.inline_max
        self._bytes[write] = data
        return make_draft(
            write=write,
            size=len(data),
            etag=hashlib.md5(data).hexdigest(),
            content_type=upload.content_type,
            meta=dict(upload.meta),
            body=b"" if large else data,
            chunk_size=1 << 20 if large else 0,
            chunks=(hashlib.sha256(data).digest(),) if large else (),
        )

    def _write(
        self,
        bucket: Bucket,
        key: str,
        draft: Version | None,
        context: Context | None,
        actor: str | None = None,
    ) -> WriteResult:
        actor = actor or self.name
        place = (bucket.bucket_id, key)
        latest = bucket.properties.conflicts == "latest"
        stamp = self._clock.tick(WALL_MS)
        record = self._records.get(place, EMPTY).put(
            draft, actor=actor, stamp=stamp, context=context, latest=latest
        )
        self._records[place] = record
        made = [v for v in record.versions if draft is not None and v.write == draft.write]
        return WriteResult(
            coordinator=self.name,
            clocks={replica: dict(record.context) for replica in self.replicas},
            replicas=self.replicas,
            context=record.context,
            version=made[0] if made else None,
        )


def client_site(coordinator: FakeCoordinator, clock: Any = None, **options: Any) -> Site:
    """Return the server of a node's API port, with the forms and `/v1` for files.

    `options` are those of `dynamo.http.site.site`.
    """
    forms = FormsApi(coordinator, lambda: {"n1": "Live", "n2": "Down"})
    options = {"reactor": clock or Clock(), "body_limit": 1 << 24, **options}
    return site(forms.app, ObjectsApi(coordinator).app, wall_clock=lambda: 0.0, **options)
