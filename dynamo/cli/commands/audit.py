"""The subcommand `dynamo audit`."""

import json
from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import Any, cast

import click

from dynamo import api
from dynamo.api.audit import (
    AuditEntry,
    AuditPageJson,
    AuditPageQuery,
    DroppedJson,
    GapJson,
    LogJson,
)
from dynamo.api.cluster import ClusterJson
from dynamo.cli.support.option_types import QuantityType, warn_of_ambiguous_point
from dynamo.cli.support.path_arguments import STORED_PATH, parse_path
from dynamo.cli.support.session import Session, warn, with_cluster
from dynamo.cli.support.terminal import print_message, print_table
from dynamo.client.calls import Answer
from dynamo.client.failure import EXIT_TEMPFAIL, EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.features.audit.filters import BadTime, normalize_path, read_period
from dynamo.features.audit.wording import describe_action, describe_client
from dynamo.text.phrases import (
    MISSING,
    escape_control_chars,
    format_count,
    render_local_time,
    render_names,
)
from dynamo.text.quantities import read_integer
from dynamo.text.setting_changes import SettingChange
from dynamo.text.timestamps import read_timestamp_span, timestamp

PAGE_SIZE = 1000
COLUMNS = ("TIME", "BY", "ACTION", "TARGET", "FROM", "NODE")

_OUTCOMES = {"refused": ": refused", "unknown": ": outcome unknown"}
_KINDS = {"expiry": "expiries", "request": "requests and new or extended locks"}
_GAPS = {
    "left": "has left the cluster. Its entries from before {} are missing.",
    "emptied": "has started with an empty log. Its entries from before {} are missing.",
    "restored": "has started from an older data directory. It may lack entries from before {}.",
    "disabled": "has run without a log. It may lack entries from before {}.",
    "failed": "could not write its log. It lacks some entries from before {}.",
}
"""What has happened to a node, by the `cause` of a gap. The console has the same sentences."""

_UNKNOWN_GAP = "may lack entries from before {}."
BEGINNINGS_MAX = 5


def _read_limit(text: str) -> int:
    if (limit := read_integer(text)) < 1:
        raise ValueError("is less than 1; give a higher number")
    return limit


@click.command()
@click.argument("path", type=STORED_PATH, metavar="[BUCKET/PATH]", required=False)
@click.option(
    "--key",
    metavar="KEY",
    help="Only what a key has done, its changes, and refused attempts with its ID. Give an ID, a "
    "name or a subject.",
)
@click.option("--issuer", metavar="NAME", help="Only the subjects of this issuer.")
@click.option(
    "--since",
    metavar="TIME",
    help="Start time: 14:30, '2026-12-24 18:00', or 2h for two hours ago.",
)
@click.option("--until", metavar="TIME", help="End time, in the same formats as --since.")
@click.option("--deletes", is_flag=True, help="Only deletes of files, versions and buckets.")
@click.option("--values", is_flag=True, help="Show the old and new values below each change.")
@click.option(
    "--limit",
    type=QuantityType("count", _read_limit),
    default=100,
    show_default=True,
    metavar="COUNT",
    help="Maximum number of entries to show.",
)
@with_cluster
def command(
    session: Session,
    path: str | None,
    key: str | None,
    issuer: str | None,
    deletes: bool,
    values: bool,
    limit: int,
    **times: str,
) -> None:
    """Show who deleted or changed what, and when.

    Searches the audit logs of all nodes, newest entry first. A PATH that ends in / is a prefix. A
    moved file is found by both names. The admin token and observers may read all entries, and the
    owner of a bucket those of that bucket.

    The exit status is 75 if a node's entries are missing for now. Those that are lost for good
    cause only a warning.
    """
    client = session.client()
    now = session.timing.wall()
    target = None if path is None else parse_path(normalize_path(path))
    query = _read_times({name: text for name, text in times.items() if text is not None}, now)
    if target:
        query["file"] = f"{target.bucket}/{target.key}"
    query |= {"key": key or "", "issuer": issuer or ""}
    if deletes:
        query["only"] = "deletes"
    bucket = _find_owned_bucket(session, client, target)
    entries = list[AuditEntry]()
    silent_nodes = dict[str, str]()
    while True:
        query["limit"] = min(limit - len(entries), PAGE_SIZE)
        response = _request_page(client, bucket, query)
        session.report_result(response, "")
        page = response.value
        entries += page.entries
        silent_nodes |= {member.node: member.why for member in page.silent}
        if len(entries) >= limit or page.next is None:
            break
        query["start_after"] = page.next
    period_start = entries[-1].time if page.next and entries else query.get("since", "")
    if not session.as_json:
        if entries:
            _print_entries(entries, now, with_values=values)
        else:
            advice = (
                " For a prefix, end the path with a slash."
                if target and not target.is_folder
                else ""
            )
            print_message(t"No matching entries.{advice}")
        for note in _list_notes(entries, page, period_start, now):
            click.echo(note, err=True)
    _warn_of_gaps(page.gaps, period_start, now)
    # An owner may not ask which nodes are evicted.
    _report_silent_nodes(session, silent_nodes, "" if bucket else query.get("since", ""))


def _find_owned_bucket(session: Session, client: NodeClient, target: StoredPath | None) -> str:
    """Ask what a key may do rather than try it, because a refusal would itself enter the log."""
    if target is None or session.login.admin_token or not session.login.key:
        return ""
    access = client.call(api.access.get_access()).value
    is_owner = access.client == "key" and not access.may_observe
    return target.bucket if is_owner else ""


def _request_page(client: NodeClient, bucket: str, query: AuditPageQuery) -> Answer[AuditPageJson]:
    try:
        if bucket:
            return client.call(api.audit.search_bucket_audit_log(bucket, query))
        return client.call(api.audit.search_audit_log(query))
    except Failure as failure:
        if not bucket:
            if failure.is_refusal:
                failure.add_advice("The owner of a bucket can run `dynamo audit BUCKET`.")
        elif failure.is_refusal:
            failure.message = (
                "This key may not read the audit entries of that bucket. That needs the owner's "
                "permission, a key with `--observe`, or the admin token."
            )
        raise


def _warn_of_gaps(gaps: list[GapJson], period_start: str, now: float) -> None:
    for gap in gaps:
        if gap.before > period_start:
            time_text = render_local_time(gap.before, now, with_seconds=True)
            consequence = _GAPS.get(gap.cause, _UNKNOWN_GAP).format(time_text)
            warn(t"{gap.node} {consequence}")


def _report_silent_nodes(session: Session, silent_nodes: dict[str, str], since: str) -> None:
    """Raise `Failure` if entries are missing. Only warn of a node that was absent throughout."""
    if silent_nodes and since:
        absent_nodes = _list_absent_since(session.client().fetch_cluster().value, since)
        for name in map(escape_control_chars, absent_nodes):
            warn(t"{name} is evicted, and was not seen in this period. Its log was not searched.")
        silent_nodes = {
            name: reason
            for name, reason in silent_nodes.items()
            if name.partition("/")[0] not in absent_nodes
        }
    if silent_nodes:
        raise Failure(_describe_missing_nodes(silent_nodes), EXIT_TEMPFAIL)


def _list_absent_since(cluster: ClusterJson, since: str) -> list[str]:
    """Return the evicted nodes that went down before `since`. One with another secret is up."""
    down_times = cluster.evicted_down_since.items()
    return [name for name, time in down_times if time < since and name not in cluster.mismatched]


def _describe_missing_nodes(silent_nodes: dict[str, str]) -> str:
    """Name the nodes whose entries are missing, given the reason for each."""
    reasons = "; ".join(
        f"{render_names([node for node in silent_nodes if silent_nodes[node] == reason])}: {reason}"
        for reason in dict.fromkeys(silent_nodes.values())
    )
    message = f"The entries of {render_names(list(silent_nodes))} are missing"
    return f"{message} ({escape_control_chars(reasons)})."


def _read_times(times: Mapping[str, str], now: float) -> AuditPageQuery:
    """Return `since` and `until` for the node. Warn of limits that exclude more than they seem."""
    try:
        period = read_period(times, now, is_local=True)
    except BadTime as error:
        raise Failure(t"--{error.name} {times[error.name]!r} {error:lines}.", EXIT_USAGE) from None
    for name in period:
        warn_of_ambiguous_point(times[name])
    if "until" in period and period.get("since", 0) > period["until"]:
        warn("--since is later than --until, so nothing can match. Swap them.")
    elif "until" in period:
        last_ms = read_timestamp_span(times["until"], now, is_local=True)[1]
        if last_ms - period["until"] > 60_000:
            end = render_local_time(timestamp(last_ms), now, with_seconds=True)
            warn(t"--until means the start of that day. To include the day, write '{end}'.")
    return cast("AuditPageQuery", {name: timestamp(ms) for name, ms in period.items()})


def _print_entries(entries: Iterable[AuditEntry], now: float, *, with_values: bool) -> None:
    if not with_values:
        rows = [_format_row(entry, now) for entry in entries]
        print_table(COLUMNS, rows, wrapped="BY ACTION TARGET")
        return
    for entry in entries:
        lines = ["  ".join(_format_row(entry, now))]
        lines += [f"    {_format_change(change)}" for change in entry.changes]
        lines += [f"    Warning: {warning}" for warning in entry.warnings]
        click.echo("\n".join(map(escape_control_chars, lines)))


def _format_change(change: SettingChange) -> str:
    return f"{change.setting}: {_format_value(change.old)} -> {_format_value(change.new)}"


def _format_value(value: Any) -> str:
    if value is None:
        return "none"
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def _format_row(entry: AuditEntry, now: float) -> tuple[str, ...]:
    action, target = describe_action(entry)
    if entry.version:
        target = f"{target} ({entry.version})"
    if entry.outcome != "done":
        action += _OUTCOMES.get(entry.outcome, f": failed with {entry.status}")
    time_text = render_local_time(entry.time, now, with_seconds=True)
    client = describe_client(entry)
    return time_text, client, action, target, entry.address or MISSING, entry.node


def _list_notes(
    entries: list[AuditEntry], page: AuditPageJson, period_start: str, now: float
) -> Iterable[str]:
    """Yield notes about entries that may be missing from the output."""
    if any(entry.claimed_key for entry in entries):
        yield '"claiming" means that a request named the key, but was not accepted as that key.'
    if page.next is not None:
        yield "There may be older entries. --limit shows more."
    if dropped_count := sum(entry.left_out for entry in entries):
        count = format_count(dropped_count, "entry", "entries")
        yield f"{count} in this period could not be recorded, for example due to rate limiting."
    evictions_by_kind: dict[str, list[DroppedJson]] = {}
    for eviction in page.dropped:
        if eviction.before > period_start:
            evictions_by_kind.setdefault(_KINDS.get(eviction.kind, eviction.kind + "s"), []).append(
                eviction
            )
    for kind, evictions in evictions_by_kind.items():
        nodes = render_names([eviction.node for eviction in evictions])
        cutoff = max(eviction.before for eviction in evictions)
        yield (
            f"The log of {nodes} was full, and lacks {kind} from before "
            f"{render_local_time(cutoff, now)}."
        )
    yield from _describe_beginnings(page.logs, period_start, now)


def _describe_beginnings(logs: list[LogJson], period_start: str, now: float) -> Iterable[str]:
    """Yield when the logs begin that do not cover the whole period."""
    if unknown_nodes := [log.node for log in logs if log.since is None]:
        yield f"It is unknown when the log of {render_names(unknown_nodes)} begins."
    late_logs = [log for log in logs if (log.since or "") > period_start]
    nodes_by_time: dict[str, list[str]] = {}
    for log in sorted(late_logs, key=attrgetter("since"), reverse=True):
        nodes_by_time.setdefault(render_local_time(log.since, now), []).append(log.node)
    beginnings = [
        f"{time} on {render_names(sorted(nodes))}" for time, nodes in nodes_by_time.items()
    ]
    if len(beginnings) > BEGINNINGS_MAX:
        beginnings[BEGINNINGS_MAX:] = ["earlier on the others"]
    if beginnings:
        yield f"The log begins {'; '.join(beginnings)}."
