"""Warns of settings that open a bucket to more clients, or that fail to open or close it."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from dynamo.features.access.rules import policy_review
from dynamo.features.access.rules.acl import PUBLIC_GROUPS, Grant
from dynamo.features.access.rules.bucket_rules import (
    BucketRules,
    rules_from_properties,
)
from dynamo.features.access.rules.policy_changes import find_lost_denials, subtract_statements
from dynamo.features.access.rules.statements import Statement
from dynamo.features.website.rules import (
    WEBSITE,
    decode_site,
)
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.text.phrases import render_names
from dynamo.text.setting_changes import ChangeWarning

_PUBLIC_LEVELS = (None, "read", "list")
_VERBS = {"GetObject": "read", "ListBucket": "list", "PutObject": "write", "DeleteObject": "delete"}


def find_wider_access(
    name: str, old: BucketProperties, new: BucketProperties
) -> Iterator[ChangeWarning]:
    old_rules = rules_from_properties(name, old)
    new_rules = rules_from_properties(name, new)
    if _rank_public(new, new_rules) > _rank_public(old, old_rules):
        verbs = "list and read" if new.public == "list" else "read"
        message = f"Bucket {name} will be public: anyone can {verbs} its files without a key."
        yield ChangeWarning("opens_more", "public", message)
    if old.public and not new.public and _is_public_by_rules(new_rules):
        message = f"Bucket {name} stays public through its policy or ACL."
        yield ChangeWarning("no_effect", "public", message)
    for statement in subtract_statements(
        _list_public_statements(new_rules), _list_public_statements(old_rules)
    ):
        message = f"The policy makes bucket {name} public: {_describe_public(statement)}."
        yield ChangeWarning("opens_more", "policy", message)
    yield from find_lost_denials(f"bucket {name}", old_rules.policy, new_rules.policy)
    for grant in _list_public_grants(new_rules):
        if grant not in _list_public_grants(old_rules):
            message = f"The ACL of bucket {name} gives {grant.permission} to {grant.grantee}."
            yield ChangeWarning("opens_more", "acl", message)
    yield from _find_removed_barriers(name, old_rules, new_rules)


def find_ineffective_access(name: str, properties: BucketProperties) -> Iterator[ChangeWarning]:
    rules = rules_from_properties(name, properties)
    if rules.block.restrict_public_buckets and properties.public:
        message = f"`public` has no effect in bucket {name}, because of its public access block."
        yield ChangeWarning("no_effect", "public", message)
    if rules.block.restrict_public_buckets and rules.has_public_policy:
        message = (
            f"The policy of bucket {name} is public, so its public access block disables all its "
            "Allow statements."
        )
        yield ChangeWarning("no_effect", "policy", message)
    for mistake in policy_review.list_warnings(rules.policy) if rules.policy else ():
        yield ChangeWarning("no_effect", "policy", f"Check the policy of bucket {name}. {mistake}")
    site = decode_site(properties.document(WEBSITE))
    if site and not (site.moved or _rank_public(properties, rules) or _is_public_by_rules(rules)):
        message = (
            f"Bucket {name} is not public, and its website serves only the files that anonymous "
            "clients may read."
        )
        yield ChangeWarning("no_effect", "website", message)


def _find_removed_barriers(
    name: str, old: BucketRules, new: BucketRules
) -> Iterator[ChangeWarning]:
    old_flags = msgspec.structs.asdict(old.block)
    if flags := [
        flag for flag, is_set in old_flags.items() if is_set and not getattr(new.block, flag)
    ]:
        message = f"The public access block of bucket {name} loses {render_names(flags)}."
        yield ChangeWarning("opens_more", "public_access_block", message)
    if new.has_acls and not old.has_acls:
        message = f"The ACLs of the files in bucket {name} will grant access again."
        yield ChangeWarning("opens_more", "ownership", message)


def _describe_public(statement: Statement) -> str:
    clients = "every access key" if statement.names_all_keys else "anyone"
    verbs = [verb for action, verb in _VERBS.items() if statement.has_action(action)]
    actions = f"{render_names(verbs)} files" if verbs else "use its actions"
    limit = ", if its conditions hold" if statement.conditions else ""
    return f"{statement.label} lets {clients} {actions}{limit}"


def _rank_public(properties: BucketProperties, rules: BucketRules) -> int:
    return 0 if rules.block.restrict_public_buckets else _PUBLIC_LEVELS.index(properties.public)


def _is_public_by_rules(rules: BucketRules) -> bool:
    return bool(_list_public_statements(rules) or _list_public_grants(rules))


def _list_public_statements(rules: BucketRules) -> list[Statement]:
    if rules.policy is None or rules.block.restrict_public_buckets:
        return []
    return [statement for statement in rules.policy.statements if statement.is_public]


def _list_public_grants(rules: BucketRules) -> list[Grant]:
    if not rules.has_acls or rules.block.ignore_public_acls:
        return []
    return [grant for grant in rules.acl.grants if grant.grantee in PUBLIC_GROUPS]
