"""The subcommand `dynamo doctor`."""

from email.utils import parsedate_to_datetime

import click

from dynamo import __version__
from dynamo.api.cluster import ClusterJson
from dynamo.api.problem_reports import BUCKET_NEAR_QUOTA
from dynamo.api.problems import BaseProblemJson
from dynamo.cli.health import (
    describe_recovery,
    diagnose,
    exit_status,
    format_remedy_command,
)
from dynamo.cli.host_checks import (
    CheckResult,
    HostReport,
    check_clock_skew,
    check_configuration,
)
from dynamo.cli.rollback import check_rollback, has_mixed_releases
from dynamo.cli.setup.unit import DEFAULT_CONF
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import STYLES, print_text
from dynamo.cli.upgrade_steps import check_upgrade, list_older_nodes
from dynamo.cli.verdict import fetch_verdict
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.network_errors import Unreachable
from dynamo.client.node_client import NodeClient
from dynamo.common.paths import exists
from dynamo.text.phrases import escape_control_chars, render_local_time


@click.command()
@click.option(
    "--conf",
    type=click.Path(exists=True, dir_okay=False),
    help=f"Also check this node configuration file and its ports, disk and seeds. {DEFAULT_CONF} "
    "is checked if it exists.",
)
@click.option(
    "--rollback",
    is_flag=True,
    help="Also name the oldest release to which the cluster can be rolled back. This is the "
    "default while the nodes run different releases.",
)
@with_cluster
def command(session: Session, conf: str | None, rollback: bool) -> None:
    """Diagnose problems, explain their impact and suggest fixes.

    Use this for troubleshooting. It checks the whole cluster and this machine. The exit status is
    the same as for `dynamo status`. With --json, it prints the problems that one node gathers.
    """
    if session.as_json and rollback:
        raise click.UsageError("--rollback has no JSON. Scripts can read GET /v1/rollback.")
    client = session.client()
    problems = list[BaseProblemJson]()
    if session.as_json:
        click.get_current_context().exit(_print_json(session, client))
    if conf is None and exists(DEFAULT_CONF, if_unknown=False):
        conf = DEFAULT_CONF
    host = HostReport([]) if conf is None else check_configuration(session, conf)
    findings = []
    status = 0
    try:
        response = client.fetch_cluster()
        cluster = response.value
        node_time = parsedate_to_datetime(response.headers["Date"]).timestamp()
        findings.append(check_clock_skew(cluster.node, session.timing.wall() - node_time))
        diagnosis = diagnose(session, client, cluster)
        problems = diagnosis.messages
        ring_commands: set[str] = set()
        for problem in problems:
            _print_problem(session, problem, ring_commands)
        if not problems:
            click.echo(
                describe_recovery(cluster)
                or f"The cluster {escape_control_chars(cluster.cluster)} is healthy."
            )
        if diagnosis.tolerance:
            print_text(diagnosis.tolerance)
        _print_release_notes(session, client, cluster, rollback=rollback)
    except Failure as failure:
        # The cluster's health is unknown, so exit with the status of the failed request.
        if conf is not None and failure.exit_code == EXIT_DENIED:
            _print_line(
                "note", f"Only this machine was checked, not the cluster. {failure.message}"
            )
        else:
            _print_line("bad", _explain_failure(session, failure, host))
        status = failure.exit_code
    findings += host.findings
    if findings:
        click.echo("\nThis machine:")
    for finding in findings:
        _print_finding(finding)
    click.get_current_context().exit(max(status, exit_status([*problems, *findings])))


def _print_release_notes(
    session: Session, client: NodeClient, cluster: ClusterJson, *, rollback: bool
) -> None:
    """Print what an upgrade or a rollback needs. This does not affect the exit status."""
    if list_older_nodes(cluster):
        click.echo(f"\nBefore the upgrade to {__version__}:")
        for finding in check_upgrade(session, client, cluster):
            _print_finding(finding)
    if rollback or has_mixed_releases(cluster):
        click.echo("\nRollback:")
        for finding in check_rollback(client):
            _print_finding(finding)


def _explain_failure(session: Session, failure: Failure, host: HostReport) -> str:
    """Point to this machine's node if it has a fault, or runs at another address."""
    if not isinstance(failure, Unreachable):
        return failure.message
    if any(finding.severity == "bad" for finding in host.findings):
        return f"{failure.summary} First correct the faults of this machine."
    address = host.node_address
    if session.node or address is None:
        return failure.message
    return f"{failure.summary} The node of this machine is running. Add --node {address} to ask it."


def _print_json(session: Session, client: NodeClient) -> int:
    """Print the problems that one node has gathered, and return the exit status."""
    cluster = client.fetch_cluster().value
    verdict = fetch_verdict(session, client, cluster)
    if verdict.response.status != 200:
        raise client.make_failure(verdict.response)
    session.print_response(verdict.response)
    return exit_status(verdict.problems)


def _print_problem(session: Session, problem: BaseProblemJson, ring_commands: set[str]) -> None:
    """Print a problem. `ring_commands` collects those that were printed: each is run only once."""
    _print_line(problem.severity, problem.says)
    if problem.means:
        print_text(problem.means, prefix="      ")
    # Quotas are checked only on request, so it is unknown when a bucket came near its own.
    if problem.since and problem.code != BUCKET_NEAR_QUOTA:
        click.echo(f"      Since {render_local_time(problem.since, session.timing.wall())}.")
    for remedy in problem.do:
        if remedy.command in ring_commands:
            continue
        if remedy.command.startswith("dynamo ring "):
            ring_commands.add(remedy.command)
        print_text(remedy.text, prefix="      - ")
        if remedy.command:
            click.echo(f"          {format_remedy_command(session, remedy.command)}")


def _print_finding(finding: CheckResult) -> None:
    _print_line(finding.severity, finding.message)
    if finding.advice:
        print_text(finding.advice, prefix="      - ")


def _print_line(severity: str, message: str) -> None:
    print_text(message, prefix=f"{severity:4}  ", colour=STYLES.get(severity))
