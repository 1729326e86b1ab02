"""Plans the changes of one access key."""

import json
from collections.abc import Collection, Iterator
from shlex import quote
from urllib import parse

import attrs

from dynamo import api
from dynamo.api.keys import KeyJson
from dynamo.cli.apply.rules import interim_policies
from dynamo.cli.apply.rules.declaration import ALL_BUCKETS, RAW_PREFIX, Entry, Grant
from dynamo.cli.apply.rules.descriptions import describe_change
from dynamo.cli.apply.rules.documents import encode_policy, normalize_policy
from dynamo.cli.apply.rules.interim_policies import SUSPENSION
from dynamo.cli.apply.rules.state import (
    ID_IN_BUCKET,
    OPAQUE_POLICY,
    Json,
    State,
    list_grants,
    read_key_policy,
)
from dynamo.cli.apply.rules.steps import Change, Note, Phase, Plan, Step, locate
from dynamo.cli.apply.rules.wider_access import find_exceeded_grant
from dynamo.features.access.rules.entries import KeyPolicy
from dynamo.features.access.rules.grant_review import (
    explain_raw_prefix,
    is_raw_prefix,
    list_grant_warnings,
)
from dynamo.features.access.rules.identity_policy import list_policy_warnings
from dynamo.features.access.rules.policy_changes import list_key_policy_warnings
from dynamo.text.phrases import render_names

_OWNERSHIP = (
    "until the key is revoked, it owns the buckets that it has created, and the first key also "
    "those of the admin token"
)


@attrs.frozen
class KeyPlanner:
    """Plans keys, given what the same run does to the buckets."""

    state: State
    named_buckets: Collection[str]
    new_buckets: Collection[str]
    changed_policies: Collection[str]
    """The buckets whose policy changes."""

    def plan_key(self, plan: Plan, key: Entry) -> None:
        exists = key.name in self.state.keys
        line = key.source.line
        if key.is_revoked:
            if exists:
                target = locate(api.keys.revoke_key, key.name)
                plan.steps.append(Step(Phase.REVOCATIONS, key, [Change("revoke")], *target))
            return
        for grant in key.grants:
            is_known = grant.bucket in self.new_buckets or grant.bucket in self.state.buckets
            if not is_known and grant.bucket != ALL_BUCKETS:
                message = f"There is no bucket {grant.bucket}. Add it to `buckets`."
                plan.blockers.append(Note(key.line_of(grant.right), message))
        if key.secret is None and not exists:
            plan.blockers.append(Note(line, _explain_absence(key)))
        elif reason := _explain_skip(key, self.state):
            plan.skipped_keys.append(Note(line, f"The key {key.name} is left as it is. {reason}"))
            if self.changed_policies and exists and self._has_pending_restrictions(key):
                message = f"No bucket policy can change while {key.name} keeps its old permissions."
                plan.blockers.append(Note(line, message))
        else:
            self._plan_changes(plan, key)

    def _has_pending_restrictions(self, key: Entry) -> bool:
        plan = Plan()
        self._plan_changes(plan, key)
        return any(step.phase < Phase.BUCKET_POLICIES for step in plan.steps)

    def _plan_changes(self, plan: Plan, key: Entry) -> None:
        existing = self.state.keys.get(key.name)
        plan.steps += self._plan_policy(key, existing) if existing else self._plan_creation(key)
        plan.warnings += _review_policy(key, existing)
        self._plan_expiry(plan, key, existing)
        self._plan_grants(plan, key, existing)
        plan.steps += _plan_observe(key, existing)

    def _plan_creation(self, key: Entry) -> Iterator[Step]:
        document = key.settings.get("policy")
        policy = normalize_policy(document)
        changes = [describe_change("policy", None, policy)] if policy else []
        first_policy = interim_policies.intersect(None, policy) if self.changed_policies else policy
        if any(map(self.state.can_admit_any_key, self.changed_policies)):
            # A bucket policy can deny the key only once it exists.
            first_policy = SUSPENSION
        is_returning = key.name in self.state.returning_keys
        buckets = self.state.survey.absent_keys[key.name] if is_returning else []
        if first_policy == policy:
            yield _create_key(key, document, changes, buckets)
        else:
            yield _create_key(key, first_policy, [], buckets)
            yield _set_policy(Phase.PERMISSIONS, key, changes, document)

    def _plan_policy(self, key: Entry, existing: KeyJson) -> Iterator[Step]:
        old_policy = read_key_policy(existing)
        document = key.settings.get("policy", None if old_policy == SUSPENSION else old_policy)
        new_policy = normalize_policy(document)
        if new_policy == old_policy:
            return
        if self.new_buckets and (
            existing.in_all_buckets
            or old_policy == OPAQUE_POLICY
            or interim_policies.can_allow(old_policy, self.new_buckets)
        ):
            interim_policy = interim_policies.deny_buckets(old_policy, self.new_buckets)
            if old_policy != SUSPENSION:
                yield _set_policy(Phase.REVOCATIONS, key, [], interim_policy)
        if self.changed_policies:
            # An Allow in one policy may rely on a Deny in another, and no request changes both.
            common_policy = interim_policies.intersect(old_policy, new_policy)
            yield _set_policy(Phase.RESTRICTIONS, key, [], common_policy)
        changes = [describe_change("policy", old_policy, new_policy)]
        yield _set_policy(Phase.PERMISSIONS, key, changes, document)

    def _plan_expiry(self, plan: Plan, key: Entry, existing: KeyJson | None) -> None:
        old_expiry = existing.expires if existing else None
        new_expiry = key.settings.get("expires", old_expiry)
        if new_expiry == old_expiry:
            return
        line = key.line_of("expires")
        is_extended = old_expiry is not None and (new_expiry is None or new_expiry > old_expiry)
        if self.state.has_passed(new_expiry):
            message = f"The expiry of the key {key.name} is in the past, so nobody can use it."
            plan.warnings.append(Note(line, message))
        elif is_extended:
            effect = "again" if self.state.has_passed(old_expiry) else "for longer"
            plan.warnings.append(Note(line, f"The key {key.name} will be valid {effect}."))
        if existing:
            phase = Phase.EXTENSIONS if is_extended else Phase.REVOCATIONS
            changes = [describe_change("expires", old_expiry, new_expiry)]
            target = locate(api.keys.set_key_expiry, key.name)
            plan.steps.append(Step(phase, key, changes, *target, {"expires": new_expiry}))

    def _plan_grants(self, plan: Plan, key: Entry, existing: KeyJson | None) -> None:
        old_grants = dict.fromkeys(list_grants(existing))
        new_grants = dict.fromkeys(key.grants)
        extras = _list_undeclared(key, existing) if existing else []
        for grant in (grant for grant in old_grants if grant not in new_grants):
            is_fixed = grant.right == "owner" and self.state.creators.get(grant.bucket) == key.name
            if not is_fixed and is_covered(key, grant, self.named_buckets):
                is_early = grant.bucket == ALL_BUCKETS and self.new_buckets
                phase = Phase.REVOCATIONS if is_early else Phase.RESTRICTIONS
                plan.steps.append(_change_grant(phase, key, "disallow", grant))
            elif declared := find_exceeded_grant(key, grant):
                plan.differences.append(_note_wider_grant(key, declared, grant, is_fixed=is_fixed))
            else:
                extras.append(f"{grant} ({_OWNERSHIP})" if is_fixed else str(grant))
        for grant in new_grants:
            if grant not in old_grants:
                _plan_new_grant(plan, key, grant)
            for warning in list_grant_warnings(grant.bucket, grant.prefix):
                plan.warnings.append(Note(key.line_of(grant.right), warning.message))
        if extras:
            message = f"The key {key.name} keeps what the file does not name: {', '.join(extras)}."
            if any(grant in extras for grant in map(str, old_grants)):
                message += f" `dynamo key disallow {quote(key.name)} BUCKET` removes grants."
            plan.warnings.append(Note(key.source.line, message))


def _note_wider_grant(key: Entry, declared: Grant, grant: Grant, *, is_fixed: bool) -> Note:
    advice = f"Add that to `{grant.right}`, or write `{grant.right}: []` to remove all such grants."
    if is_fixed:
        advice = f"That cannot be removed: {_OWNERSHIP}. Add it to `owner`, or use another key."
    elif grant.right in key.settings:
        advice = f"Add that to `{grant.right}`, or add the bucket to `buckets` to remove it."
    message = f"The key {key.name} may do more than {declared}, because it has {grant}."
    return Note(key.line_of(declared.right), f"{message} {advice}")


def _list_undeclared(key: Entry, existing: KeyJson) -> list[str]:
    """Describe the settings of a key that its entry does not name."""
    descriptions = {
        "policy": existing.policy and read_key_policy(existing) != SUSPENSION and "policy",
        "create_buckets": existing.create_buckets and "create_buckets",
        "observe": existing.observe and "observe",
        "expires": existing.expires and f"expires {existing.expires}",
    }
    return [str(text) for name, text in descriptions.items() if text and name not in key.settings]


def _plan_observe(key: Entry, existing: KeyJson | None) -> Iterator[Step]:
    was_observer = bool(existing and existing.observe)
    if (observe := key.settings.get("observe", was_observer)) != was_observer:
        phase, action = (Phase.PERMISSIONS, "allow") if observe else (Phase.REVOCATIONS, "disallow")
        target = locate(api.keys.set_key_observe, key.name)
        yield Step(phase, key, [Change(f"{action} observe")], *target, {"observe": observe})


def _plan_new_grant(plan: Plan, key: Entry, grant: Grant) -> None:
    if is_raw_prefix(grant.prefix) and grant not in key.raw_grants:
        place = json.dumps(f"{grant.bucket}/{grant.prefix}", ensure_ascii=False)
        message = explain_raw_prefix(grant.bucket, grant.prefix, f"write {{{RAW_PREFIX}: {place}}}")
        plan.blockers.append(Note(key.line_of(grant.right), message))
    else:
        plan.steps.append(_change_grant(Phase.PERMISSIONS, key, "allow", grant))


def is_covered(key: Entry, grant: Grant, named_buckets: Collection[str]) -> bool:
    """Return True if the file decides on a grant: by a list for its bucket, or by an empty list."""
    grants = key.settings.get(grant.right)
    return grants is not None and (not grants or grant.bucket in named_buckets)


def _explain_absence(key: Entry) -> str:
    advice = "add secret_env or secret_file"
    if "secret_env" in key.source.fields():
        advice = "set the variable that secret_env names"
    return f"There is no key {key.name}. To create it, {advice}."


def _explain_skip(key: Entry, state: State) -> str:
    """Return why a key cannot be made to match, or ""."""
    refusal = state.key_refusals.get(key.name)
    current = state.keys.get(key.name)
    reuse = "To give the same user the ID back, create the key with `dynamo key make --reuse-id`."
    if refusal == "key_revoked":
        return (
            f"It was revoked. Write `revoked: true`, or give it a new ID and secret. {reuse} To "
            "replace the secret of a key, use `dynamo key rotate` instead of revoking it."
        )
    if refusal == ID_IN_BUCKET:
        buckets = render_names(state.survey.absent_keys.get(key.name, []))
        return (
            f"A bucket still names a former key with its ID: {buckets}. Give it a new ID. {reuse}"
        )
    if refusal == "key_exists":
        return (
            "It has another secret in the cluster. Provide that one, or replace it with "
            f"`dynamo key rotate {quote(key.name)} --secret -`."
        )
    if refusal or (current and current.disabled):
        return "An import has disabled it. Give it a new ID and secret."
    if current and (name := key.find_fixed_difference(current)):
        return (
            f"Its {name} is {json.dumps(getattr(current, name))}, and cannot change after creation."
        )
    return ""


def _review_policy(key: Entry, existing: KeyJson | None) -> Iterator[Note]:
    if "policy" not in key.settings:
        return
    line = key.line_of("policy")
    texts = [encode_policy(key.settings["policy"])] if key.settings["policy"] else []
    for text in texts:
        for mistake in list_policy_warnings(KeyPolicy((("", text),))):
            yield Note(line, f"Check the policy of key {key.name}. {mistake}")
    old_policy = existing.policy if existing else None
    if old_policy and read_key_policy(existing) not in (None, SUSPENSION):
        old_texts = old_policy.documents.values()
        for warning in list_key_policy_warnings(key.name, old_texts, texts):
            yield Note(line, warning.message)
    if old_policy and old_policy.session:
        message = f"Key {key.name} loses its session policy from MinIO, so more may be allowed."
        yield Note(line, message, fails_strict=False)


def _set_policy(phase: Phase, key: Entry, changes: list[Change], policy: Json | None) -> Step:
    route = api.key_policies.set_key_policy if policy else api.key_policies.remove_key_policy
    return Step(phase, key, changes, *locate(route, key.name), policy, _probe(policy))


def _probe(policy: Json | None) -> Json | None:
    return policy and {"key_policy": encode_policy(policy)}


def _create_key(key: Entry, policy: Json | None, changes: list[Change], buckets: list[str]) -> Step:
    """`buckets` already name the key's ID."""
    body = {
        "id": key.name,
        "name": key.settings.get("name", key.name),
        "secret": key.secret,
        "create_buckets": key.settings.get("create_buckets", False),
        "expires": key.settings.get("expires"),
        "policy": policy and encode_policy(policy),
        "reuse_id": bool(buckets),
    }
    title = "create, with permission to create buckets" if body["create_buckets"] else "create"
    lines = [Change(title)]
    lines += (Change(f"regain what the bucket {name} allows this ID") for name in buckets)
    if body["expires"]:
        lines.append(describe_change("expires", None, body["expires"]))
    return Step(
        Phase.RESTRICTIONS, key, lines + changes, *locate(api.keys.create_key), body, _probe(policy)
    )


def _change_grant(phase: Phase, key: Entry, action: str, grant: Grant) -> Step:
    fields: dict[str, object] = {"right": grant.right, "prefix": grant.prefix}
    if action == "allow" and is_raw_prefix(grant.prefix):
        fields["raw_prefix"] = True
    probe: dict[str, object] = {action: {"key": key.name, **fields}}
    _, path = locate(api.keys.give_right_in_all, key.name)
    if grant.bucket != ALL_BUCKETS:
        _, path = locate(api.keys.give_right, grant.bucket, key.name)
        probe["bucket"] = grant.bucket
    changes = [Change(f"{action} {grant}")]
    if action == "allow":
        return Step(phase, key, changes, "PUT", path, fields, probe)
    query = parse.urlencode(fields, quote_via=parse.quote)
    return Step(phase, key, changes, "DELETE", f"{path}?{query}", None, probe)
