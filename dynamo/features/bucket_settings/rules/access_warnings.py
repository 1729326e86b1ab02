"""Warns of settings that open a bucket to more clients, or that fail to open or close it."""

import re
from collections.abc import Iterator

import msgspec

from dynamo.features.access.rules import policy_review
from dynamo.features.access.rules.access_summary import list_main_activities, render_activities
from dynamo.features.access.rules.acl import EVERYBODY, PUBLIC_GROUPS, Grant
from dynamo.features.access.rules.anonymous_access import (
    as_bucket,
    describe_anonymous_access,
    find_extent,
)
from dynamo.features.access.rules.bucket_rules import (
    BucketRules,
    rules_from_properties,
)
from dynamo.features.access.rules.cors import CORS, decode_rules
from dynamo.features.access.rules.effective_access import UNNAMED_KEY, find_allowing_statements
from dynamo.features.access.rules.policy_changes import find_lost_denials, subtract_statements
from dynamo.features.access.rules.statements import Statement
from dynamo.features.website.rules import (
    WEBSITE,
    decode_site,
)
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.text.phrases import render_names
from dynamo.text.setting_changes import ChangeWarning
from dynamo.text.urls import normalize_origin

_POSSIBLE_ORIGIN = re.compile(r"""null|[^/\s"',]*(://|[*?])[^/\s"',]*""")

_PUBLIC_LEVELS = (None, "read", "list")


def find_wider_access(
    name: str, old: BucketProperties, new: BucketProperties
) -> Iterator[ChangeWarning]:
    old_rules = rules_from_properties(name, old)
    new_rules = rules_from_properties(name, new)
    yield from _review_public_property(name, old, new)
    yield from _find_opening_statements(name, old, new)
    yield from find_lost_denials(f"bucket {name}", old_rules.policy, new_rules.policy)
    for grant in _list_public_grants(new_rules):
        if grant not in _list_public_grants(old_rules):
            message = f"The ACL of bucket {name} gives {grant.permission} to {grant.grantee}"
            message += ", even without a key." if grant.grantee == EVERYBODY else "."
            yield ChangeWarning("opens_more", "acl", message)
    yield from _find_removed_barriers(name, old_rules, new_rules)


def find_ineffective_access(name: str, properties: BucketProperties) -> Iterator[ChangeWarning]:
    rules = rules_from_properties(name, properties)
    bucket = as_bucket(name, properties)
    if rules.block.restrict_public_buckets and properties.public:
        message = f"`public` has no effect in bucket {name}, because of its public access block."
        yield ChangeWarning("no_effect", "public", message)
    elif properties.public and not any(
        find_extent(bucket, activity) for activity in ("read", "list")
    ):
        message = f"`public` has no effect in bucket {name}, because of a Deny in its policy."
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
    if site and not (site.moved or find_extent(bucket, "read")):
        is_open = describe_anonymous_access(name, properties).activities
        state = "has no public files" if is_open else "is not public"
        message = (
            f"Bucket {name} {state}, and its website serves only the files that anonymous "
            "clients may read."
        )
        yield ChangeWarning("no_effect", "website", message)
    for rule in decode_rules(properties.document(CORS)):
        for origin in rule.origins:
            if not origin.isascii():
                message = (
                    f"No browser sends the origin {origin!r} of a CORS rule in bucket {name}. "
                    "Write its host in Punycode, such as https://xn--bcher-kva.example."
                )
                yield ChangeWarning("no_effect", "cors", message)
            elif origin != normalize_origin(origin) or not _POSSIBLE_ORIGIN.fullmatch(origin):
                message = (
                    f"No browser sends the origin {origin!r} of a CORS rule in bucket {name}. "
                    "Write it like https://app.example.com: in lower case, without a final slash, "
                    "a path, a space or a default port."
                )
                yield ChangeWarning("no_effect", "cors", message)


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


def _review_public_property(
    name: str, old: BucketProperties, new: BucketProperties
) -> Iterator[ChangeWarning]:
    is_wider = _rank_public(name, new) > _rank_public(name, old)
    is_removed = old.public and not new.public
    summary = describe_anonymous_access(name, new).summary if is_wider or is_removed else ""
    effect = f"without a key, anyone can {summary}"
    if summary and is_wider:
        yield ChangeWarning("opens_more", "public", f"Bucket {name} will be public: {effect}.")
    elif summary:
        message = f"Bucket {name} stays public through its policy or ACL: {effect}."
        yield ChangeWarning("no_effect", "public", message)


def _find_opening_statements(
    name: str, old: BucketProperties, new: BucketProperties
) -> Iterator[ChangeWarning]:
    """Warn of each new statement that admits anonymous clients or, as S3's "public", all keys."""
    old_rules = rules_from_properties(name, old)
    new_rules = rules_from_properties(name, new)
    if new_rules.policy is None or new_rules == old_rules:
        return
    old_anonymous = _list_admitting_statements(name, old, None)
    new_anonymous = _list_admitting_statements(name, new, None)
    for statement in subtract_statements(list(new_anonymous), list(old_anonymous)):
        opening = _describe_opening(statement, "anyone", new_anonymous[statement], " without a key")
        message = f"The policy makes bucket {name} public: {opening}."
        yield ChangeWarning("opens_more", "policy", message)
    if not any(s.is_public and s not in new_anonymous for s in new_rules.policy.statements):
        return
    old_for_keys = _list_admitting_statements(name, old, UNNAMED_KEY)
    new_for_keys = _list_admitting_statements(name, new, UNNAMED_KEY)
    for statement in subtract_statements(list(new_for_keys), list(old_for_keys)):
        if statement.is_public and statement not in new_anonymous:
            opening = _describe_opening(statement, "every access key", new_for_keys[statement], "")
            yield ChangeWarning(
                "opens_more", "policy", f"The policy opens bucket {name}: {opening}."
            )


def _list_admitting_statements(
    name: str, properties: BucketProperties, key_id: str | None
) -> dict[Statement, list[str]]:
    """Return the statements that let a client in, each with the activities that it allows."""
    policy = rules_from_properties(name, properties).policy
    if policy is None:
        return {}
    activities = find_allowing_statements(as_bucket(name, properties), key_id)
    return {s: activities[s.label] for s in policy.statements if s.label in activities}


def _describe_opening(statement: Statement, clients: str, activities: list[str], means: str) -> str:
    verbs = render_activities(list_main_activities(dict.fromkeys(activities, 0)))
    keys = sorted({condition.key for condition in statement.conditions})
    limit = f", depending on {render_names(keys)}" if keys else ""
    return f"{statement.label} lets {clients} {verbs}{means}{limit}"


def _rank_public(name: str, properties: BucketProperties) -> int:
    is_restricted = rules_from_properties(name, properties).block.restrict_public_buckets
    return 0 if is_restricted else _PUBLIC_LEVELS.index(properties.public)


def _list_public_grants(rules: BucketRules) -> list[Grant]:
    if not rules.has_acls or rules.block.ignore_public_acls:
        return []
    return [grant for grant in rules.acl.grants if grant.grantee in PUBLIC_GROUPS]
