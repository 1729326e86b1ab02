"""REST routes for access keys, grants and the admin token."""

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Annotated

import attrs
import msgspec
from msgspec import UNSET, UnsetType

from dynamo.config.validation import TOKEN_CHARS_MIN
from dynamo.errors import BadRequest, ResultReplaced, SettingsFull
from dynamo.features.access.keys import (
    AccessKeyManager,
    FormerToken,
    KeyExists,
    KeyRevoked,
    NewKey,
    NoSuchKey,
    RawPrefix,
)
from dynamo.features.access.permissions import access_of
from dynamo.features.access.policy_problems import PolicyProblemSource
from dynamo.features.access.rules.bucket_policy import POLICY_BYTES_MAX
from dynamo.features.access.rules.entries import (
    ALL_BUCKETS,
    PREFIX_BYTES_MAX,
    RIGHTS,
    KeyAuthor,
    KeyPolicy,
    Right,
    RightName,
    ServiceAccount,
    key_entry_name,
)
from dynamo.features.access.rules.grant_review import is_raw_prefix, list_grant_warnings
from dynamo.features.access.rules.identity_policy import list_policy_warnings
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.token_delivery import deliver_token
from dynamo.features.key_usage.survey import LastUseJson, survey_key_use
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import (
    ParameterTypes,
    ResponseSpec,
    describe,
    documented,
)
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.names import (
    decode_bucket,
    decode_path,
)
from dynamo.ops.cluster.survey import SilentNode
from dynamo.rest.json_body import BODY_BYTES_MAX, read_json
from dynamo.rest.parameters import (
    IDEMPOTENCY_HEADER,
    NO_PARAMETERS,
    Timestamp,
    read_idempotent_attempt,
    read_query,
)
from dynamo.rest.write_headers import reject_unsupported_headers
from dynamo.text.setting_changes import ChangeWarning
from dynamo.text.timestamps import read_deadline, timestamp
from dynamo.text.values import SECONDS

OVERLAP_S_MAX = 366 * 86400

_NEW_KEY_BYTES_MAX = BODY_BYTES_MAX + 2 * POLICY_BYTES_MAX
"""Escaping may double the size of the policy."""

KEY_ID: ParameterTypes = {"key_id": documented(str, "The id of an access key.")}
_GRANT_FILTERS: ParameterTypes = {
    "right": documented(RightName, "Remove only this permission."),
    "prefix": documented(str, "Remove only the grants for this prefix."),
}


class _NewKeyJson(msgspec.Struct, forbid_unknown_fields=True):
    name: Annotated[str, msgspec.Meta(max_length=255)] = ""
    """A display name."""

    expires: str | None = None
    """Expiry time, as an RFC 3339 timestamp or a duration from now, such as `90d`."""

    create_buckets: bool = False
    """True if the key may create buckets, which it then owns."""

    observe: bool = False
    """True if the key may see the state of the cluster, with names but no content or secret."""

    email: Annotated[str, msgspec.Meta(max_length=255)] = ""
    """Email address that identifies the key in S3 ACLs."""

    id: str | None = None
    """The key ID, random by default. An existing key with the same ID and secret is unchanged."""

    secret: str | None = None
    """The secret, random by default."""

    policy: str | None = None
    """The identity policy as JSON text. It applies from the moment the key exists."""

    reuse_id: bool = False
    """True to accept the ID of a revoked key. The new key then owns that key's buckets, and the
    policies and ACLs that name the ID apply to it."""

    dry_run: bool = False
    """True to make all checks, but no key."""


class _KeyRotationJson(msgspec.Struct, forbid_unknown_fields=True):
    secret: str | None = None
    """The new secret, by default a random one."""

    overlap: Annotated[int, msgspec.Meta(ge=0, le=OVERLAP_S_MAX), SECONDS] = 0
    """Seconds for which the old secret remains valid."""


class _KeyExpiryJson(msgspec.Struct, forbid_unknown_fields=True):
    expires: str | None
    """An RFC 3339 timestamp, a duration from now such as `90d`, or null for no expiry."""


class _KeyObserveJson(msgspec.Struct, forbid_unknown_fields=True):
    observe: bool
    """True to give the permission, false to take it away."""


class _NewTokenJson(msgspec.Struct, forbid_unknown_fields=True):
    token: Annotated[
        str, msgspec.Meta(min_length=TOKEN_CHARS_MIN, max_length=255, pattern="^[!-~]+$")
    ]
    """A long random string. The client generates it, so a lost response cannot lose the token."""


class _NewRightJson(msgspec.Struct, forbid_unknown_fields=True):
    right: RightName
    prefix: str | None = None
    """Restricts the grant to the files in this folder. It ends with a slash."""

    raw_prefix: bool = False
    """True to accept a new prefix without a final slash: `a1` then also covers `a17/`."""


class _RightOfKeyJson(msgspec.Struct):
    bucket: str
    right: RightName
    prefix: str | None


class _RightInAllJson(msgspec.Struct):
    """A grant for all current and future buckets."""

    right: RightName
    prefix: str | None


class _KeyPolicyJson(msgspec.Struct):
    """The identity policy of an access key."""

    documents: dict[str, str]
    """JSON texts by name. A policy that was not imported has one, with an empty name."""

    session: str | None
    """An imported session policy, which must allow each request too."""

    minio_user: str | None
    """Set if the policy was imported, and is evaluated by MinIO's rules."""

    warnings: list[str]
    """Probable mistakes, such as a statement that never matches."""


class KeyJson(msgspec.Struct):
    """An access key with its permissions."""

    id: str
    name: str
    expires: Timestamp | None
    create_buckets: bool
    observe: bool
    email: str | None
    rights: list[_RightOfKeyJson]
    in_all_buckets: list[_RightInAllJson]
    policy: _KeyPolicyJson | None
    imported: bool
    disabled: bool
    """True if an import found the key disabled or deleted in MinIO."""

    service_account: ServiceAccount | None
    """Set if the key was a service account in MinIO."""

    created_by: KeyAuthor | None
    """Null if the key records no author."""

    rotated_by: KeyAuthor | None
    """The author of the latest rotation."""

    last_use: LastUseJson | UnsetType = UNSET
    """Present in the list of keys."""


class _MadeKeyJson(KeyJson, kw_only=True):
    """An access key with its new secret."""

    secret: str
    """The secret. It is returned only in this response."""


class _KeysJson(msgspec.Struct):
    """All access keys, sorted by name."""

    keys: list[KeyJson]
    silent: list[SilentNode]
    """The nodes that cannot say which keys they have seen in use."""


class _RevokedKeyJson(msgspec.Struct):
    """The key was permanently revoked."""

    id: str
    known_to: tuple[str, ...]
    """The members that already reject the key."""

    unknown_to: tuple[str, ...]
    """Members that are down. They apply the revocation before they authenticate clients again."""

    service_accounts: list[str] | UnsetType = UNSET
    """If the key was a MinIO user, the IDs of its service accounts. They are not revoked."""


class _RightInBucketJson(msgspec.Struct):
    """A permission granted to an access key in a bucket."""

    key: str
    right: RightName
    prefix: str | None


class _GivenRightJson(_RightInBucketJson):
    """The permission was granted."""

    warnings: list[ChangeWarning] | UnsetType = UNSET


class _RightsJson(msgspec.Struct):
    """The access keys that may use a bucket."""

    owner: str | None
    rights: list[_RightInBucketJson]

    in_all_buckets: list[_RightInBucketJson]
    """Grants that apply to all buckets. Only the admin can change them."""


@attrs.define(eq=False, repr=False)
class KeysApi:
    """Key management routes. `wall_clock()` returns Unix time."""

    _keys: AccessKeyManager
    _coordinator: Coordinator
    _wall_clock: Callable[[], float]
    _problems: PolicyProblemSource

    app = ApiRoutes()

    @app.route("/v1/keys", methods=["POST"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        body=_NewKeyJson,
        responses={201: _MadeKeyJson, 204: ResponseSpec(None, "The dry run found no obstacle.")},
        errors=(KeyExists, KeyRevoked, PolicyError, SettingsFull),
    )
    async def create_key(self, request: Request) -> HttpResponse:
        """Create an access key."""
        params = await read_json(request, _NewKeyJson, _NEW_KEY_BYTES_MAX)
        if params.dry_run:
            request.audit_note = AuditNote(target=params.id or "", is_dry_run=True)
        if len((params.policy or "").encode()) > POLICY_BYTES_MAX:
            raise PolicyError(f"A policy has at most {POLICY_BYTES_MAX} bytes.")
        expires_ms = (
            None if params.expires is None else read_expiry_ms(params.expires, self._wall_clock())
        )
        new_key = await self._keys.for_request(request).make(
            params.name,
            expires_ms,
            create_buckets=params.create_buckets,
            observe=params.observe,
            email=params.email,
            key_id=params.id,
            secret=params.secret,
            author=access_of(request).as_key_author(),
            policy=None if params.policy is None else KeyPolicy((("", params.policy),)),
            reuses_id=params.reuse_id,
            is_dry_run=params.dry_run,
        )
        if params.dry_run:
            return HttpResponse(204, [])
        request.audit_note = AuditNote(target=new_key.id, is_change=True)
        return self._secret_response(new_key, 201)

    @app.route("/v1/keys/<key_id>/rotate", methods=["POST"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=_KeyRotationJson,
        responses={200: _MadeKeyJson},
        errors=(NoSuchKey,),
    )
    async def rotate_key(self, request: Request, key_id: str) -> HttpResponse:
        """Replace the secret of an access key, keeping its ID, permissions and buckets."""
        params = await read_json(request, _KeyRotationJson)
        until_ms = int((self._wall_clock() + params.overlap) * 1000) if params.overlap else 0
        author = access_of(request).as_key_author()
        new_key = await self._keys.for_request(request).rotate(
            decode_path(key_id.encode()), params.secret, until_ms, author
        )
        return self._secret_response(new_key, 200)

    @app.route("/v1/keys/<key_id>/expiry", methods=["PUT"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=_KeyExpiryJson,
        responses={204: ResponseSpec(None, "All nodes that are up apply the new expiry.")},
        errors=(NoSuchKey,),
    )
    async def set_key_expiry(self, request: Request, key_id: str) -> HttpResponse:
        """Change when an access key expires. An expired key can become valid again."""
        expiry = (await read_json(request, _KeyExpiryJson)).expires
        expires_ms = None if expiry is None else read_expiry_ms(expiry, self._wall_clock())
        await self._keys.for_request(request).change(
            decode_path(key_id.encode()),
            lambda key: msgspec.structs.replace(key, expires_ms=expires_ms),
        )
        return HttpResponse(204, [])

    @app.route("/v1/keys/<key_id>/observe", methods=["PUT"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=_KeyObserveJson,
        responses={204: ResponseSpec(None, "All nodes that are up apply the change.")},
        errors=(NoSuchKey,),
    )
    async def set_key_observe(self, request: Request, key_id: str) -> HttpResponse:
        """Change whether an access key may observe the cluster."""
        observe = (await read_json(request, _KeyObserveJson)).observe
        await self._keys.for_request(request).change(
            decode_path(key_id.encode()), lambda key: msgspec.structs.replace(key, observe=observe)
        )
        return HttpResponse(204, [])

    def _secret_response(self, new_key: NewKey, status: int) -> HttpResponse:
        if new_key.id not in self._keys.table.keys:
            raise NoSuchKey(new_key.id)  # Revoked concurrently.
        content = _MadeKeyJson(
            **msgspec.structs.asdict(self.describe(new_key.id)), secret=new_key.secret
        )
        return json_response(content, status, [(b"Cache-Control", b"no-store")])

    @app.route("/v1/keys", methods=["GET"])
    @describe("Keys", needs="admin", balancing="repeat", responses={200: _KeysJson})
    async def list_keys(self, request: Request) -> HttpResponse:
        """List the access keys, without their secrets."""
        read_query(request, NO_PARAMETERS)
        survey = await survey_key_use(self._coordinator)
        keys = self._keys.table.keys
        key_ids = sorted(keys, key=lambda key_id: (keys[key_id].name, key_id))
        owned_buckets = defaultdict(list)
        for bucket in self._keys.buckets.table.live.values():
            owned_buckets[self._keys.table.owner_of(bucket)].append(bucket)
        descriptions = [self.describe(key_id, owned_buckets[key_id]) for key_id in key_ids]
        for key in descriptions:
            entry = self._keys.buckets.table.get(key_entry_name(key.id))
            key.last_use = survey.describe(key.id, entry, is_imported=key.imported)
        return json_response(_KeysJson(descriptions, survey.silent_nodes))

    @app.route("/v1/keys/<key_id>", methods=["DELETE"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        headers=IDEMPOTENCY_HEADER,
        responses={200: _RevokedKeyJson},
        errors=(NoSuchKey, ResultReplaced),
    )
    async def revoke_key(self, request: Request, key_id: str) -> HttpResponse:
        """Revoke an access key."""
        read_query(request, NO_PARAMETERS)
        reject_unsupported_headers(request.head.fields)
        name = decode_path(key_id.encode())
        revocation = await self._keys.for_request(request).revoke(
            name, attempt=read_idempotent_attempt(request), client_left=request.check_client_left
        )
        account_ids = sorted(
            other_id
            for other_id, key in self._keys.table.keys.items()
            if (account := key.find_service_account(other_id)) and account.user == name
        )
        return json_response(
            _RevokedKeyJson(name, revocation.known_to, revocation.unknown_to, account_ids or UNSET)
        )

    @app.route("/v1/token", methods=["PUT"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        body=_NewTokenJson,
        responses={
            204: ResponseSpec(None, "All nodes that respond accept the new token, and not the old.")
        },
        errors=(FormerToken,),
    )
    async def replace_token(self, request: Request) -> HttpResponse:
        """Replace the admin token. A token set in a node's configuration stays valid there."""
        access_of(request).require_permanent_key("replace it")
        params = await read_json(request, _NewTokenJson)
        await self._keys.set_admin_token(params.token)
        await deliver_token(self._coordinator.view, self._coordinator.bodies.clock, params.token)
        return HttpResponse(204, [])

    @app.route("/v1/buckets/<bucket>/keys", methods=["GET"])
    @describe("Keys", needs="own bucket", balancing="repeat", responses={200: _RightsJson})
    async def list_rights(self, request: Request, bucket: str) -> HttpResponse:
        """List the grants in a bucket."""
        read_query(request, NO_PARAMETERS)
        bucket_entry = await self._coordinator.find_bucket(decode_bucket(bucket))
        table = self._keys.table
        bucket_grants, global_grants = (
            [
                _RightInBucketJson(grant.key_id, grant.right, grant.prefix or None)
                for grant in table.rights(bucket_id)
            ]
            for bucket_id in (bucket_entry.bucket_id, ALL_BUCKETS)
        )
        return json_response(
            _RightsJson(table.owner_of(bucket_entry) or None, bucket_grants, global_grants)
        )

    @app.route("/v1/buckets/<bucket>/keys/<key_id>", methods=["PUT"])
    @describe(
        "Keys",
        needs="own bucket",
        balancing="repeat",
        path=KEY_ID,
        headers=IDEMPOTENCY_HEADER,
        body=_NewRightJson,
        responses={200: _GivenRightJson},
        errors=(NoSuchKey, RawPrefix, ResultReplaced, SettingsFull),
    )
    async def give_right(self, request: Request, bucket: str, key_id: str) -> HttpResponse:
        """Grant an access key a permission in a bucket."""
        bucket_entry = await self._coordinator.find_bucket(decode_bucket(bucket))
        return await self._add_grant(request, bucket_entry.bucket_id, bucket_entry.name, key_id)

    @app.route("/v1/keys/<key_id>/rights", methods=["PUT"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        headers=IDEMPOTENCY_HEADER,
        body=_NewRightJson,
        responses={200: _GivenRightJson},
        errors=(NoSuchKey, RawPrefix, ResultReplaced),
    )
    async def give_right_in_all(self, request: Request, key_id: str) -> HttpResponse:
        """Grant an access key a permission in all current and future buckets."""
        return await self._add_grant(request, ALL_BUCKETS, "*", key_id)

    async def _add_grant(
        self, request: Request, bucket_id: bytes, bucket: str, key_id: str
    ) -> HttpResponse:
        params = await read_json(request, _NewRightJson)
        prefix = params.prefix or ""
        if len(prefix.encode()) > PREFIX_BYTES_MAX or "\0" in prefix:
            raise _bad_parameter(
                f"A prefix has at most {PREFIX_BYTES_MAX} bytes and no NUL character."
            )
        if params.right == "owner" and prefix:
            raise _bad_parameter(
                "The owner permission covers the whole bucket, so it takes no prefix."
            )
        grantee_id = decode_path(key_id.encode())
        target = f"{params.right} in {bucket}/{prefix} for {grantee_id}"
        request.audit_note = AuditNote(target=target, is_change=True)
        grant = Right(bucket_id, grantee_id, params.right, prefix)
        if is_raw_prefix(prefix) and not (params.raw_prefix or await self._keys.has_grant(grant)):
            raise RawPrefix(bucket, prefix)
        await self._keys.for_request(request).allow(
            grant,
            attempt=read_idempotent_attempt(request),
            client_left=request.check_client_left,
        )
        request.warnings = list_grant_warnings(bucket, prefix)
        return json_response(
            _GivenRightJson(grantee_id, params.right, prefix or None, request.warnings or UNSET)
        )

    @app.route("/v1/buckets/<bucket>/keys/<key_id>", methods=["DELETE"])
    @describe(
        "Keys",
        needs="own bucket",
        balancing="repeat",
        path=KEY_ID,
        query=_GRANT_FILTERS,
        headers=IDEMPOTENCY_HEADER,
        responses={204: ResponseSpec(None, "The grants were removed.")},
        errors=(NoSuchKey, ResultReplaced),
    )
    async def take_rights(self, request: Request, bucket: str, key_id: str) -> HttpResponse:
        """Remove an access key's grants in a bucket."""
        if request.access.key_id:
            access_of(request).require_permanent_key("change who has access")
        bucket_entry = await self._coordinator.find_bucket(decode_bucket(bucket))
        return await self._remove_grants(request, bucket_entry.bucket_id, key_id)

    @app.route("/v1/keys/<key_id>/rights", methods=["DELETE"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        query=_GRANT_FILTERS,
        headers=IDEMPOTENCY_HEADER,
        responses={204: ResponseSpec(None, "The grants were removed.")},
        errors=(ResultReplaced,),
    )
    async def take_rights_in_all(self, request: Request, key_id: str) -> HttpResponse:
        """Remove an access key's grants that apply to all buckets."""
        return await self._remove_grants(request, ALL_BUCKETS, key_id)

    async def _remove_grants(self, request: Request, bucket_id: bytes, key_id: str) -> HttpResponse:
        filters = read_query(request, _GRANT_FILTERS)
        attempt = read_idempotent_attempt(request)
        reject_unsupported_headers(request.head.fields)
        if filters.get("right", "read") not in RIGHTS:
            raise _bad_parameter(f"right must be one of {', '.join(RIGHTS)}.")
        keys = self._keys.for_request(request)
        for right in keys.table.rights(bucket_id, decode_path(key_id.encode())):
            selected_grant = filters.get("right", right.right), filters.get("prefix", right.prefix)
            if selected_grant == (right.right, right.prefix):
                await keys.disallow(right, attempt=attempt, client_left=request.check_client_left)
        return HttpResponse(204, [])

    def describe(self, key_id: str, candidates: Iterable[Bucket] | None = None) -> KeyJson:
        """Describe a key. `candidates` are the buckets that it may own, by default all."""
        key = self._keys.table.keys[key_id]
        buckets = self._keys.buckets.table.live
        rights = [
            _RightOfKeyJson(bucket.name, "owner", None)
            for bucket in (buckets.values() if candidates is None else candidates)
            if self._keys.table.owner_of(bucket) == key_id
        ]
        rights += [
            _RightOfKeyJson(buckets[grant.bucket_id].name, grant.right, grant.prefix or None)
            for grant in self._keys.table.rights(key_id=key_id)
            if grant.bucket_id in buckets
        ]
        return KeyJson(
            id=key_id,
            name=key.name,
            expires=None if key.expires_ms is None else timestamp(key.expires_ms),
            create_buckets=key.create_buckets,
            observe=key.observe,
            email=key.email or None,
            rights=rights,
            policy=None if key.policy is None else self._describe_policy(key_id, key.policy),
            imported=bool(key.imported_secret),
            disabled=key.is_disabled,
            service_account=key.find_service_account(key_id),
            created_by=key.created_by,
            rotated_by=key.rotated_by,
            in_all_buckets=[
                _RightInAllJson(grant.right, grant.prefix or None)
                for grant in self._keys.table.rights(ALL_BUCKETS, key_id)
            ],
        )

    def _describe_policy(self, key_id: str, policy: KeyPolicy) -> _KeyPolicyJson:
        return _KeyPolicyJson(
            dict(policy.documents),
            policy.session or None,
            policy.minio_user or None,
            list_policy_warnings(policy) + self._problems.review_claims(key_id, policy),
        )


def read_expiry_ms(text: str, now: float) -> int:
    """Return the expiry time of a key in milliseconds since the epoch."""
    try:
        return read_deadline(text, now, is_local=False)
    except ValueError as error:
        raise _bad_parameter(f"expires: {text[:60]!r} {error}.") from None


def _bad_parameter(detail: str) -> BadRequest:
    return BadRequest("bad_parameter", detail)
