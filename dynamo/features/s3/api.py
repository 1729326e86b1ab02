"""Entry point of the S3 API: authenticates, validates and dispatches requests."""

from collections.abc import Callable, Iterable
from functools import partial

from twisted.internet.defer import CancelledError

from dynamo.errors import NoSuchBucket, QuorumNotMet
from dynamo.features.access.bucket_cors import add_vary_header
from dynamo.features.access.gate import AccessGate
from dynamo.features.access.rules.s3_actions import ACTIONS, VERSION_ACTIONS
from dynamo.features.access.rules.signature_v2 import require_signed_subresources
from dynamo.features.access.rules.signature_v4 import read_query_headers
from dynamo.features.s3 import (
    attributes,
    bucket_encryption,
    buckets,
    deletion,
    listing,
    objects,
    post_object,
    tagging,
    unsupported_operations,
    versioning,
)
from dynamo.features.s3.access import acls, cors, policies
from dynamo.features.s3.access.arguments import read_arguments
from dynamo.features.s3.access.users import check_expected_owner
from dynamo.features.s3.call import S3Call, read_bucket_call, read_call
from dynamo.features.s3.checksums import presigned_checksums
from dynamo.features.s3.error_responses import xml_error_response
from dynamo.features.s3.errors import XML_CONTENT_TYPE, XML_DECLARATION, S3Error
from dynamo.features.s3.hooks import SiteHooks, StsHooks
from dynamo.features.s3.minio.routes import MINIO, MinioRoutes
from dynamo.features.s3.multipart import completion, creation, listings, parts
from dynamo.features.s3.operation_names import COPY_OPERATIONS
from dynamo.features.s3.operations import Handler, OperationTable, S3Operation
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.validation.headers import check_headers
from dynamo.features.s3.validation.parameters import check_parameters
from dynamo.features.versioning.origin_ids import MISSING_ID, resolve_version_id
from dynamo.http.browser_guard import PAGE_ORIGIN_HEADERS
from dynamo.http.errors import HttpResponse, error_status
from dynamo.http.keepalive_responses import respond_with_keepalive
from dynamo.http.request import AuditNote, Request
from dynamo.http.retries import add_outcome_header
from dynamo.http.routes import ApiRoutes
from dynamo.log import make_logger
from dynamo.rest.write_headers import STORED_HEADERS

OPERATIONS = (
    *(*buckets.operations, *listing.operations, *versioning.operations),
    *(*objects.operations, *attributes.operations, *deletion.operations, *post_object.operations),
    *(*creation.operations, *completion.operations, *parts.operations, *listings.operations),
    *(*acls.operations, *cors.operations, *policies.operations),
    *(*tagging.operations, *bucket_encryption.operations, *unsupported_operations.operations),
)
"""The core S3 operations. Other features add their own."""

KEEPALIVE_S = 15.0
"""Keepalive interval. It exceeds `request_timeout`, so that a missed quorum still returns 503.
MinIO's Python client treats every 200 as success."""

HTTP10_KEEPALIVE_S = 50.0
"""The same behind a default nginx, which waits for a minute. An early response lacks the version
id, on which the clients of such a proxy may rely."""

EARLY_RESPONSE = HttpResponse(200, [XML_CONTENT_TYPE], XML_DECLARATION)
"""What a slow operation sends before its result is known."""

METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS")
_BUCKET_FILE_OPERATIONS = frozenset(
    (
        *("ListObjects", "ListObjectsV2", "ListObjectVersions", "ListMultipartUploads"),
        *("PostObject", "DeleteObjects"),
    )
)
"""The operations without a key that concern a bucket's files rather than its settings."""

_UPLOAD_OPERATIONS = frozenset(("PutObject", "UploadPart", "PostObject", "PostMirrorOffers"))

log = make_logger()


class S3Api:
    """The Klein app of the S3 port.

    `gate` is None if access is open. `host_names` are the base domains for virtual-hosted-style
    requests. `extra_operations` come from other features.
    """

    app = ApiRoutes()

    def __init__(
        self,
        store: S3Store,
        gate: AccessGate | None,
        host_names: frozenset[str],
        extra_operations: Iterable[S3Operation] = (),
        sites: SiteHooks | None = None,
        minio: MinioRoutes | None = None,
        sts: StsHooks | None = None,
        add_advice: Callable[[Exception], None] = lambda error: None,
    ) -> None:
        self._store = store
        self._gate = gate
        self._host_names = host_names
        self._sites = sites
        self._minio = minio
        self._sts = sts
        self._add_advice = add_advice
        self._operations = OperationTable((*OPERATIONS, *extra_operations))

    @app.route("/<rest:path>", methods=METHODS)
    async def serve(self, request: Request, path: str) -> HttpResponse | None:
        if self._sites is not None and self._sites.is_website_request(request):
            request.operation = "WebsiteVisit"
            return await self._sites.serve(request)
        request_id = self._store.new_id()
        request.operation = "Unknown"
        node = self._store.coordinator.name
        request.extra_headers = (
            (b"X-Amz-Request-Id", request_id.encode()),
            (b"X-Amz-Id-2", node.encode()),
        )

        if unsupported_operations.is_for_s3_control(request.head):
            return unsupported_operations.reject_s3_control()

        render_error = partial(self._render_error, request, request_id)
        try:
            call = await self._read_call(request)
            if (
                not call.bucket
                and self._sts
                and (response := await self._sts.serve(request, request_id))
            ):
                return response
            is_minio = call.bucket == MINIO and not call.host_bucket
            if is_minio and self._minio and (response := await self._minio.handle_call(call)):
                return response
            handler = await self._admit(call)
            pending_response = self._run_handler(handler, call)
            is_copy = call.method == "PUT" and b"x-amz-copy-source" in call.fields
            if is_copy or handler is completion.complete_upload:
                interval_s = HTTP10_KEEPALIVE_S if request.head.http10 else KEEPALIVE_S
                return await respond_with_keepalive(
                    request, pending_response, render_error, EARLY_RESPONSE, interval_s
                )
            return await pending_response
        except Exception as error:
            # A handler is cancelled when its client disconnects.
            if request.startedWriting or isinstance(error, CancelledError):
                raise
            return render_error(error)

    def _render_error(self, request: Request, request_id: str, error: Exception) -> HttpResponse:
        if error_status(error) is None:
            log.failure(
                "Unexpected error in an S3 request for {path!r}. The client got InternalError.",
                path=request.path,
            )
        add_outcome_header(request, error)
        self._add_advice(error)
        resource = request.path.decode("latin-1")
        return xml_error_response(error, resource, request_id, request.head.fields)

    async def _read_call(self, request: Request) -> S3Call:
        """Parse a request. The error for an invalid key or query gets the bucket's CORS headers."""
        try:
            return read_call(request, self._host_names)
        except S3Error:
            call, _ = read_bucket_call(request, self._host_names)
            local_bucket = self._store.coordinator.buckets.table.states.get(call.bucket)
            add_vary_header(request, local_bucket)
            await cors.apply_cors(self._store, call, is_open=False)  # It is refused anyway.
            raise

    async def _run_handler(self, handler: Handler, call: S3Call) -> HttpResponse | None:
        """Run a handler, and record that the bucket's files are used through S3."""
        is_about_files = call.key or call.request.operation in _BUCKET_FILE_OPERATIONS
        if not (call.bucket and is_about_files) or call.method == "OPTIONS":
            return await handler(self._store, call)
        try:
            response = await handler(self._store, call)
        except QuorumNotMet:
            # A read precedes its authorization, and a stranger must not raise an alert.
            if call.request.access.kind != "nobody":
                self._store.usage.record_request(call.known_bucket)
            raise
        self._store.usage.record_request(call.known_bucket)
        return response

    async def _admit(self, call: S3Call) -> Handler:
        """Route, authenticate and validate a request, and return its handler."""
        request = call.request
        request.foreground = True
        local_bucket = self._store.coordinator.buckets.table.states.get(call.bucket)
        add_vary_header(request, local_bucket)
        if call.method == "OPTIONS":
            request.operation = "Preflight"
            return cors.handle_preflight
        if not PAGE_ORIGIN_HEADERS.isdisjoint(call.fields):
            await cors.apply_cors(self._store, call, is_open=self._gate is None)
        sub_resources = self._operations.sub_resources_of(call) if call.query else []
        operation = self._operations.find(call, sub_resources)
        handler = operation.handler
        action = _resolve_action(call, operation.action)
        request.operation = _resolve_operation_name(call, operation.name)
        if sub_resources:
            require_signed_subresources(request.head.query, sub_resources)
        creates_bucket = handler is buckets.create_bucket
        request.audit_note = AuditNote(
            "CreateBucket" if creates_bucket else action,
            f"{call.bucket}/{call.key}",
            is_change=not operation.unaudited,
        )
        if self._gate is not None:
            request.is_upload = _is_upload(request)
            await self._gate.identify(request, call.host_bucket, action)
        if b"Signature=" in request.head.query:
            _add_presigned_headers(call)
            request.operation = _resolve_operation_name(call, operation.name)
        check_headers(call, request.operation)
        if call.query:
            check_parameters(call, request.operation, sub_resources)
        if self._gate is not None:
            call.access.set_arguments(read_arguments(call))
        if call.bucket and not creates_bucket:
            # This node may not have received the bucket and its permissions yet.
            try:
                call.known_bucket = await self._store.coordinator.find_bucket(call.bucket)
            except NoSuchBucket:
                if handler is buckets.delete_bucket:  # An earlier attempt may have deleted it.
                    return handler
                raise
            if call.known_bucket is not local_bucket:
                add_vary_header(request, call.known_bucket)
            check_expected_owner(call, call.known_bucket, "x-amz-expected-bucket-owner")
            if "versionId" in call.query:
                await self._resolve_version_id(call)
            if call.key and _needs_file_owner(call, action):
                await call.access.load_file_owner(call.bucket, call.key)
        return handler

    async def _resolve_version_id(self, call: S3Call) -> None:
        """Replace one of MinIO's version ids, before anything is authorized."""
        text = call.query["versionId"]
        version_id = await resolve_version_id(self._store.coordinator, call.bucket, call.key, text)
        if version_id != text:
            call.query = {**call.query, "versionId": version_id}
            call.unknown_version_id = text if version_id == MISSING_ID else ""
            if self._gate is not None:
                call.access.set_arguments(read_arguments(call))


def _resolve_action(call: S3Call, action: str) -> str:
    return VERSION_ACTIONS.get(action, action) if call.query.get("versionId") else action


def _needs_file_owner(call: S3Call, action: str) -> bool:
    return ACTIONS[action].replaces and call.access.is_guest_writer(call.bucket, call.key)


def _resolve_operation_name(call: S3Call, name: str) -> str:
    """Return the AWS name of an operation whose route also serves copies or ListObjectsV2."""
    if name == "ListObjects" and call.query.get("list-type") == "2":
        return "ListObjectsV2"
    return COPY_OPERATIONS.get(name, name) if b"x-amz-copy-source" in call.fields else name


def _is_upload(request: Request) -> bool:
    """Return True for an upload. A presigned copy has the name of one until it is authenticated."""
    if request.operation not in _UPLOAD_OPERATIONS:
        return False
    return b"x-amz-copy-source" not in read_query_headers(request.head.query)


def _add_presigned_headers(call: S3Call) -> None:
    """Add the headers that an SDK has moved into the query of a presigned URL."""
    query_headers = read_query_headers(call.request.head.query)
    # SigV2 does not sign these parameters, so accept them only with SigV4.
    if not call.is_read and "X-Amz-Signature" in call.query and "Signature" not in call.query:
        parameters = {name.lower().encode(): value.encode() for name, value in call.query.items()}
        query_headers |= {name: parameters[name] for name in STORED_HEADERS if name in parameters}
        query_headers |= presigned_checksums(parameters)
    for name, value in query_headers.items():
        call.fields.setdefault(name, value)
