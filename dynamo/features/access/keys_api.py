"""REST routes for access keys, grants and the admin token."""

from collections import defaultdict
from collections.abc import Callable, Iterable

import attrs
import msgspec
from msgspec import UNSET

from dynamo.api import keys as api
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
from dynamo.features.access.permissions import access_of, permanent_key_to
from dynamo.features.access.policy_problems import PolicyProblemSource
from dynamo.features.access.rules.bucket_policy import POLICY_BYTES_MAX
from dynamo.features.access.rules.entries import (
    ALL_BUCKETS,
    PREFIX_BYTES_MAX,
    KeyPolicy,
    Right,
    key_entry_name,
)
from dynamo.features.access.rules.grant_review import is_raw_prefix, list_grant_warnings
from dynamo.features.access.rules.identity_policy import list_policy_warnings
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.token_delivery import deliver_token
from dynamo.features.key_usage.survey import survey_key_use
from dynamo.http.errors import HttpResponse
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
from dynamo.rest.json_body import BODY_BYTES_MAX, json_up_to
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_idempotent_attempt
from dynamo.rest.serving import NO_STORE, Reply, serve
from dynamo.rest.write_headers import reject_unsupported_headers
from dynamo.text.timestamps import read_deadline, timestamp

_NEW_KEY_BYTES_MAX = BODY_BYTES_MAX + 2 * POLICY_BYTES_MAX
"""Escaping may double the size of the policy."""

KEY_ID: ParameterTypes = {"key_id": documented(str, "The id of an access key.")}


@attrs.define(eq=False, repr=False)
class KeysApi:
    """Key management routes. `wall_clock()` returns Unix time."""

    _keys: AccessKeyManager
    _coordinator: Coordinator
    _wall_clock: Callable[[], float]
    _problems: PolicyProblemSource

    app = ApiRoutes()

    @serve(app, api.create_key, json_up_to(_NEW_KEY_BYTES_MAX))
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        responses={204: ResponseSpec(None, "The dry run found no obstacle.")},
        errors=(KeyExists, KeyRevoked, PolicyError, SettingsFull),
    )
    async def create_key(
        self, request: Request, body: api.NewKeyJson
    ) -> HttpResponse | Reply[api.MadeKeyJson]:
        if body.dry_run:
            request.audit_note = AuditNote(target=body.id or "", is_dry_run=True)
        if len((body.policy or "").encode()) > POLICY_BYTES_MAX:
            raise PolicyError(f"A policy has at most {POLICY_BYTES_MAX} bytes.")
        expires_ms = (
            None if body.expires is None else read_expiry_ms(body.expires, self._wall_clock())
        )
        new_key = await self._keys.for_request(request).make(
            body.name,
            expires_ms,
            create_buckets=body.create_buckets,
            observe=body.observe,
            email=body.email,
            key_id=body.id,
            secret=body.secret,
            author=access_of(request).as_key_author(),
            policy=None if body.policy is None else KeyPolicy((("", body.policy),)),
            reuses_id=body.reuse_id,
            is_dry_run=body.dry_run,
        )
        if body.dry_run:
            return HttpResponse(204, [])
        request.audit_note = AuditNote(target=new_key.id, is_change=True)
        return self._secret_response(new_key)

    @serve(app, api.rotate_key)
    @describe("Keys", needs="admin", balancing="once", path=KEY_ID, errors=(NoSuchKey,))
    async def rotate_key(
        self, request: Request, key_id: str, body: api.KeyRotationJson
    ) -> Reply[api.MadeKeyJson]:
        until_ms = int((self._wall_clock() + body.overlap) * 1000) if body.overlap else 0
        author = access_of(request).as_key_author()
        new_key = await self._keys.for_request(request).rotate(
            decode_path(key_id.encode()), body.secret, until_ms, author
        )
        return self._secret_response(new_key)

    @serve(app, api.set_key_expiry)
    @describe("Keys", needs="admin", balancing="once", path=KEY_ID, errors=(NoSuchKey,))
    async def set_key_expiry(self, request: Request, key_id: str, body: api.KeyExpiryJson) -> None:
        expiry = (body).expires
        expires_ms = None if expiry is None else read_expiry_ms(expiry, self._wall_clock())
        await self._keys.for_request(request).change(
            decode_path(key_id.encode()),
            lambda key: msgspec.structs.replace(key, expires_ms=expires_ms),
        )

    @serve(app, api.set_key_observe)
    @describe("Keys", needs="admin", balancing="once", path=KEY_ID, errors=(NoSuchKey,))
    async def set_key_observe(
        self, request: Request, key_id: str, body: api.KeyObserveJson
    ) -> None:
        observe = (body).observe
        await self._keys.for_request(request).change(
            decode_path(key_id.encode()), lambda key: msgspec.structs.replace(key, observe=observe)
        )

    def _secret_response(self, new_key: NewKey) -> Reply[api.MadeKeyJson]:
        if new_key.id not in self._keys.table.keys:
            raise NoSuchKey(new_key.id)  # Revoked concurrently.
        content = api.MadeKeyJson(
            **msgspec.structs.asdict(self.describe(new_key.id)), secret=new_key.secret
        )
        return Reply(content, NO_STORE)

    @serve(app, api.list_keys)
    @describe("Keys", needs="admin", balancing="repeat")
    async def list_keys(self, request: Request) -> api.KeysJson:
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
        return api.KeysJson(descriptions, survey.silent_nodes)

    @serve(app, api.revoke_key)
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        headers=IDEMPOTENCY_HEADER,
        errors=(NoSuchKey, ResultReplaced),
    )
    async def revoke_key(self, request: Request, key_id: str) -> api.RevokedKeyJson:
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
        return api.RevokedKeyJson(
            name, revocation.known_to, revocation.unknown_to, account_ids or UNSET
        )

    @serve(app, api.replace_token, first=permanent_key_to("replace it"))
    @describe("Keys", needs="admin", balancing="once", errors=(FormerToken,))
    async def replace_token(self, request: Request, body: api.NewTokenJson) -> None:
        await self._keys.set_admin_token(body.token)
        await deliver_token(self._coordinator.view, self._coordinator.bodies.clock, body.token)

    @serve(app, api.list_rights)
    @describe("Keys", needs="own bucket", balancing="repeat")
    async def list_rights(self, request: Request, bucket: str) -> api.RightsJson:
        bucket_entry = await self._coordinator.find_bucket(decode_bucket(bucket))
        table = self._keys.table
        bucket_grants, global_grants = (
            [
                api.RightInBucketJson(grant.key_id, grant.right, grant.prefix or None)
                for grant in table.rights(bucket_id)
            ]
            for bucket_id in (bucket_entry.bucket_id, ALL_BUCKETS)
        )
        return api.RightsJson(table.owner_of(bucket_entry) or None, bucket_grants, global_grants)

    @serve(app, api.give_right)
    @describe(
        "Keys",
        needs="own bucket",
        balancing="repeat",
        path=KEY_ID,
        headers=IDEMPOTENCY_HEADER,
        errors=(NoSuchKey, RawPrefix, ResultReplaced, SettingsFull),
    )
    async def give_right(
        self, request: Request, bucket: str, key_id: str, body: api.NewRightJson
    ) -> api.GivenRightJson:
        bucket_entry = await self._coordinator.find_bucket(decode_bucket(bucket))
        return await self._add_grant(
            request, bucket_entry.bucket_id, bucket_entry.name, key_id, body
        )

    @serve(app, api.give_right_in_all)
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        headers=IDEMPOTENCY_HEADER,
        errors=(NoSuchKey, RawPrefix, ResultReplaced),
    )
    async def give_right_in_all(
        self, request: Request, key_id: str, body: api.NewRightJson
    ) -> api.GivenRightJson:
        return await self._add_grant(request, ALL_BUCKETS, "*", key_id, body)

    async def _add_grant(
        self, request: Request, bucket_id: bytes, bucket: str, key_id: str, params: api.NewRightJson
    ) -> api.GivenRightJson:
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
        return api.GivenRightJson(
            grantee_id, params.right, prefix or None, request.warnings or UNSET
        )

    @serve(app, api.take_rights)
    @describe(
        "Keys",
        needs="own bucket",
        balancing="repeat",
        path=KEY_ID,
        headers=IDEMPOTENCY_HEADER,
        errors=(NoSuchKey, ResultReplaced),
    )
    async def take_rights(
        self, request: Request, bucket: str, key_id: str, query: api.GrantFilter
    ) -> None:
        if request.access.key_id:
            access_of(request).require_permanent_key("change who has access")
        bucket_entry = await self._coordinator.find_bucket(decode_bucket(bucket))
        await self._remove_grants(request, bucket_entry.bucket_id, key_id, query)

    @serve(app, api.take_rights_in_all)
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        headers=IDEMPOTENCY_HEADER,
        errors=(ResultReplaced,),
    )
    async def take_rights_in_all(
        self, request: Request, key_id: str, query: api.GrantFilter
    ) -> None:
        await self._remove_grants(request, ALL_BUCKETS, key_id, query)

    async def _remove_grants(
        self, request: Request, bucket_id: bytes, key_id: str, filters: api.GrantFilter
    ) -> None:
        attempt = read_idempotent_attempt(request)
        reject_unsupported_headers(request.head.fields)
        keys = self._keys.for_request(request)
        for right in keys.table.rights(bucket_id, decode_path(key_id.encode())):
            selected_grant = filters.get("right", right.right), filters.get("prefix", right.prefix)
            if selected_grant == (right.right, right.prefix):
                await keys.disallow(right, attempt=attempt, client_left=request.check_client_left)

    def describe(self, key_id: str, candidates: Iterable[Bucket] | None = None) -> api.KeyJson:
        """Describe a key. `candidates` are the buckets that it may own, by default all."""
        key = self._keys.table.keys[key_id]
        buckets = self._keys.buckets.table.live
        rights = [
            api.RightOfKeyJson(bucket.name, "owner", None)
            for bucket in (buckets.values() if candidates is None else candidates)
            if self._keys.table.owner_of(bucket) == key_id
        ]
        rights += [
            api.RightOfKeyJson(buckets[grant.bucket_id].name, grant.right, grant.prefix or None)
            for grant in self._keys.table.rights(key_id=key_id)
            if grant.bucket_id in buckets
        ]
        return api.KeyJson(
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
                api.RightInAllJson(grant.right, grant.prefix or None)
                for grant in self._keys.table.rights(ALL_BUCKETS, key_id)
            ],
        )

    def _describe_policy(self, key_id: str, policy: KeyPolicy) -> api.KeyPolicyJson:
        return api.KeyPolicyJson(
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
