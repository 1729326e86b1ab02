"""Reports what stays public, valid or in effect although the file does not name it."""

from collections.abc import Iterator, Sequence
from shlex import quote

from dynamo import api
from dynamo.cli.apply.rules.declaration import Declaration, Entry
from dynamo.cli.apply.rules.state import Json, State, has_public_policy
from dynamo.cli.apply.rules.steps import WHOLE_FILE, Note, Phase, Plan, Step, locate
from dynamo.cli.keys.service_account_rules import format_accounts, is_valid, list_service_accounts
from dynamo.features.access.rules.anonymous_access import (
    describe_anonymous_access,
    list_policy_activities,
)
from dynamo.features.access.rules.bucket_rules import ACL
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.settings import label_of
from dynamo.text.phrases import format_access_key, render_names


def review_public_access(plan: Plan, bucket: Entry, result: Json, state: State) -> None:
    """Compare a bucket's entry with the anonymous access that it has after the run."""
    name = bucket.name
    declared = bucket.settings
    line = bucket.line_of("public")
    if result["public"] and "public" not in declared and not result["public_blocked"]:
        message = f"{name} stays public. Write `public: no`, or `public: {result['public']}`."
        plan.warnings.append(Note(line, message))
    if state.is_open and declared.get("public", "") is None:
        message = f"Everybody can use {name} until you set `access: keys` on all nodes."
        plan.differences.append(Note(line, message))
    _review_public_policy(plan, bucket, result)
    ignores_acl = (result.get("public_access_block") or {}).get("ignore_public_acls")
    if name in state.survey.public_acls and not ignores_acl:
        advice = "To end that, write `public_access_block: {IgnorePublicAcls: true}`."
        message = f"The public ACL of {name} still gives anonymous clients or all keys access."
        notes = plan.differences if _is_acl_wider(bucket, state) else plan.warnings
        notes.append(Note(line, f"{message} {advice}"))


def _review_public_policy(plan: Plan, bucket: Entry, result: Json) -> None:
    declared = bucket.settings
    line = bucket.line_of("public")
    if not (activities := _list_policy_activities(bucket.name, result)):
        return
    message = f"The public policy of {bucket.name} still gives anonymous clients access."
    if "policy" in declared:
        if declared.get("public", "") is None:
            plan.warnings.append(Note(line, message))
        return
    message += " Declare it, or write `policy: none`."
    by_level = describe_anonymous_access(bucket.name, BucketProperties(public=result["public"]))
    if "public" not in declared or activities <= {"see", *by_level.activities}:
        plan.warnings.append(Note(line, message))
        return
    if has_public_policy(bucket.name, result) and not declared["public"]:
        message += " `public_access_block: true` keeps it, but disables its Allow statements."
    level = declared["public"] or "no"
    plan.differences.append(Note(line, f"`public: {level}` is not in force. {message}"))


def _list_policy_activities(name: str, bucket: Json) -> set[str]:
    policy = bucket.get("policy") or ""
    return list_policy_activities(name, policy, is_restricted=bucket["public_blocked"])


def _is_acl_wider(bucket: Entry, state: State) -> bool:
    """Return True if a bucket's public ACL allows more than its declared `public`."""
    if bucket.settings.get("public") != "list":
        return "public" in bucket.settings  # The least that such an ACL is used for is listing.
    current = state.buckets.get(bucket.name, {})
    changes = {"write", "configure"}.intersection(
        current.get("anonymous_access", {}).get("activities", ())
    )
    return bool(changes and changes - _list_policy_activities(bucket.name, current))


def review_expiry(declaration: Declaration, state: State) -> Iterator[Note]:
    """Report the lifecycle rules that delete files or versions, and that the file does not name."""
    for name, bucket in declaration.buckets.items():
        if "lifecycle" in bucket.settings or name not in state.buckets:
            continue
        current = state.buckets[name]
        rule_ids = []
        for rule in current["lifecycle"]["Rules"]:
            is_keep_old = "keep_old" in bucket.settings and rule["ID"] not in current["other_rules"]
            deletes_versions = "NoncurrentVersionExpiration" in rule and not is_keep_old
            deletes_files = rule.get("Expiration", {}).keys() & {"Days", "Date"}
            if rule["Status"] == "Enabled" and (deletes_files or deletes_versions):
                rule_ids.append(repr(rule["ID"]))
        if rule_ids:
            yield Note(
                bucket.source.line,
                f"Lifecycle rules that the file does not name delete files or old versions in "
                f"{name}: {render_names(rule_ids)}. Declare them with `lifecycle` or `keep_old`, "
                "or write `lifecycle: none`.",
            )


def review_shared_access(declaration: Declaration, state: State) -> Iterator[Note]:
    """Report the policies and ACLs by which an owner may have let other keys in."""
    for name, bucket in declaration.buckets.items():
        line = bucket.source.line
        if state.buckets.get(name, {}).get("policy") and "policy" not in bucket.settings:
            advice = "Declare it, or write `policy: none`."
            yield Note(line, f"{name} has a policy that the file does not name. {advice}")
        if label_of(ACL) in state.survey.other_settings.get(name, ()):
            advice = "Use grants or a policy instead, and set the ACL to `private` through S3."
            yield Note(line, f"{name} has an ACL, which a file cannot declare. {advice}")


def review_other_buckets(declaration: Declaration, state: State) -> Iterator[Note]:
    if names := [name for name in state.survey.public_buckets if name not in declaration.buckets]:
        message = f"Buckets that the file does not declare stay public: {render_names(names)}."
        yield Note(WHOLE_FILE, f"{message} Add them to `buckets`.")


def review_service_accounts(
    keys: Sequence[Entry], steps: Sequence[Step], state: State
) -> Iterator[Note]:
    """Report the service accounts that keep what the file takes from their MinIO user."""
    revoked_ids = {key.name for key in keys if key.is_revoked}
    restricted_ids = {step.entry.name for step in steps if _may_restrict_key(step)}
    for key in keys:
        if key.is_revoked:
            handled_ids, change = revoked_ids, "`revoked: true`"
        elif key.name in restricted_ids:
            handled_ids = revoked_ids | restricted_ids
            change = (
                "the same grants or expiry. A `policy` there would remove its session policy, so "
                f"run `dynamo key policy {quote(key.name)} FILE --service-accounts` instead"
            )
        else:
            continue
        if names := format_accounts(
            account
            for account in list_service_accounts(state.keys.values(), key.name)
            if account.id not in handled_ids and is_valid(account, state.now)
        ):
            message = (
                f"These service accounts of {key.name} keep their access: {names}. To include "
                f"them, give each an entry in `keys` with {change}."
            )
            yield Note(key.source.line, message, fails_strict=False)


def _may_restrict_key(step: Step) -> bool:
    """Return True if a step removes a grant, changes a key's policy, or shortens its validity."""
    name = step.entry.name
    if step.path == locate(api.keys.set_key_expiry, name)[1]:
        return step.phase == Phase.REVOCATIONS
    return step.path == locate(api.key_policies.set_key_policy, name)[1] or "disallow" in (
        step.probe or ()
    )


def review_other_keys(keys: Sequence[Entry], state: State) -> Iterator[Note]:
    """Report the valid keys besides `keys`, and besides those that the cluster made for itself."""
    known_ids = {*(key.name for key in keys), *state.survey.initial_keys}
    lines = {key.source.name: key.source.line for key in keys}
    labels = []
    for key_id, key in state.keys.items():
        name = key.name
        if key_id in known_ids or key.disabled or state.has_passed(key.expires):
            continue
        if name in lines:
            yield Note(
                lines[name],
                f"Another key has the name {name}, and stays valid. To change or revoke it, "
                f"give it an entry under its ID, {key_id}.",
            )
        else:
            labels.append(key_id if name == key_id else format_access_key(key_id, name))
    if labels:
        message = f"Keys that the file does not name stay valid: {render_names(labels)}."
        yield Note(WHOLE_FILE, f"{message} Add them to `keys`, with `revoked: true` to end that.")
