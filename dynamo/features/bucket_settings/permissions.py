"""Decides who may read and change each field of `/v1/buckets/{bucket}/settings`."""

from collections.abc import Sequence

from dynamo.api.settings import SettingsChange
from dynamo.errors import AccessDenied, BadRequest
from dynamo.features.access.permissions import access_of
from dynamo.features.access.rules.session_limits import SHARING_S3_REQUESTS
from dynamo.features.bucket_settings.rules.request import list_given_fields
from dynamo.http.request import Request
from dynamo.kernel.model.formats.settings import SETTINGS
from dynamo.text.phrases import format_names

_ACTIONS = {field: setting.action for setting in SETTINGS.values() for field in setting.fields}

READ_ACTIONS = {
    **{field: f"Get{action}" for field, action in _ACTIONS.items()},
    "public_by_policy": "GetBucketPolicyStatus",
}
"""The action for each field of a response. An undeclared field is never shown."""

PROPERTY_FIELDS = ("replication", "default_n")
"""The fields that explain the bucket's properties."""

# Clients rely on the following lists. A new field belongs in none of them.

_BASIC_FIELDS = ("lifecycle", "cors", "encryption")
"""A request without `only` needs the permissions for these."""

_IMPLIED_FIELDS = (
    *("versioning", "website", "locks", "default_retention"),
    *("public_by_policy", "public_blocked"),
)
"""Whoever may read the basic fields may read these too, unless a Deny applies."""

_PROMISED_FIELDS = ("versioning", "website")
"""A request without `only` is refused rather than answered without these."""


def select_readable(request: Request, bucket: str, only: str | None) -> list[str]:
    """Return the fields that a GET shows, given its parameter `only`. Raises `AccessDenied`."""
    readable_fields = _list_readable(request, bucket)
    if only == "readable" and readable_fields:
        return readable_fields
    if only is None or only == "readable":
        _require_readable(request, (*_BASIC_FIELDS, *_PROMISED_FIELDS), readable_fields)
        return readable_fields
    fields = only.split(",")
    if not READ_ACTIONS.keys() >= set(fields):
        choices = ", ".join(READ_ACTIONS)
        raise BadRequest("bad_parameter", f"only takes readable, or some of these: {choices}.")
    _require_readable(request, fields, readable_fields)
    return fields


def _list_readable(request: Request, bucket: str) -> list[str]:
    access = access_of(request)
    if access.kind == "admin":  # It must be able to correct a policy that denies everything.
        return [*READ_ACTIONS, *PROPERTY_FIELDS]
    fields = [field for field, action in READ_ACTIONS.items() if access.is_allowed(action, bucket)]
    can_read_basics = set(fields).issuperset(_BASIC_FIELDS)
    if can_read_basics:
        fields += [f for f in _IMPLIED_FIELDS if not _is_denied(request, READ_ACTIONS[f], bucket)]
    if can_read_basics or access.is_allowed("DescribeBucket", bucket):
        fields += PROPERTY_FIELDS
    return fields


def _require_readable(request: Request, fields: Sequence[str], readable_fields: list[str]) -> None:
    actions = {READ_ACTIONS[field] for field in fields if field not in readable_fields}
    if actions:
        names = format_names([f"s3:{action}" for action in sorted(actions)])
        raise AccessDenied(
            "no_credentials" if request.access.kind == "nobody" else "access_denied",
            f"You may not read these settings of the bucket. That needs {names}.",
        )


def _is_denied(request: Request, action: str, bucket: str) -> bool:
    try:
        access_of(request).enforce_explicit_deny(action, bucket)
    except AccessDenied:
        return True
    return False


def require_change(request: Request, bucket: str, changes: SettingsChange) -> None:
    """Require the permission of the S3 operation for each field. Raises `AccessDenied`."""
    access = access_of(request)
    for field in list_given_fields(changes) or (*_BASIC_FIELDS, *_PROMISED_FIELDS):
        is_policy_removal = field == "policy" and changes.policy is None
        action = "DeleteBucketPolicy" if is_policy_removal else f"Put{_ACTIONS[field]}"
        try:
            access.require(action, bucket)
        except AccessDenied as error:
            raise AccessDenied(error.code, f"{error} Changing {field} needs s3:{action}.") from None
        if action in SHARING_S3_REQUESTS and request.access.key_id:
            access.require_permanent_key("change who has access")
    if changes.website is None and request.access.kind != "admin":
        access.enforce_explicit_deny("DeleteBucketWebsite", bucket)
