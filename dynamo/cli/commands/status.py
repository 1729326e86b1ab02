"""The subcommand `dynamo status`."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from email.utils import parsedate_to_datetime
from typing import Any

import click
from msgspec.structs import replace

from dynamo import api
from dynamo.api.cluster import ClusterJson, MemberJson, ProcessJson
from dynamo.api.problem_reports import (
    BUCKET_NEAR_QUOTA,
    HEALTH_UNKNOWN,
    MAINTENANCE_PREFIXES,
    MIGRATION_UNFINISHED,
    REDUNDANCY_CODES,
)
from dynamo.api.problems import BaseProblemJson
from dynamo.cli.backup.status_line import describe_last_backup
from dynamo.cli.capacity import capacity_lines
from dynamo.cli.deleted_buckets import fetch_deleted, print_deleted
from dynamo.cli.deliveries.status_table import print_deliveries
from dynamo.cli.disks.status_table import list_disks, print_disks
from dynamo.cli.erasure_coding import fetch_codes, print_codes
from dynamo.cli.health import (
    DISK_STATES,
    SLOW_STATES,
    Diagnosis,
    describe_recovery,
    describe_ring_change,
    diagnose,
    down_since,
    exit_status,
    format_remedy_command,
    processes_of,
    state_label,
)
from dynamo.cli.support.roster import is_evicted, is_in_ring, is_running, list_absent_evicted
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import STYLES, print_table, print_text
from dynamo.cli.support.threads import run_calls
from dynamo.client.failure import Failure
from dynamo.text.phrases import (
    MISSING,
    escape_control_chars,
    format_count,
    render_latency,
    render_number,
    render_with_verb,
)

ROWS_MAX = 20
"""The maximum number of healthy nodes or disks listed without --all."""

_PROMINENT_CODES = (
    "setting_differs",
    "store_collision",
    "directory_outdated",
    "files_set_aside",
    "fragments_orphaned",
    "secret_differs",
    "certificate_",
    "member_certificate_ends",
    *MAINTENANCE_PREFIXES,
)

_EXPLAINED_CODES = ("quorum_lost", "disk_full", "disk_fills", "metadata_fills")
_CAVEAT_CODES = (*REDUNDANCY_CODES, HEALTH_UNKNOWN)
"""Even as notes, these keep the cluster from being called healthy."""

_UNKNOWN_STATES = {HEALTH_UNKNOWN: "unknown"}
_FAULT_STATES = {"directory_outdated": "outdated", "cluster_secret_wrong": "wrong secret"}

_CUT_OFF_STATES = {
    "secret_differs": "other secret",
    "certificate_differs": "untrusted",
    "address_lost": "wrong address",
    "directory_replaced": "replaced",
}

COLUMNS = ("NODE", "ZONE", "STATE", "DISK", "REPLICAS", "HINTS", "VERSION")


@click.command()
@click.option(
    "--all", "everybody", is_flag=True, help="List all nodes, mirrors and erasure-coded buckets."
)
@click.option("--processes", is_flag=True, help="List all nodes with their processes.")
@with_cluster
def command(session: Session, everybody: bool, processes: bool) -> None:
    """Show cluster health, members and capacity.

    The second line says how many more nodes may fail before requests fail, and before data is lost.

    REPLICAS is the number of files stored on a node. HINTS is the number of writes that it holds
    for nodes that are down. PING is its round-trip time from the queried node, SYNC its disk sync
    latency, and P99 its p99 request latency.

    Further tables list the buckets with webhooks, mirrors or erasure coding. The exit status is 0
    if the cluster is healthy, 10 if it needs attention, and 11 if files cannot be read or written,
    or may be lost.
    """
    client = session.client()
    response = client.fetch_cluster()
    cluster = response.value
    session.nodes.is_quiet = True  # From here on, the status itself says which nodes are unready.
    if session.as_json:
        status = exit_status(diagnose(session, client, cluster).problems)
        session.print_response(response)
        click.get_current_context().exit(status)
    # A frozen member delays each of these requests.
    calls: list[Callable[[], Any]] = [
        lambda: diagnose(session, client, cluster),
        lambda: client.call(api.deliveries.list_all_deliveries()).value.deliveries,
        lambda: fetch_codes(client, with_savings=True),
        lambda: fetch_deleted(client),
        lambda: client.call(api.cluster.get_room()).value,
    ]
    health, *contents = run_calls(calls)
    diagnosis: Diagnosis = health.result()
    problems = diagnosis.problems
    members = [member for member in cluster.members if is_in_ring(member)]
    members += list_absent_evicted(cluster)
    messages = diagnosis.messages
    worst_problem = next((problem for problem in messages if problem.severity in STYLES), None)
    _print_headline(cluster, worst_problem, problems)
    if diagnosis.tolerance:
        print_text(diagnosis.tolerance)
    for says in sorted({p.says for p in problems if p.code == MIGRATION_UNFINISHED}):
        print_text(says)
    for says in (p.says for p in problems if p.code == BUCKET_NEAR_QUOTA):
        print_text(says)
    now = parsedate_to_datetime(response.headers["Date"]).timestamp()
    downtimes = {name: now - since for name, since in down_since(problems).items()}
    degraded_states = _find_degraded_states(members, problems)
    degraded_states |= _find_excluded_states(cluster, members, problems, degraded_states)
    _print_nodes(cluster, members, downtimes, degraded_states, everybody or processes, processes)
    _print_disks(members, cluster.evicted, everybody)
    if cluster.change:
        print_text(describe_ring_change(cluster.change))
    # A node answers no question about buckets if another store has refused it, or if it cannot
    # check the access key.
    is_refused = any(p.code in ("store_collision", "cluster_secret_wrong") for p in problems)
    with suppress(Failure) if is_refused else nullcontext():
        _print_contents(cluster, contents, now, everybody)
    _print_advice(session, messages, worst_problem)
    click.get_current_context().exit(exit_status(problems))


def _print_contents(
    cluster: ClusterJson, outcomes: Sequence[Any], now: float, everybody: bool
) -> None:
    deliveries, codes, deleted_buckets, capacity = outcomes
    print_deliveries(deliveries.result(), now, everything=everybody)
    print_codes(codes.result(), show_all=everybody)
    print_deleted(deleted_buckets.result(), now, everything=everybody)
    print_text(describe_last_backup(cluster.last_backup))
    for line in capacity_lines(capacity.result()):
        print_text(line)


def _label_nodes(problems: Iterable[BaseProblemJson], labels: Mapping[str, str]) -> dict[str, str]:
    """Return the state of each node that has a problem whose code is in `labels`."""
    return {p.about: labels[p.code] for p in problems if p.code in labels}


def _find_degraded_states(
    members: list[MemberJson], problems: list[BaseProblemJson]
) -> dict[str, str]:
    """Return the state to show for each node that is unknown, slow or faulty."""
    healthy_nodes = {member.name for member in members if state_label(member) == "healthy"}
    single_disk_nodes = {member.name for member in members if not member.disks}
    expired_states = {
        p.about: "certificate expired"
        for p in problems
        if p.code.endswith("certificate_ends") and p.severity == "bad"
    }
    return (
        _label_nodes((p for p in problems if p.about in healthy_nodes), _UNKNOWN_STATES)
        | _label_nodes(problems, SLOW_STATES)
        | _label_nodes(problems, _FAULT_STATES)
        | expired_states
        | _label_nodes((p for p in problems if p.about in single_disk_nodes), DISK_STATES)
    )


def _find_excluded_states(
    cluster: ClusterJson,
    members: list[MemberJson],
    problems: list[BaseProblemJson],
    degraded_states: Mapping[str, str],
) -> dict[str, str]:
    """Return the state to show for each node that is evicted, or cut off from the queried one."""
    causes = _label_nodes(problems, _CUT_OFF_STATES)
    if cluster.node in causes:
        return {member.name: "unknown" for member in members} | causes
    states = causes | dict.fromkeys(cluster.incompatible, "release refused")
    for member in members:
        if is_evicted(cluster, name := member.name):
            state = "up" if is_running(member) else "down"
            states[name] = f"evicted, {causes.get(name) or degraded_states.get(name, state)}"
    return states


def _print_headline(
    cluster: ClusterJson, worst_problem: BaseProblemJson | None, problems: Sequence[BaseProblemJson]
) -> None:
    caveats = [p.says for p in problems if p.code in _CAVEAT_CODES]
    headline = escape_control_chars(describe_recovery(cluster) or next(iter(caveats), "Healthy."))
    if worst_problem is not None:
        headline = click.style(
            escape_control_chars(worst_problem.says), fg=STYLES[worst_problem.severity]
        )
    click.echo(f"{escape_control_chars(cluster.cluster)}: {headline}")
    if worst_problem is not None and worst_problem.code in _EXPLAINED_CODES:
        print_text(worst_problem.means)  # It names the buckets.


def _print_nodes(
    cluster: ClusterJson,
    members: Sequence[MemberJson],
    downtimes: Mapping[str, float],
    degraded_states: Mapping[str, str],
    show_all: bool,
    with_processes: bool,
) -> None:
    """Print the node table. `downtimes` are in seconds, and `degraded_states` are the labels of
    slow or failing nodes."""
    states = {m.name: state_label(m, downtimes.get(m.name)) for m in members}
    states |= {name: state for name, state in degraded_states.items() if name not in downtimes}
    healthy_names = [member.name for member in members if states[member.name] == "healthy"]
    # Healthy nodes are listed next to a slow one, so that latencies can be compared.
    hides_healthy = not show_all and (
        len(healthy_names) > ROWS_MAX or (len(healthy_names) < len(members) and not degraded_states)
    )
    has_processes = any(member.processes for member in members)
    rows = []
    for member in members:
        if not hides_healthy or states[member.name] != "healthy":
            process_count = [str(len(processes_of(member)))] if has_processes else []
            is_absent = member in cluster.evicted_members
            rows.append(_format_row(member, states[member.name], process_count, is_absent))
        for process in processes_of(member) if with_processes and member.processes else ():
            # The zone and the disk are those of the node.
            process_row = replace(process, name=f"  {process.name}", zone="", disk=None)
            rows.append(_format_row(process_row, state_label(process), ("",)))
    if rows:
        header = (*COLUMNS, *(["PROCESSES"] if has_processes else []), "PING", "SYNC", "P99")
        print_table(header, rows, right="DISK REPLICAS HINTS PING SYNC P99 PROCESSES")
    if hides_healthy and healthy_names:
        print_text(f"{render_with_verb(healthy_names)} healthy (--all lists all nodes)")


def _print_disks(members: Sequence[MemberJson], evicted: Sequence[str], show_all: bool) -> None:
    """Print the disk table. If there are many disks, healthy ones are omitted."""
    disks = list_disks(members)
    visible_disks = [
        disk for disk in disks if show_all or len(disks) <= ROWS_MAX or disk[1].state != "well"
    ]
    print_disks(visible_disks, evicted)
    if hidden_count := len(disks) - len(visible_disks):
        print_text(
            f"{format_count(hidden_count, 'disk is', 'disks are')} healthy (--all lists all disks)"
        )


def _format_row(
    member: ProcessJson, state: str, process_cells: Sequence[str], is_absent: bool = False
) -> tuple[str, ...]:
    disk = member.disk
    usage = f"{100 - 100 * disk.free / disk.size:.0f} %" if disk and disk.size else MISSING
    return (
        member.name,
        member.zone,
        state,
        usage,
        render_number(None if is_absent else member.objects),
        render_number(member.hints) if member.hints and not is_absent else MISSING,
        member.version or MISSING,
        *process_cells,
        *map(render_latency, (member.round_trip, member.sync, member.p99)),
    )


def _print_advice(
    session: Session, messages: Sequence[BaseProblemJson], worst_problem: BaseProblemJson | None
) -> None:
    """Print the prominent problems, the remedies for the worst one, and the number of others."""
    for problem in messages:
        if problem.code.startswith(_PROMINENT_CODES) and problem is not worst_problem:
            print_text(problem.says)
        if problem.code == "store_collision":
            print_text(problem.means)  # It describes both stores.
    if worst_problem is not None:
        _print_remedies(session, worst_problem)
    extra_count = len(messages) - (worst_problem is not None)
    if extra_count:
        amount = f"{extra_count} more" if worst_problem else format_count(extra_count, "notice")
        click.echo(f"`dynamo doctor` shows {amount}.")


def _print_remedies(session: Session, problem: BaseProblemJson) -> None:
    """Print the remedies for a problem."""
    if problem.do:
        click.echo("What to do:")
    for remedy in problem.do:
        print_text(remedy.text, prefix="  ")
        if remedy.command:
            click.echo(f"    {format_remedy_command(session, remedy.command)}")
