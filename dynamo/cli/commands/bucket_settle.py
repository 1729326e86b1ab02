"""The subcommand `dynamo bucket settle`."""

import click

from dynamo import api
from dynamo.cli.support.path_arguments import STORED_PATH
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import say
from dynamo.text.bucket_kinds import ask_to_discard_siblings
from dynamo.text.phrases import escape_control_chars
lazy from dynamo.api.model import SettingDifference, SettingValue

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
def settle(session: Session, name: str, keep: api.merging.Choice | None, yes: bool) -> None:
    """Choose a bucket's settings after two clusters have merged.

    Without --keep, list the differences. The chosen settings apply to the files of both clusters,
    so they may expire or publish them. Existing locks and old versions stay.
    """
    client = session.client()
    bucket = name.removesuffix("/")
    response = client.call(api.merging.get_merge_conflict(bucket))
    if keep is not None:
        chosen = {each.setting: _list_sides(each)[keep] for each in response.value.differences}
        if chosen.get("conflicts") == "latest":
            confirm(ask_to_discard_siblings(escape_control_chars(name)), yes)
        choice = api.merging.settle_merge_conflict(bucket, api.merging.MergeChoice(keep))
        result = client.call(choice, repeat=False)
        session.report_result(result, t"Bucket {name} is settled.")
        return
    if session.as_json:
        session.print_response(response)
        return
    for difference in response.value.differences:
        say(difference.setting)
        for side, value in _list_sides(difference).items():
            say(f"  {side:8} {value or 'default'}")


def _list_sides(difference: SettingDifference) -> dict[str, SettingValue]:
    return {"older": difference.older, "younger": difference.younger, "current": difference.current}
