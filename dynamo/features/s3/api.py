"""Finds the S3 operation that a request asks for, and answers errors the way S3 clients expect.

An operation is chosen by the method, by whether there is a bucket and a key, and by the
*sub-resource*, a query parameter such as `?uploads`. A sub-resource that is not supported gets
status 501. It never falls through to another operation: `DELETE /bucket?website` must not delete
the bucket.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from twisted.internet.defer import CancelledError

from dynamo.errors import NoSuchBucket
from dynamo.features.access.gate import Gate
from dynamo.features.access.rights import access_of
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.access.rules.signature_v2 import require_covered
from dynamo.features.access.rules.signature_v4 import signed_in_query
from dynamo.features.lifecycle import s3_operations as lifecycle
from dynamo.features.mirrors import s3_offers
from dynamo.features.mirrors import s3_operations as s3_replication
from dynamo.features.mirrors.rules.offers import RESOURCE
from dynamo.features.object_lock import s3_operations as object_lock
from dynamo.features.s3 import attributes, buckets, deletion, listing, objects, tagging, versioning
from dynamo.features.s3 import bucket_encryption as encryption_rule
from dynamo.features.s3 import post_object as forms
from dynamo.features.s3 import unsupported_operations as missing_features
from dynamo.features.s3.access import acls, cors, policies
from dynamo.features.s3.access.action_names import action_name
from dynamo.features.s3.access.owners import require_owner
from dynamo.features.s3.call import S3Call, read_call
from dynamo.features.s3.errors import S3Error, code_of
from dynamo.features.s3.multipart import completion, listings, parts
from dynamo.features.s3.slow_answers import answer_in_time
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.xml import answer_error
from dynamo.features.webhooks import s3_operations as notification
from dynamo.http.browser_guard import FROM_PAGES
from dynamo.http.errors import Answer
from dynamo.http.request import AuditNote, Request
from dynamo.http.site import ApiRoutes
from dynamo.log import make_logger

Operation = Callable[[S3Store, S3Call], Awaitable[Answer | None]]

SUB_RESOURCES = frozenset(
    (
        "abac",
        "accelerate",
        "acl",
        "analytics",
        "annotation",
        "attributes",
        "cors",
        "default-storage-class",
        "delete",
        RESOURCE,
        "encryption",
        "intelligent-tiering",
        "inventory",
        "legal-hold",
        "lifecycle",
        "location",
        "logging",
        "metadataConfiguration",
        "metadataTable",
        "metrics",
        "notification",
        "object-lock",
        "ownershipControls",
        "part",
        "partNumber",
        "policy",
        "policyStatus",
        "publicAccessBlock",
        "renameObject",
        "replication",
        "requestPayment",
        "restore",
        "retention",
        "select",
        "session",
        "tagging",
        "torrent",
        "uploadId",
        "uploads",
        "versionId",
        "versioning",
        "versions",
        "website",
    )
)
"""Query parameters that choose another operation, or another version of an object."""

_EVENTS = "events"
"""Query parameter by which MinIO's clients wait for events in a bucket, which AWS does not have. If
they get a listing, they ask again at once, for ever."""

OPERATIONS: dict[tuple[str, str, str], Operation] = {
    ("GET", "service", ""): buckets.list_buckets,
    ("PUT", "bucket", ""): buckets.create,
    ("HEAD", "bucket", ""): buckets.head,
    ("DELETE", "bucket", ""): buckets.delete,
    ("GET", "bucket", "location"): buckets.location,
    ("GET", "bucket", "versioning"): versioning.get_versioning,
    ("PUT", "bucket", "versioning"): versioning.put_versioning,
    ("GET", "bucket", "versions"): versioning.list_versions,
    ("GET", "bucket", "tagging"): tagging.get_bucket_tags,
    ("PUT", "bucket", "tagging"): tagging.put_bucket_tags,
    ("DELETE", "bucket", "tagging"): tagging.delete_bucket_tags,
    ("GET", "bucket", "lifecycle"): lifecycle.get_lifecycle,
    ("PUT", "bucket", "lifecycle"): lifecycle.put_lifecycle,
    ("DELETE", "bucket", "lifecycle"): lifecycle.delete_lifecycle,
    ("GET", "bucket", "object-lock"): object_lock.get_lock,
    ("PUT", "bucket", "object-lock"): object_lock.put_lock,
    ("GET", "bucket", ""): listing.list_objects,
    ("POST", "bucket", "delete"): deletion.delete_many,
    ("GET", "bucket", "acl"): acls.get_bucket_acl,
    ("PUT", "bucket", "acl"): acls.put_bucket_acl,
    ("GET", "bucket", "cors"): cors.get,
    ("PUT", "bucket", "cors"): cors.put,
    ("DELETE", "bucket", "cors"): cors.delete,
    ("GET", "bucket", "policy"): policies.get_policy,
    ("PUT", "bucket", "policy"): policies.put_policy,
    ("DELETE", "bucket", "policy"): policies.delete_policy,
    ("GET", "bucket", "policyStatus"): policies.get_policy_status,
    ("GET", "bucket", "publicAccessBlock"): policies.get_block,
    ("PUT", "bucket", "publicAccessBlock"): policies.put_block,
    ("DELETE", "bucket", "publicAccessBlock"): policies.delete_block,
    ("GET", "bucket", "ownershipControls"): policies.get_ownership,
    ("PUT", "bucket", "ownershipControls"): policies.put_ownership,
    ("DELETE", "bucket", "ownershipControls"): policies.delete_ownership,
    ("POST", "bucket", ""): forms.upload,
    ("GET", "bucket", "uploads"): listings.list_uploads,
    ("GET", "bucket", "encryption"): encryption_rule.get,
    ("PUT", "bucket", "encryption"): encryption_rule.put,
    ("DELETE", "bucket", "encryption"): encryption_rule.delete,
    ("GET", "bucket", "notification"): notification.get,
    ("PUT", "bucket", "notification"): notification.put,
    **{("GET", "bucket", name): missing_features.get for name in missing_features.READABLE},
    **{("PUT", "bucket", name): missing_features.put for name in missing_features.REPLACEABLE},
    **{("DELETE", "bucket", name): missing_features.delete for name in missing_features.REMOVABLE},
    ("GET", "bucket", "replication"): s3_replication.get,
    ("PUT", "bucket", "replication"): s3_replication.put,
    ("DELETE", "bucket", "replication"): s3_replication.delete,
    ("GET", "bucket", RESOURCE): s3_offers.get,
    ("POST", "bucket", RESOURCE): s3_offers.post,
    ("PUT", "object", ""): objects.put,
    ("GET", "object", ""): objects.get,
    ("HEAD", "object", ""): objects.get,
    ("GET", "object", "partNumber"): objects.get,
    ("HEAD", "object", "partNumber"): objects.get,
    ("GET", "object", "attributes"): attributes.attributes,
    ("DELETE", "object", ""): deletion.delete,
    ("GET", "object", "tagging"): tagging.get_object_tags,
    ("PUT", "object", "tagging"): tagging.put_object_tags,
    ("DELETE", "object", "tagging"): tagging.delete_object_tags,
    ("GET", "object", "retention"): object_lock.get_retention,
    ("PUT", "object", "retention"): object_lock.put_retention,
    ("GET", "object", "legal-hold"): object_lock.get_legal_hold,
    ("PUT", "object", "legal-hold"): object_lock.put_legal_hold,
    ("GET", "object", "acl"): acls.get_object_acl,
    ("PUT", "object", "acl"): acls.put_object_acl,
    ("POST", "object", "uploads"): completion.create,
    ("PUT", "object", "partNumber uploadId"): parts.put_part,
    ("GET", "object", "uploadId"): listings.list_parts,
    ("POST", "object", "uploadId"): completion.complete,
    ("DELETE", "object", "uploadId"): completion.abort,
}
"""The operations, by method, level and sub-resources."""

OF_ONE_VERSION: frozenset[Operation] = frozenset(
    (
        objects.get,
        deletion.delete,
        attributes.attributes,
        acls.get_object_acl,
        acls.put_object_acl,
        tagging.get_object_tags,
        tagging.put_object_tags,
        tagging.delete_object_tags,
        object_lock.get_retention,
        object_lock.put_retention,
        object_lock.get_legal_hold,
        object_lock.put_legal_hold,
    )
)
"""The operations that can be about one version of an object (`?versionId`)."""

METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS")
log = make_logger()


class S3Api:
    """The S3 API of a node.

    `gate` checks the rights of clients, or is None if everybody may do everything. `host_names` are
    the node's host names. A client may put a bucket's name before one of them, as in
    `photos.store.example.com`. `new_id()` returns a unique id for a request.
    """

    app = ApiRoutes()

    def __init__(
        self,
        store: S3Store,
        gate: Gate | None,
        host_names: frozenset[str],
        new_id: Callable[[], str],
    ) -> None:
        self._store, self._gate = store, gate
        self._host_names, self._new_id = host_names, new_id

    @app.route("/<rest:path>", methods=METHODS)
    async def serve(self, request: Request, path: str) -> Answer | None:
        request_id = self._new_id()
        node = self._store.coordinator.name
        request.more_headers = (
            (b"X-Amz-Request-Id", request_id.encode()),
            (b"X-Amz-Id-2", node.encode()),
        )

        if missing_features.is_for_s3_control(request.head):
            return missing_features.refuse_s3_control()

        def describe(error: Exception) -> Answer:
            if code_of(error)[0] == 500:
                log.failure(
                    "Unexpected error in an S3 request for {path!r}. The client got InternalError.",
                    path=request.path,
                )
            place = request.path.decode("latin-1")
            return answer_error(error, place, request_id, request.head.fields)

        try:
            call = read_call(request, self._host_names)
            operation = await self._admit(call)
            work = operation(self._store, call)
            is_copy = call.method == "PUT" and b"x-amz-copy-source" in call.fields
            if is_copy or operation is completion.complete:
                return await answer_in_time(request, work, describe)
            return await work
        except Exception as error:
            # A handler is cancelled if its client has gone.
            if request.startedWriting or isinstance(error, CancelledError):
                raise
            return describe(error)

    async def _admit(self, call: S3Call) -> Operation:
        """Return the operation of a call, if the client may use it."""
        request = call.request
        request.foreground = True
        if call.method == "OPTIONS":
            return cors.preflight
        if not FROM_PAGES.isdisjoint(call.fields):
            await cors.admit_page(self._store, call, is_open=self._gate is None)
        chosen = _sub_resources(call) if call.query else []
        operation, action = _find_operation(call, chosen)
        if chosen:
            require_covered(request.head.query, chosen)
        is_new = operation is buckets.create
        request.audit_note = AuditNote(
            "CreateBucket" if is_new else action,
            f"{call.bucket}/{call.key}",
            is_change=is_new or (call.method != "GET" and ACTIONS[action].need == "configure"),
        )
        if self._gate is not None:
            await self._gate.identify(request, call.host_bucket, action)
        for name, value in signed_in_query(request.head.query).items():
            call.fields.setdefault(name, value)
        if call.bucket and operation is not buckets.create:
            # This node may not know the bucket yet, and so not its rights either.
            try:
                call.known_bucket = await self._store.coordinator.find_bucket(call.bucket)
            except NoSuchBucket:
                if operation is buckets.delete:  # An earlier try may have deleted the bucket.
                    return operation
                raise
            require_owner(call, call.known_bucket, "x-amz-expected-bucket-owner")
            is_change = call.key and ACTIONS[action].replaces
            if is_change and access_of(request).is_guest_writer(call.bucket, call.key):
                await access_of(request).look_at_file(call.bucket, call.key)
        return operation


def _find_operation(call: S3Call, chosen: list[str]) -> tuple[Operation, str]:
    """Return the operation of a call, and the action that it is in bucket policies.

    `chosen` has the sub-resources of the call, sorted. Raise `S3Error` with status 405 or 501 if
    there is no such operation.
    """
    level = "object" if call.key else "bucket" if call.bucket else "service"
    route = (call.method, level, " ".join([name for name in chosen if name != "versionId"]))
    found, action = OPERATIONS.get(route), action_name(route, call.query)
    if "versionId" in call.query and found not in OF_ONE_VERSION:
        found = None
    if found is None and not chosen:
        allowed = sorted(method for method, at, part in OPERATIONS if (at, part) == (level, ""))
        raise S3Error(
            405,
            "MethodNotAllowed",
            f"The method {call.method} is not allowed here. Allowed are: {', '.join(allowed)}.",
            [(b"Allow", ", ".join(allowed).encode())],
        )
    if found is None or action is None:
        raise S3Error(501, "NotImplemented", f"?{'&'.join(chosen)} is not supported.")
    return found, action


def _sub_resources(call: S3Call) -> list[str]:
    """Return the query parameters that choose another operation, sorted.

    AWS adds sub-resources now and then. They have no value, so a change with such a parameter is
    refused. Otherwise it would change the object or the bucket itself.
    """
    query = call.query
    found = set(SUB_RESOURCES.intersection(query))
    if _EVENTS in query and not call.key:
        found.add(_EVENTS)
    if call.method not in ("GET", "HEAD") and not all(query.values()):
        found.update(name for name in query if not (query[name] or name[:6].lower() == "x-amz-"))
    return sorted(found)
