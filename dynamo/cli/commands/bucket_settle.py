"""The subcommand `dynamo bucket settle`."""

import click

from dynamo.cli.support.path_arguments import STORED_PATH
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.client.node_client import quote_segment
from dynamo.text.bucket_kinds import ask_to_discard_siblings
from dynamo.text.phrases import escape_control_chars

_CHOICES = ("older", "younger", "current")


@click.command()
@click.argument("name", type=STORED_PATH)
@click.option(
    "--keep",
    type=click.Choice(_CHOICES, case_sensitive=False),
    help="Apply the settings of the older or the younger cluster, or keep the current ones.",
)
@with_yes_option
@with_cluster
def settle(session: Session, name: str, keep: str | None, yes: bool) -> None:
    """Choose a bucket's settings after two clusters have merged.

    Without --keep, list the differences. The chosen settings apply to the files of both clusters,
    so they may expire or publish them. Existing locks and old versions stay.
    """
    client = session.client()
    path = f"/v1/merge-conflicts/{quote_segment(name.removesuffix('/'))}"
    response = client.request("GET", path)
    if keep is not None:
        chosen = {each["setting"]: each.get(keep) for each in response.json()["differences"]}
        if "latest" in (chosen.get("conflicts") or ""):
            confirm(ask_to_discard_siblings(escape_control_chars(name)), yes)
        response = client.request("POST", path, body={"keep": keep}, repeat=False)
        session.report_result(response, f"Bucket {escape_control_chars(name)} is settled.")
        return
    if session.as_json:
        session.print_response(response)
        return
    for difference in response.json()["differences"]:
        click.echo(escape_control_chars(difference["setting"]))
        for side in _CHOICES:
            click.echo(escape_control_chars(f"  {side:8} {difference[side] or 'default'}"))
