"""The subcommands `dynamo ring plan`, `leave`, `remove`, `cancel` and `accept-loss`."""

from collections.abc import Sequence
from shlex import quote
from typing import cast

import click

from dynamo import api
from dynamo.api.cluster import MemberJson
from dynamo.api.ring import LeaveJson, PlanJson, PlanQuery, RemoveJson
from dynamo.cli.erasure_coding import describe_pending_fragments, fetch_codes
from dynamo.cli.health import describe_hold, describe_paused_transfers, describe_ring_change
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.completion import complete_member
from dynamo.cli.support.roster import find_node, is_evicted, require_reachable
from dynamo.cli.support.session import Session, confirm, warn, with_cluster, with_yes_option
from dynamo.cli.support.terminal import ProgressBar, print_message
from dynamo.client.calls import NodeAnswer, quote_segment
from dynamo.client.failure import EXIT_TEMPFAIL, EXIT_WARNING, Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import (
    escape_control_chars,
    format_count,
    render_duration,
    render_names,
    render_size,
    render_with_verb,
)
from dynamo.text.quantities import read_number

POLL_S = 0.5
STUCK_POLLS = 20
"""Consecutive polls with a missing member before the command stops waiting for a ring change. This
leaves time for a restart."""

_force_option = click.option(
    "--force",
    is_flag=True,
    help="Proceed even with fewer nodes than replicas, or no space for fragments.",
)
_member_argument = click.argument("name", shell_complete=complete_member)


@click.group(cls=AliasGroup)
def command() -> None:
    """Plan rebalancing, and decommission, remove or replace nodes.

    To add a node, start it with the address of any member in `cluster.seeds`.
    """


@command.command("plan")
@click.option("--join", metavar="NAME", help="Plan adding this node.")
@click.option(
    "--leave",
    metavar="NAME",
    help="Plan decommissioning this running node.",
    shell_complete=complete_member,
)
@click.option(
    "--remove",
    metavar="NAME[,NAME...]",
    help="Plan removing these dead nodes.",
    shell_complete=complete_member,
)
@click.option("--weight", metavar="[NAME:]WEIGHT", help="A node's relative share of the data.")
@click.option("--zone", metavar="[NAME:]ZONE", help="The zone of a node.")
@with_cluster
def plan_change(session: Session, **change: str | None) -> None:
    """Estimate how much data a ring change would move, and for how long.

    This is a dry run. Specify one change. With --join, --zone and --weight describe the new node.
    """
    query = {name: value for name, value in change.items() if value is not None}
    if not query:
        raise click.UsageError("Specify which change to plan, such as --join n4.")
    for option in ("weight", "zone"):
        if "join" not in query and ":" not in query.get(option, ":"):
            raise click.UsageError(
                f"Specify which node gets that {option}, as in --{option} n2:{query[option]}. The "
                "name can be omitted only with --join."
            )
    if "weight" in query:
        name, colon, weight = query["weight"].rpartition(":")
        try:
            query["weight"] = f"{name}{colon}{read_number(weight):.6f}".rstrip("0").rstrip(".")
        except ValueError as error:
            raise click.BadParameter(f"{weight!r} {error}.", param_hint="'--weight'") from None
    response = session.client().call(api.ring.plan_change(cast("PlanQuery", query)))
    if session.as_json:
        session.print_response(response)
        return
    action = next(name for name in ("join", "leave", "remove", "weight", "zone") if name in query)
    hosts = query[action].split(",") if action == "remove" else [query[action]]
    click.echo(_describe_plan(action, hosts, response.value))
    if refusal := response.value.missing_votes or response.value.why_not:
        click.echo(f"This change would currently be rejected: {_reword_error_for_cli(refusal)}")


@command.command("leave")
@_member_argument
@_force_option
@with_yes_option
@with_cluster
def leave_ring(session: Session, name: str, force: bool, yes: bool) -> None:
    """Decommission a running node. It transfers its data, leaves the ring and stops."""
    client = session.client()
    member = _find_ring_node(client, name)
    _confirm_plan(session, "leave", [name], force, yes)
    response = _send_leave(session, member, LeaveJson(force=force))
    if session.as_json:
        session.print_response(response)
        return
    _follow_departure(
        session,
        [name],
        f"`dynamo ring cancel {escape_control_chars(name)}` stops it.",
        is_handover=True,
    )


@command.command("remove")
@click.argument("hosts", metavar="NAME...", nargs=-1, required=True, shell_complete=complete_member)
@_force_option
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Proceed even if the nodes may hold the last replica of some files.",
)
@with_yes_option
@with_cluster
def remove_nodes(
    session: Session, hosts: Sequence[str], force: bool, accept_loss: bool, yes: bool
) -> None:
    """Remove permanently failed nodes. Their data is re-replicated to other nodes."""
    client = session.client()
    hosts = list(dict.fromkeys(hosts))
    cluster = client.fetch_cluster().value
    for host in hosts:
        find_node(cluster, host)
    if evicted_hosts := [host for host in hosts if is_evicted(cluster, host)]:
        warn(
            t"{render_names(evicted_hosts)} cannot rejoin afterwards, even with a write that "
            t"no other node has."
        )
    _confirm_plan(session, "remove", hosts, force, yes, accept_loss=accept_loss)
    body = RemoveJson(name=hosts[0]) if len(hosts) == 1 else RemoveJson(names=hosts)
    body.force, body.accept_loss = force, accept_loss
    response = client.call(api.ring.remove_member(body), repeat=False)
    if session.as_json:
        session.print_response(response)
        return
    _follow_departure(session, hosts, "`dynamo wait` shows when it is done.")


@command.command("cancel")
@_member_argument
@with_cluster
def cancel_leave(session: Session, name: str) -> None:
    """Cancel the decommissioning of a node."""
    member = _find_ring_node(session.client(), name)
    response = _send_leave(session, member, LeaveJson(cancel=True))
    session.report_result(response, t"{name} stays in the ring.")


@command.command("accept-loss")
@with_cluster
def accept_lost_replicas(session: Session) -> None:
    """Stop reporting that all replicas of some files were lost.

    Run it after you have restored them from a backup, or given them up. It changes no file.
    """
    response = session.client().call(api.redundancy.accept_losses(), repeat=False)
    buckets = response.value.buckets
    accepted = f"Accepted the loss of files in {render_names(buckets, len(buckets))}."
    session.report_result(response, accepted if buckets else "No loss is waiting to be accepted.")


def _send_leave(session: Session, member: MemberJson, body: LeaveJson) -> NodeAnswer:
    client = session.client_of_member(member.api)
    headers = {"Dynamo-Node": quote_segment(member.name)}
    return client.call(api.ring.leave_cluster(body), headers=headers, repeat=False)


def _find_ring_node(client: NodeClient, name: str) -> MemberJson:
    """Return a node that can be decommissioned, or raise `Failure`."""
    cluster = client.fetch_cluster().value
    node = find_node(cluster, name)
    if is_evicted(cluster, name):
        raise Failure(
            t"{name} is evicted, and has no data to hand over. If it should not return, run "
            t"`dynamo ring remove {quote(name)}`."
        )
    require_reachable(cluster, name)
    return node


def _confirm_plan(
    session: Session,
    action: str,
    hosts: Sequence[str],
    force: bool,
    yes: bool,
    *,
    accept_loss: bool = False,
) -> None:
    """Print the plan of a ring change, ask for confirmation, and return the plan."""
    names = ",".join(hosts)
    query: PlanQuery = {"leave": names} if action == "leave" else {"remove": names}
    plan = session.client().call(api.ring.plan_change(query)).value
    # With --json, the node's own refusal is the output.
    if plan.missing_votes and not (session.as_json and yes and not plan.why_not):
        raise Failure(t"{plan.missing_votes}", EXIT_TEMPFAIL)
    if plan.why_not and not force:
        raise Failure(_reword_error_for_cli(plan.why_not))
    click.echo(_describe_plan(action, hosts, plan), err=True)
    for sentence in describe_hold(session.client()):
        print_message(sentence)
    if action == "leave" and not (force or plan.fragments_fit):
        raise Failure(
            "The erasure-coded files would not fit. Add a node or a disk first, or use --force."
        )
    if plan.loss and not accept_loss:
        verb, pronoun, possessive = (
            ("was", "it", "its") if len(hosts) == 1 else ("were", "them", "their")
        )
        raise Failure(
            t"{render_names(hosts)} {verb} not removed. Try to start {pronoun} again first. "
            t"Only if {possessive} disks are permanently lost, use --accept-loss."
        )
    confirm(t"{action.capitalize()} {render_names(hosts)}?", yes)


def _describe_plan(action: str, hosts: Sequence[str], plan: PlanJson) -> str:
    name = render_names(hosts)
    notes = map(escape_control_chars, [*plan.notes, *plan_warnings(plan, len(hosts))])
    summary = f"{_describe_moves(action, name, plan)} {_describe_redundancy(action, name, plan)}"
    return "\n".join([summary, *notes])


def plan_warnings(plan: PlanJson, host_count: int = 1) -> list[str]:
    subject = (
        "The node cannot hand over its" if host_count == 1 else "The nodes cannot hand over their"
    )
    loss = [f"{subject} data. {plan.loss}"] if plan.loss else []
    return [*plan.warnings, *loss]


def _describe_moves(action: str, name: str, plan: PlanJson) -> str:
    moved_size = render_size(plan.bytes)
    duration = render_duration(max(plan.seconds, 1))
    sources = {move.source for move in plan.moves} - {None}
    targets = sorted({move.target for move in plan.moves})
    if plan.fragment_bytes:
        fragment_size = render_size(plan.fragment_bytes)
        return f"{moved_size} will move in about {duration}, {fragment_size} of them as fragments."
    if not targets:
        return "No data has to move."
    if action == "join":
        nodes = format_count(len(sources), "node")
        return (
            f"{escape_control_chars(name)} receives {moved_size} from {nodes} in about {duration}."
        )
    if action in ("leave", "remove"):
        receivers = render_with_verb(targets, "takes", "take")
        return f"{receivers} over {moved_size} in about {duration}."
    return f"{moved_size} will move in about {duration}."


def _describe_redundancy(action: str, name: str, plan: PlanJson) -> str:
    if not plan.lowest_copies:
        loss_warning = (
            f" Data stored only on {escape_control_chars(name)} will be lost."
            if action == "remove"
            else ""
        )
        return f"Some files have no complete replica on the nodes that are up now.{loss_warning}"
    copies = format_count(plan.lowest_copies, "replica")
    if plan.notes or plan.warnings:
        return f"Replicated files never have fewer than {copies}."
    impact = " Clients are not affected." if plan.fits else ""
    return f"Files never have fewer than {copies}.{impact}"


def _reword_error_for_cli(message: str) -> str:
    """Rewrite an API error message to mention --force instead of the JSON field."""
    return escape_control_chars(message.replace('send {"force": true}', "use --force"))


def _follow_departure(
    session: Session, hosts: Sequence[str], advice: str, *, is_handover: bool = False
) -> None:
    """Show progress until these nodes have left the ring. Raise `Failure` if that is blocked."""
    subject = render_with_verb(hosts, "has", "have")
    client = session.client()
    partitions_total = 0
    stuck_polls = 0
    try:
        with ProgressBar(session.timing) as bar:
            while True:
                cluster = client.fetch_cluster().value
                change = cluster.change
                if change is None or set(hosts).isdisjoint(change.leaving):
                    break
                # A removal ends despite a pause, and the others then recover the rest.
                pause = describe_paused_transfers(cluster) if is_handover else ""
                stuck_polls = stuck_polls + 1 if change.missing or pause else 0
                if stuck_polls >= STUCK_POLLS:
                    waits_for = change.waits_for if change.missing else [pause]
                    reasons = "\n".join(map(escape_control_chars, waits_for))
                    raise Failure(
                        t"{subject} not left the ring yet. The change is blocked and "
                        t"will resume automatically.\n{reasons:lines}",
                        EXIT_WARNING,
                    )
                remaining = change.partitions_left
                partitions_total = max(partitions_total, remaining)
                completed = partitions_total - remaining
                if not remaining and change.records_left:
                    completed = change.records_verified
                    remaining = change.records_left
                bar.show(
                    describe_ring_change(change),
                    done=completed,
                    total=completed + remaining or None,
                )
                session.timing.sleep(POLL_S)
    except KeyboardInterrupt:
        print_message(t"The change continues in the background. {advice}")
        raise
    print_message(t"{subject} left the ring.")
    if pause := describe_paused_transfers(cluster):
        warn(pause)
    if fragments := describe_pending_fragments(fetch_codes(client), with_reason=False):
        print_message(t"{fragments} `dynamo wait` returns when that is done.")
