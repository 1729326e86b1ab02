"""The admin API for setting, checking and importing identity policies."""

from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any

import attrs
import msgspec

from dynamo.errors import AccessDenied, BadRequest, NoSuchBucket, NoSuchFile
from dynamo.features.access.gate import AccessGate
from dynamo.features.access.imported_keys import (
    ImportResult,
    disable_key,
    import_key,
    set_inherited_policy,
)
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
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import READ_ONLY, ResponseSpec, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.kernel.model.names import check_bucket, check_key, decode_path
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.rest.warning_header import add_warning_header
from dynamo.rest.write_headers import read_small_body, reject_unsupported_headers
from dynamo.text.decoding import BadText, decode_text

_ACTION_NAMES = {name.lower(): name for name in (*ACTIONS, *ACCOUNT_ACTIONS)} | {
    "read": "GetObject",
    "write": "PutObject",
    "delete": "DeleteObject",
    "list": "ListBucket",
}
_APPLIED_RESPONSE = ResponseSpec(None, "All nodes that are up apply the change.")


class _PolicyDocumentJson(msgspec.Struct, rename="pascal"):
    """An IAM policy. Its statements have no Principal."""

    statement: list[dict[str, Any]]
    version: str = "2008-10-17"
    """Policy variables need 2012-10-17."""


class _AccessCheckJson(msgspec.Struct, forbid_unknown_fields=True):
    action: str
    """An S3 action such as `s3:GetObject`, or `read`, `write`, `delete` or `list`."""

    bucket: str = ""
    key: str = ""
    """The object key, or the prefix of a listing."""

    context: dict[str, str] = {}
    """Values of condition keys, such as `aws:SourceIp`."""


class _CheckResultJson(msgspec.Struct):
    """The authorization result."""

    allowed: bool
    reason: str
    """The deciding statement, grant or ACL."""

    missing_context: list[str]
    """Condition keys that a policy tested but that had no value."""


class _KeyImportJson(msgspec.Struct, forbid_unknown_fields=True):
    secret: str
    user: Annotated[str, msgspec.Meta(min_length=1, max_length=1024)]
    """The MinIO user that this key is, or belongs to."""

    policies: dict[str, str]
    """The JSON texts of the policies of the user and its groups, by name."""

    session_policy: str = ""
    expires: str | None = None

    account_name: Annotated[str, msgspec.Meta(max_length=255)] = ""
    """The name of a service account in MinIO. For a user, it names a new key."""


class _KeyDisablingJson(msgspec.Struct, forbid_unknown_fields=True):
    secret: str | None = None
    """Identifies a key that is not marked as imported."""


@attrs.define(eq=False, repr=False)
class PoliciesApi:
    """The routes for identity policies. `wall_clock()` returns seconds since the epoch."""

    keys: AccessKeyManager
    gate: AccessGate | None
    """The authorization hook, or None on a node with `access: open`."""

    wall_clock: Callable[[], float]

    app = ApiRoutes()

    @app.route("/v1/keys/<key_id>/policy", methods=["PUT"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=_PolicyDocumentJson,
        responses={204: _APPLIED_RESPONSE},
        errors=(NoSuchKey, PolicyError),
    )
    async def set_key_policy(self, request: Request, key_id: str) -> HttpResponse:
        """Replace the identity policy of an access key."""
        policy = KeyPolicy((("", await _read_policy(request)),))
        await self.keys.for_request(request).set_policy(decode_path(key_id.encode()), policy)
        add_warning_header(request)
        return HttpResponse(204, [])

    @app.route("/v1/keys/<key_id>/policy", methods=["DELETE"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        responses={204: _APPLIED_RESPONSE},
        errors=(NoSuchKey,),
    )
    async def remove_key_policy(self, request: Request, key_id: str) -> HttpResponse:
        """Remove the identity policy of an access key. Its grants stay."""
        read_query(request, NO_PARAMETERS)
        reject_unsupported_headers(request.head.fields)
        await self.keys.for_request(request).set_policy(decode_path(key_id.encode()), None)
        add_warning_header(request)
        return HttpResponse(204, [])

    @app.route("/v1/keys/<key_id>/inherited-policy", methods=["PUT"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=_PolicyDocumentJson,
        responses={204: _APPLIED_RESPONSE},
        errors=(NoSuchKey, PolicyError),
    )
    async def set_inherited_key_policy(self, request: Request, key_id: str) -> HttpResponse:
        """Replace the policies that a service account has from its MinIO user.

        Its session policy and MinIO's evaluation rules still apply.
        """
        text = await _read_policy(request)
        await set_inherited_policy(
            self.keys.for_request(request), decode_path(key_id.encode()), text
        )
        add_warning_header(request)
        return HttpResponse(204, [])

    @app.route("/v1/keys/<key_id>/import", methods=["PUT"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=_KeyImportJson,
        responses={200: ImportResult},
        errors=(KeyExists, KeyRevoked, PolicyError),
    )
    async def import_minio_key(self, request: Request, key_id: str) -> HttpResponse:
        """Create or update a key that is enabled in MinIO. Changes made here are kept."""
        params = await read_json(request, _KeyImportJson, 2 * KEY_POLICY_BYTES_MAX)
        expires_ms = (
            None if params.expires is None else read_expiry_ms(params.expires, self.wall_clock())
        )
        policy = KeyPolicy(
            tuple(sorted(params.policies.items())), params.session_policy, params.user
        )
        new_key = NewKey(decode_path(key_id.encode()), params.secret)
        author = access_of(request).as_key_author()
        keys = self.keys.for_request(request)
        return json_response(
            await import_key(keys, new_key, expires_ms, policy, author, params.account_name)
        )

    @app.route("/v1/keys/<key_id>/disable", methods=["POST"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=_KeyDisablingJson,
        responses={204: _APPLIED_RESPONSE},
        errors=(KeyExists, NoSuchKey),
    )
    async def disable_minio_key(self, request: Request, key_id: str) -> HttpResponse:
        """Disable an imported key until it is imported again."""
        params = await read_json(request, _KeyDisablingJson)
        await disable_key(
            self.keys.for_request(request), decode_path(key_id.encode()), params.secret
        )
        return HttpResponse(204, [])

    @app.route("/v1/keys/<key_id>/check", methods=["POST"])
    @describe(
        "Keys",
        needs="admin",
        balancing="once",
        path=KEY_ID,
        body=_AccessCheckJson,
        responses={200: _CheckResultJson},
        errors=(NoSuchKey, NoSuchBucket, PolicyError),
        unaudited=READ_ONLY,
    )
    async def check_access(self, request: Request, key_id: str) -> HttpResponse:
        """Check whether an access key may make a request, and return the reason."""
        params = await read_json(request, _AccessCheckJson)
        access_key_id = decode_path(key_id.encode())
        request.audit_note = AuditNote(target=access_key_id)
        action = _read_action(params)
        missing_keys = set[str]()
        if access_key_id not in self.keys.table.keys:
            raise NoSuchKey(access_key_id)
        decision = await self._decide(access_key_id, action, params, missing_keys)
        return json_response(
            _CheckResultJson(decision.is_allowed, decision.reason, sorted(missing_keys))
        )

    async def _decide(
        self, key_id: str, action: str, params: _AccessCheckJson, missing_keys: set[str]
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


def _read_action(params: _AccessCheckJson) -> str:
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
    read_query(request, NO_PARAMETERS)
    reject_unsupported_headers(request.head.fields)
    data = await read_small_body(request, POLICY_BYTES_MAX, "policy")
    request.access.confirm()
    require_json(request.head.fields)
    try:
        return decode_text(data)
    except BadText as error:
        raise PolicyError(f"The policy {error}.") from None
