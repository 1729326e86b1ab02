"""Finds what lets a key do more in a bucket than the `read` or `write` that the file gives it."""

import json
from collections.abc import Iterator

from dynamo.cli.apply.rules.declaration import ALL_BUCKETS, Declaration, Entry, Grant
from dynamo.cli.apply.rules.state import State
from dynamo.cli.apply.rules.steps import Note
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.acl import PUBLIC_GROUPS
from dynamo.features.access.rules.anonymous_access import as_bucket
from dynamo.features.access.rules.bucket_rules import BLOCK, POLICY
from dynamo.features.access.rules.effective_access import evaluate_activity
from dynamo.features.access.rules.entries import KeyPolicy, StoredKey
from dynamo.kernel.model.bucket import Bucket, BucketProperties

_EXCEEDED_RIGHTS = {"read": ("read",), "write": ("read", "write"), "owner": ("read", "write")}
"""For a right, the declared ones that it exceeds: by its kind, or by covering other files."""

_RIGHTS_OF_ACTIVITIES = {"read": "read", "write": "write", "delete": "write", "configure": "owner"}
_RIGHTS_OF_ACL_PERMISSIONS = {
    "FULL_CONTROL": "owner",
    "WRITE_ACP": "owner",
    "WRITE": "write",
    "READ": "read",
}


def find_exceeded_grant(key: Entry, grant: Grant) -> Grant | None:
    """Return a declared grant in the same bucket than which `grant` is wider, if there is one."""
    if any(_includes(declared, grant) for declared in key.grants):
        return None
    for declared in key.grants:
        buckets = {declared.bucket, grant.bucket}
        is_in_same_bucket = len(buckets) == 1 or ALL_BUCKETS in buckets
        if is_in_same_bucket and declared.right in _EXCEEDED_RIGHTS[grant.right]:
            return declared
    return None


def _includes(wider: Grant, grant: Grant) -> bool:
    return (
        wider.right in (grant.right, "owner")
        and wider.bucket in (grant.bucket, ALL_BUCKETS)
        and grant.prefix.startswith(wider.prefix)
    )


def review_undeclared_policies(
    key: Entry, declaration: Declaration, state: State
) -> Iterator[Note]:
    """Report the key's own policy, and its buckets' policies and ACLs, if they allow more."""
    names = {grant.bucket for grant in key.grants}
    if ALL_BUCKETS in names:
        names = {*state.buckets, *state.other_settings, *declaration.buckets}
    existing = state.keys.get(key.name)
    key_policy = existing.policy if existing and "policy" not in key.settings else None
    table = AccessTable()
    if key_policy:
        documents = tuple(key_policy.documents.items())
        policy = KeyPolicy(documents, key_policy.session or "", key_policy.minio_user or "")
        table.keys[key.name] = StoredKey(key.name, b"", policy=policy)
    for name in sorted(names):
        if key_policy:
            yield from _compare(key, table, as_bucket(name, BucketProperties()), "Its policy")
        settings = state.other_settings.get(name, {})
        if entry := declaration.buckets.get(name):
            settings = {**state.buckets.get(name, {}), **entry.settings}
        block = settings.get("public_access_block") or {}
        if settings.get("policy") and not (entry and "policy" in entry.settings):
            documents_by_name = {POLICY: settings["policy"], BLOCK: json.dumps(block)}
            bucket = as_bucket(name, BucketProperties().with_documents(0, documents_by_name))
            yield from _compare(key, AccessTable(), bucket, "The bucket's policy")
        grantees = {key.name} if block.get("ignore_public_acls") else {key.name, *PUBLIC_GROUPS}
        acl = state.survey.acl_grants.get(name, {})
        yield from _compare_acl(key, name, [p for each in grantees for p in acl.get(each, ())])


def _compare_acl(key: Entry, bucket_name: str, permissions: list[str]) -> Iterator[Note]:
    for permission, right in _RIGHTS_OF_ACL_PERMISSIONS.items():
        grant = Grant(right, bucket_name, "")
        if permission in permissions and (declared := find_exceeded_grant(key, grant)):
            yield Note(
                key.line_of(declared.right),
                f"The key {key.name} may do more than {declared}. The ACL of {bucket_name} grants "
                f"it {permission}. Set the ACL to `private` through S3.",
            )
            return


def _compare(key: Entry, table: AccessTable, bucket: Bucket, source: str) -> Iterator[Note]:
    for activity, right in _RIGHTS_OF_ACTIVITIES.items():
        for permission in evaluate_activity(table, bucket, key.name, activity):
            grant = Grant(right, bucket.name, permission.prefix)
            if permission.allowed != "no" and (declared := find_exceeded_grant(key, grant)):
                yield Note(
                    key.line_of(declared.right),
                    f"The key {key.name} may do more than {declared}. {source} lets it {activity} "
                    f"{bucket.name}/{permission.prefix}. Declare that policy, or write "
                    "`policy: none`.",
                )
                return
