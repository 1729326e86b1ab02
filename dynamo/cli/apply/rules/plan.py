"""Compares a declaration with the cluster's state, and lists the requests that make them equal.

Whatever takes a permission away comes before whatever gives one. So after any number of steps, a
client has no permission that it neither had nor is declared to have.
"""

from collections.abc import Iterator, Mapping, Sequence

from dynamo.cli.apply.rules.bucket_plan import plan_bucket
from dynamo.cli.apply.rules.declaration import ALL_BUCKETS, Declaration, Entry
from dynamo.cli.apply.rules.documents import encode_policy
from dynamo.cli.apply.rules.key_plan import KeyPlanner
from dynamo.cli.apply.rules.leftovers import (
    review_other_buckets,
    review_other_keys,
    review_service_accounts,
)
from dynamo.cli.apply.rules.named_keys import resolve_key
from dynamo.cli.apply.rules.state import State
from dynamo.cli.apply.rules.steps import WHOLE_FILE, Note, Phase, Plan
from dynamo.cli.apply.rules.wider_access import review_undeclared_policies
from dynamo.cli.keys.service_account_rules import review_denials
from dynamo.features.access.rules.bucket_policy import parse_policy
from dynamo.features.access.rules.statements import Policy
from dynamo.text.keys import is_session_arn


def make_plan(declaration: Declaration, state: State, *, force: bool) -> Plan:
    plan = Plan()
    for bucket in declaration.buckets.values():
        plan_bucket(plan, bucket, state, force)
    policies = {
        name: parse_policy(encode_policy(bucket.settings["policy"]), name)
        for name, bucket in declaration.buckets.items()
        if bucket.settings.get("policy")
    }
    resolved_keys = (resolve_key(plan, key, state) for key in declaration.keys.values())
    keys = [key for key in resolved_keys if key is not None]
    changed_policies = [s.entry.name for s in plan.steps if s.phase == Phase.BUCKET_POLICIES]
    key_names = _list_final_keys(keys, state)
    for name in (name for name in changed_policies if name in policies):
        plan.blockers += _check_principals(declaration.buckets[name], policies[name], key_names)
        final_keys = [key for key_id, key in state.keys.items() if key_id in key_names]
        for warning in review_denials(policies[name], final_keys, state.now):
            line = declaration.buckets[name].line_of("policy")
            plan.warnings.append(Note(line, warning, fails_strict=False))
    planner = KeyPlanner(
        state,
        named_buckets={ALL_BUCKETS, *declaration.list_named_buckets()},
        new_buckets=declaration.buckets.keys() - state.buckets.keys(),
        changed_policies=changed_policies,
    )
    for key in keys:
        planner.plan_key(plan, key)
        plan.differences += review_undeclared_policies(key, declaration, state)
    plan.warnings += review_other_buckets(declaration, state)
    plan.warnings += review_service_accounts(keys, plan.steps, state)
    plan.warnings += review_other_keys(keys, state)
    if (keys or policies) and state.is_open:
        message = "Keys and policies restrict nobody until you set `access: keys` on all nodes."
        plan.warnings.append(Note(WHOLE_FILE, message))
    plan.steps.sort(key=lambda step: step.phase)
    return plan


def _list_final_keys(keys: Sequence[Entry], state: State) -> dict[str, str]:
    """Return the name of each key that exists after the run, by its ID."""
    names = {key_id: key.name for key_id, key in state.keys.items()}
    for key in keys:
        if key.is_revoked:
            names.pop(key.name, None)
        elif key.name not in state.key_refusals:
            names.setdefault(key.name, key.settings.get("name", key.name))
    return names


def _check_principals(bucket: Entry, policy: Policy, names: Mapping[str, str]) -> Iterator[Note]:
    arns = {arn for statement in policy.statements for arn in statement.session_arns}
    unknown_arns = {a for a in arns if not any(is_session_arn(a, *key) for key in names.items())}
    for principal in sorted(policy.key_ids.difference(names) | unknown_arns):
        message = f"The Principal {principal} is not an access key, or was revoked. Remove it."
        if key_ids := [key_id for key_id, name in names.items() if name == principal]:
            message = f"The Principal {principal} is the name of a key. Write its ID, {key_ids[0]}."
        yield Note(bucket.line_of("policy"), message)
