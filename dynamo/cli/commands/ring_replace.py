"""The subcommand `dynamo ring replace`."""

from collections.abc import Mapping
from shlex import join
from textwrap import fill
from typing import Any

import click

from dynamo import api
from dynamo.api.cluster import ClusterJson, MemberJson
from dynamo.api.maintenance import SharedSettings
from dynamo.cli.commands.ring import plan_warnings
from dynamo.cli.health import processes_of
from dynamo.cli.support.completion import complete_member
from dynamo.cli.support.roster import describe_absence, find_node, is_running
from dynamo.cli.support.session import Session, warn, with_cluster
from dynamo.cli.support.terminal import say
from dynamo.client.failure import Failure
from dynamo.text.phrases import render_names, render_size
lazy from dynamo.config.yaml_text import format_value

SEEDS_MAX = 3
LINE_CHARS = 98


@click.command("replace")
@click.argument("name", shell_complete=complete_member)
@with_cluster
def replace(session: Session, name: str) -> None:
    """Print the steps to replace a permanently failed node."""
    client = session.client()
    response = client.fetch_cluster()
    cluster = response.value
    member = find_node(cluster, name)
    if session.as_json:
        session.print_response(response)
        return
    if is_running(member):
        raise Failure(t"{_explain_refusal(member, cluster)}")
    if name in cluster.mismatched:
        warn(t"{describe_absence(cluster, name)} With the right one, it needs no replacement.")
    plan = client.fetch_or_none(api.ring.plan_change({"remove": name, "limit": 1}), (404, 503))
    for warning in plan_warnings(plan) if plan else ():
        if plan and warning != plan.shortage:  # The replacement takes the data, not the others.
            say(t"{warning}\n")
    _print_replacement(member, cluster, client.call(api.maintenance.get_shared_settings()).value)


def _explain_refusal(member: MemberJson, cluster: ClusterJson) -> str:
    """A node that has just started presumes that the others are up until they fail to answer."""
    name = member.name
    if name == cluster.node or member.last_heard is not None:
        return f"{name} is up. Stop it first if you want to replace it."
    return (
        f"{name} has not answered {cluster.node}, but does not count as down yet. Stop it if it "
        "is running, and try again when `dynamo status` shows it as down."
    )


def _build_node_section(member: MemberJson) -> dict[str, Any]:
    """Return the section `node` of a member's replacement."""
    fields = {"name": member.name, "zone": member.zone, "weight": member.weight}
    node: dict[str, Any] = {key: value for key, value in fields.items() if value}
    if folders := [disk.folder for disk in (member.disks or ()) if disk.folder]:
        node["disks"] = folders
    elif (count := len(processes_of(member) or (member.processes or ()))) > 1:
        node["processes"] = count
    return node


def _format_init_options(node: Mapping[str, Any]) -> str:
    """Return the options of `dynamo init` for this section `node`."""
    arguments = ["--name", node["name"]]
    for key, value in node.items():
        if key != "name" and (key, value) != ("weight", 1):
            arguments += ["--set", f"node.{key}={','.join(value) if key == 'disks' else value}"]
    return join(arguments)


def _format_config_file(
    member: MemberJson, cluster: ClusterJson, shared_settings: Mapping[str, Any]
) -> str:
    """Return the indented configuration file of a member's replacement."""
    model = member if member.api else cluster.members[0]
    listeners = {"api": model.api, "cluster": model.cluster, "s3": model.s3}
    seeds = [peer.cluster for peer in cluster.members if peer.liveness == "alive"]
    settings = {
        **{f"node.{key}": value for key, value in _build_node_section(member).items()},
        **{
            f"listen.{key}": f"ADDRESS:{at.rpartition(':')[2]}"
            for key, at in listeners.items()
            if at
        },
        "cluster.name": cluster.cluster,
        **shared_settings,
        "cluster.join_only": True,
        "cluster.seeds": seeds[:SEEDS_MAX],
    }
    lines = []
    for section in dict.fromkeys(key.partition(".")[0] for key in settings):
        fields = (
            f"{key.partition('.')[2]}: {format_value(value)}"
            for key, value in settings.items()
            if key.startswith(f"{section}.")
        )
        is_section = section not in settings
        content = f"{{{', '.join(fields)}}}" if is_section else format_value(settings[section])
        lines.append(f"    {section}: {content}")
    return "\n".join(lines)


def _describe_withheld_settings(withheld_keys: list[str]) -> str:
    if not withheld_keys:
        return ""
    advice = f"Add {render_names(withheld_keys)}, as on the other nodes. "
    if "cluster.secret" in withheld_keys:
        advice += "`dynamo invite` prints the secret on one of them. "
    return advice


def _estimate_share(member: MemberJson, cluster: ClusterJson) -> int:
    """Estimate a node's data from that of the others. Its own last report may be old, or lost."""
    peers = [m for m in cluster.members if is_running(m) and not m.refill]
    peer_bytes = sum(peer.bytes for peer in peers)
    peer_partitions = sum(peer.partitions for peer in peers)
    if member.partitions and peer_partitions:
        return int(peer_bytes * member.partitions / peer_partitions)
    return int(peer_bytes * member.weight / sum(m.weight for m in (*peers, member)))


def _print_replacement(member: MemberJson, cluster: ClusterJson, settings: SharedSettings) -> None:
    size = _estimate_share(member, cluster)
    amount = f", about {render_size(size)}" if size else ""
    last_step = f"{_describe_withheld_settings(settings.withheld)}Then run this on the new machine:"
    steps = t"""\
An empty node of the same name takes the place of {member.name}. It gets its data from the
others{amount}. Files of which no other node has a replica are lost
then, such as those of buckets with n=1. If the old disk still works, move its data_dir to the new
machine instead.

If you created the cluster with `dynamo init`, run `dynamo invite` on another node. It prints a
command for the new machine. Add this to it:

    {_format_init_options(_build_node_section(member))}

Otherwise save this on the new machine as node.yaml, with its address in place of ADDRESS:

{_format_config_file(member, cluster, settings.values):lines}

{fill(last_step, LINE_CHARS, break_on_hyphens=False):lines}

    twistd -n dynamo --conf node.yaml

Once `dynamo status` shows the node as up, `dynamo wait` returns when it has recovered its data.
If its address is new, update cluster.seeds on the nodes that list the old one, and any balancer."""
    say(steps)


SUBCOMMANDS = (replace,)
