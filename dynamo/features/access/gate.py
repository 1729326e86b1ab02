"""The authorization hook, which checks each request against its client's permissions."""

from __future__ import annotations

import weakref
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.errors import AccessDenied, DynamoError, NoSuchBucket
from dynamo.features.access.condition_values import ConditionValues
from dynamo.features.access.credentials import ADMIN, METRICS, NOBODY, Credentials, Principal
from dynamo.features.access.key_limits import admit
from dynamo.features.access.permissions import (
    ObjectPermissions,
    RequestAccess,
    access_of,
    object_permissions,
)
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.decision import (
    Access,
    decide,
    decide_listing,
    is_guest_writer,
    is_imported,
    owner_of_upload,
    owns_new_buckets,
    policy_of,
)
from dynamo.features.access.rules.minio_rules import FORCE_DELETE
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.access.rules.signature_v4 import FrameSigner
from dynamo.http.query import find_values
from dynamo.http.request import Request
from dynamo.http.request_body import StreamingBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import Guard
from dynamo.kernel.model.formats.authors import encode_author
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.bucket_table import BucketTable

AN_ACCESS_KEY = "an access key"

OWNER_RECHECK_S = 0.2
"""Interval at which a slow upload rechecks whether another user now owns the target file."""

_ASK_FOR_PASSWORD = (b"WWW-Authenticate", b'Basic realm="dynamo", charset="UTF-8"')

_WORDS: dict[str, str] = {
    "see": "see this bucket",
    "read": "read this file",
    "list": "list this bucket",
    "write": "change this file",
    "configure": "change this bucket",
}

_S3_NAMES: dict[str, str] = {
    "see": "HeadBucket",
    "read": "GetObject",
    "list": "ListBucket",
    "write": "PutObject",
    "configure": "PutBucketPolicy",
}
"""Maps REST actions to S3 actions, so that policies apply on every port."""


@attrs.define(eq=False)
class AccessGate:
    """Implements `dynamo.http.gate.Gate` for `access: keys`. The S3 port calls `identify`."""

    credentials: Credentials
    buckets: BucketTable
    view: ClusterView
    key_share: float
    """Fraction of the node's connections and memory that one access key may use."""

    coordinator: Coordinator

    @property
    def table(self) -> AccessTable:
        return self.credentials.keys.table

    def check(self, request: Request, arguments: Mapping[str, str]) -> Awaitable[None] | None:
        need = request.description.needs
        if need == "nothing":
            return None
        if need == "greeting":
            request.access = LimitedAccess(self, self._known_client(request), request)
            return None
        if self.view.may_be_stale():
            return self._check_later(request, arguments)
        rest = self._check_now(request, arguments)
        if rest is None and "bucket" in arguments:
            bucket = decode_bucket(arguments["bucket"])
            if not self.buckets.get(bucket).exists:
                return self._check_again(bucket, request, arguments)
        return rest

    def _known_client(self, request: Request) -> Principal:
        """Authenticate a request, treating an invalid credential as anonymous."""
        try:
            return self.credentials.identify(request)
        except DynamoError:
            return NOBODY

    async def identify(self, request: Request, host_bucket: str, s3_action: str) -> None:
        """Authenticate an S3 request and set `request.access`, or raise `AccessDenied`.

        `host_bucket` is the bucket in a virtual-hosted-style request.
        """
        if self.view.may_be_stale():
            await self.view.catch_up()
        self._identify(request, host_bucket, s3_action)
        access_of(request).require_usable_key()

    def _identify(self, request: Request, host_bucket: str | None, s3_action: str) -> Principal:
        """Authenticate a request and set `request.access`, which is anonymous on failure."""
        admitted = NOBODY
        try:
            client = self.credentials.identify(request, host_bucket)
            if client.key_id is not None:
                admit(request, client.key_id, self.key_share)
            admitted = client
        finally:
            request.access = LimitedAccess(self, admitted, request, s3_action)
        return admitted

    async def find_file(self, bucket: str, key: str) -> Sequence[Version]:
        found = await self.coordinator.get(bucket, key, options=STRICT)
        return found.record.siblings()

    async def _check_later(self, request: Request, arguments: Mapping[str, str]) -> None:
        await self.view.catch_up()
        if (rest := self._check_now(request, arguments)) is not None:
            await rest
        elif "bucket" in arguments:
            bucket = decode_bucket(arguments["bucket"])
            await self._check_again(bucket, request, arguments)

    async def _check_again(
        self, bucket: str, request: Request, arguments: Mapping[str, str]
    ) -> None:
        """Fetch a locally unknown bucket from other nodes, and authorize the request again."""
        with suppress(NoSuchBucket):
            await self.credentials.keys.buckets.find(bucket)
            if (rest := self._check_now(request, arguments)) is not None:
                await rest

    def _check_now(self, request: Request, arguments: Mapping[str, str]) -> Awaitable[None] | None:
        """Authorize a request from local state. Return an awaitable if it needs a cluster read."""
        try:
            return self._check(self._identify(request, None, ""), request, arguments)
        except AccessDenied as denied:
            # Browsers prompt for new credentials only after status 401.
            if denied.code != "access_denied" and request.description.is_for_browsers:
                denied.http_status, denied.http_headers = 401, (_ASK_FOR_PASSWORD,)
            raise

    def _check(
        self, client: Principal, request: Request, arguments: Mapping[str, str]
    ) -> Awaitable[None] | None:
        need, access = request.description.needs, access_of(request)
        if need != "identity":
            access.require_usable_key()
        if need == "read" and not arguments["key"]:
            need = "list"  # `/v1/buckets/{bucket}/objects/` lists files too.
        if need in _S3_NAMES or need in ACTIONS:
            bucket = decode_bucket(arguments["bucket"])
            is_file = "key" in arguments and need != "list"
            key = decode_key(arguments["key"]) if is_file else _prefix(request)
            if need in ("write", "DeleteObject") and access.is_guest_writer(bucket, key):
                return access.load_and_require(need, bucket, key)
            access.require(need, bucket, key)
        elif need == "own bucket":
            access.require("ManageGrants", decode_bucket(arguments["bucket"]))
        elif need == "see bucket":
            known = self.buckets.get(decode_bucket(arguments["bucket"]))
            _require(not known.exists or access.sees(known), client, "see this bucket")
        elif need == "make bucket":
            access.require_create_bucket(decode_bucket(arguments["bucket"]))
        elif need == "metrics":
            credential = "the admin token or the metrics token"
            _require(client in (ADMIN, METRICS), client, "read the metrics", credential)
        elif need in ("any key", "signer"):
            _require(client.kind in ("key", "admin"), client, "do this")
            if need == "any key" and "bucket" not in arguments:
                access.require_listing()
        elif need not in ("form", "identity"):
            _require(client is ADMIN, client, "do this", "the admin token")
        return None


class LimitedAccess(RequestAccess):
    """Permission checks for one request, on a node that requires access keys."""

    is_limited = True

    _free_keys: frozenset[tuple[str, str]] = frozenset()
    """(bucket, key) pairs that `load_file_owner` found to be absent or owned by this client."""

    _guards: Mapping[tuple[str, str], Guard] = {}
    """Write preconditions by (bucket, key), which stop the client from replacing another user's
    file."""

    def __init__(
        self, gate: AccessGate, client: Principal, request: Request, s3_action: str = ""
    ) -> None:
        """`s3_action` is the action of the S3 operation, or "" on the API port."""
        self._gate, self._client = gate, client
        # A reference cycle would keep the request body alive until garbage collection.
        self._owner = weakref.ref(request)
        self._s3_action, self.kind = s3_action, client.kind
        self.key_id = client.key_id or ""
        self._had_policy = self.has_policy
        self.is_provisional = request.body.is_arriving
        self._granted: list[tuple[str, str, str, ObjectPermissions | None, float]] = []
        """Permissions already granted, with their times, for `confirm` to recheck."""

    @property
    def secret(self) -> str:
        return self._client.secret

    @property
    def _request(self) -> Request:
        request = self._owner()
        assert request is not None, "rights are asked for while their request exists"
        return request

    @property
    def has_policy(self) -> bool:
        return policy_of(self._gate.table, self.key_id) is not None

    @property
    def ignores_acl_headers(self) -> bool:
        return is_imported(self._gate.table, self.key_id)

    def author(self) -> str:
        known = self._gate.table.keys.get(self.key_id)
        return encode_author(self.kind, self.key_id, "" if known is None else known.name)

    def require(
        self, action: str, bucket: str, key: str = "", stored: ObjectPermissions | None = None
    ) -> None:
        now = self._gate.credentials.wall_clock()
        self._require(action, bucket, key, stored, now)
        if self._request.body.is_arriving or not self._gate.buckets.get(bucket).exists:
            self.is_provisional = True
            self._granted.append((action, bucket, key, stored, now))

    async def load_and_require(self, action: str, bucket: str, key: str = "") -> None:
        with suppress(NoSuchBucket):
            await self._gate.coordinator.find_bucket(bucket)
        if ACTIONS[self._name(action)].replaces:
            await self.load_file_owner(bucket, key)
        self.require(action, bucket, key)

    def require_stored(self, bucket: str, key: str, version: Version) -> None:
        if version.notes:
            self.require("GetObject", bucket, key, object_permissions(version))

    def require_old(self, bucket: str, key: str, version: Version | None) -> None:
        stored = None if version is None else object_permissions(version)
        self.require("GetObjectVersion", bucket, key, stored)

    def guard_of(self, bucket: str, key: str) -> Guard | None:
        return self._guards.get((bucket, key))

    def confirm(self) -> None:
        self._gate.credentials.require_kept(self._client, self._request)
        for granted in self._granted:
            self._require(*granted)

    def _require(
        self, action: str, bucket: str, key: str, stored: ObjectPermissions | None, now: float
    ) -> None:
        asked = ACTIONS["PutBucketPolicy" if action == "ManageGrants" else self._name(action)]
        if asked.need == "configure" and self._client is ADMIN:
            return
        allowed = self._is_allowed(action, bucket, key, stored, now)
        if not allowed and asked.replaces and self.is_guest_writer(bucket, key):
            guard = Guard(partial(_is_own, self._client.key_id), partial(_taken, self.key_id))
            if (bucket, key) not in self._free_keys:
                raise guard.error()
            allowed = self._is_allowed(action, bucket, key, stored, now, is_key_free=True)
            self._guards = {**self._guards, (bucket, key): guard}
        _require(allowed, self._client, _WORDS[asked.need])

    def is_guest_writer(self, bucket: str, key: str) -> bool:
        known = self._gate.buckets.get(bucket)
        return is_guest_writer(self._gate.table, known, self._client.key_id, key)

    async def load_file_owner(self, bucket: str, key: str) -> None:
        if not self.is_guest_writer(bucket, key):
            return
        clock, body = self._gate.credentials.wall_clock, self._request.body
        due = clock() + OWNER_RECHECK_S

        async def recheck_owner() -> None:
            if clock() >= due:
                await self.load_file_owner(bucket, key)
                self.confirm()

        if isinstance(body, StreamingBody):
            body.after_wait = recheck_owner
        versions = await self._gate.find_file(bucket, key)
        if all(_is_own(self._client.key_id, version) for version in versions):
            self._free_keys |= {(bucket, key)}
        else:
            self._free_keys -= {(bucket, key)}

    def is_allowed(
        self, action: str, bucket: str, key: str = "", stored: ObjectPermissions | None = None
    ) -> bool:
        return self._is_allowed(action, bucket, key, stored, self._gate.credentials.wall_clock())

    def _is_allowed(
        self,
        action: str,
        bucket: str,
        key: str,
        stored: ObjectPermissions | None,
        now: float,
        is_key_free: bool = False,
    ) -> bool:
        """Authorize an action. `now` is the Unix time used in policy conditions."""
        if self._had_policy and self.key_id not in self._gate.table.keys:
            return False  # A revocation during the request must not lift the key's Deny.
        if action == "DeleteBucket" and not self._s3_action:
            action = FORCE_DELETE
        access = self._describe(action, self._gate.buckets.get(bucket), key, stored, now)
        if is_key_free:
            access = replace(access, is_key_free=True)
        return decide(self._gate.table, access).is_allowed

    def _describe(
        self,
        action: str,
        bucket: Bucket,
        key: str = "",
        stored: ObjectPermissions | None = None,
        now: float | None = None,
    ) -> Access:
        """Build the input to `decide` for an action of this request."""
        now = self._gate.credentials.wall_clock() if now is None else now
        tags, owner = {} if stored is None else stored.tags, bucket.properties.owner
        # Revealing that a file is missing is equivalent to listing with its name as the prefix.
        has_prefix = action in ("ListBucket", "ListBucketVersions")
        if action == "list" and key and self.has_policy:
            has_prefix = True  # A zip names its folders in the body, not in the query.
        prefix = key if has_prefix else None
        return Access(
            bucket=bucket,
            key_id=self._client.key_id,
            action=self._name(action),
            key=key,
            values=ConditionValues(self._request, self._client, now, tags, owner, prefix),
            operation=self._s3_action,
            stored=None if stored is None else stored.acl,
            is_own_upload=stored is not None and stored.is_own_upload,
        )

    def _can(self, action: str, bucket: Bucket) -> bool:
        return decide(self._gate.table, self._describe(action, bucket)).is_allowed

    def require_usable_key(self) -> None:
        if self.has_policy:
            what = "do anything, because its policy denies all actions"
            _require(self._can("Connect", Bucket("")), self._client, what)

    def require_listing(self) -> None:
        if self._client is not ADMIN:
            access = self._describe("ListAllMyBuckets", Bucket(""))
            found = decide_listing(self._gate.table, access, self._gate.buckets.live.values())
            _require(found.is_allowed, self._client, "list buckets")

    def require_all(self, action: str, bucket: str, prefix: str) -> None:
        self.require(action, bucket, prefix)
        if self.has_policy:
            access = self._describe(action, self._gate.buckets.get(bucket), prefix)
            found = decide(self._gate.table, replace(access, scope="all"))
            _require(found.is_allowed, self._client, f"use s3:{action} on all of these files")

    def _name(self, action: str) -> str:
        """Translate a REST action to the S3 action used in policies."""
        if not action:
            return self._s3_action
        if action not in _S3_NAMES:
            return action
        if self._s3_action and ACTIONS[self._s3_action].need == action:
            return self._s3_action
        return _S3_NAMES[action]

    def require_create_bucket(self, bucket: str) -> None:
        if self._client is ADMIN:
            return
        known = self._gate.buckets.get(bucket)
        if known.exists and not (self._s3_action and self.key_id):
            self.require("configure", bucket)
        else:
            action = "FindNameTaken" if known.exists else "CreateBucket"
            _require(self._can(action, known), self._client, "create buckets")

    def owner_of_new_bucket(self) -> str:
        is_owner = not self.has_policy or owns_new_buckets(self._gate.table, self.key_id)
        return self.key_id if is_owner else ""

    def owner_of_upload(self, bucket: str, key: str) -> str | None:
        upload = self._describe("PutObject", self._gate.buckets.get(bucket), key)
        return owner_of_upload(self._gate.table, upload)

    def signed_by(
        self, key_id: str, make_signature: Callable[[str], bytes], given: bytes
    ) -> LimitedAccess:
        client = self._gate.credentials.check(key_id, make_signature, given)
        signed = LimitedAccess(self._gate, client, self._request, self._s3_action)
        signed.require_usable_key()
        return signed

    def frame_signer(self) -> FrameSigner | None:
        return self._gate.credentials.frame_signer(self._client)

    def sees(self, bucket: Bucket) -> bool:
        return self._client is ADMIN or self._can("SeeBucket", bucket)

    def can_store(self) -> bool:
        buckets = self._gate.buckets.live.values()
        return bool(self.key_id) and any(self._can("StoreSomething", each) for each in buckets)


def _is_own(key_id: str | None, version: Version) -> bool:
    rights = object_permissions(version)
    acl = None if rights is None else rights.acl
    return acl is not None and acl.owner == key_id


def _taken(key_id: str) -> AccessDenied:
    return AccessDenied(
        "access_denied" if key_id else "no_credentials",
        "This file belongs to another user. The bucket's ACL only lets you create files and "
        "change your own. Choose another name.",
    )


def _require(allowed: bool, client: Principal, what: str, credential: str = AN_ACCESS_KEY) -> None:
    """Raise `AccessDenied` unless allowed, naming the operation and the required credential."""
    if allowed:
        return
    if client is NOBODY:
        raise AccessDenied("no_credentials", f"You need {credential} to {what}.")
    name = f"The access key {client.key_id!r}" if client.key_id else f"The {client.kind} token"
    more = "" if credential is AN_ACCESS_KEY else f" That needs {credential}."
    raise AccessDenied("access_denied", f"{name} may not {what}.{more}")


def _prefix(request: Request) -> str:
    found = find_values(request.head.query, b"prefix")
    return found[0].decode("utf-8", "replace") if len(found) == 1 else ""
