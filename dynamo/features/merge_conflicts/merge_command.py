"""The subcommand `dynamo merge`."""

from __future__ import annotations

from shlex import quote

import click

from dynamo.cli_support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.text.phrases import escape_control_chars, format_names

PATH = "/v1/cluster/merge"


@click.command()
@click.option("--keep", metavar="NODE", help="A node of the store whose settings and keys stay.")
@click.option(
    "--with",
    "address",
    metavar="ADDRESS",
    help="The cluster address of the other store, if several collide with this one.",
)
@click.option("--dry-run", is_flag=True, help="Only show what would be replaced.")
@with_yes_option
@with_cluster
def command(
    session: Session, keep: str | None, address: str | None, dry_run: bool, yes: bool
) -> None:
    """Merge two stores that collide.

    Without --keep, show what collides. With it, show what will be replaced, and ask. Either store
    takes the command, even without a majority. A merge cannot be undone.
    """
    client = session.client()
    choice = {name: value for name, value in (("keep", keep), ("address", address)) if value}
    response = client.request("GET", PATH, query=choice)
    preview = response.json()
    if session.as_json and (dry_run or not keep):
        session.print_response(response)
        return
    stores = [preview["hosts"], preview["other_hosts"]]
    lines = [
        f"The store of {format_names(stores[0])} collides with that of {format_names(stores[1])}.",
        preview["collisions"],
        *preview.get("stores", ()),
    ]
    if keep:
        lines += [
            "",
            f"The settings and credentials of {format_names(preview['kept_hosts'])} stay.",
        ]
        if keep not in preview["kept_hosts"]:
            lines.append(f"{keep} runs in that store, but has not joined its ring yet.")
        lines += [f"  {effect}" for effect in preview["effects"]]
        if preview["omitted_effects"]:
            lines.append(f"  There are {preview['omitted_effects']} more changes.")
    elif preview.get("obstacle"):
        lines += ["", f"They cannot merge. {preview['obstacle']}"]
    else:
        lines += ["", "Name the store whose settings and credentials stay:"]
        lines += [f"  dynamo merge --keep {quote(host)}" for host in preview["choices"]]
    for line in lines:
        click.echo(escape_control_chars(line), err=session.as_json)
    if keep and not dry_run:
        confirm("Merge the two stores for good?", yes)
        body = {"keep": keep, "address": preview["address"]}
        response = client.request("POST", PATH, body=body, repeat=False)
        session.report_result(response, "The stores merge. `dynamo wait` waits until that is done.")
