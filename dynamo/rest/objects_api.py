"""The resource API: buckets and objects under `/v1`.

- The path names the bucket and the key. It is percent-decoded once, so a key may have slashes.
- Query parameters choose the quorum of this one request: `n`, `r`, `w`, `timeout`, `quorum`.
- Headers carry the causal context, digests to check, and metadata to store.
- A PUT of a bucket that exists changes only the properties that it names.
- Errors are JSON problem documents (RFC 9457).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Literal

import attrs
import msgspec
from msgspec import UNSET, UnsetType

from dynamo.errors import (
    BadRequest,
    BucketExists,
    BucketFull,
    BucketLocked,
    NoSuchFile,
    NoSuchVersion,
    PreconditionFailed,
    Replaced,
    SettingsFull,
    TooManyBuckets,
    TooManyVersions,
)
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.http.browser_guard import require_json
from dynamo.http.errors import Answer, answer_error, json_answer
from dynamo.http.openapi.operation import Named, Returned, about, describe
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotal
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ListEntry, WriteResult
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.actors import node_of, short_names
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.versions import is_delete_marker, is_id
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.model.record import Context, Version
from dynamo.rest.client_rights import rights_of
from dynamo.rest.json_body import decode_body
from dynamo.rest.object_response import (
    COORDINATOR,
    FOUND,
    NODES,
    READ_ERRORS,
    READ_HEADERS,
    UNTYPED,
    Binary,
    Headers,
    context_token,
    describe_content,
    found_headers,
    header_value,
    node_headers,
    serve_despite_replacement,
    serve_version,
    timestamp,
)
from dynamo.rest.parameters import (
    NO_PARAMETERS,
    PAGE_LIMIT,
    PREFIX,
    READ_OPTIONS,
    RETRY,
    VERSION_TAG,
    WRITE_OPTIONS,
    Copies,
    Moment,
    read_attempt,
    read_condition,
    read_count,
    read_options,
    read_query,
)
from dynamo.rest.write_headers import (
    CONTEXT,
    CONTEXT_HEADERS,
    FILE_HEADERS,
    PUT,
    read_small,
    read_upload,
    refuse_unheeded,
)
from dynamo.text.values import SIZE

LIST_LIMIT_MAX = 1000
PROPERTIES_BYTES_MAX = 4096

_GET_PARAMETERS: Named = {
    "version": about(str, "The id of one of several concurrent versions, or of an old version."),
    **READ_OPTIONS,
}
_LIST_PARAMETERS: Named = {
    **PREFIX,
    "delimiter": about(str, "With `/`, the page has folders in place of the files in them."),
    "start_after": about(str, "Only names behind this one. Give `next` of the last page."),
    **PAGE_LIMIT,
    **READ_OPTIONS,
}
_WRITE_ERRORS = (Replaced, TooManyVersions, PreconditionFailed)
_VERSION: Named = {"X-Dynamo-Version": about(str, "The id of this version.")}

_Bytes = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1, description="a number of bytes"), SIZE]


class _BucketChange(msgspec.Struct, forbid_unknown_fields=True):
    """The properties to change. Null asks for the default, and those that are left out stay."""

    n: Copies | UnsetType | None = UNSET
    """The copies of each file."""

    r: Copies | Literal["quorum"] | UnsetType | None = UNSET
    """The copies that must answer a read."""

    w: Copies | Literal["quorum"] | UnsetType | None = UNSET
    """The copies that must confirm a write."""

    conflicts: Literal["siblings", "latest"] | UnsetType | None = UNSET
    """Of concurrent versions, keep all or only the newest."""

    quorum: Literal["sloppy", "strict"] | UnsetType | None = UNSET
    """`strict` counts only owners, and no nodes in their place."""

    public: Literal["read", "list"] | UnsetType | None = UNSET
    """What everybody may do without a key. `list` includes `read`."""

    max_bytes: _Bytes | UnsetType | None = UNSET
    """The size from which the bucket takes no more files."""

    def apply_to(self, present: BucketProperties) -> BucketProperties:
        """Return the properties with these changes. Raise `BadRequest` if they conflict."""
        named = {k: v for k, v in msgspec.structs.asdict(self).items() if v is not UNSET}
        has_versions = bool(versioning_of(present))
        if has_versions and self.conflicts == "siblings":
            raise BadRequest(
                "bad_properties",
                "The bucket keeps all versions of a file, so it can have no siblings.",
            )
        if self.conflicts is None:
            named["conflicts"] = "latest" if has_versions else "siblings"
        wanted = msgspec.structs.replace(present, **named)
        for name, size in (("r", wanted.r), ("w", wanted.w)):
            if isinstance(size, int) and wanted.n is not None and size > wanted.n:
                raise BadRequest(
                    "bad_properties",
                    f"The bucket would have {name} = {size} and n = {wanted.n}, but {name} cannot "
                    "be more than n. Set both in one request.",
                )
        return wanted


class _Bucket(msgspec.Struct):
    """A bucket. A property that is null has the cluster's default."""

    name: str
    created: Moment
    n: int | None
    r: int | Literal["quorum"] | None
    w: int | Literal["quorum"] | None
    conflicts: Literal["siblings", "latest"]
    quorum: Literal["sloppy", "strict"] | None
    public: Literal["read", "list"] | None
    max_bytes: int | None


class _CountedBucket(_Bucket):
    """A bucket with the number and the size of its files, which are null if nobody knows them."""

    objects: int | None = None
    bytes: int | None = None
    exact: bool | None = None
    """False if copies were missing or on their way when the files were counted."""

    versions: int | UnsetType = UNSET
    """All versions and delete markers. Only in a bucket with versioning."""


class _Buckets(msgspec.Struct):
    """The buckets that the client may see."""

    buckets: list[_CountedBucket]


class _ListedFile(msgspec.Struct, omit_defaults=True):
    """A file in a listing, with its newest version."""

    key: str
    size: int
    etag: str
    modified: Moment
    unreadable: bool = False
    """True if no node that has answered has the content."""

    versions: int = 1
    """The number of concurrent versions."""


class _FilePage(msgspec.Struct):
    """A page of files and folders, ordered by the bytes of their names."""

    objects: list[_ListedFile]
    prefixes: Sequence[str]
    """The folders, if the request has a delimiter."""

    next: str | None
    """The `start_after` for the next page, None on the last one."""


class _StoredFile(msgspec.Struct):
    """The version that a write has made."""

    id: str
    size: int
    etag: str


class _Sibling(msgspec.Struct):
    """A version beside concurrent ones."""

    id: str
    """Get its content with `?version=`."""

    node: str
    modified: Moment
    size: int
    etag: str
    clock: dict[str, int]
    """The node that has named the version, and its counter."""


class _Siblings(msgspec.Struct):
    """The concurrent versions of a file, the newest first."""

    versions: list[_Sibling]
    context: str
    """A write with this as its `X-Dynamo-Context` replaces all of them."""


class ObjectsApi:
    """The routes `/v1/buckets` and `/v1/buckets/{bucket}/objects`."""

    app = ApiRoutes()

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator

    # Buckets.

    @app.route("/v1/buckets", methods=["GET"])
    @describe("Buckets", needs="any key", answers={200: _Buckets})
    async def list_buckets(self, request: Request) -> Answer:
        """List the buckets."""
        read_query(request, NO_PARAMETERS)
        buckets = [b for b in await self._coordinator.list_buckets() if rights_of(request).sees(b)]
        totals = await self._coordinator.count_files(buckets)
        return json_answer(_Buckets([_counted_json(bucket, totals) for bucket in buckets]))

    @app.route("/v1/buckets/<bucket>", methods=["PUT"])
    @describe(
        "Buckets",
        needs="make bucket",
        headers=RETRY,
        body=_BucketChange,
        answers={
            200: Returned(_Bucket, "The bucket was there, and is now like this.", COORDINATOR),
            201: Returned(_Bucket, "The bucket is new.", COORDINATOR),
        },
        errors=(TooManyBuckets, BucketExists, Replaced, SettingsFull),
    )
    async def put_bucket(self, request: Request, bucket: str) -> Answer:
        """Create a bucket, or change the properties that the body names."""
        name = decode_bucket(bucket)
        read_query(request, NO_PARAMETERS)
        refuse_unheeded(request.head.fields)
        data = await read_small(request, PROPERTIES_BYTES_MAX, "bucket's properties")
        if data:
            require_json(request.head.fields)
        sent = decode_body(data, _BucketChange, "bad_properties")
        properties = sent.apply_to(BucketProperties(owner=request.access.key_id))

        def has_left() -> bool:
            # Another client may have made the bucket since the first check.
            rights_of(request).require_making(name)
            return request.has_client_left()

        node, made, new = await self._coordinator.put_bucket(
            name,
            properties,
            edit=sent.apply_to,
            attempt=read_attempt(request),
            client_left=has_left,
        )
        headers = [(b"X-Dynamo-Coordinator", header_value(host_of(node)))]
        return json_answer(_bucket_json(made), 201 if new else 200, headers)

    @app.route("/v1/buckets/<bucket>", methods=["GET"])
    @describe("Buckets", needs="see bucket", answers={200: _CountedBucket})
    async def get_bucket(self, request: Request, bucket: str) -> Answer:
        """Get the properties and the size of a bucket."""
        name = decode_bucket(bucket)
        read_query(request, NO_PARAMETERS)
        found = await self._coordinator.find_bucket(name)
        return json_answer(_counted_json(found, await self._coordinator.count_files([found])))

    @app.route("/v1/buckets/<bucket>", methods=["DELETE"])
    @describe(
        "Buckets",
        needs="DeleteBucket",
        headers=RETRY,
        answers={204: Returned(None, "The bucket is gone.", COORDINATOR)},
        errors=(BucketLocked, Replaced),
    )
    async def delete_bucket(self, request: Request, bucket: str) -> Answer:
        """Delete a bucket with all its files."""
        name = decode_bucket(bucket)
        read_query(request, NO_PARAMETERS)
        refuse_unheeded(request.head.fields)
        node, _ = await self._coordinator.delete_bucket(
            name, attempt=read_attempt(request), client_left=request.has_client_left
        )
        return Answer(204, [(b"X-Dynamo-Coordinator", header_value(host_of(node)))])

    @app.route("/v1/buckets/<bucket>/objects", methods=["GET"])
    @describe("Files", needs="list", query=_LIST_PARAMETERS, answers={200: _FilePage})
    async def list_objects(self, request: Request, bucket: str) -> Answer:
        """List the files of a bucket."""
        name = decode_bucket(bucket)
        given = read_query(request, _LIST_PARAMETERS)
        limit = read_count("limit", given.get("limit", str(LIST_LIMIT_MAX)), 10**9)
        page = await self._coordinator.list(
            name,
            prefix=given.get("prefix", ""),
            delimiter=given.get("delimiter", ""),
            start_after=given.get("start_after", ""),
            limit=min(limit, LIST_LIMIT_MAX),
            options=read_options(given),
        )
        objects = [_listed_json(listed) for listed in page.objects]
        return json_answer(_FilePage(objects, page.prefixes, page.next))

    # Objects.

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["PUT"])
    @describe(
        "Files",
        needs="write",
        query=WRITE_OPTIONS,
        headers={**CONTEXT_HEADERS, **RETRY, **FILE_HEADERS},
        body={UNTYPED: Binary},
        answers={200: Returned(_StoredFile, headers={**VERSION_TAG, **NODES})},
        errors=(NoSuchFile, *_WRITE_ERRORS, BucketFull),
    )
    async def put_object(self, request: Request, bucket: str, key: str) -> Answer:
        """Store a file.

        Without a context or a condition, it replaces the versions that the coordinating node knows.
        The body may have any type. Content-Type and each `X-Dynamo-Meta-NAME` are stored with it.
        """
        name, path = decode_bucket(bucket), decode_key(key)
        options = read_options(read_query(request, WRITE_OPTIONS))
        refuse_unheeded(request.head.fields, PUT)
        upload = read_upload(request)
        request.foreground = True
        context = await self._context(request, name, path)
        written = await self._coordinator.put(
            name,
            path,
            upload,
            context=context,
            options=options,
            condition=read_condition(request, name, path),
            attempt=read_attempt(request),
            client_left=request.has_client_left,
        )
        version = written.version
        assert version is not None, "a put makes a version"
        headers = [(b"ETag", b'"%s"' % version.etag.encode()), *_written_headers(written)]
        return json_answer(_StoredFile(version.id, version.size, version.etag), 200, headers)

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["DELETE"])
    @describe(
        "Files",
        needs="DeleteObject",
        query=WRITE_OPTIONS,
        headers={**CONTEXT_HEADERS, **RETRY},
        answers={204: Returned(None, "The file is gone, or was not there.", NODES)},
        errors=(NoSuchFile, *_WRITE_ERRORS),
    )
    async def delete_object(self, request: Request, bucket: str, key: str) -> Answer:
        """Delete a file."""
        name, path = decode_bucket(bucket), decode_key(key)
        options = read_options(read_query(request, WRITE_OPTIONS))
        refuse_unheeded(request.head.fields, CONTEXT)
        request.foreground = True
        context = await self._context(request, name, path)
        written = await self._coordinator.delete(
            name,
            path,
            context=context,
            options=options,
            condition=read_condition(request, name, path),
            attempt=read_attempt(request),
            client_left=request.has_client_left,
        )
        return Answer(204, _written_headers(written))

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["GET"])
    @describe(
        "Files",
        needs="read",
        query=_GET_PARAMETERS,
        headers=READ_HEADERS,
        answers={
            **describe_content({**_VERSION, **FOUND}),
            300: Returned(_Siblings, headers=FOUND),
        },
        errors=(NoSuchFile, NoSuchVersion, *READ_ERRORS),
        error_headers={404: FOUND},
        has_head=True,
    )
    async def get_object(self, request: Request, bucket: str, key: str) -> Answer | None:
        """Read a file.

        The 404 for a file that is missing or deleted has an `X-Dynamo-Context` too.
        """
        if not key:
            # The path ended in `/objects/`.
            return await self.list_objects(request, bucket)
        name, path = decode_bucket(bucket), decode_key(key)
        given = read_query(request, _GET_PARAMETERS)
        request.foreground = True
        return await serve_despite_replacement(lambda: self._answer(request, name, path, given))

    async def _answer(
        self, request: Request, name: str, path: str, given: Mapping[str, str]
    ) -> Answer | None:
        wanted = given.get("version")
        if wanted is not None and is_id(wanted):
            return await self._answer_old(request, name, path, given)
        found = await self._coordinator.get(name, path, options=read_options(given))
        headers = found_headers(self._coordinator, found)
        live = found.record.siblings()
        if not live:
            # A deleted file still has a context, which the client can send with its next write.
            missing = answer_error(NoSuchFile(name, path), request.path)
            return Answer(missing.status, [*missing.headers, *headers], missing.body)
        if wanted is not None:
            version = _pick(live, wanted)
        elif len(live) > 1:
            return _choices(context_token(self._coordinator, found), live, headers)
        else:
            version = live[0]
        rights_of(request).require_stored(name, path, version)
        headers.append((b"X-Dynamo-Version", header_value(version.id)))
        kind = version.content_type or UNTYPED
        return await serve_version(request, self._coordinator, found, version, kind, headers)

    async def _answer_old(
        self, request: Request, name: str, path: str, given: Mapping[str, str]
    ) -> Answer | None:
        """Answer with a version that versioning has kept."""
        wanted, options = given["version"], read_options(given)
        found = await self._coordinator.get(name, path, options=options, version_id=wanted)
        version = next(iter(found.record.siblings()), None)
        rights_of(request).require_old(name, path, version)
        if version is None or is_delete_marker(version):
            raise NoSuchVersion(f"The file has no version {wanted!r} with a content.")
        headers = [(b"X-Dynamo-Version", header_value(wanted))]
        kind = version.content_type or UNTYPED
        return await serve_version(request, self._coordinator, found, version, kind, headers)

    async def _context(self, request: Request, bucket: str, key: str) -> Context | None:
        token = request.header(b"x-dynamo-context")
        if token is None:
            return None
        found = await self._coordinator.find_bucket(bucket)
        return self._coordinator.tokens.decode(token, found.bucket_id, key)


def _bucket_json(bucket: Bucket) -> _Bucket:
    properties = bucket.properties
    return _Bucket(
        name=bucket.name,
        created=timestamp(bucket.created_ms),
        n=properties.n,
        r=properties.r,
        w=properties.w,
        conflicts=properties.conflicts,
        quorum=properties.quorum,
        public=properties.public,
        max_bytes=properties.max_bytes,
    )


def _counted_json(bucket: Bucket, totals: Mapping[str, BucketTotal]) -> _CountedBucket:
    counted = attrs.asdict(totals[bucket.name]) if bucket.name in totals else {}
    return _CountedBucket(*msgspec.structs.astuple(_bucket_json(bucket)), **counted)


def _listed_json(listed: ListEntry) -> _ListedFile:
    modified, is_unreadable = timestamp(listed.modified_ms), not listed.is_readable
    return _ListedFile(
        listed.key, listed.size, listed.etag, modified, is_unreadable, listed.versions
    )


def _written_headers(written: WriteResult) -> Headers:
    return list(node_headers(written.coordinator, written.replicas))


def _pick(live: tuple[Version, ...], wanted: str) -> Version:
    for version in live:
        if version.id == wanted:
            return version
    raise NoSuchVersion(f"The file has no version {wanted!r}. It may have been replaced.")


def _choices(context: str, live: tuple[Version, ...], headers: Headers) -> Answer:
    """Return a response 300 that lists the concurrent versions (siblings).

    A client that writes with this `context` replaces all of them, and so resolves the conflict.
    """
    names = short_names(version.actor for version in live)
    versions = [
        _Sibling(
            id=version.id,
            node=host_of(node_of(version.actor)),
            modified=timestamp(wall_ms_of(version.stamp)),
            size=version.size,
            etag=version.etag,
            clock={names[version.actor]: version.counter},
        )
        for version in live
    ]
    return json_answer(_Siblings(versions, context), 300, headers)
