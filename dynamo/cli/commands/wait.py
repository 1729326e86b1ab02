"""The subcommand `dynamo wait`."""

from __future__ import annotations

import click

from dynamo.cli.health import ask_redundancy, check_cluster
from dynamo.client.failure import Failure
from dynamo.client.option_types import SECONDS
from dynamo.client.session import Session, with_cluster
from dynamo.client.terminal import Bar
from dynamo.text.phrases import printable, span

POLL_S = 0.5
NEWS_S = 10.0
"""The minimum interval between progress lines when there is no terminal."""


@click.command()
@click.option(
    "--timeout",
    type=SECONDS,
    default=3600.0,
    show_default=True,
    metavar="SECONDS",
    help="Maximum time to wait.",
)
@with_cluster
def command(session: Session, timeout: float) -> None:
    """Wait until the cluster is healthy.

    The command returns when all members are up, no hints are pending, no ring change is in
    progress, and every partition has all its replicas and fragments. Run it after each node of a
    rolling restart or rolling upgrade.
    """
    timing = session.timing
    session.nodes.is_quiet = True
    began = timing.now()
    shown = ""
    told_at = began - NEWS_S
    delivered = set[str]()
    with Bar(timing) as bar:
        while True:
            answer, waits_for = check_cluster(session, delivered)
            now = timing.now()
            if answer is not None and not waits_for:
                break
            if now - began >= timeout:
                raise Failure(f"The cluster is not healthy after {span(now - began)}. {waits_for}")
            bar.show(waits_for)
            if not bar.visible and waits_for != shown and now - told_at >= NEWS_S:
                shown = waits_for
                told_at = now
                click.echo(waits_for, err=True)
            timing.sleep(min(POLL_S, timeout))
    if session.as_json:
        session.print_answer(answer)
    if (found := ask_redundancy(session.client())) and found["state"] != "healthy":
        click.echo(printable(" ".join(["All nodes are up.", *found["reasons"]])), err=True)
    elif not session.as_json:
        click.echo("All nodes are healthy.", err=True)
