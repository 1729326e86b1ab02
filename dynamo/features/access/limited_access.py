"""Turns a handler's permission checks into operations, and enforces the decisions on them."""

from __future__ import annotations

import weakref
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.errors import AccessDenied, NoSuchBucket
from dynamo.features.access.anonymous_access_cache import AnonymousAccessCache
from dynamo.features.access.credentials import (
    NOBODY,
    Credentials,
    FormSignature,
    Principal,
    SessionEnded,
)
from dynamo.features.access.permissions import RequestAccess, object_permissions
from dynamo.features.access.request_values import LazyClientContext
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.access.rules.decision import (
    decide,
    decide_list_buckets,
    expires_beyond_session,
    has_minio_policy,
    is_guest_writer,
    owner_of_upload,
    owns_new_buckets,
    policy_of,
)
from dynamo.features.access.rules.identity_policy import denies_everything
from dynamo.features.access.rules.operation import (
    AccessOperation,
    Arguments,
    ObjectPermissions,
    VerifiedSession,
)
from dynamo.features.access.rules.people import Person
from dynamo.features.access.rules.reach import OwnFolder, can_create_any_bucket, list_own_folders
from dynamo.features.access.rules.s3_actions import ACTIONS, VERSION_ACTIONS
from dynamo.features.access.rules.session_limits import is_denied_everything, outlasts_session
from dynamo.features.access.rules.signature_v4 import (
    ChunkSignatureVerifier,
    ClientSignature,
    presign_query,
)
from dynamo.features.access.rules.statements import Scope
from dynamo.features.tags.rules import decode_tags
from dynamo.http.query import Parameters
from dynamo.http.request import Request
from dynamo.http.request_body import StreamingBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, RequestOptions
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import PermissionGuard
from dynamo.kernel.model.formats.authors import encode_author
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.rest.anonymous_access import AnonymousAccess
from dynamo.text.phrases import format_names

AN_ACCESS_KEY = "an access key"

OWNER_RECHECK_S = 0.2
"""Interval at which a slow upload rechecks whether another user now owns the target file."""

REST_ACTIONS: dict[str, str] = {
    "see": "HeadBucket",
    "read": "GetObject",
    "list": "ListBucket",
    "write": "PutObject",
    "configure": "PutBucketPolicy",
}
"""Maps REST actions to S3 actions, so that policies apply on every port."""

_PLAIN_ACTIONS = frozenset((*REST_ACTIONS.values(), "DeleteObject"))
"""The actions that a refusal need not name."""

_OWNER_NEEDS = frozenset(("configure", "ShareBucket", "ManageGrants", "DeleteBucketWithFiles"))

_ACTION_PHRASES: dict[str, str] = {
    "see": "see this bucket",
    "read": "read this file",
    "list": "list this bucket",
    "write": "change this file",
    "configure": "change this bucket",
    "DescribeBucket": "see this bucket",
    "ManageGrants": "manage the access to this bucket, as its owner can",
    "ShareBucket": "change this bucket",
    "DeleteBucketWithFiles": "delete this bucket and all files that it may contain",
    "MirrorFiles": "read all of these files, with their tags and versions",
    "FetchFiles": "write all of these files",
    "CopyTags": "read the tags of this file",
    "ListBucketMultipartUploads": "list these unfinished uploads",
    "ListMultipartUploadParts": "list the parts of this upload",
}

_BRIEF_READ = RequestOptions(brief=True)


@attrs.define(eq=False, repr=False)
class AuthorizationSources:
    """The keys, buckets and files on which a node bases its decisions."""

    credentials: Credentials
    buckets: BucketTable
    coordinator: Coordinator
    anonymous_access: AnonymousAccessCache = attrs.field(factory=AnonymousAccessCache)

    async def find_file(
        self, bucket: str, key: str, version_id: str | None = None, options: RequestOptions = STRICT
    ) -> Sequence[Version]:
        get = self.coordinator.get
        read_result = await get(bucket, key, options=options, version_id=version_id or "")
        return read_result.record.siblings()


class EnforcedRequestAccess(RequestAccess):
    """Permission checks for one request, on a node that requires access keys."""

    is_limited = True

    _free_keys: frozenset[tuple[str, str]] = frozenset()
    """(bucket, key) pairs that `load_file_owner` found to be absent or owned by this client."""

    _guards: Mapping[tuple[str, str], PermissionGuard] = {}
    """Write preconditions by (bucket, key), which stop the client from replacing another user's
    file."""

    _admitted: tuple[str, str, str] | None = None
    """The action, bucket and key that `admit` has allowed for a file without ACL and tags."""

    def __init__(
        self, state: AuthorizationSources, client: Principal, request: Request, s3_action: str = ""
    ) -> None:
        """`s3_action` is the action of the S3 operation, or "" on the API port."""
        self._state = state
        self._table = state.credentials.keys.table
        self.client = client
        # A reference cycle would keep the request body alive until garbage collection.
        self._request_ref = weakref.ref(request)
        self._context = LazyClientContext(self._request_ref, request.head.fields, client)
        self._s3_action = s3_action
        self.kind = client.kind
        self.key_id = client.key_id or ""
        if client.session is not None:
            self.session = client.session
            self.attribute_to_holder(client.session)
        self._initial_policy = policy_of(self._table, self.key_id)
        self.is_provisional = request.body.is_arriving
        self._granted_operations: list[AccessOperation] = []
        """Operations already allowed, for `confirm` to recheck."""

    @property
    def _request(self) -> Request:
        request = self._request_ref()
        assert request is not None, "rights are asked for while their request exists"
        return request

    @property
    def has_policy(self) -> bool:
        has_session_policy = self.session is not None and bool(self.session.policy)
        return has_session_policy or policy_of(self._table, self.key_id) is not None

    @property
    def ignores_acl_headers(self) -> bool:
        return has_minio_policy(self._table, self.key_id)

    @property
    def link_headers(self) -> Sequence[bytes] | None:
        signature = self.client.signature
        if isinstance(signature, ClientSignature) and signature.is_link:
            return signature.signed_headers
        return None

    def attribute_to_holder(self, session: VerifiedSession) -> None:
        self.subject = session.subject
        if session.person is not None:
            self.attribute_to(session.person)

    def attribute_to(self, person: Person) -> None:
        self.subject = person.subject
        self.issuer = person.issuer
        self.issuer_name = person.issuer_name
        self.display_name = person.display_name

    def author(self) -> str:
        access_key = self._table.keys.get(self.key_id)
        return encode_author(self.kind, self.key_id, "" if access_key is None else access_key.name)

    def signed_by(self, signature: FormSignature, session_token: str) -> EnforcedRequestAccess:
        try:
            client = self._state.credentials.authenticate_form(
                signature, session_token, self._request.age_s
            )
        except SessionEnded as error:
            self.attribute_to_holder(error.session)
            raise
        access = EnforcedRequestAccess(self._state, client, self._request, self._s3_action)
        access.require_usable_key()
        return access

    def frame_signer(self) -> ChunkSignatureVerifier | None:
        return self._state.credentials.frame_signer(self.client)

    def presign(
        self,
        method: bytes,
        path: bytes,
        parameters: Parameters,
        seconds: int,
        host: bytes | None = None,
    ) -> tuple[bytes, int | None]:
        if not self.key_id:
            return super().presign(method, path, parameters, seconds)
        client = self.client
        signer_id = self.key_id
        now = self._state.credentials.wall_clock()
        expires_at = now + seconds
        if client.session is None:
            expires_at = self._state.credentials.keys.cap_at_secret_expiry(
                signer_id, client.secret, expires_at
            )
        else:
            signer_id = client.session.id
            expires_at = min(expires_at, client.session.expires_s)
            seconds = max(min(seconds, client.session.expires_s - int(now)), 1)
            parameters = [*parameters, (b"X-Amz-Security-Token", client.session_token.encode())]
        host = host or self._request.head.fields.get(b"host", b"")
        query = presign_query(
            method, path, host, signer_id, client.secret, now, seconds, parameters
        )
        return query, int(expires_at * 1000)

    # Describing operations.

    def set_arguments(self, arguments: Arguments) -> None:
        self.arguments = arguments

    def _build_operation(
        self,
        action: str,
        bucket: Bucket,
        key: str = "",
        permissions: ObjectPermissions | None = None,
        arguments: Arguments | None = None,
        scope: Scope = "one",
    ) -> AccessOperation:
        return AccessOperation(
            key_id=self.client.key_id,
            session=self.client.session,
            is_admin=self.kind == "admin",
            action=self._resolve_action(action) if action else self._s3_action,
            s3_action=self._s3_action,
            bucket=bucket,
            key=key,
            scope=scope,
            arguments=arguments or self.arguments,
            context=self._context,
            now=self._state.credentials.wall_clock() - self.client.delay_s,
            stored=permissions,
        )

    def _resolve_action(self, action: str) -> str:
        """Return the action to decide for one that a route has named."""
        if action not in REST_ACTIONS:
            is_recursive = action == "DeleteBucket" and not self._s3_action
            return "DeleteBucketWithFiles" if is_recursive else action
        if self._s3_action and ACTIONS[self._s3_action].need == action:
            return self._s3_action
        name = REST_ACTIONS[action]
        return VERSION_ACTIONS.get(name, name) if self.arguments.version_id else name

    # Enforcing decisions.

    def is_allowed(
        self,
        action: str,
        bucket: str,
        key: str = "",
        permissions: ObjectPermissions | None = None,
        arguments: Arguments | None = None,
    ) -> bool:
        bucket_entry = self._state.buckets.get(bucket)
        return self._is_operation_allowed(
            self._build_operation(action, bucket_entry, key, permissions, arguments)
        )

    def require(
        self,
        action: str,
        bucket: str,
        key: str = "",
        permissions: ObjectPermissions | None = None,
        arguments: Arguments | None = None,
        scope: Scope = "one",
    ) -> None:
        bucket_entry = self._state.buckets.get(bucket)
        operation = self._build_operation(action, bucket_entry, key, permissions, arguments, scope)
        self._enforce(operation)
        self._record_for_recheck(operation)

    def enforce_explicit_deny(self, action: str, bucket: str) -> None:
        operation = self._build_operation(action, self._state.buckets.get(bucket))
        if decide(self._table, operation).is_explicit_deny:
            raise denial_error(self.client, f"use s3:{action} on this bucket")

    def confirm(self) -> None:
        credentials = self._state.credentials
        if (session := self.client.session) is None:
            credentials.require_unrevoked(self.client, self._request)
        else:
            # As on AWS, an upload that began in time may finish after the expiry.
            is_upload = any(
                operation.action == "PutObject" for operation in self._granted_operations
            )
            started_at = self._granted_operations[0].now if is_upload else None
            credentials.open_session(session.id, self.client.session_token, started_at)
        for operation in self._granted_operations:
            bucket = self._state.buckets.get(operation.bucket.name)
            self._enforce(replace(operation, bucket=bucket))

    def _is_operation_allowed(self, operation: AccessOperation) -> bool:
        if self._initial_policy is not None and self.key_id not in self._table.keys:
            return False  # A revocation during the request must not lift the key's Deny.
        return decide(self._table, operation).is_allowed

    def _enforce(self, operation: AccessOperation) -> None:
        if self._is_operation_allowed(operation):
            return
        if outlasts_session(operation):
            self.require_permanent_key("change who has access, or where files and events are sent")
        if expires_beyond_session(operation):
            requirement = (
                "s3:DeleteObject and s3:DeleteObjectVersion on all files, in the session policy"
            )
            raise denial_error(self.client, "change lifecycle rules", requirement)
        action = ACTIONS.get(operation.action)
        file = operation.bucket.name, operation.key
        if action is not None and action.replaces and self.is_guest_writer(*file):
            guard = PermissionGuard(
                partial(_is_owned_by, self.client.key_id), partial(_foreign_file_error, self.key_id)
            )
            if file not in self._free_keys:
                raise guard.error()
            self._guards = {**self._guards, file: guard}
            if self._is_operation_allowed(replace(operation, is_key_free=True)):
                return
        if action is not None and action.need == "list" and operation.key:
            if operation.action == "ListBucketVersions" and not operation.arguments.prefix:
                raise denial_error(self.client, "list the versions of this file")
            raise self._prefix_denial_error(operation)
        need = operation.action if action is None else action.need
        activity = _ACTION_PHRASES.get(operation.action) or _ACTION_PHRASES[need]
        if action is not None and not action.alias and operation.action not in _PLAIN_ACTIONS:
            activity += f" with s3:{operation.action}"
        if need in _OWNER_NEEDS and self._lacks_only_grant(operation):
            command = f"dynamo key allow {self.key_id} --owner {operation.bucket.name}"
            raise denial_error(self.client, activity, f"the owner's permission (`{command}`)")
        raise denial_error(self.client, activity)

    def _lacks_only_grant(self, operation: AccessOperation) -> bool:
        """Return True if a permanent key is refused although no policy denies the operation."""
        is_key = self.key_id in self._table.keys and self.client.session is None
        return is_key and not decide(self._table, operation).is_explicit_deny

    def _prefix_denial_error(self, listing: AccessOperation) -> AccessDenied:
        """Return the error for a refused prefix, which says if only its final slash is missing."""
        path = f"{listing.bucket.name}/{listing.key}"
        folder = f"{listing.key}/"
        arguments = replace(listing.arguments, prefix=folder)
        activity = f"list {path!r}"
        if self._is_operation_allowed(replace(listing, key=folder, arguments=arguments)):
            activity += f", only the folder {path + '/'!r}"
        return denial_error(self.client, activity)

    def _record_for_recheck(self, operation: AccessOperation) -> None:
        if (self.is_provisional and self._request.body.is_arriving) or not operation.bucket.exists:
            self.is_provisional = True
            self._granted_operations.append(operation)

    # Decisions that depend on the stored file.

    def admit(
        self, action: str, bucket: str, key: str, scope: Scope = "one"
    ) -> Awaitable[None] | None:
        """Authorize a REST route before it runs. Return an awaitable if the file must be read.

        A route that reads a file must still call `require_version_readable` on the versions it got.
        """
        operation = self._build_operation(action, self._state.buckets.get(bucket), key, scope=scope)
        if not self._is_operation_allowed(operation):
            return self._read_and_enforce(operation)
        self._record_for_recheck(operation)
        self._admitted = action, bucket, key
        return None

    async def load_and_require(self, action: str, bucket: str, key: str = "") -> None:
        with suppress(NoSuchBucket):
            await self._state.coordinator.find_bucket(bucket)
        if (pending_check := self.admit(action, bucket, key)) is not None:
            await pending_check

    def require_version_readable(self, bucket: str, key: str, version: Version) -> None:
        if version.notes or self._admitted != ("read", bucket, key):
            self.require("read", bucket, key, object_permissions(version))

    def is_public(self, bucket: Bucket, key: str, version: Version) -> bool:
        properties = bucket.properties
        if not (properties.public or version.notes or properties.document(POLICY)):
            return False  # Spare most reads a second decision.
        anonymous = EnforcedRequestAccess(self._state, NOBODY, self._request)
        anonymous.set_arguments(self.arguments)
        return anonymous.is_allowed("read", bucket.name, key, object_permissions(version))

    async def require_readable(self, bucket: str, key: str, version_id: str = "") -> None:
        action = "GetObjectVersion" if version_id else "GetObject"
        arguments = replace(self.arguments, version_id=version_id or None)
        operation = self._build_operation(
            action, self._state.buckets.get(bucket), key, None, arguments
        )
        if self._is_operation_allowed(replace(operation, scope="all")):  # Its tags do not matter.
            self._record_for_recheck(operation)
        else:
            await self._read_and_enforce(operation)

    async def _read_and_enforce(self, operation: AccessOperation) -> None:
        """Authorize an operation with the file's owner, ACL and tags. Any sibling may allow it."""
        action = ACTIONS.get(operation.action)
        file = operation.bucket.name, operation.key
        if action is not None and operation.bucket.exists:
            if action.replaces:
                await self.load_file_owner(*file)
            elif action.kind == "object" and not self._is_denied_before_read(operation):
                versions = await self._state.find_file(
                    *file, operation.arguments.version_id, _BRIEF_READ
                )
                candidates = [
                    replace(operation, stored=object_permissions(version)) for version in versions
                ]
                operation = max(candidates, key=self._is_operation_allowed, default=operation)
            if await self._is_refused_read_of_current_version(operation):
                self.set_arguments(replace(operation.arguments, version_id=None))
                await self.require_readable(*file)
                return
        self._enforce(operation)
        self._record_for_recheck(operation)

    async def _is_refused_read_of_current_version(self, operation: AccessOperation) -> bool:
        """Under `/v1`, `s3:GetObject` suffices to read the current version by its id."""
        is_rest_read = operation.action == "GetObjectVersion" and not self._s3_action
        if not is_rest_read or self._is_operation_allowed(operation):
            return False
        read_result = await self._state.coordinator.get(
            operation.bucket.name, operation.key, options=_BRIEF_READ
        )
        return read_result.version_id == operation.arguments.version_id

    def _is_denied_before_read(self, operation: AccessOperation) -> bool:
        return decide(self._table, replace(operation, scope="unread")).is_explicit_deny

    # Uploads.

    def write_guard(self, bucket: str, key: str) -> PermissionGuard | None:
        return self._guards.get((bucket, key))

    def is_guest_writer(self, bucket: str, key: str) -> bool:
        bucket_entry = self._state.buckets.get(bucket)
        return is_guest_writer(self._table, bucket_entry, self.client.key_id, key)

    async def load_file_owner(self, bucket: str, key: str) -> None:
        if not self.is_guest_writer(bucket, key):
            return
        clock = self._state.credentials.wall_clock
        recheck_at = clock() + OWNER_RECHECK_S

        async def recheck_owner() -> None:
            if clock() >= recheck_at:
                await self.load_file_owner(bucket, key)
                self.confirm()

        if isinstance(body := self._request.body, StreamingBody):
            body.after_wait = recheck_owner
        versions = await self._state.find_file(bucket, key)
        if all(_is_owned_by(self.client.key_id, version) for version in versions):
            self._free_keys |= {(bucket, key)}
        else:
            self._free_keys -= {(bucket, key)}

    def owner_of_upload(
        self, bucket: str, key: str, arguments: Arguments | None = None
    ) -> str | None:
        upload = self._build_operation(
            "PutObject", self._state.buckets.get(bucket), key, None, arguments
        )
        return owner_of_upload(self._table, upload)

    def try_authorize_tags(self, bucket: str, key: str, tags: str) -> bool:
        arguments = replace(self.arguments, tags=decode_tags(tags))
        upload = self._build_operation(
            "PutObject", self._state.buckets.get(bucket), key, None, arguments
        )
        upload = replace(upload, is_key_free=(bucket, key) in self._free_keys)
        new_permissions = self.describe_upload(bucket, key, arguments)
        tagging = replace(upload, action="PutObjectTagging", stored=new_permissions)
        if not (self._is_operation_allowed(upload) and self._is_operation_allowed(tagging)):
            return False
        self._record_for_recheck(upload)
        self._record_for_recheck(tagging)
        return True

    def can_write_any_bucket(self) -> bool:
        buckets = self._state.buckets.live.values()
        uploads = (self._build_operation("StageUpload", bucket) for bucket in buckets)
        return bool(self.key_id) and any(map(self._is_operation_allowed, uploads))

    # Keys and buckets.

    def require_usable_key(self) -> None:
        """Reject a key whose policy denies everything, before the request body is read."""
        if self._initial_policy is not None and denies_everything(self._initial_policy):
            raise denial_error(self.client, "do anything, because its policy denies all actions")
        if self.session is not None and is_denied_everything(self.session):
            raise denial_error(self.client, "do anything, because their policy denies all actions")

    def require_permanent_key(self, activity: str) -> None:
        if self.session is not None:
            requirement = "a permanent access key" if self.key_id else "the admin token itself"
            raise denial_error(self.client, activity, requirement)

    def require_list_buckets(self) -> None:
        listing = self._build_operation("ListAllMyBuckets", Bucket(""))
        if not decide_list_buckets(
            self._table, listing, self._state.buckets.live.values()
        ).is_allowed:
            raise denial_error(self.client, "list buckets")

    def can_see_bucket(self, bucket: Bucket) -> bool:
        return self._is_operation_allowed(self._build_operation("SeeBucket", bucket))

    def can_see_anonymous_access(self, bucket: Bucket) -> bool:
        return self.kind == "admin" or not any(
            decide(self._table, self._build_operation(action, bucket)).is_explicit_deny
            for action in ("GetBucketPolicy", "GetBucketPolicyStatus")
        )

    async def describe_anonymous_access(
        self, buckets: Sequence[Bucket]
    ) -> Mapping[str, AnonymousAccess]:
        return await self._state.anonymous_access.describe(self._state.coordinator, buckets)

    def require_create_bucket(self, bucket: str) -> None:
        exists = self._state.buckets.get(bucket).exists
        if exists and not (self._s3_action and self.key_id):
            self.require("configure", bucket)
        elif not self.is_allowed("FindNameTaken" if exists else "CreateBucket", bucket):
            if self.arguments.grantees:
                self.require_permanent_key("share a bucket through its ACL")
            raise denial_error(self.client, "create buckets")

    def can_create_buckets(self) -> bool:
        creation = self._build_operation("CreateBucket", Bucket(""))
        return can_create_any_bucket(self._table, creation, self._state.buckets.get)

    def list_own_folders(self, grants: Iterable[tuple[str, str]]) -> list[OwnFolder]:
        listing = self._build_operation("ListBucket", Bucket(""))
        return list_own_folders(self._table, listing, grants, self._state.buckets.get)

    def owner_of_new_bucket(self) -> str:
        has_policy = policy_of(self._table, self.key_id) is not None
        is_owner = not has_policy or owns_new_buckets(self._table, self.key_id)
        return self.key_id if is_owner else ""


def denial_error(client: Principal, activity: str, credential: str = AN_ACCESS_KEY) -> AccessDenied:
    """Return the error that names a refused operation and the credential that it requires."""
    if client is NOBODY:
        return AccessDenied("no_credentials", f"You need {credential} to {activity}.")
    name = f"access key {client.key_id!r}" if client.key_id else f"{client.kind} token"
    if client.session is not None:
        name = f"temporary credentials of the {name}"
    hint = "" if credential is AN_ACCESS_KEY else f" That needs {credential}."
    person = client.session and client.session.person
    if person and (unknown_claims := person.list_unknown_claims()):
        claim_names = format_names(unknown_claims)
        hint += f" These claims are too large, unverified or not fetched: {claim_names}."
    return AccessDenied("access_denied", f"The {name} may not {activity}.{hint}")


def _is_owned_by(key_id: str | None, version: Version) -> bool:
    permissions = object_permissions(version)
    acl = None if permissions is None else permissions.acl
    return acl is not None and acl.owner == key_id


def _foreign_file_error(key_id: str) -> AccessDenied:
    return AccessDenied(
        "access_denied" if key_id else "no_credentials",
        "This file belongs to another user. The bucket's ACL only lets you create files and "
        "change your own. Choose another name.",
    )
