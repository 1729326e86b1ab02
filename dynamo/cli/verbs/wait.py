"""The verb `dynamo wait`."""

from __future__ import annotations

import click

from dynamo.cli.failure import NOT_ALLOWED, Failure
from dynamo.cli.health import belongs, processes_of, unfinished_work, why_not_ready
from dynamo.cli.node_client import NodeAnswer
from dynamo.cli.quantities import SECONDS
from dynamo.cli.session import Session, with_cluster
from dynamo.cli.terminal import Bar
from dynamo.cli.words import printable, span

POLL_S = 0.5
READY_ANSWER_S = 2.0
NEWS_S = 10.0
"""Without a terminal, seconds from one line to the next if the reason has changed."""


@click.command()
@click.option(
    "--timeout",
    type=SECONDS,
    default=3600.0,
    show_default=True,
    metavar="SECONDS",
    help="Give up after this time.",
)
@with_cluster
def command(session: Session, timeout: float) -> None:
    """Wait until all nodes are well.

    All members are then up, no node keeps writes for another one, and the ring does not change. Use
    it after each node when you restart one after the other, as for an upgrade.
    """
    timing, session.nodes.is_quiet = session.timing, True
    began = timing.now()
    shown, told_at, delivered = "", began - NEWS_S, set[str]()
    with Bar(timing) as bar:
        while True:
            answer, waits_for = _look(session, delivered)
            now = timing.now()
            if answer is not None and not waits_for:
                break
            if now - began >= timeout:
                raise Failure(f"Not all is well after {span(now - began)}. {waits_for}")
            bar.show(waits_for)
            if not bar.visible and waits_for != shown and now - told_at >= NEWS_S:
                shown, told_at = waits_for, now
                click.echo(waits_for, err=True)
            timing.sleep(min(POLL_S, timeout))
    if session.as_json:
        session.print_answer(answer)
    else:
        click.echo("All nodes are well.", err=True)


def _look(session: Session, delivered: set[str]) -> tuple[NodeAnswer | None, str]:
    """Return the state of the cluster, and what it waits for, or "" if all is well.

    `delivered` has the processes that have had no hints since all members were there. In a busy
    cluster there are always some new hints, because an answer was late. Nobody needs to wait for
    them.
    """
    try:
        # A new client does not insist if no node answers.
        answer = session.client().cluster()
        cluster = answer.json()
    except Failure as failure:
        if failure.exit_code == NOT_ALLOWED:
            raise  # Time does not change that.
        return None, failure.message
    processes = [process for member in cluster["members"] for process in processes_of(member)]
    if any(process["liveness"] != "alive" for process in processes):
        delivered.clear()
    else:
        delivered.update(process["name"] for process in processes if not process["hints"])
    found = unfinished_work(cluster, delivered)
    if found:
        return answer, printable(" ".join(found))
    for member in cluster["members"]:
        if belongs(member):
            why = why_not_ready(session.client_of(member["api"], READY_ANSWER_S))
            if why:
                return answer, printable(f"{member['name']} is not ready. {why}")
    return answer, ""
