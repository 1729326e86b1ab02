"""The admin API for setting, checking and importing identity policies."""

from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress

import attrs

from dynamo.api import key_policies as api
from dynamo.errors import AccessDenied, BadRequest, NoSuchBucket, NoSuchFile
from dynamo.features.access.gate import AccessGate
from dynamo.features.access.imported_keys import disable_key, import_key, set_inherited_policy
from dynamo.features.access.keys import AccessKeyManager, KeyExists, KeyRevoked, NewKey, NoSuchKey
from dynamo.features.access.keys_api import KEY_ID, read_expiry_ms
from dynamo.features.access.permissions import access_of, object_permissions
from dynamo.features.access.rules.bucket_policy import POLICY_BYTES_MAX
from dynamo.features.access.rules.condition_values import find_values
from dynamo.features.access.rules.decision import Decision, decide, decide_list_buckets
from dynamo.features.access.rules.entries import KeyPolicy
from dynamo.features.access.rules.identity_policy import KEY_POLICY_BYTES_MAX
from dynamo.features.access.rules.operation import AccessOperation, ObjectPermissions
from dynamo.features.access.rules.policy_conditions import PolicyError, read_condition_key
from dynamo.features.access.rules.s3_actions import ACCOUNT_ACTIONS, ACTIONS, VERSION_ACTIONS
from dynamo.http.browser_guard import require_json
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import READ_ONLY, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.kernel.model.names import check_bucket, check_key, decode_path
from dynamo.rest.json_body import json_up_to
from dynamo.rest.serving import serve
from dynamo.rest.warning_header import add_warning_header
from dynamo.rest.write_headers import read_small_body, reject_unsupported_headers
from dynamo.text.decoding import BadText, decode_text

_ACTION_NAMES = {name.lower(): name for name in (*ACTIONS, *ACCOUNT_ACTIONS)} | {
    "read": "GetObject",
    "write": "PutObject",
    "delete": "DeleteObject",
    "list": "ListBucket",
}


@attrs.define(eq=False, repr=False)
class PoliciesApi:
    """The routes for identity policies. `wall_clock()` returns seconds since the epoch."""

    keys: AccessKeyManager
    gate: AccessGate | None
    """The authorization hook, or None on a node with `access: open`."""

    wall_clock: Callable[[], float]

    app = ApiRoutes()

    @serve(app, api.set_key_policy)
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=api.PolicyDocumentJson,
        errors=(NoSuchKey, PolicyError),
    )
    async def set_key_policy(self, request: Request, key_id: str) -> None:
        policy = KeyPolicy((("", await _read_policy(request)),))
        await self.keys.for_request(request).set_policy(decode_path(key_id.encode()), policy)
        add_warning_header(request)

    @serve(app, api.remove_key_policy)
    @describe("Keys", needs="admin", balancing="once", path=KEY_ID, errors=(NoSuchKey,))
    async def remove_key_policy(self, request: Request, key_id: str) -> None:
        reject_unsupported_headers(request.head.fields)
        await self.keys.for_request(request).set_policy(decode_path(key_id.encode()), None)
        add_warning_header(request)

    @serve(app, api.set_inherited_key_policy)
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=api.PolicyDocumentJson,
        errors=(NoSuchKey, PolicyError),
    )
    async def set_inherited_key_policy(self, request: Request, key_id: str) -> None:
        text = await _read_policy(request)
        await set_inherited_policy(
            self.keys.for_request(request), decode_path(key_id.encode()), text
        )
        add_warning_header(request)

    @serve(app, api.import_minio_key, json_up_to(2 * KEY_POLICY_BYTES_MAX))
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        errors=(KeyExists, KeyRevoked, PolicyError),
    )
    async def import_minio_key(
        self, request: Request, key_id: str, body: api.KeyImportJson
    ) -> api.ImportResult:
        expires_ms = (
            None if body.expires is None else read_expiry_ms(body.expires, self.wall_clock())
        )
        policy = KeyPolicy(tuple(sorted(body.policies.items())), body.session_policy, body.user)
        new_key = NewKey(decode_path(key_id.encode()), body.secret)
        author = access_of(request).as_key_author()
        keys = self.keys.for_request(request)
        return await import_key(keys, new_key, expires_ms, policy, author, body.account_name)

    @serve(app, api.disable_minio_key)
    @describe("Keys", needs="admin", balancing="once", path=KEY_ID, errors=(KeyExists, NoSuchKey))
    async def disable_minio_key(
        self, request: Request, key_id: str, body: api.KeyDisablingJson
    ) -> None:
        await disable_key(self.keys.for_request(request), decode_path(key_id.encode()), body.secret)

    @serve(app, api.check_access)
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        errors=(NoSuchKey, NoSuchBucket, PolicyError),
        unaudited=READ_ONLY,
    )
    async def check_access(
        self, request: Request, key_id: str, body: api.AccessCheckJson
    ) -> api.CheckResultJson:
        access_key_id = decode_path(key_id.encode())
        request.audit_note = AuditNote(target=access_key_id)
        action = _read_action(body)
        missing_keys = set[str]()
        if access_key_id not in self.keys.table.keys:
            raise NoSuchKey(access_key_id)
        decision = await self._decide(access_key_id, action, body, missing_keys)
        return api.CheckResultJson(decision.is_allowed, decision.reason, sorted(missing_keys))

    async def _decide(
        self, key_id: str, action: str, params: api.AccessCheckJson, missing_keys: set[str]
    ) -> Decision:
        """Authorize a hypothetical request. Add unresolved condition keys to `missing_keys`."""
        if self.gate is None:
            return Decision(True, "`access: open`, with which this node checks no permissions")
        now = self.wall_clock()
        try:
            self.keys.secrets_of(key_id, now)
        except AccessDenied as error:
            state = "has expired" if error.code == "key_expired" else "is disabled"
            return Decision(False, f"the state of the key, which {state}")
        # Afterwards, this mapping also has the keys that the policies have tested.
        assumed_values: dict[str, str | None] = defaultdict(lambda: None)
        assumed_values.update(
            (read_condition_key(name), value) for name, value in params.context.items()
        )
        if version_id := assumed_values.get("s3:versionid"):
            action = VERSION_ACTIONS.get(action, action)
        bucket = Bucket(params.bucket)
        permissions: list[ObjectPermissions | None] = []
        if action in ACTIONS:
            bucket = await self.gate.coordinator.find_bucket(params.bucket)
            if ACTIONS[action].kind != "bucket" and (not version_id or is_version_id(version_id)):
                with suppress(NoSuchFile):
                    versions = await self.gate.state.find_file(bucket.name, params.key, version_id)
                    permissions += map(object_permissions, versions)
        operation = AccessOperation(
            key_id=key_id,
            action=action,
            s3_action=action,
            bucket=bucket,
            key=params.key,
            now=now,
            stored=permissions[0] if permissions else None,
            is_key_free=all(
                sibling and sibling.acl and sibling.acl.owner == key_id for sibling in permissions
            ),
            assumed=assumed_values,
        )
        if action == "ListAllMyBuckets":
            decision = decide_list_buckets(
                self.keys.table, operation, self.gate.buckets.live.values()
            )
        else:
            decision = decide(self.keys.table, operation)
        missing_keys.update(name for name in assumed_values if not find_values(operation, name))
        return decision


def _read_action(params: api.AccessCheckJson) -> str:
    """Parse the action to check. Raise `BadRequest` if it does not apply to the path."""
    action = _ACTION_NAMES.get(params.action.lower().removeprefix("s3:"))
    if action is None:
        message = f"{params.action[:60]!r} is not an action. Use one such as s3:GetObject."
        raise BadRequest("bad_parameter", message)
    if action != "ListAllMyBuckets":
        check_bucket(params.bucket)
    if action in ACTIONS and ACTIONS[action].kind != "bucket":
        if not params.key:
            raise BadRequest("bad_parameter", f"s3:{action} needs an object, as in BUCKET/FILE.")
        check_key(params.key)
    return action


async def _read_policy(request: Request) -> str:
    reject_unsupported_headers(request.head.fields)
    data = await read_small_body(request, POLICY_BYTES_MAX, "policy")
    request.access.confirm()
    require_json(request.head.fields)
    try:
        return decode_text(data)
    except BadText as error:
        raise PolicyError(f"The policy {error}.") from None
