"""Reads the state of what a declaration names, and sends the steps of a plan."""

import json
from collections.abc import Iterable
from typing import Any

import msgspec

from dynamo.api.apply import AccessSurvey
from dynamo.cli.apply.rules.bucket_plan import note_refusal
from dynamo.cli.apply.rules.declaration import ALL_BUCKETS, Declaration
from dynamo.cli.apply.rules.documents import encode_policy
from dynamo.cli.apply.rules.key_plan import is_covered
from dynamo.cli.apply.rules.state import ID_IN_BUCKET, Json, State, list_grants
from dynamo.cli.apply.rules.steps import WHOLE_FILE, Note, Plan, Step, make_path
from dynamo.cli.apply.rules.wider_access import find_exceeded_grant
from dynamo.cli.keys.key_lookup import fetch_keys
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.features.apply.rules.survey import CHECK_BYTES_MAX
from dynamo.text.phrases import escape_control_chars


def read_state(client: NodeClient, declaration: Declaration, now: float) -> State:
    """Read the state. Only a majority can confirm that a bucket or a key is absent."""
    # This fails early without the admin token, or without a majority.
    _check_new_key(client, {})
    refusals = _read_refusals(client, declaration)
    buckets = {}
    for name in declaration.list_named_buckets():
        if (bucket := _get_optional(client, make_path("buckets", name))) is not None:
            if entry := declaration.buckets.get(name):
                bucket |= _read_settings(client, name, has_code="code" in entry.settings)
            buckets[name] = bucket
    # The reads above have brought the node's lists up to date.
    keys = {key["id"]: key for key in fetch_keys(client)}
    undeclared_keys = [key for key in keys.values() if key["id"] not in declaration.keys]
    named_keys = {
        name: [k["id"] for k in undeclared_keys if k["name"] == name]
        for name, entry in declaration.keys.items()
        if not entry.secret and name not in keys and name not in refusals
    }
    creators = {}
    for key in declaration.keys.values():
        key_id = next(iter(named_keys.get(key.name, ())), key.name)
        for grant in set(list_grants(keys.get(key_id, {}))) - set(key.grants):
            is_ownership = grant.right == "owner" and grant.bucket != ALL_BUCKETS
            if is_ownership and (
                is_covered(key, grant, buckets) or find_exceeded_grant(key, grant)
            ):
                grants = client.request("GET", make_path("buckets", grant.bucket, "keys")).json()
                creators[grant.bucket] = grants["owner"]
    deleted_buckets = []
    if declaration.buckets.keys() - buckets.keys():
        deleted_buckets = client.request("GET", "/v1/deleted-buckets").json()["buckets"]
    survey = _read_survey(client)
    returning_keys = [
        name
        for name, code in refusals.items()
        if code == ID_IN_BUCKET and _covers(declaration, name, survey.absent_keys.get(name, []))
    ]
    return State(
        buckets,
        keys,
        {bucket["name"] for bucket in deleted_buckets},
        {name: code for name, code in refusals.items() if name not in returning_keys},
        creators,
        named_keys,
        survey,
        returning_keys,
        other_settings=_read_other_settings(client, declaration, buckets),
        is_open=client.request("GET", "/v1/access").json()["access"] == "open",
        now=now,
    )


def _read_other_settings(
    client: NodeClient, declaration: Declaration, named_buckets: Iterable[str]
) -> dict[str, Any]:
    grants = (grant for key in declaration.keys.values() for grant in key.grants)
    if any(grant.bucket == ALL_BUCKETS and grant.right != "owner" for grant in grants):
        named_buckets = [b["name"] for b in client.request("GET", "/v1/buckets").json()["buckets"]]
    paths = {
        n: make_path("buckets", n, "settings")
        for n in named_buckets
        if n not in declaration.buckets
    }
    return {name: _get_optional(client, path) or {} for name, path in paths.items()}


def _read_refusals(client: NodeClient, declaration: Declaration) -> dict[str, str]:
    refusals = {}
    for key in declaration.keys.values():
        code = _check_new_key(client, {"id": key.name, "secret": key.secret})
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
    _check_new_key(client, {})
    buckets = {
        bucket["name"]: bucket | _read_settings(client, bucket["name"], has_code=True)
        for bucket in client.request("GET", "/v1/buckets").json()["buckets"]
    }
    keys = {key["id"]: key for key in fetch_keys(client)}
    return State(buckets, keys, survey=_read_survey(client))


def check_steps(client: NodeClient, plan: Plan) -> None:
    """Add the refusals that the cluster's limits or its layout would cause."""
    steps = [step for step in plan.steps if step.probe]
    body = {"steps": [step.probe for step in steps]}
    if len(json.dumps(body)) > CHECK_BYTES_MAX:
        message = "The changes are too large to check against the cluster's limits. Split the file."
        plan.warnings.append(Note(WHOLE_FILE, message))
    elif steps:
        report = client.request("POST", "/v1/apply/check", body=body).json()
        for refusal in report["refusals"]:
            step = steps[refusal["step"]]
            plan.blockers.append(note_refusal(step, refusal["detail"], refusal.get("subject", "")))
        plan.warnings += (Note(WHOLE_FILE, text) for text in report.get("warnings", ()))


def send_step(client: NodeClient, step: Step) -> None:
    """Send a step. Each is idempotent, so the client may repeat it."""
    # The body may be a policy that is within the size limit only in this encoding.
    content = b"" if step.body is None else encode_policy(step.body).encode()
    headers = {"Content-Type": "application/json", "Content-Length": str(len(content))}
    try:
        client.request(step.method, step.path, blocks=lambda: (content,), headers=headers)
    except Failure as failure:
        message = escape_control_chars(note_refusal(step, failure.message).message)
        if failure.is_refusal:  # The token was accepted, so a setting forbids the change.
            raise Failure(message, code=failure.code) from None
        raise Failure(message, failure.exit_code, failure.code, subject=failure.subject) from None


def _check_new_key(client: NodeClient, fields: Json) -> str:
    """Return the error code with which the node would refuse to create a key, or ""."""
    body = {**fields, "reuse_id": False, "dry_run": True}
    response = client.request("POST", "/v1/keys", body=body, accept=(400, 409))
    code = "" if response.status == 204 else str(response.json()["code"])
    if code == "bad_body":
        raise client.make_failure(response)
    return ID_IN_BUCKET if code == "key_revoked" and response.json().get("subject") else code


def _get_optional(client: NodeClient, path: str) -> dict[str, Any] | None:
    response = client.request("GET", path, accept=(404,))
    return None if response.status == 404 else dict(response.json())


def _read_settings(client: NodeClient, name: str, *, has_code: bool) -> dict[str, Any]:
    settings: dict[str, Any] = client.request("GET", make_path("buckets", name, "settings")).json()
    if has_code:
        code = client.request("GET", make_path("buckets", name, "code")).json()
        settings |= {"code": code["code"], "after_s": code["after_s"]}
    return settings


def _read_survey(client: NodeClient) -> AccessSurvey:
    return msgspec.convert(client.request("GET", "/v1/apply/survey").json(), AccessSurvey)
