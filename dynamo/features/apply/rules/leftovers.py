"""Warns of what stays public or valid although the file does not name it."""

from collections.abc import Iterator, Sequence
from shlex import quote

from dynamo.features.access.rules.anonymous_access import can_policy_admit_anonymous
from dynamo.features.access.rules.bucket_rules import ACL
from dynamo.features.access.rules.service_accounts import (
    format_accounts,
    is_valid,
    list_service_accounts,
)
from dynamo.features.apply.rules.declaration import Declaration, Entry
from dynamo.features.apply.rules.state import Json, State
from dynamo.features.apply.rules.steps import WHOLE_FILE, Note, Phase, Step, make_path
from dynamo.kernel.model.formats.settings import label_of
from dynamo.text.phrases import format_access_key, render_names


def review_public_access(bucket: Entry, result: Json, state: State) -> Iterator[Note]:
    """Compare a bucket's entry with the anonymous access that it has after the run."""
    name = bucket.name
    declared = bucket.settings
    line = bucket.line_of("public")
    is_restricted = result["public_blocked"]
    has_open_policy = can_policy_admit_anonymous(
        name, result.get("policy") or "", is_restricted=is_restricted
    )
    ignores_acl = (result.get("public_access_block") or {}).get("ignore_public_acls")
    has_open_acl = name in state.survey.public_acls and not ignores_acl
    if result["public"] and "public" not in declared and not is_restricted:
        message = f"{name} stays public. Write `public: no`, or `public: {result['public']}`."
        yield Note(line, message)
    if has_open_policy and ("policy" not in declared or declared.get("public", "") is None):
        advice = "" if "policy" in declared else " Declare it, or write `policy: none`."
        yield Note(
            line, f"The public policy of {name} still gives anonymous clients access.{advice}"
        )
    if has_open_acl:
        advice = "To end that, write `public_access_block: {IgnorePublicAcls: true}`."
        yield Note(
            line,
            f"The public ACL of {name} still gives anonymous clients or all keys access. {advice}",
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
            if account["id"] not in handled_ids and is_valid(account, state.now)
        ):
            message = (
                f"These service accounts of {key.name} keep their access: {names}. To include "
                f"them, give each an entry in `keys` with {change}."
            )
            yield Note(key.source.line, message, fails_strict=False)


def _may_restrict_key(step: Step) -> bool:
    """Return True if a step removes a grant, changes a key's policy, or shortens its validity."""
    key_path = make_path("keys", step.entry.name)
    if step.path == f"{key_path}/expiry":
        return step.phase == Phase.REVOCATIONS
    return step.path == f"{key_path}/policy" or "disallow" in (step.probe or ())


def review_other_keys(keys: Sequence[Entry], state: State) -> Iterator[Note]:
    """Report the valid keys besides `keys`, and besides those that the cluster made for itself."""
    known_ids = {*(key.name for key in keys), *state.survey.initial_keys}
    lines = {key.source.name: key.source.line for key in keys}
    labels = []
    for key_id, key in state.keys.items():
        name = key["name"]
        if key_id in known_ids or key["disabled"] or state.has_passed(key["expires"]):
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
