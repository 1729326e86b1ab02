"""The steps of the changelog's checklist that apply to a cluster with nodes of an older release."""

from collections.abc import Iterator, Sequence
from functools import partial

from dynamo import __version__, api
from dynamo.api.cluster import ClusterJson, MemberJson
from dynamo.cli.host_checks import CheckResult
from dynamo.cli.support.session import Session
from dynamo.cli.support.threads import run_calls
from dynamo.cli.verdict import MEMBER_TIMEOUT_S
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import render_names
from dynamo.text.releases import release_sort_key

_NODE_STEPS = {
    "access": (
        "The configuration of {names} may lack `access`. After the upgrade, clients then need a "
        "key.",
        "To stay without keys, set `access: open` now, or on loopback `access: local` when you "
        "restart the node with the new release.",
    ),
    "secret": (
        "Other machines can reach the cluster port of {names}, which has no secret. Such a node no "
        "longer starts.",
        "Run `dynamo expand`. Only if you trust the whole network, set `cluster: {secret: [null]}` "
        "instead.",
    ),
    "unchecked": (
        "The configuration of {names} was not checked.",
        "Run this with the admin token, where it can reach each node. Or check that each sets "
        "`access`, and has a cluster secret unless it listens on loopback.",
    ),
}


def list_older_nodes(cluster: ClusterJson) -> list[MemberJson]:
    """Return the members in `/v1/cluster` that run an older release than this command."""
    return [
        member
        for member in cluster.members
        if member.liveness != "left"
        and member.version
        and release_sort_key(member.version) < release_sort_key(__version__)
    ]


def check_upgrade(
    session: Session, client: NodeClient, cluster: ClusterJson
) -> Iterator[CheckResult]:
    """Yield a note for each step that applies, or that could not be ruled out."""
    yield from _check_nodes(session, client, cluster)
    yield CheckResult(
        "note",
        "Under /v1, a change of anything but files will need the header `Dynamo-Manage: true`, "
        "unless it has the admin token. A write will fail if its client half-closes the "
        "connection.",
        "Upgrade the command and the Python client everywhere. Add the header to such requests of "
        "your own programs, but not to those for files.",
    )
    try:
        yield from _check_buckets(session)
    except Failure as failure:
        yield CheckResult("note", f"Buckets and mirrors were not checked. {failure.message}")
    if cluster.last_backup:
        yield CheckResult(
            "note",
            "A backup will not prune the last copy of an excluded or deleted bucket unless asked.",
            "When `dynamo backup make` says so, repeat it once with --yes.",
        )


def _check_nodes(
    session: Session, client: NodeClient, cluster: ClusterJson
) -> Iterator[CheckResult]:
    def find_steps(member: MemberJson) -> tuple[str, Sequence[str]]:
        name = member.name
        is_asked = name == cluster.node
        node = client if is_asked else session.client_of_member(member.api, MEMBER_TIMEOUT_S)
        try:
            return name, list(_list_node_steps(node, name))
        except OSError, Failure:
            return name, ["unchecked"]

    calls = [partial(find_steps, member) for member in list_older_nodes(cluster)]
    steps_by_node = dict(outcome.result() for outcome in run_calls(calls))
    for step, (message, advice) in _NODE_STEPS.items():
        if names := sorted(name for name, steps in steps_by_node.items() if step in steps):
            yield CheckResult("note", message.format(names=render_names(names)), advice)


def _list_node_steps(client: NodeClient, name: str) -> Iterator[str]:
    """Yield the keys in `_NODE_STEPS` that apply to one node."""
    cluster = client.call_once(api.cluster.get_cluster())
    shared = client.call_once(api.maintenance.get_shared_settings())
    if {cluster.status, shared.status} != {200} or cluster.value.node != name:
        yield "unchecked"  # A load balancer may have chosen another node.
        return
    status, settings = cluster.value, shared.value
    has_no_secret = any("`cluster.secret` is not set" in text for text in status.warnings)
    # A node that has joined a cluster without a secret may report an `open` that it has inherited.
    if status.access == "open" and (has_no_secret or settings.values.get("access") != "open"):
        yield "access"
    if has_no_secret and "cluster.secret" not in settings.withheld:
        yield "secret"


def _check_buckets(session: Session) -> Iterator[CheckResult]:
    if session.login.admin_token:  # A key of the login might not see all buckets.
        session.login = session.login._replace(key="")
    client = session.client()
    buckets = client.call(api.buckets.list_buckets()).value.buckets
    if names := [bucket.name for bucket in buckets if bucket.conflicts == "siblings"]:
        yield CheckResult(
            "note",
            f"Files in {render_names(names)} can have siblings. A plain GET or HEAD of one will "
            "get status 409 instead of 300.",
            "Let your programs accept both, or send `Accept: multipart/mixed`, which keeps its "
            "300.",
        )
    deliveries = client.call(api.deliveries.list_all_deliveries()).value.deliveries
    if names := sorted({each.bucket for each in deliveries if each.kind == "copy"}):
        yield CheckResult(
            "note",
            f"The mirrors of {render_names(names)} will no longer override their target's default "
            "encryption with SSE-S3.",
            "If the target uses KMS, allow the mirror's key kms:GenerateDataKey and kms:Decrypt, "
            "and uploads without an encryption header. If its policy demands SSE-S3, allow "
            "s3:GetEncryptionConfiguration.",
        )
