"""Compares a declaration with the cluster's state, and lists the requests that make them equal.

Whatever takes a permission away comes before whatever gives one. So after any number of steps, a
key has no permission that it neither had nor is declared to have.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum, auto
from shlex import quote
from typing import Any, NamedTuple
from urllib import parse

import attrs

from dynamo.features.access.rules.bucket_policy import parse_document, parse_policy
from dynamo.features.apply.rules.declaration import ALL_BUCKETS, Declaration, Entry, Grant
from dynamo.features.apply.rules.documents import encode_policy
from dynamo.features.lifecycle.retention import list_earlier_expiries
from dynamo.text.bucket_kinds import (
    S3_NAME_RULE,
    S3_PROPERTIES,
    advise_conversion,
    is_s3_bucket_name,
)

Json = Mapping[str, Any]

_PROPERTIES = ("n", "r", "w", "conflicts", "quorum", "max")
_SETTINGS = ("versioning", "keep_old", "encryption", "cors", "lifecycle")
_API_NAMES = {"max": "max_bytes", "keep_old": "old_versions", "code_after": "after_s"}
_UNSET_WORDS = {"public": "no", "max": "none", "keep_old": "always"}
_PUBLIC_LEVELS = (None, "read", "list")
_NEW_BUCKET: Json = {
    **S3_PROPERTIES,
    "versioning": "off",
    "encryption": False,
    "cors": [],
    "lifecycle": {"Rules": []},
    "code": "off",
}

_OPAQUE_POLICY = encode_policy(
    {"Statement": [{"Sid": "ImportedOrRestored", "Effect": "Deny", "Action": "*", "Resource": "*"}]}
)
"""Stands for a policy that an import or a restore has composed. It may deny anything."""


@attrs.frozen
class State:
    """What the cluster has of the things that a declaration names."""

    buckets: Mapping[str, Json]
    """The properties, settings and code of each existing bucket."""

    keys: Mapping[str, Json]
    deleted_buckets: Collection[str] = ()
    key_refusals: Mapping[str, str] = attrs.field(factory=dict)
    """The API's error code for each declared key that cannot have its declared secret."""

    creators: Mapping[str, str] = attrs.field(factory=dict)
    """The key that has created a bucket, for those whose ownership the file would remove."""


class Phase(IntEnum):
    BUCKETS = auto()
    RESTRICTIONS = auto()
    BUCKET_POLICIES = auto()
    """These follow the creation of keys, because a policy can name only keys that exist."""

    PERMISSIONS = auto()
    PUBLIC_ACCESS = auto()
    """This applies to keys too, so it follows their policies, which may deny it."""

    CODES = auto()
    """These come last, because only the node can tell whether a scheme needs --force."""


@attrs.frozen
class Step:
    """A request, and the description of its effect. Interim steps have none."""

    phase: Phase
    subject: str
    changes: list[str]
    method: str
    path: str
    body: Json | None = attrs.field(default=None, repr=False)


class Note(NamedTuple):
    line: int
    message: str


@attrs.define
class Plan:
    steps: list[Step] = attrs.field(factory=list)
    blockers: list[Note] = attrs.field(factory=list)
    """With any of these, no step may be taken."""

    skipped_keys: list[Note] = attrs.field(factory=list)
    warnings: list[Note] = attrs.field(factory=list)


def make_plan(declaration: Declaration, state: State, *, force: bool) -> Plan:
    plan = Plan()
    key_ids = state.keys.keys() | (declaration.keys.keys() - state.key_refusals.keys())
    for bucket in declaration.buckets.values():
        plan.blockers += _check_bucket(bucket, state, force)
        plan.steps += _plan_bucket(bucket, state.buckets.get(bucket.name), force)
        _plan_bucket_policy(plan, bucket, state.buckets.get(bucket.name, {}), key_ids)
        _check_retention(plan, bucket, state.buckets.get(bucket.name, {}))
        plan.warnings += _check_public(bucket, state.buckets.get(bucket.name, {}))
        is_rest_bucket = state.buckets.get(bucket.name, {}).get("conflicts") == "siblings"
        if is_rest_bucket and not {"conflicts", "versioning"} & bucket.settings.keys():
            message = f"{bucket.name} keeps siblings, and so refuses conditional writes."
            advice = advise_conversion(bucket.name)
            plan.warnings.append(Note(bucket.source.line, f"{message} {advice}"))
    changes_policies = any(step.phase == Phase.BUCKET_POLICIES for step in plan.steps)
    named_buckets = {ALL_BUCKETS, *declaration.list_named_buckets()}
    for key in declaration.keys.values():
        for grant in key.grants:
            is_known = grant.bucket in declaration.buckets or grant.bucket in state.buckets
            if not is_known and grant.bucket != ALL_BUCKETS:
                message = f"There is no bucket {grant.bucket}. Add it to `buckets`."
                plan.blockers.append(Note(key.line_of(grant.right), message))
        if key.secret is None and key.name not in state.keys:
            message = f"There is no key {key.name}. To create it, add secret_env or secret_file."
            plan.blockers.append(Note(key.source.line, message))
        elif reason := _explain_skip(key, state):
            message = f"The key {key.name} is left as it is. {reason}"
            plan.skipped_keys.append(Note(key.source.line, message))
            if changes_policies and _has_pending_restrictions(key, state, named_buckets):
                message = f"No bucket policy can change while {key.name} keeps its old permissions."
                plan.blockers.append(Note(key.source.line, message))
        else:
            plan.steps += _plan_key(key, state.keys.get(key.name), changes_policies)
            _plan_grants(plan, key, state, named_buckets)
    plan.steps.sort(key=lambda step: step.phase)
    return plan


def make_path(*segments: str) -> str:
    return "/v1/" + "/".join(parse.quote(text, safe="").replace(".", "%2E") for text in segments)


def _check_bucket(bucket: Entry, state: State, force: bool) -> Iterator[Note]:
    name = bucket.name
    declared = bucket.settings
    if (current := state.buckets.get(name)) is None:
        if name in state.deleted_buckets and not force:
            yield Note(
                bucket.source.line,
                f"{name} was deleted, and `dynamo bucket undelete {quote(name)}` can still restore "
                "it. To create an empty bucket instead, add --force.",
            )
        if not is_s3_bucket_name(name) and declared.get("conflicts") != "siblings":
            yield Note(bucket.source.line, f"The name of a new S3 bucket has {S3_NAME_RULE}.")
        return
    if current["conflicts"] == "siblings":
        if declared.get("conflicts") == "latest" and not force:
            message = "keep only the newest one with `conflicts: latest`. To accept it, add --force"
            yield Note(bucket.line_of("conflicts"), f"Files in {name} with siblings {message}.")
        elif declared.get("versioning") and declared.get("conflicts") != "latest":
            message = f"Versioning requires last-write-wins, but {name} keeps siblings."
            yield Note(bucket.line_of("versioning"), f"{message} {advise_conversion(name)}")
    elif declared.get("conflicts") == "siblings" and current["versioning"] != "off":
        yield Note(bucket.line_of("conflicts"), f"{name} has versions, so it cannot keep siblings.")
    if current["locks"] and declared.get("versioning") is False:
        yield Note(bucket.line_of("versioning"), f"{name} has object lock, which needs versioning.")
    counts = {**current, **declared}
    if any(isinstance(counts[q], int) and counts[q] > (counts["n"] or counts[q]) for q in "rw"):
        yield Note(bucket.source.line, f"{name} would have an r or w above its n. Give all three.")


def _check_retention(plan: Plan, bucket: Entry, current: Json) -> None:
    """Report the rules that the file does not name, and that would override its `keep_old`."""
    if "keep_old" in bucket.settings:
        for expiry in list_earlier_expiries(current, bucket.settings["keep_old"]):
            message = f"{expiry.describe()} Give {bucket.name} a `lifecycle` without it."
            notes = plan.blockers if expiry.is_bucket_wide else plan.warnings
            notes.append(Note(bucket.line_of("keep_old"), message))


def _check_public(bucket: Entry, current: Json) -> Iterator[Note]:
    """Report the settings that override `public`."""
    if "public" not in bucket.settings:
        return
    if bucket.settings["public"] and current.get("public_blocked"):
        message = f"{bucket.name} stays private until you delete its public access block."
        yield Note(bucket.line_of("public"), message)
    elif not bucket.settings["public"] and current.get("public_by_policy"):
        message = f"The policy or ACL of {bucket.name} still gives anonymous clients access."
        yield Note(bucket.line_of("public"), message)


def _plan_bucket(bucket: Entry, existing: Json | None, force: bool) -> Iterator[Step]:
    current = {**(existing or _NEW_BUCKET)}
    current["versioning"] = current["versioning"] == "on"
    subject = f"bucket {bucket.name}"
    path = make_path("buckets", bucket.name)

    def compare(*names: str) -> tuple[list[str], dict[str, Any]]:
        changes: list[str] = []
        body = {}
        for name in (name for name in names if name in bucket.settings):
            field = _API_NAMES.get(name, name)
            if (value := bucket.settings[name]) != current.get(field):
                changes.append(_describe_change(name, current.get(field), value))
                body[field] = ("on" if value else "off") if name == "versioning" else value
        return changes, body

    changes, body = compare(*_PROPERTIES)
    if existing is None:
        yield Step(
            Phase.BUCKETS, subject, ["create", *changes], "PUT", path, {**S3_PROPERTIES, **body}
        )
    elif changes:
        yield Step(Phase.BUCKETS, subject, changes, "PUT", path, body)
    changes, body = compare(*_SETTINGS)
    if changes:
        yield Step(Phase.BUCKETS, subject, changes, "PUT", f"{path}/settings", body)
    changes, body = compare("public")
    if changes:
        old_level, new_level = (_PUBLIC_LEVELS.index(s.get("public")) for s in (current, body))
        phase = Phase.PUBLIC_ACCESS if new_level > old_level else Phase.BUCKETS
        yield Step(phase, subject, changes, "PUT", path, body)
    changes, body = compare("code", "code_after")
    if changes:
        yield Step(Phase.CODES, subject, changes, "PUT", f"{path}/code", {**body, "force": force})


def _plan_bucket_policy(plan: Plan, bucket: Entry, current: Json, key_ids: Collection[str]) -> None:
    if "policy" not in bucket.settings:
        return
    old_policy = parse_document(current["policy"]) if current.get("policy") else None
    text = bucket.settings["policy"] and encode_policy(bucket.settings["policy"])
    if old_policy == (new_policy := text and parse_document(text)):
        return
    for key_id in sorted(parse_policy(text, bucket.name).key_ids) if text else ():
        if key_id not in key_ids:
            message = f"The Principal {key_id} is not an access key, or was revoked. Remove it."
            plan.blockers.append(Note(bucket.line_of("policy"), message))
    changes = [_describe_change("policy", old_policy, new_policy)]
    path = make_path("buckets", bucket.name, "settings")
    subject = f"bucket {bucket.name}"
    plan.steps.append(Step(Phase.BUCKET_POLICIES, subject, changes, "PUT", path, {"policy": text}))


def _explain_skip(key: Entry, state: State) -> str:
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


def _has_pending_restrictions(key: Entry, state: State, named_buckets: Collection[str]) -> bool:
    """Return True if the file changes the policy of an existing key, or removes a grant."""
    if key.name not in state.keys:
        return False
    plan = Plan(list(_plan_key(key, state.keys[key.name], changes_bucket_policies=True)))
    _plan_grants(plan, key, state, named_buckets)
    return any(step.phase == Phase.RESTRICTIONS for step in plan.steps)


def _plan_key(key: Entry, existing: Json | None, changes_bucket_policies: bool) -> Iterator[Step]:
    def make_step(phase: Phase, changes: list[str], policy: Json | None) -> Step:
        path = make_path("keys", key.name, "policy")
        return Step(phase, f"key {key.name}", changes, "PUT" if policy else "DELETE", path, policy)

    old_policy = _read_key_policy(existing)
    document = key.settings.get("policy", old_policy)
    new_policy = document and parse_document(encode_policy(document))
    changes = [_describe_change("policy", old_policy, new_policy)]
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


def list_grants(key: Json) -> list[Grant]:
    """Return the grants of a key in the API's form, including the ownership of a creator."""
    rights = (*key.get("rights", ()), *key.get("in_all_buckets", ()))
    return [Grant(r["right"], r.get("bucket", ALL_BUCKETS), r["prefix"] or "") for r in rights]


def is_covered(key: Entry, grant: Grant, named_buckets: Collection[str]) -> bool:
    """Return True if the file decides on a grant: by a list for its bucket, or by an empty list."""
    grants = key.settings.get(grant.right)
    return grants is not None and (not grants or grant.bucket in named_buckets)


def _plan_grants(plan: Plan, key: Entry, state: State, named_buckets: Collection[str]) -> None:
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


def _describe_change(name: str, old: Any, new: Any) -> str:
    """Describe a change. For a document, add a line for each removed or added rule."""
    if name not in ("cors", "lifecycle", "policy"):
        return f"{name} {_describe_value(name, old)} -> {_describe_value(name, new)}"
    old_rules, new_rules = (
        [json.dumps(rule, ensure_ascii=False) for rule in _list_rules(document)]
        for document in (old, new)
    )
    lines = [f"{'set' if new_rules else 'remove'} {name}"]
    for sign, rules, others in (("-", old_rules, {*new_rules}), ("+", new_rules, {*old_rules})):
        lines += [f"  {sign} {rule}" for rule in rules if rule not in others]
    return "\n".join(lines)


def _list_rules(document: Any) -> list[Any]:
    is_wrapped = isinstance(document, dict)
    return list(document.get("Rules", document.get("Statement")) if is_wrapped else document or ())


def _describe_value(name: str, value: Any) -> str:
    if value is None:
        return _UNSET_WORDS.get(name, "default")
    if isinstance(value, bool):
        return "on" if value else "off"
    if name == "keep_old":
        return f"{value['days']}d" + (f" and {value['kept']} versions" if value["kept"] else "")
    return f"{value}{ {'max': ' bytes', 'code_after': 's'}.get(name, '') }"
