"""The `dynamo disk` subcommands."""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import click
import msgspec

from dynamo import api
from dynamo.api.disks import DiskChange, DiskPlan
from dynamo.cli.disks.salvage_client import run_salvage
from dynamo.cli.disks.status_table import list_disks, print_disks, print_metadata_disks
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.completion import complete_member
from dynamo.cli.support.option_types import SIZE
from dynamo.cli.support.roster import (
    describe_absence,
    find_node,
    is_running,
    list_nodes,
    require_reachable,
)
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_text
from dynamo.client.calls import Answer
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import escape_control_chars, render_names, render_size

# The timeout and interval of polling for a change to appear. The node may restart meanwhile.
VISIBLE_TIMEOUT_S = 120.0
POLL_S = 0.2

_node = click.argument("name", metavar="NODE", shell_complete=complete_member)
_size = click.option(
    "--size", type=SIZE, help="Weight the disk by this size instead of its free space."
)
_force = click.option(
    "--force",
    is_flag=True,
    help="Proceed even if the directory shares a file system, or the data may not fit.",
)
_accept_loss = click.option(
    "--accept-loss",
    is_flag=True,
    help="Proceed even if a failed disk may hold the last replica of some files.",
)
_dry_run = click.option("--dry-run", is_flag=True, help="Show the plan without applying it.")


@click.group(cls=AliasGroup)
def command() -> None:
    """List, add, replace, remove or salvage disks.

    Specify a disk by its absolute path on the node. The node keeps serving requests.
    """


@command.command("list")
@with_cluster
def list_all(session: Session) -> None:
    """List all disks with their state, capacity and free space."""
    response = session.client().fetch_cluster()
    if session.as_json:
        session.print_response(response)
        return
    members = list_nodes(response.value)
    print_disks(list_disks(members), response.value.evicted)
    print_metadata_disks(members)
    if diskless_nodes := [member.name for member in members if not member.disks]:
        print_text(
            f"No disks are listed for {render_names(diskless_nodes)}. "
            "`dynamo status` shows their capacity."
        )


@command.command("add")
@_node
@click.argument("folder")
@_size
@_force
@_dry_run
@with_yes_option
@with_cluster
def add(session: Session, name: str, folder: str, yes: bool, **options: Any) -> None:
    """Add an empty directory as a disk. It receives data in proportion to its size.

    For an existing disk, this measures its size again and cancels a pending removal.
    """
    _apply_change(session, DiskChange(name, add=folder, **options), yes)


@command.command("replace")
@_node
@click.argument("old")
@click.argument("new", required=False)
@_size
@_force
@_accept_loss
@_dry_run
@with_yes_option
@with_cluster
def replace(
    session: Session, name: str, old: str, new: str | None, yes: bool, **options: Any
) -> None:
    """Replace the working or failed disk OLD with the empty directory NEW.

    Omit NEW if the new disk is mounted at the same path.
    """
    _apply_change(session, DiskChange(name, add=new or old, remove=old, **options), yes)


@command.command("remove")
@_node
@click.argument("folder")
@_force
@_accept_loss
@_dry_run
@with_yes_option
@with_cluster
def remove(session: Session, name: str, folder: str, yes: bool, **options: Any) -> None:
    """Remove a disk. A working disk is drained and then emptied."""
    _apply_change(session, DiskChange(name, remove=folder, **options), yes)


@command.command("salvage")
@_node
@click.argument("folder")
@with_cluster
def salvage(session: Session, name: str, folder: str) -> None:
    """Repair damaged files from a removed disk or data directory.

    Mount it on any node, and specify that node and the path. It is only read. Only missing chunks
    and fragments are copied, so deleted files do not return. Files unknown to the cluster are
    listed, and the exit status is then 1.
    """
    run_salvage(session, _client_of(session, name), name, folder)


def _apply_change(session: Session, change: DiskChange, yes: bool) -> None:
    """Show the plan for a disk change, ask for confirmation if it is disruptive, and apply it."""
    client = _client_of(session, change.node)
    response = _send_change(client, msgspec.structs.replace(change, dry_run=True))
    plan = response.value
    click.echo("\n".join(map(escape_control_chars, describe_plan(change, plan))), err=True)
    if change.dry_run:
        session.report_result(response, "Nothing was changed.")
        return
    if plan.removed or plan.restarts or _is_shrinking(plan):
        confirm("Continue?", yes)
    message = "The change has begun. `dynamo wait` ends when the data has moved."
    if plan.removed and not plan.is_lost:
        message += " Keep the old disk mounted until it disappears from `dynamo disk list`."
    response = _send_change(client, change)
    _wait_until_visible(session, change.node, response.value)
    session.report_result(response, message)


def _wait_until_visible(session: Session, node: str, plan: DiskPlan) -> None:
    """Return when the cluster's status shows a change, so that `dynamo wait` cannot miss it."""
    client = session.client()
    deadline = session.timing.now() + VISIBLE_TIMEOUT_S
    while session.timing.now() < deadline:
        with suppress(Failure):
            members = [
                member for member in client.fetch_cluster().value.members if member.name == node
            ]
            remaining_disks = {
                disk.name for _, disk in list_disks(members) if disk.state != "leaving"
            }
            if (
                remaining_disks
                and plan.removed not in remaining_disks
                and plan.added in (None, *remaining_disks)
            ):
                return
        session.timing.sleep(POLL_S)
    raise Failure(
        t"{node} has stored the change, but does not show it yet. Leave "
        t"all disks in place, and check `dynamo disk list` and the node's log."
    )


def _client_of(session: Session, name: str) -> NodeClient:
    cluster = session.client().fetch_cluster().value
    node = find_node(cluster, name)
    require_reachable(cluster, name)
    if not is_running(node):
        raise Failure(
            t"{describe_absence(cluster, name)} Start it first; it can run with failed disks."
        )
    return session.client_of_member(node.api)


def _send_change(client: NodeClient, change: DiskChange) -> Answer[DiskPlan]:
    response = client.call(api.disks.change_disks(change), repeat=change.dry_run, accept=(409,))
    if response.status == 409:
        failure = client.make_failure(response)
        failure.message = re.sub(r'send \{"(\w+)": true\}', _field_to_cli_option, failure.message)
        raise failure
    return response


def _field_to_cli_option(match: re.Match[str]) -> str:
    return f"use --{match[1].replace('_', '-')}"


def _is_shrinking(plan: DiskPlan) -> bool:
    old_capacity = plan.room_before
    new_capacity = plan.room_after
    return new_capacity is not None and new_capacity < 0.99 * (old_capacity or 0)


def describe_plan(change: DiskChange, plan: DiskPlan) -> Iterator[str]:
    """Yield a readable description of a `DiskPlan`."""
    if plan.cancels_removal:
        yield f"This cancels the removal of {change.add}."
    if plan.added:
        yield f"{change.add} is weighted by its size of {render_size(plan.size)}."
    if plan.is_lost:
        consequence = plan.loss or "Its data is rebuilt from other nodes."
        yield f"The old disk {change.remove} is removed without draining. {consequence}"
    elif plan.removed:
        yield f"{change.remove} hands over its data."
    if plan.moved:
        yield f"About {render_size(plan.moved)} will move."
    old_capacity = plan.room_before
    new_capacity = plan.room_after
    used_size = render_size(plan.used)
    if _is_shrinking(plan):
        yield (
            f"Usable capacity shrinks from {render_size(old_capacity)} to "
            f"{render_size(new_capacity)}. Files use {used_size}."
        )
    elif old_capacity is not None and (new_capacity or 0) > 1.01 * old_capacity:
        yield (
            f"Usable capacity grows from {render_size(old_capacity)} to "
            f"{render_size(new_capacity)}."
        )
    elif new_capacity is not None:
        yield (
            f"Usable capacity stays at {render_size(new_capacity)}. {plan.limited_by} is the limit."
        )
    if plan.warning:
        yield escape_control_chars(plan.warning)
    if plan.restarts:
        yield (
            f"{change.node} restarts once for this change. Its clients must use another "
            "node meanwhile."
        )
