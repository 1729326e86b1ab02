"""Compares a declaration with the cluster's state, and lists the requests that make them equal.

Whatever takes a permission away comes before whatever gives one. So after any number of steps, a
key has no permission that it neither had nor is declared to have.
"""

from __future__ import annotations

from dynamo.features.apply.rules.bucket_plan import (
    check_bucket,
    check_public,
    check_retention,
    plan_bucket,
    plan_bucket_policy,
)
from dynamo.features.apply.rules.declaration import ALL_BUCKETS, Declaration
from dynamo.features.apply.rules.key_plan import (
    explain_skip,
    has_pending_restrictions,
    plan_grants,
    plan_key,
)
from dynamo.features.apply.rules.state import State
from dynamo.features.apply.rules.steps import Note, Phase, Plan
from dynamo.text.bucket_kinds import (
    advise_conversion,
)


def make_plan(declaration: Declaration, state: State, *, force: bool) -> Plan:
    plan = Plan()
    key_ids = state.keys.keys() | (declaration.keys.keys() - state.key_refusals.keys())
    for bucket in declaration.buckets.values():
        plan.blockers += check_bucket(bucket, state, force)
        plan.steps += plan_bucket(bucket, state.buckets.get(bucket.name), force)
        plan_bucket_policy(plan, bucket, state.buckets.get(bucket.name, {}), key_ids)
        check_retention(plan, bucket, state.buckets.get(bucket.name, {}))
        plan.warnings += check_public(bucket, state.buckets.get(bucket.name, {}))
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
        elif reason := explain_skip(key, state):
            message = f"The key {key.name} is left as it is. {reason}"
            plan.skipped_keys.append(Note(key.source.line, message))
            if changes_policies and has_pending_restrictions(key, state, named_buckets):
                message = f"No bucket policy can change while {key.name} keeps its old permissions."
                plan.blockers.append(Note(key.source.line, message))
        else:
            plan.steps += plan_key(key, state.keys.get(key.name), changes_policies)
            plan_grants(plan, key, state, named_buckets)
    plan.steps.sort(key=lambda step: step.phase)
    return plan
