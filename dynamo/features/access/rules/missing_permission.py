"""Finds the narrowest permission that would allow a refused operation, and the command to add it.

The advice ignores the file's ACL and tags, so that it does not reveal whether the file exists.
"""

import json
import re
from shlex import quote

from msgspec.structs import replace

from dynamo.api.keys import RightName
from dynamo.features.access.rules.access_table import AccessTable, Action
from dynamo.features.access.rules.action_names import class_of
from dynamo.features.access.rules.decision import decide, policy_of
from dynamo.features.access.rules.entries import NAME_BYTES_MAX, PREFIX_BYTES_MAX, KeyPolicy, Right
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
    command = _format_grant_command(grant, operation.bucket.name)
    if grant.right != "owner" and grant.prefix != operation.key:
        scope = "folder" if grant.prefix else "bucket"
        return f"the {grant.right} permission for the whole {scope} (`{command}`)"
    if grant.right != "owner":
        return f"the {grant.right} permission (`{command}`)"
    ownership = f"the owner's permission (`{command}`)"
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
    """Return the grant for the nearest folder that a grant can name."""
    right = _NARROWEST_RIGHTS[class_of(operation.action)]
    grant = Right(operation.bucket.bucket_id, operation.key_id or "", right)
    prefix = "" if right == "owner" else operation.key[: operation.key.rfind("/") + 1]
    bytes_max = min(PREFIX_BYTES_MAX, NAME_BYTES_MAX - len(grant.entry_name.encode()))
    while prefix and not (prefix.isprintable() and len(prefix.encode()) <= bytes_max):
        prefix = _folder_of(prefix)
    return replace(grant, prefix=prefix)


def _folder_of(name: str) -> str:
    return name[: name.rfind("/", 0, -1) + 1]


def _format_grant_command(grant: Right, bucket: str) -> str:
    place = f"{bucket}/{grant.prefix}" if grant.prefix else bucket
    return _format_key_command("allow", grant.key_id, f"--{grant.right} {quote(place)}")


def _format_key_command(verb: str, key_id: str, *options: str) -> str:
    """Return a command in which an ID that begins with a hyphen is not taken for an option."""
    words = (*options, "--", quote(key_id)) if key_id[0] == "-" else (quote(key_id), *options)
    return " ".join(("dynamo key", verb, *words))


def _is_editable(policy: KeyPolicy | None) -> bool:
    """Return False if `dynamo key policy` cannot extend a policy without losing a part of it."""
    return policy is None or not (policy.minio_user or policy.session or len(policy.documents) > 1)


def _describe_statement(table: AccessTable, operation: AccessOperation, key_id: str) -> str:
    """Name the statement that allows an S3 action. Setting a policy replaces the previous one."""
    action = f"s3:{operation.action}"
    resource = f"arn:aws:s3:::{_format_resource(table, operation)}"
    statement = {"Effect": "Allow", "Action": action, "Resource": resource}
    command = _format_key_command("policy", key_id)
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
