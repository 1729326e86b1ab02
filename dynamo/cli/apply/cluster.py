"""Reads the state of what a declaration names, and sends the steps of a plan."""

import json
from collections.abc import Iterable
from typing import Any

from msgspec import to_builtins

from dynamo import api
from dynamo.api.apply import AccessSurvey
from dynamo.api.errors import ProblemDocument
from dynamo.api.route import Call
from dynamo.cli.apply.rules.bucket_plan import note_refusal
from dynamo.cli.apply.rules.declaration import ALL_BUCKETS, Declaration
from dynamo.cli.apply.rules.documents import encode_policy
from dynamo.cli.apply.rules.key_plan import is_covered
from dynamo.cli.apply.rules.state import ID_IN_BUCKET, State, list_grants
from dynamo.cli.apply.rules.steps import WHOLE_FILE, Note, Plan, Step
from dynamo.cli.apply.rules.wider_access import find_exceeded_grant
from dynamo.cli.keys.key_lookup import fetch_keys
from dynamo.client.calls import decode_reply, encode_body
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.features.apply.rules.survey import CHECK_BYTES_MAX
from dynamo.text.phrases import escape_control_chars


def read_state(client: NodeClient, declaration: Declaration, now: float) -> State:
    """Read the state. Only a majority can confirm that a bucket or a key is absent."""
    # This fails early without the admin token, or without a majority.
    _check_new_key(client)
    refusals = _read_refusals(client, declaration)
    buckets = {}
    for name in declaration.list_named_buckets():
        if (bucket := _get_optional(client, api.buckets.get_bucket(name))) is not None:
            if entry := declaration.buckets.get(name):
                bucket |= _read_settings(client, name, has_code="code" in entry.settings)
            buckets[name] = bucket
    # The reads above have brought the node's lists up to date.
    keys = {key.id: key for key in fetch_keys(client)}
    undeclared_keys = [key for key in keys.values() if key.id not in declaration.keys]
    named_keys = {
        name: [k.id for k in undeclared_keys if k.name == name]
        for name, entry in declaration.keys.items()
        if not entry.secret and name not in keys and name not in refusals
    }
    creators = {}
    for key in declaration.keys.values():
        key_id = next(iter(named_keys.get(key.name, ())), key.name)
        for grant in set(list_grants(keys.get(key_id))) - set(key.grants):
            is_ownership = grant.right == "owner" and grant.bucket != ALL_BUCKETS
            if is_ownership and (
                is_covered(key, grant, buckets) or find_exceeded_grant(key, grant)
            ):
                grants = client.call(api.keys.list_rights(grant.bucket)).value
                creators[grant.bucket] = grants.owner or ""
    deleted_buckets = []
    if declaration.buckets.keys() - buckets.keys():
        deleted_buckets = client.call(api.buckets.list_deleted_buckets()).value.buckets
    survey = _read_survey(client)
    returning_keys = [
        name
        for name, code in refusals.items()
        if code == ID_IN_BUCKET and _covers(declaration, name, survey.absent_keys.get(name, []))
    ]
    return State(
        buckets,
        keys,
        {bucket.name for bucket in deleted_buckets},
        {name: code for name, code in refusals.items() if name not in returning_keys},
        creators,
        named_keys,
        survey,
        returning_keys,
        other_settings=_read_other_settings(client, declaration, buckets),
        is_open=client.call(api.access.get_access()).value.access == "open",
        now=now,
    )


def _read_other_settings(
    client: NodeClient, declaration: Declaration, named_buckets: Iterable[str]
) -> dict[str, Any]:
    grants = (grant for key in declaration.keys.values() for grant in key.grants)
    if any(grant.bucket == ALL_BUCKETS and grant.right != "owner" for grant in grants):
        named_buckets = [b.name for b in client.call(api.buckets.list_buckets()).value.buckets]
    return {
        name: _get_optional(client, api.settings.get_settings(name, {})) or {}
        for name in named_buckets
        if name not in declaration.buckets
    }


def _read_refusals(client: NodeClient, declaration: Declaration) -> dict[str, str]:
    refusals = {}
    for key in declaration.keys.values():
        code = _check_new_key(client, key.name, key.secret)
        if code == "key_revoked" or (code and key.secret):
            refusals[key.name] = code
    return refusals


def _covers(declaration: Declaration, key_id: str, buckets: list[str]) -> bool:
    """Return True if the file declares each of these buckets, or grants the key access to it."""
    granted = {grant.bucket for grant in declaration.keys[key_id].grants}
    has_all = ALL_BUCKETS in granted or granted.union(declaration.buckets).issuperset(buckets)
    return bool(buckets) and has_all


def read_whole_state(client: NodeClient) -> State:
    """Read all buckets and keys."""
    _check_new_key(client)
    buckets = {
        bucket.name: to_builtins(bucket) | _read_settings(client, bucket.name, has_code=True)
        for bucket in client.call(api.buckets.list_buckets()).value.buckets
    }
    keys = {key.id: key for key in fetch_keys(client)}
    return State(buckets, keys, survey=_read_survey(client))


def check_steps(client: NodeClient, plan: Plan) -> None:
    """Add the refusals that the cluster's limits or its layout would cause."""
    steps = [step for step in plan.steps if step.probe]
    body = {"steps": [step.probe for step in steps]}
    if len(json.dumps(body)) > CHECK_BYTES_MAX:
        message = "The changes are too large to check against the cluster's limits. Split the file."
        plan.warnings.append(Note(WHOLE_FILE, message))
    elif steps:
        check = api.apply.check_steps(api.apply.PlannedStepsJson([]))
        report = client.call(check, json_body=encode_body(body)).value
        for refusal in report.refusals:
            step = steps[refusal.step]
            plan.blockers.append(note_refusal(step, refusal.detail, refusal.subject))
        plan.warnings += (Note(WHOLE_FILE, text) for text in (report.warnings or ()))


def send_step(client: NodeClient, step: Step) -> None:
    """Send a step. Each is idempotent, so the client may repeat it."""
    # The body may be a policy that is within the size limit only in this encoding.
    content = b"" if step.body is None else encode_policy(step.body).encode()
    try:
        client.request(step.method, step.path, json_body=content)
    except Failure as failure:
        message = escape_control_chars(note_refusal(step, failure.message).message)
        if failure.is_refusal:  # The token was accepted, so a setting forbids the change.
            raise Failure(message, code=failure.code) from None
        raise Failure(message, failure.exit_code, failure.code, subject=failure.subject) from None


def _check_new_key(client: NodeClient, key_id: str | None = None, secret: str | None = None) -> str:
    """Return the error code with which the node would refuse to create a key, or ""."""
    body = api.keys.NewKeyJson(id=key_id, secret=secret, dry_run=True)
    response = client.call(api.keys.create_key(body), accept=(400, 409))
    if response.status == 204:
        return ""
    problem = decode_reply(response.body, ProblemDocument)
    if problem.code == "bad_body":
        raise client.make_failure(response)
    return ID_IN_BUCKET if problem.code == "key_revoked" and problem.subject else problem.code


def _get_optional(client: NodeClient, call: Call[Any]) -> dict[str, Any] | None:
    response = client.call(call, accept=(404,))
    return None if response.status == 404 else dict(response.json())


def _read_settings(client: NodeClient, name: str, *, has_code: bool) -> dict[str, Any]:
    settings: dict[str, Any] = client.call(api.settings.get_settings(name, {})).json()
    if has_code:
        code = client.call(api.erasure_coding.get_code(name, {})).value
        settings |= {"code": code.code, "after_s": code.after_s}
    return settings


def _read_survey(client: NodeClient) -> AccessSurvey:
    return client.call(api.apply.survey_access()).value
