"""Plans the changes of one access key."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from shlex import quote
from urllib import parse

from dynamo.features.access.rules.bucket_policy import parse_document
from dynamo.features.apply.rules.declaration import ALL_BUCKETS, Entry, Grant
from dynamo.features.apply.rules.descriptions import (
    describe_change,
)
from dynamo.features.apply.rules.documents import encode_policy
from dynamo.features.apply.rules.state import Json, State, list_grants
from dynamo.features.apply.rules.steps import Note, Phase, Plan, Step, make_path

_OPAQUE_POLICY = encode_policy(
    {"Statement": [{"Sid": "ImportedOrRestored", "Effect": "Deny", "Action": "*", "Resource": "*"}]}
)
"""Stands for a policy that an import or a restore has composed. It may deny anything."""


def explain_skip(key: Entry, state: State) -> str:
    """Return why a key cannot be made to match, or ""."""
    refusal = state.key_refusals.get(key.name)
    current = state.keys.get(key.name, {})
    if refusal == "key_revoked":
        return "It was revoked. Remove it from the file, or give it a new ID and secret."
    if refusal == "key_exists":
        return (
            "It has another secret in the cluster. Provide that one, or replace it with "
            f"`dynamo key rotate {quote(key.name)} --secret -`."
        )
    if refusal or current.get("disabled"):
        return "An import has disabled it. Give it a new ID and secret."
    for name in ("name", "create_buckets") if current else ():
        if key.settings.get(name, current[name]) != current[name]:
            return f"Its {name} is {json.dumps(current[name])}, and cannot change after creation."
    return ""


def has_pending_restrictions(key: Entry, state: State, named_buckets: Collection[str]) -> bool:
    """Return True if the file changes the policy of an existing key, or removes a grant."""
    if key.name not in state.keys:
        return False
    plan = Plan(list(plan_key(key, state.keys[key.name], changes_bucket_policies=True)))
    plan_grants(plan, key, state, named_buckets)
    return any(step.phase == Phase.RESTRICTIONS for step in plan.steps)


def plan_key(key: Entry, existing: Json | None, changes_bucket_policies: bool) -> Iterator[Step]:
    def make_step(phase: Phase, changes: list[str], policy: Json | None) -> Step:
        path = make_path("keys", key.name, "policy")
        return Step(phase, f"key {key.name}", changes, "PUT" if policy else "DELETE", path, policy)

    old_policy = _read_key_policy(existing)
    document = key.settings.get("policy", old_policy)
    new_policy = document and parse_document(encode_policy(document))
    changes = [describe_change("policy", old_policy, new_policy)]
    # An Allow in one policy may rely on a Deny in another, and no request changes both.
    interim_policy = _intersect(old_policy, new_policy) if changes_bucket_policies else new_policy
    if existing is None and interim_policy == new_policy:
        yield _create_key(key, document, changes if document else [])
    elif new_policy != old_policy:
        if existing is None:
            yield _create_key(key, interim_policy, [])
        elif changes_bucket_policies:
            yield make_step(Phase.RESTRICTIONS, [], interim_policy)
        yield make_step(Phase.PERMISSIONS, changes, document)


def _create_key(key: Entry, policy: Json | None, changes: list[str]) -> Step:
    body = {
        "id": key.name,
        "name": key.settings.get("name", key.name),
        "secret": key.secret,
        "create_buckets": key.settings.get("create_buckets", False),
        "policy": policy and encode_policy(policy),
        "reuse_id": False,
    }
    creation = "create, with permission to create buckets" if body["create_buckets"] else "create"
    subject = f"key {key.name}"
    return Step(Phase.RESTRICTIONS, subject, [creation, *changes], "POST", "/v1/keys", body)


def _read_key_policy(key: Json | None) -> Json | None:
    if not (policy := key and key["policy"]):
        return None
    is_plain = not policy["minio_user"] and policy["documents"].keys() == {""}
    return parse_document(policy["documents"][""] if is_plain else _OPAQUE_POLICY)


def _intersect(old_policy: Json | None, new_policy: Json | None) -> Json | None:
    """Return a policy with the Deny statements of both policies, and the others that they share."""
    old, new = (policy["Statement"] if policy else [] for policy in (old_policy, new_policy))
    statements = [s for s in new if s["Effect"] == "Deny" or s in old]
    statements += [s for s in old if s["Effect"] == "Deny" and s not in new]
    return (
        {**(old_policy or {}), **(new_policy or {}), "Statement": statements}
        if statements
        else None
    )


def is_covered(key: Entry, grant: Grant, named_buckets: Collection[str]) -> bool:
    """Return True if the file decides on a grant: by a list for its bucket, or by an empty list."""
    grants = key.settings.get(grant.right)
    return grants is not None and (not grants or grant.bucket in named_buckets)


def plan_grants(plan: Plan, key: Entry, state: State, named_buckets: Collection[str]) -> None:
    def make_step(phase: Phase, action: str, grant: Grant) -> Step:
        path = make_path("buckets", grant.bucket, "keys", key.name)
        if grant.bucket == ALL_BUCKETS:
            path = make_path("keys", key.name, "rights")
        fields = {"right": grant.right, "prefix": grant.prefix}
        changes = [f"{action} {grant}"]
        if action == "allow":
            return Step(phase, f"key {key.name}", changes, "PUT", path, fields)
        query = parse.urlencode(fields, quote_via=parse.quote)
        return Step(phase, f"key {key.name}", changes, "DELETE", f"{path}?{query}")

    existing = state.keys.get(key.name, {})
    old_grants = dict.fromkeys(list_grants(existing))
    new_grants = dict.fromkeys(key.grants)
    extras = [
        f"expires {existing[name]}" if name == "expires" else name
        for name in ("policy", "create_buckets", "expires")
        if existing.get(name) and name not in key.settings
    ]
    for grant in (grant for grant in old_grants if grant not in new_grants):
        is_fixed = grant.right == "owner" and state.creators.get(grant.bucket) == key.name
        if is_fixed:
            extras.append(f"{grant} (it has created that bucket, and owns it for good)")
        elif is_covered(key, grant, named_buckets):
            plan.steps.append(make_step(Phase.RESTRICTIONS, "disallow", grant))
        else:
            extras.append(str(grant))
    plan.steps += [
        make_step(Phase.PERMISSIONS, "allow", g) for g in new_grants if g not in old_grants
    ]
    if extras:
        message = f"The key {key.name} keeps what the file does not name: {', '.join(extras)}."
        if any(grant in extras for grant in map(str, old_grants)):
            message += f" `dynamo key disallow {quote(key.name)} BUCKET` removes grants."
        plan.warnings.append(Note(key.source.line, message))
