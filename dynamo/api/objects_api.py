"""The resource API: buckets and objects under `/v1`.

- The path names the bucket and the key. It is percent-decoded once, so a key may have slashes.
- Query parameters choose the quorum of this one request: `n`, `r`, `w`, `timeout`, `quorum`.
- Headers carry the causal context, digests to check, and metadata to store.
- A PUT of a bucket that exists changes only the properties that it names.
- Errors are JSON problem documents (RFC 9457).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Literal

import attrs
import msgspec
from msgspec import UNSET, UnsetType

from dynamo.api.browser_guard import require_json
from dynamo.api.json_body import decode_body
from dynamo.api.object_response import (
    UNTYPED,
    Headers,
    context_token,
    found_headers,
    header_value,
    node_headers,
    serve_despite_replacement,
    serve_version,
    timestamp,
)
from dynamo.api.parameters import (
    NO_PARAMETERS,
    READ_OPTIONS,
    REPLICAS_MAX,
    WRITE_OPTIONS,
    read_attempt,
    read_condition,
    read_count,
    read_options,
    read_query,
)
from dynamo.api.server.access import stored_rights
from dynamo.api.server.errors import Answer, NoSuchVersion, answer_error, json_answer
from dynamo.api.server.request import Request
from dynamo.api.server.site import ApiRoutes
from dynamo.api.write_headers import CONTEXT, PUT, read_small, read_upload, refuse_unheeded
from dynamo.coordinator.buckets.bucket_totals import BucketTotal
from dynamo.coordinator.coordinator import Coordinator
from dynamo.coordinator.requests import ListEntry, WriteResult
from dynamo.core.ring.hosts import host_of
from dynamo.core.versions.actors import node_of, short_names
from dynamo.core.versions.bucket import Bucket, BucketProperties
from dynamo.core.versions.file_versions import is_delete_marker, is_id, versioning_of
from dynamo.core.versions.hybrid_clock import wall_ms_of
from dynamo.core.versions.names import (
    decode_bucket,
    decode_key,
)
from dynamo.core.versions.record import Context, Version
from dynamo.errors import BadRequest, NoSuchFile

LIST_LIMIT_MAX = 1000
PROPERTIES_BYTES_MAX = 4096

_GET_PARAMETERS = READ_OPTIONS | {"version"}
_LIST_PARAMETERS = READ_OPTIONS | {"prefix", "delimiter", "start_after", "limit"}

_Count = Annotated[int, msgspec.Meta(ge=1, le=REPLICAS_MAX)]
_Bytes = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1, description="a number of bytes")]


class _PropertiesBody(msgspec.Struct, forbid_unknown_fields=True):
    """The properties that a request names. Null asks for the default."""

    n: _Count | UnsetType | None = UNSET
    r: _Count | Literal["quorum"] | UnsetType | None = UNSET
    w: _Count | Literal["quorum"] | UnsetType | None = UNSET
    conflicts: Literal["siblings", "latest"] | UnsetType | None = UNSET
    quorum: Literal["sloppy", "strict"] | UnsetType | None = UNSET
    public: Literal["read", "list"] | UnsetType | None = UNSET
    max_bytes: _Bytes | UnsetType | None = UNSET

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


class ObjectsApi:
    """The routes `/v1/buckets` and `/v1/buckets/{bucket}/objects`."""

    app = ApiRoutes()

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator

    # Buckets.

    @app.route("/v1/buckets", methods=["GET"])
    async def list_buckets(self, request: Request) -> Answer:
        read_query(request, NO_PARAMETERS)
        buckets = [b for b in await self._coordinator.list_buckets() if request.access.sees(b)]
        totals = await self._coordinator.count_files(buckets)
        return json_answer({"buckets": [_counted_json(bucket, totals) for bucket in buckets]})

    @app.route("/v1/buckets/<bucket>", methods=["PUT"])
    async def put_bucket(self, request: Request, bucket: str) -> Answer:
        name = decode_bucket(bucket)
        read_query(request, NO_PARAMETERS)
        refuse_unheeded(request.head.fields)
        data = await read_small(request, PROPERTIES_BYTES_MAX, "bucket's properties")
        if data:
            require_json(request.head.fields)
        sent = decode_body(data, _PropertiesBody, "bad_properties")
        properties = sent.apply_to(BucketProperties(owner=request.access.key_id))

        def has_left() -> bool:
            # Another client may have made the bucket since the first check.
            request.access.require_making(name)
            return request.has_client_left()

        node, made, new = await self._coordinator.put_bucket(
            name, properties, edit=sent.apply_to, attempt=read_attempt(request), left=has_left
        )
        headers = [(b"X-Dynamo-Coordinator", header_value(host_of(node)))]
        return json_answer(_bucket_json(made), 201 if new else 200, headers)

    @app.route("/v1/buckets/<bucket>", methods=["GET"])
    async def get_bucket(self, request: Request, bucket: str) -> Answer:
        name = decode_bucket(bucket)
        read_query(request, NO_PARAMETERS)
        found = await self._coordinator.find_bucket(name)
        return json_answer(_counted_json(found, await self._coordinator.count_files([found])))

    @app.route("/v1/buckets/<bucket>", methods=["DELETE"])
    async def delete_bucket(self, request: Request, bucket: str) -> Answer:
        name = decode_bucket(bucket)
        read_query(request, NO_PARAMETERS)
        refuse_unheeded(request.head.fields)
        node, _ = await self._coordinator.delete_bucket(
            name, attempt=read_attempt(request), left=request.has_client_left
        )
        return Answer(204, [(b"X-Dynamo-Coordinator", header_value(host_of(node)))])

    @app.route("/v1/buckets/<bucket>/objects", methods=["GET"])
    async def list_objects(self, request: Request, bucket: str) -> Answer:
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
        return json_answer({"objects": objects, "prefixes": page.prefixes, "next": page.next})

    # Objects.

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["PUT"])
    async def put_object(self, request: Request, bucket: str, key: str) -> Answer:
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
            left=request.has_client_left,
        )
        version = written.version
        assert version is not None, "a put makes a version"
        headers = [(b"ETag", b'"%s"' % version.etag.encode()), *_written_headers(written)]
        content = {"id": version.id, "size": version.size, "etag": version.etag}
        return json_answer(content, 200, headers)

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["DELETE"])
    async def delete_object(self, request: Request, bucket: str, key: str) -> Answer:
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
            left=request.has_client_left,
        )
        return Answer(204, _written_headers(written))

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["GET"])
    async def get_object(self, request: Request, bucket: str, key: str) -> Answer | None:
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
        request.access.require_stored(name, path, version)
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
        rights = None if version is None else stored_rights(version)
        request.access.require("GetObjectVersion", name, path, rights)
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


def _bucket_json(bucket: Bucket) -> dict[str, Any]:
    properties = bucket.properties
    return {
        "name": bucket.name,
        "created": timestamp(bucket.created_ms),
        "n": properties.n,
        "r": properties.r,
        "w": properties.w,
        "conflicts": properties.conflicts,
        "quorum": properties.quorum,
        "public": properties.public,
        "max_bytes": properties.max_bytes,
    }


def _counted_json(bucket: Bucket, totals: Mapping[str, BucketTotal]) -> dict[str, Any]:
    """Return a bucket with the number of its files and their size, None if nobody knows them."""
    total = totals.get(bucket.name)
    counted = dict.fromkeys(("objects", "bytes", "exact")) if total is None else attrs.asdict(total)
    return {**_bucket_json(bucket), **counted}


def _listed_json(listed: ListEntry) -> dict[str, Any]:
    content = {
        "key": listed.key,
        "size": listed.size,
        "etag": listed.etag,
        "modified": timestamp(listed.modified_ms),
    }
    if not listed.is_readable:
        content["unreadable"] = True
    return content if listed.versions == 1 else {**content, "versions": listed.versions}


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
        {
            "id": version.id,
            "node": host_of(node_of(version.actor)),
            "modified": timestamp(wall_ms_of(version.stamp)),
            "size": version.size,
            "etag": version.etag,
            "clock": {names[version.actor]: version.counter},
        }
        for version in live
    ]
    return json_answer({"versions": versions, "context": context}, 300, headers)
