"""The subcommand `dynamo merge`."""

from shlex import join

import click

from dynamo import api
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.text.phrases import escape_control_chars, format_store_name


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
    choice: api.merging.ConsentQuery = {"keep": keep or "", "address": address or ""}
    response = client.call(api.merging.preview_merge(choice))
    preview = response.value
    if session.as_json and (dry_run or not keep):
        session.print_response(response)
        return
    hosts = preview.hosts
    other_hosts = preview.other_hosts
    choices = preview.choices
    lines = [
        f"The store of {format_store_name(hosts, other_hosts, choices[0])} collides with that of "
        f"{format_store_name(other_hosts, hosts, choices[1])}.",
        preview.collisions,
        *preview.stores,
    ]
    if keep:
        kept_hosts = preview.kept_hosts
        store_name = format_store_name(
            kept_hosts, other_hosts if kept_hosts == hosts else hosts, keep
        )
        lines += ["", f"The settings and credentials of {store_name} stay."]
        if keep not in kept_hosts:
            lines.append(f"{keep} runs in that store, but has not joined its ring yet.")
        lines += [f"  {effect}" for effect in preview.effects]
        if preview.omitted_effects:
            lines.append(f"  There are {preview.omitted_effects} more changes.")
    elif preview.obstacle:
        lines += ["", f"They cannot merge. {preview.obstacle}"]
    else:
        lines += ["", "Name the store whose settings and credentials stay:"]
        options = ["--with", address] if address else []
        options += ["--node", session.node] if session.node else []
        lines += [f"  dynamo merge {join(['--keep', host, *options])}" for host in choices]
    for line in lines:
        click.echo(escape_control_chars(line), err=session.as_json)
    if keep and not dry_run:
        confirm("Merge the two stores for good?", yes)
        body = api.merging.ConsentJson(keep, preview.address)
        response = client.call(api.merging.merge_stores(body), repeat=False)
        session.report_result(response, "The stores merge. `dynamo wait` waits until that is done.")
