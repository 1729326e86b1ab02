"""Finds the narrowest permission that would allow a refused operation, and the command to add it.

The advice ignores the file's ACL and tags, so that it does not reveal whether the file exists.
"""

from __future__ import annotations

import json
import re
from shlex import quote

from msgspec.structs import replace

from dynamo.features.access.rules.access_table import AccessTable, Action
from dynamo.features.access.rules.action_names import class_of
from dynamo.features.access.rules.decision import decide, policy_of
from dynamo.features.access.rules.entries import (
    NAME_BYTES_MAX,
    PREFIX_BYTES_MAX,
    KeyPolicy,
    Right,
    RightName,
)
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.features.access.rules.s3_actions import ACTIONS

_NARROWEST_RIGHTS: dict[Action, RightName] = {
    "see": "read",
    "read": "read",
    "list": "read",
    "write": "write",
    "configure": "owner",
}


def describe_missing_permission(table: AccessTable, operation: AccessOperation) -> str | None:
    """Return the words that complete "That needs", or None if no grant to this key would help."""
    operation = replace(operation, stored=None)
    if not lacks_only_permission(table, operation):
        return None
    grant = _find_narrowest_grant(operation)
    if not decide(table.with_grant(grant), operation).is_allowed:
        return None
    place = f"{operation.bucket.name}/{grant.prefix}" if grant.prefix else operation.bucket.name
    command = f"`dynamo key allow {quote(grant.key_id)} --{grant.right} {quote(place)}`"
    if grant.right != "owner":
        extent = " for this name or its folder" if grant.prefix[-1:] not in ("", "/") else ""
        return f"the {grant.right} permission{extent} ({command})"
    ownership = f"the owner's permission ({command})"
    if operation.action not in ACTIONS or not _is_editable(policy_of(table, grant.key_id)):
        return ownership
    statement = _describe_statement(table, operation, grant.key_id)
    is_setting = ACTIONS[operation.action].kind == "bucket"
    return f"{statement}, or else {ownership}" if is_setting else statement


def lacks_only_permission(table: AccessTable, operation: AccessOperation) -> bool:
    """Return True if a permanent key is refused although no policy denies the operation."""
    if operation.key_id not in table.keys or operation.session is not None:
        return False
    decision = decide(table, operation)
    return not (decision.is_allowed or decision.is_explicit_deny)


def _find_narrowest_grant(operation: AccessOperation) -> Right:
    """Return the grant for the file or prefix, or for the nearest folder that a grant can name."""
    right = _NARROWEST_RIGHTS[class_of(operation.action)]
    grant = Right(operation.bucket.bucket_id, operation.key_id or "", right)
    prefix = "" if right == "owner" else operation.key
    bytes_max = min(PREFIX_BYTES_MAX, NAME_BYTES_MAX - len(grant.entry_name.encode()))
    while prefix and not (prefix.isprintable() and len(prefix.encode()) <= bytes_max):
        prefix = prefix[: prefix.rfind("/", 0, -1) + 1]
    return replace(grant, prefix=prefix)


def _is_editable(policy: KeyPolicy | None) -> bool:
    """Return False if `dynamo key policy` cannot extend a policy without losing a part of it."""
    return policy is None or not (policy.minio_user or policy.session or len(policy.documents) > 1)


def _describe_statement(table: AccessTable, operation: AccessOperation, key_id: str) -> str:
    """Name the statement that allows an S3 action. Setting a policy replaces the previous one."""
    action = f"s3:{operation.action}"
    resource = f"arn:aws:s3:::{_format_resource(table, operation)}"
    statement = {"Effect": "Allow", "Action": action, "Resource": resource}
    command = f"dynamo key policy {quote(key_id)}"
    if policy_of(table, key_id) is None:
        document = quote(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
        return f"{action} in the key's policy (`printf %s {document} | {command} -`)"
    return (
        f"{action} in the key's policy (print it with `{command}`, add {json.dumps(statement)} to "
        f"its statements, and set it with `{command} FILE`)"
    )


def _format_resource(table: AccessTable, operation: AccessOperation) -> str:
    """Return the bucket, the prefix of the key's write grant for the file, or else the file."""
    bucket = operation.bucket
    if ACTIONS[operation.action].kind == "bucket":
        return _escape_wildcards(bucket.name)
    prefixes = [
        grant.prefix
        for grant in table.list_grants(operation.key_id or "", bucket)
        if grant.right == "write" and operation.key.startswith(grant.prefix)
    ]
    if not prefixes:
        return _escape_wildcards(f"{bucket.name}/{operation.key}")
    return _escape_wildcards(f"{bucket.name}/{max(prefixes, key=len)}") + "*"


def _escape_wildcards(name: str) -> str:
    return re.sub(r"[*?$]", r"${\g<0>}", name)
