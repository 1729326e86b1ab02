"""Reads the users, access keys and policies in the file of `mc admin cluster iam export`."""

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from shlex import quote
from typing import Any
from zipfile import ZipFile

from dynamo.api.keys import ServiceAccount
from dynamo.features.access.rules.bucket_policy import check_new_dates
from dynamo.features.access.rules.minio_rules import (
    REFUSED_POLICY,
    list_unsupported_actions,
    parse_minio_policy,
)
from dynamo.features.access.rules.policy_conditions import PolicyError

Json = Mapping[str, Any]

FILE_BYTES_MAX = 64 * 1024 * 1024
ROOT_KEY_NAME = "MinIO root"
"""Identifies the root user's key, also after its policy was changed here."""

_INTERNAL_CLAIMS = frozenset(
    ("accessKey", "parent", "sa-policy", "sessionPolicy", "sessionPolicy-extracted", "exp")
)
"""The claims of MinIO-internal access keys. Any other claim indicates an LDAP or OpenID user."""

_ENABLED = ("on", "enabled")
_DISABLED = ("off", "disabled")

INVALID_EXPORT_ERRORS = (KeyError, ValueError, TypeError, AttributeError, RecursionError)
"""What the functions of this module raise if an export lacks a field that they need."""


@dataclass
class ExportedKey:
    """A MinIO user or access key."""

    id: str
    secret: str | None = field(default=None, repr=False)
    user: str = ""
    policies: dict[str, str] = field(default_factory=dict)
    """JSON policy documents by name."""

    session_policy: str = ""
    expires: str | None = None
    is_expiry_unknown: bool = False
    """True if the export does not say whether the key expires."""

    disabled: str = ""
    """Why the key is disabled in MinIO, or "" if it is enabled."""

    doubt: str = ""
    """If a key that counts as `disabled` may still work in MinIO: why, and what to do."""

    problems: list[str] = field(default_factory=list)
    """A sentence for each permission that cannot be imported."""

    account_name: str = ""
    """The name of a service account, or of the root key. May be empty."""

    @property
    def service_account(self) -> ServiceAccount | None:
        return None if self.user in ("", self.id) else ServiceAccount(self.user, self.account_name)

    def disable(self, reason: str, doubt: str = "") -> None:
        """Mark the key as disabled. A reason without a doubt prevails."""
        if not (doubt and self.disabled):
            self.disabled = reason
            self.doubt = doubt

    def assign_deny_all_policy(self, reason: str) -> None:
        """Assign a deny-all policy, since skipping only an unsupported part could widen access."""
        self.policies = {REFUSED_POLICY: _wildcard_policy("Deny")}
        self.session_policy = ""
        self.problems = [f"{reason} The key is denied everything until it gets another policy."]


def read_export(archive: ZipFile) -> dict[str, Json]:
    """Parse the JSON files of an IAM export. Raise `KeyError` or `ValueError` if it is invalid."""
    names = ["policies", "users", "groups", "svcaccts", "user_mappings", "group_mappings"]
    if "iam-assets/stsuser_mappings.json" in archive.namelist():
        names.append("stsuser_mappings")
    parts = {}
    for name in names:
        with archive.open(f"iam-assets/{name}.json") as file:
            parts[name] = json.loads(file.read(FILE_BYTES_MAX)) or {}
    return parts


def list_external_users(export: Mapping[str, Json]) -> list[str]:
    """Return the LDAP and OpenID users and groups that have a policy."""
    users = {*export.get("stsuser_mappings", ()), *export["user_mappings"]} - {*export["users"]}
    return sorted(users | (export["group_mappings"].keys() - export["groups"].keys()))


def list_keys(export: Mapping[str, Json], root_users: Collection[str]) -> Iterator[ExportedKey]:
    """Yield all users and access keys.

    `root_users` lists possible names of MinIO's root user, which the export omits.
    """
    for name, user in sorted(export["users"].items()):
        key = ExportedKey(name, user["secretKey"], name)
        _inherit_from_user(export, key)
        yield _validate_policies(key)
    for name, account in sorted(export["svcaccts"].items()):
        if name != "site-replicator-0":
            yield _validate_policies(_read_account(export, name, account, root_users))


def make_root_key(name: str, secret: str) -> ExportedKey:
    """Return the key of MinIO's root user, which the export omits."""
    return ExportedKey(
        name, secret, name, {"root": _wildcard_policy("Allow")}, account_name=ROOT_KEY_NAME
    )


def explain_unknown_expiry(user: str = "") -> str:
    return (
        "This MinIO exports no expiry dates; newer releases do. "
        f"`mc admin user svcacct ls ALIAS {quote(user or 'USER')}` shows them, and `expires` in "
        "a file for `dynamo apply` sets them here."
    )


def _read_account(
    export: Mapping[str, Json], name: str, account: Json, root_users: Collection[str]
) -> ExportedKey:
    key = ExportedKey(name, account["secretKey"], account["parent"])
    key.account_name = str(account.get("name") or "")[:255]
    # Older releases omit the field. Newer ones write the year 1970 for "never".
    key.is_expiry_unknown = not account.get("expiration")
    if (account.get("expiration") or "") > "1971":
        key.expires = account["expiration"]
    session = account.get("sessionPolicy") or {}
    if session.get("Version") or session.get("ID") or session.get("Statement") is not None:
        key.session_policy = _encode_policy(session)
    # Older releases export no claims. Their external users are then missing from the export.
    if not _INTERNAL_CLAIMS.issuperset(account.get("claims") or ()):
        key.assign_deny_all_policy(
            f"Its user {key.user!r} comes from LDAP or OpenID, which is not supported."
        )
    elif key.user in export["users"]:
        _inherit_from_user(export, key)
    elif key.user in root_users:
        key.policies = {"root": _wildcard_policy("Allow")}
    else:
        key.assign_deny_all_policy(
            f"Its user {key.user!r} is not in the export. If that is MinIO's current root user, "
            "repeat the import with --root-user."
        )
    if "sessionPolicy" not in account:
        key.assign_deny_all_policy("The export does not say whether a session policy limits it.")
    elif key.session_policy and not session.get("Statement"):
        key.assign_deny_all_policy("Its session policy is empty, which only a newer MinIO ignores.")
    _apply_status(key, "it", account)
    return key


def _apply_status(key: ExportedKey, subject: str, entry: Json) -> None:
    if entry.get("status") in _DISABLED:
        key.disable(f"{subject} is disabled in MinIO")
    elif entry.get("status") not in _ENABLED:
        key.disable(
            f"{subject} has no known status in MinIO",
            "It may still work there. Enable or disable it with `mc admin`, and try again.",
        )


def _inherit_from_user(export: Mapping[str, Json], key: ExportedKey) -> None:
    """Give a key the status and the policies of its user and of the user's groups."""
    _apply_status(key, f"the user {key.user!r}", export["users"][key.user])
    mappings = [export["user_mappings"].get(key.user)]
    disabled_groups = []
    for name, group in export["groups"].items():
        if key.user not in (group["members"] or ()):
            continue
        if group.get("status") in _DISABLED:
            disabled_groups.append(name)
        else:
            _apply_status(key, f"the group {name!r}", group)
            mappings.append(export["group_mappings"].get(name))
    lists = (mapping["policy"] for mapping in mappings if mapping is not None)
    names = {name.strip() for text in lists for name in text.split(",")}
    policies = export["policies"]
    key.policies = {
        name: _encode_policy(policies[name]) for name in sorted(names) if name in policies
    }
    for name in disabled_groups:
        doubt = (
            "An older MinIO still gives such a user its other policies. If the key is in use, run "
            f"`mc admin group rm ALIAS {quote(name)} {quote(key.user)}`, and otherwise "
            f"`mc admin user disable ALIAS {quote(key.user)}`. Then try again."
        )
        key.disable(f"the group {name!r} is disabled in MinIO", doubt if key.policies else "")


def _validate_policies(key: ExportedKey) -> ExportedKey:
    texts = {f"Policy {name!r}": text for name, text in key.policies.items()}
    if key.session_policy:
        texts["The session policy"] = key.session_policy
    for name, text in texts.items():
        try:
            check_new_dates(parse_minio_policy(text))
        except PolicyError as error:
            key.assign_deny_all_policy(f"{name}: {error}")
            break
        if actions := ", ".join(list_unsupported_actions(text)):
            key.problems.append(f"{name} allows {actions}, which keys cannot do here.")
    return key


def _encode_policy(policy: Json) -> str:
    """Return a policy as JSON. MinIO exports lists of strings in random order, so sort them."""

    def sort_lists(node: Any) -> Any:
        if isinstance(node, dict):
            return {name: sort_lists(item) for name, item in node.items()}
        if isinstance(node, list):
            return (
                sorted(node)
                if all(isinstance(item, str) for item in node)
                else [*map(sort_lists, node)]
            )
        return node

    return json.dumps(sort_lists(policy), ensure_ascii=False)


def _wildcard_policy(effect: str) -> str:
    statement = {"Effect": effect, "Action": "s3:*", "Resource": "arn:aws:s3:::*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})
