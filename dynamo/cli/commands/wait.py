"""The subcommand `dynamo wait`."""

import click

from dynamo.cli.health import check_cluster
from dynamo.cli.support.option_types import SECONDS
from dynamo.cli.support.roster import describe_absence, list_absent_evicted
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import ProgressBar, print_message
from dynamo.client.failure import Failure
from dynamo.client.node_list import display_url
from dynamo.text.phrases import escape_control_chars, render_duration

POLL_S = 0.5
REPORT_INTERVAL_S = 10.0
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
    rolling restart or rolling upgrade. It does not wait for an evicted node that is down. It does
    not succeed while a store that collides with this one serves beside it, and fails with status 11
    if files are lost.
    """
    timing = session.timing
    started_at = timing.now()
    session.wait_for_authority(timeout)
    session.nodes.is_quiet = True
    reported_reason = ""
    reported_at = started_at - REPORT_INTERVAL_S
    drained_processes = set[str]()
    with ProgressBar(timing) as bar:
        while True:
            response, wait_reason, caveats, split = check_cluster(session, drained_processes)
            if split:
                wait_reason = f"{split} `dynamo status` shows the ways out."
            now = timing.now()
            if response is not None and not wait_reason:
                break
            if now - started_at >= timeout:
                raise Failure(
                    t"The cluster is not healthy after {render_duration(now - started_at)}. "
                    t"{wait_reason}"
                )
            bar.show(wait_reason)
            if (
                not bar.is_visible
                and wait_reason != reported_reason
                and now - reported_at >= REPORT_INTERVAL_S
            ):
                reported_reason = wait_reason
                reported_at = now
                click.echo(wait_reason, err=True)
            timing.sleep(min(POLL_S, timeout))
    if session.as_json:
        session.print_response(response)
    if not session.nodes.has_seed_responded:
        node_name = escape_control_chars(response.value.node)
        print_message(
            t"{display_url(session.login.node)} is not responding. Asked {node_name} instead."
        )
    evicted_nodes = list_absent_evicted(response.value)
    has_absent_node = evicted_nodes or not session.nodes.has_seed_responded
    subject = "The other nodes" if has_absent_node else "All nodes"
    for node in evicted_nodes:
        click.echo(describe_absence(response.value, node.name), err=True)
    if caveats:
        print_message(" ".join([f"{subject} are up.", *caveats]))
    elif not session.as_json:
        print_message(t"{subject} are healthy.")
