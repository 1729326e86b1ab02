"""Finds out what is worth offering to a client: its own folders, and the creation of buckets.

Grants and the key's policy only suggest names. `decide` confirms each, so a Deny, a condition or a
session policy counts as it does for a request. Nothing here grants a permission.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import NamedTuple

from msgspec.structs import replace

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.condition_values import find_values
from dynamo.features.access.rules.decision import decide, policy_of
from dynamo.features.access.rules.identity_policy import list_allow_statements
from dynamo.features.access.rules.operation import AccessOperation, Arguments
from dynamo.features.access.rules.patterns import Values, fill_variables, has_variables
from dynamo.kernel.model.bucket import Bucket

CANDIDATES_MAX = 16
"""The most names that are tried for one answer. Each costs an evaluation of the policies."""

_ANY_NAME = "new-bucket"
_WILDCARD = re.compile(r"(?<!\$\{)[*?]")

BucketLookup = Callable[[str], Bucket]


class OwnFolder(NamedTuple):
    bucket: str
    prefix: str
    is_personal: bool
    """True if a policy variable is part of its name."""


def list_own_folders(
    table: AccessTable,
    listing: AccessOperation,
    grants: Iterable[tuple[str, str]],
    find_bucket: BucketLookup,
) -> list[OwnFolder]:
    """Return the folders that are named for a client, and that it may list. Personal ones lead.

    `listing` is a `ListBucket` of the client. `grants` has the bucket and prefix of its grants.
    A shared folder is omitted if the client may list its whole bucket.
    """

    def can_list(bucket_name: str, prefix: str, delimiter: str | None) -> bool:
        bucket = find_bucket(bucket_name)
        arguments = Arguments(prefix=prefix, delimiter=delimiter)
        operation = replace(listing, bucket=bucket, key=prefix, arguments=arguments)
        return bucket.exists and decide(table, operation).is_allowed

    granted_folders = (OwnFolder(*grant, False) for grant in grants if grant[1].endswith("/"))
    candidates: dict[tuple[str, str], OwnFolder] = {}
    for folder in chain(_list_policy_folders(table, listing), granted_folders):
        if len(candidates) == CANDIDATES_MAX:
            break
        candidates.setdefault((folder.bucket, folder.prefix), folder)
    return [
        folder
        for folder in candidates.values()
        if can_list(folder.bucket, folder.prefix, "/")
        and (folder.is_personal or not can_list(folder.bucket, "", None))
    ]


def can_create_any_bucket(
    table: AccessTable, creation: AccessOperation, find_bucket: BucketLookup
) -> bool:
    """Return True if a client may create some bucket. `creation` is a `CreateBucket` of it."""
    values = _make_variable_lookup(table, creation)
    patterns = _list_resources(table, creation, "CreateBucket")
    paths = (fill_variables(_WILDCARD.sub("x", pattern), values) for pattern in patterns)
    names = dict.fromkeys([_ANY_NAME, *(path.partition("/")[0] for path in paths if path)])
    free_names = (name for name in names if name == _ANY_NAME or not find_bucket(name).exists)
    return any(
        decide(table, replace(creation, bucket=Bucket(name))).is_allowed
        for name in islice(free_names, CANDIDATES_MAX)
    )


def _list_policy_folders(table: AccessTable, listing: AccessOperation) -> Iterator[OwnFolder]:
    """Yield the folders of resources such as `home/${jwt:sub}/*`, those with a variable first."""
    values = _make_variable_lookup(table, listing)
    patterns = _list_resources(table, listing, "GetObject")
    for pattern in sorted(patterns, key=has_variables, reverse=True):
        stem = pattern.removesuffix("*")
        if stem == pattern or not stem.endswith(("/", "}")) or _WILDCARD.search(stem):
            continue
        path = fill_variables(stem.removesuffix("/"), values) or ""
        bucket, _, folder = path.partition("/")
        if folder:
            yield OwnFolder(bucket, f"{folder}/", has_variables(stem))


def _list_resources(table: AccessTable, operation: AccessOperation, action: str) -> list[str]:
    """Return the resource patterns on which the client's own policy allows an action."""
    policy = policy_of(table, operation.key_id)
    return [
        pattern
        for statement in ([] if policy is None else list_allow_statements(policy))
        if statement.has_action(action) and not statement.resources.is_negated
        for pattern in statement.resources.items
    ]


def _make_variable_lookup(table: AccessTable, operation: AccessOperation) -> Values:
    policy = policy_of(table, operation.key_id)
    if policy is not None and policy.minio_user:
        return lambda key: (policy.minio_user,)  # An imported policy has no other variables.
    person = operation.session.person if operation.session else None
    if person is None:
        return lambda key: find_values(operation, key)
    return lambda key: person.find_token_groups(key) or find_values(operation, key)
