"""Reads the state of what a declaration names, and sends the steps of a plan."""

from __future__ import annotations

from typing import Any

from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeAnswer, NodeClient
from dynamo.client.node_list import display_url
from dynamo.features.access.commands.key_lookup import fetch_keys
from dynamo.features.apply.rules.declaration import ALL_BUCKETS, Declaration, Entry
from dynamo.features.apply.rules.key_plan import is_covered
from dynamo.features.apply.rules.state import Json, State, list_grants
from dynamo.features.apply.rules.steps import Step, make_path


def read_state(client: NodeClient, declaration: Declaration) -> State:
    """Read the state. Only a majority can confirm that a bucket or a key is absent."""
    # This fails early without the admin token, without a majority, and on an older node.
    _check_new_key(client, {})
    refusals = {}
    for key in declaration.keys.values():
        if key.secret and (code := _check_new_key(client, {"id": key.name, "secret": key.secret})):
            refusals[key.name] = code
    buckets = {
        name: bucket
        for name in declaration.list_named_buckets()
        if (bucket := _read_bucket(client, name, declaration.buckets.get(name))) is not None
    }
    # The reads above have brought the node's lists up to date.
    keys = {key["id"]: key for key in fetch_keys(client)}
    creators = {}
    for key in declaration.keys.values():
        for grant in set(list_grants(keys.get(key.name, {}))) - set(key.grants):
            is_ownership = grant.right == "owner" and grant.bucket != ALL_BUCKETS
            if is_ownership and is_covered(key, grant, buckets):
                grants = client.request("GET", make_path("buckets", grant.bucket, "keys")).json()
                creators[grant.bucket] = grants["owner"]
    deleted_buckets = []
    if declaration.buckets.keys() - buckets.keys():
        deleted_buckets = client.request("GET", "/v1/deleted-buckets").json()["buckets"]
    return State(buckets, keys, {bucket["name"] for bucket in deleted_buckets}, refusals, creators)


def send_step(client: NodeClient, step: Step) -> None:
    """Send a step. Each is idempotent, so the client may repeat it."""
    try:
        client.request(step.method, step.path, body=step.body)
    except Failure as failure:
        reason = failure.message.replace("ask again with force", "add --force")
        message = f"The {step.subject} could not be changed. {reason}"
        if failure.is_refusal:  # The token was accepted, so a setting forbids the change.
            raise Failure(message, code=failure.code) from None
        raise Failure(message, failure.exit_code, failure.code) from None


def _check_new_key(client: NodeClient, fields: Json) -> str:
    """Return the error code with which the node would refuse to create a key, or ""."""
    body = {**fields, "reuse_id": False, "dry_run": True}
    response = client.request("POST", "/v1/keys", body=body, accept=(400, 409))
    code = "" if response.status == 204 else str(response.json()["code"])
    if code == "bad_body":
        raise _outdated_node(client)
    return code


def _read_bucket(client: NodeClient, name: str, entry: Entry | None) -> dict[str, Any] | None:
    path = make_path("buckets", name)
    response: NodeAnswer = client.request("GET", path, accept=(404,))
    if response.status == 404:
        return None
    bucket: dict[str, Any] = response.json()
    if entry is not None:
        bucket |= client.request("GET", f"{path}/settings").json()
        if "lifecycle" not in bucket:
            raise _outdated_node(client)
        if "code" in entry.settings:
            code = client.request("GET", f"{path}/code").json()
            bucket |= {"code": code["code"], "after_s": code["after_s"]}
    return bucket


def _outdated_node(client: NodeClient) -> Failure:
    return Failure(
        f"{display_url(client.nodes.current_url)} runs release 0.7.0 or earlier, which cannot "
        "serve `dynamo apply`. Upgrade it, or choose an upgraded node with --node."
    )
