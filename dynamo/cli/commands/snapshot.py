"""The `dynamo snapshot` subcommands."""

import click

from dynamo import api
from dynamo.cli.support.option_types import PROTECTION
from dynamo.cli.support.session import Session, with_cluster
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.text.phrases import render_local_time, render_names


@click.group()
def command() -> None:
    """Prepare the cluster for snapshots of its volumes.

    Data moves between nodes in the background. Without a hold, a file that moves between two
    snapshots can be in neither.
    """


@command.command()
@click.argument("duration", type=PROTECTION, metavar="TIME")
@with_cluster
def hold(session: Session, duration: int) -> None:
    """Keep all data in place for TIME, such as 30m. The maximum is a day.

    Clients are served as usual. Take the snapshots only if the exit status is 0, which means that
    all running nodes have confirmed the hold.
    """
    response = session.client().call(
        api.maintenance.hold_for_snapshots(api.maintenance.SnapshotHoldRequest(seconds=duration)),
        accept=(400,),
    )
    if response.status == 400:
        raise Failure("A hold lasts from a second to a day. Repeat it to extend it.", EXIT_USAGE)
    until = render_local_time(response.value.until, session.timing.wall())
    message = f"All data stays in place until {until}. Take the snapshots before then."
    if down_members := response.value.down:
        message += (
            f" Include the volumes of the members that are down: {render_names(down_members)}."
        )
    session.report_result(response, message)


@command.command()
@with_cluster
def release(session: Session) -> None:
    """End the hold early. The exit status is 1 if it has already ended."""
    response = session.client().call(api.maintenance.release_snapshot_hold())
    if not response.value.was_active:
        raise Failure(
            "There is no hold. If it ended before the last snapshot, run `dynamo snapshot hold` "
            "with a longer time, and take all snapshots again."
        )
    session.report_result(response, "The hold has ended.")
