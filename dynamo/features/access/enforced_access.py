"""Turns the permission checks of a handler into operations.

`Authorizer` decides them, `Enforcer` raises the refusals and repeats the checks before a write, and
`GuestWrites` knows who owns the files that a guest would replace.
"""

import weakref
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from dynamo.api.buckets import AnonymousAccess
from dynamo.errors import NoSuchBucket
from dynamo.features.access.authorizer import AuthorizationSources, Authorizer
from dynamo.features.access.claimed_keys import find_key_name, list_possible_ids
from dynamo.features.access.credentials import (
    NOBODY,
    FormSignature,
    Principal,
    SessionEnded,
)
from dynamo.features.access.enforcer import Enforcer
from dynamo.features.access.guest_writes import GuestWrites
from dynamo.features.access.permissions import RequestAccess, object_permissions
from dynamo.features.access.presigning import presign_as
from dynamo.features.access.refusals import (
    denial_error,
    explain_refused_creation,
    explain_refused_observer,
    explain_unlisted_proxy,
    temporary_credentials_error,
)
from dynamo.features.access.request_values import LazyClientContext
from dynamo.features.access.rules.action_names import resolve_action
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.access.rules.caching import varies_by_request
from dynamo.features.access.rules.decision import (
    decide_list_buckets,
    has_minio_policy,
    has_observe_permission,
    may_observe,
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
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.access.rules.session_limits import is_denied_everything
from dynamo.features.access.rules.signature_v4 import (
    ChunkSignatureVerifier,
    ClientSignature,
)
from dynamo.features.access.rules.statements import Scope
from dynamo.features.tags.rules import decode_tags
from dynamo.http.gate import require_operator_port
from dynamo.http.query import Parameters
from dynamo.http.request import Request
from dynamo.http.request_body import StreamingBody
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import PermissionGuard
from dynamo.kernel.model.formats.authors import encode_author
from dynamo.kernel.model.record import Version

OWNER_RECHECK_S = 0.2
"""Interval at which a slow upload rechecks whether another user now owns the target file."""


class EnforcedRequestAccess(RequestAccess):
    """Permission checks for one request, on a node that requires access keys."""

    is_limited = True

    _claimed_id = ""
    """The key of a form or a session, which the request's head does not name."""

    _admitted: tuple[str, str, str] | None = None
    """The action, bucket and key that `admit` has allowed for a file without ACL and tags."""

    _is_observing = False
    """True once `require_observer` has admitted the request."""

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
        self._may_be_proxy = request.is_forwarded and request.source.is_proxy
        if self._may_be_proxy and request.source.address == getattr(request.client, "host", ""):
            state.proxy_problems.last_forwarder = request.source.address
        self.kind = client.kind
        self.key_id = client.key_id or ""
        if client.session is not None:
            self.session = client.session
            self.attribute_to_holder(client.session)
        self._authorizer = Authorizer(state, client)
        self._guest_writes = GuestWrites(state, client.key_id)
        self._enforcer = Enforcer(self._authorizer, self._guest_writes, request)

    @property
    def is_provisional(self) -> bool:
        return self._enforcer.is_provisional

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
        self._claimed_id = session.key_id or ""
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

    def find_claimed_key(self) -> str:
        if self.kind != "nobody":
            return ""
        head = self._request.head
        key_ids = self._claimed_id, *list_possible_ids(head.fields, head.query)
        return next((key_id for key_id in key_ids if self.find_key_name(key_id) is not None), "")

    def find_key_name(self, key_id: str) -> str | None:
        key = self._table.keys.get(key_id)
        return find_key_name(self._state.buckets, key_id) if key is None else key.name

    def is_owner(self, bucket: Bucket) -> bool:
        return self._authorizer.is_allowed(self._build_operation("ManageGrants", bucket))

    def signed_by(self, signature: FormSignature, session_token: str) -> EnforcedRequestAccess:
        self._claimed_id = signature.key_id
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
        return presign_as(
            self.client,
            self._state.credentials,
            method=method,
            path=path,
            host=host or self._request.head.fields.get(b"host", b""),
            parameters=parameters,
            seconds=seconds,
        )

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
        has_version_id = bool(self.arguments.version_id)
        return AccessOperation(
            key_id=self.client.key_id,
            session=self.client.session,
            is_admin=self.kind == "admin",
            action=resolve_action(action, self._s3_action, has_version_id=has_version_id),
            s3_action=self._s3_action,
            bucket=bucket,
            key=key,
            scope=scope,
            arguments=arguments or self.arguments,
            context=self._context,
            may_be_proxy=self._may_be_proxy,
            now=self._state.credentials.wall_clock() - self.client.delay_s,
            stored=permissions,
        )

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
        return self._authorizer.is_allowed(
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
        self._enforcer.require(operation, self._request)

    def enforce_explicit_deny(self, action: str, bucket: str) -> None:
        operation = self._build_operation(action, self._state.buckets.get(bucket))
        if self._authorizer.is_explicitly_denied(operation):
            raise explain_unlisted_proxy(self._authorizer, operation) or denial_error(
                self.client, f"use s3:{action} on this bucket"
            )

    def confirm(self) -> None:
        self._enforcer.confirm(self._request)
        if self._is_observing and self.key_id:
            # Unlike an upload, an event stream has no end of its own.
            self._state.credentials.require_unexpired(self.client)
            self.require_observer()

    # Decisions that depend on the stored file.

    def admit(
        self, action: str, bucket: str, key: str, scope: Scope = "one"
    ) -> Awaitable[None] | None:
        """Authorize a REST route before it runs. Return an awaitable if the file must be read.

        A route that reads a file must still call `require_version_readable` on the versions it got.
        """
        operation = self._build_operation(action, self._state.buckets.get(bucket), key, scope=scope)
        if not self._authorizer.is_allowed(operation):
            return self._read_and_enforce(operation)
        self._enforcer.record_allowed(operation, self._request)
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
        if properties.documents and varies_by_request(self._build_operation("read", bucket, key)):
            return False
        if self.client is NOBODY and self._context.parsed is None:
            return True  # The read was allowed without a look at the client.
        if not (properties.public or version.notes or properties.document(POLICY)):
            return False  # Spare most reads a second decision.
        anonymous = EnforcedRequestAccess(self._state, NOBODY, self._request)
        anonymous.set_arguments(self.arguments)
        anonymous._may_be_proxy = True  # A cache is one.
        return anonymous.is_allowed("read", bucket.name, key, object_permissions(version))

    async def require_readable(self, bucket: str, key: str, version_id: str = "") -> None:
        action = "GetObjectVersion" if version_id else "GetObject"
        arguments = replace(self.arguments, version_id=version_id or None)
        operation = self._build_operation(
            action, self._state.buckets.get(bucket), key, None, arguments
        )
        if self._authorizer.is_allowed(replace(operation, scope="all")):  # Its tags do not matter.
            self._enforcer.record_allowed(operation, self._request)
        else:
            await self._read_and_enforce(operation)

    async def _read_and_enforce(self, operation: AccessOperation) -> None:
        """Authorize an operation with the file's owner, ACL and tags."""
        action = ACTIONS.get(operation.action)
        file = operation.bucket.name, operation.key
        if action is not None and operation.bucket.exists:
            if action.replaces:
                await self.load_file_owner(*file)
            elif action.kind == "object":
                operation = await self._authorizer.add_stored_permissions(operation)
            if await self._authorizer.is_refused_read_of_current_version(operation):
                self.set_arguments(replace(operation.arguments, version_id=None))
                await self.require_readable(*file)
                return
        self._enforcer.require(operation, self._request)

    # Uploads.

    def write_guard(self, bucket: str, key: str) -> PermissionGuard | None:
        return self._guest_writes.guard_of(bucket, key)

    def is_guest_writer(self, bucket: str, key: str) -> bool:
        return self._guest_writes.is_guest(bucket, key)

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
        await self._guest_writes.load_owner(bucket, key)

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
        upload = replace(upload, is_key_free=self._guest_writes.is_free(bucket, key))
        new_permissions = self.describe_upload(bucket, key, arguments)
        tagging = replace(upload, action="PutObjectTagging", stored=new_permissions)
        if not (self._authorizer.is_allowed(upload) and self._authorizer.is_allowed(tagging)):
            return False
        self._enforcer.record_allowed(upload, self._request)
        self._enforcer.record_allowed(tagging, self._request)
        return True

    def can_write_any_bucket(self) -> bool:
        buckets = self._state.buckets.live.values()
        uploads = (self._build_operation("StageUpload", bucket) for bucket in buckets)
        return bool(self.key_id) and any(map(self._authorizer.is_allowed, uploads))

    # Keys and buckets.

    def require_usable_key(self) -> None:
        """Reject a key whose policy denies everything, before the request body is read."""
        policy = self._authorizer.initial_policy
        if policy is not None and denies_everything(policy):
            raise denial_error(self.client, "do anything, because its policy denies all actions")
        if self.session is not None and is_denied_everything(self.session):
            raise denial_error(self.client, "do anything, because their policy denies all actions")

    @property
    def is_observer(self) -> bool:
        if not has_observe_permission(self._table, self.key_id):
            return self.kind == "admin"
        listing = self._build_operation("ListAllMyBuckets", Bucket(""))
        return self.link_headers is None and may_observe(self._table, listing)

    def require_observer(self) -> None:
        require_operator_port(self._request)
        if not self.is_observer:
            raise explain_refused_observer(self._authorizer, is_link=self.link_headers is not None)
        self._is_observing = True

    def require_permanent_key(self, activity: str) -> None:
        if self.session is not None:
            raise temporary_credentials_error(self.client, activity)

    def require_list_buckets(self) -> None:
        listing = self._build_operation("ListAllMyBuckets", Bucket(""))
        if not decide_list_buckets(
            self._table, listing, self._state.buckets.live.values()
        ).is_allowed:
            raise explain_unlisted_proxy(self._authorizer, listing) or denial_error(
                self.client, "list buckets"
            )

    def can_see_bucket(self, bucket: Bucket) -> bool:
        return self._authorizer.is_allowed(self._build_operation("SeeBucket", bucket))

    def can_see_anonymous_access(self, bucket: Bucket) -> bool:
        return self.kind == "admin" or not any(
            self._authorizer.is_explicitly_denied(self._build_operation(action, bucket))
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
            creation = self._build_operation("CreateBucket", self._state.buckets.get(bucket))
            raise explain_refused_creation(self._authorizer, creation)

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
