"""The `dynamo rebuild` subcommands."""

import click

from dynamo import api
from dynamo.api.maintenance import RebuildPause
from dynamo.cli.support.option_types import DURATION
from dynamo.cli.support.session import Session, with_cluster
from dynamo.client.calls import Answer
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.text.phrases import render_local_time


@click.group()
def command() -> None:
    """Pause or resume automatic rebuilds.

    With repair.rebuild_after, the cluster evicts a node or disk that has been down for that long,
    and restores full redundancy on the others.
    """


@command.command()
@click.argument("duration", type=DURATION, metavar="TIME")
@with_cluster
def pause(session: Session, duration: int) -> None:
    """Start no rebuild for TIME, such as 2h. The maximum is a week."""
    response = _set_pause(session, duration)
    until = render_local_time(response.value.until, session.timing.wall())
    session.report_result(response, t"Automatic rebuilds are paused until {until}.")


@command.command()
@with_cluster
def resume(session: Session) -> None:
    """End the pause. Whatever has been down for long enough is evicted at once.

    A node or disk whose return has failed also tries again at once.
    """
    session.report_result(_set_pause(session, 0), "Automatic rebuilds are not paused any more.")


def _set_pause(session: Session, seconds: int) -> Answer[RebuildPause]:
    client = session.client()
    response = client.call(
        api.maintenance.pause_rebuilds(api.maintenance.PauseRequest(seconds=seconds)), accept=(400,)
    )
    if response.status == 400:
        raise Failure("A pause lasts at most a week. Repeat the command to extend it.", EXIT_USAGE)
    return response
