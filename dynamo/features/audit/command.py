"""The subcommand `dynamo audit`."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any

import click

from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_TEMPFAIL, EXIT_USAGE, Failure
from dynamo.client.node_client import NodeAnswer
from dynamo.client.paging import paginate
from dynamo.client.paths import STORED_PATH, parse_path
from dynamo.client.session import Session, warn, with_cluster
from dynamo.client.terminal import print_table
from dynamo.text.phrases import (
    MISSING,
    escape_control_chars,
    format_access_key,
    format_count,
    render_local_time,
    render_names,
)
from dynamo.text.timestamps import read_timestamp_range, timestamp

PAGE_SIZE = 1000
COLUMNS = ("TIME", "BY", "ACTION", "TARGET", "FROM", "NODE")

ID_CHARS = 8
"""Key ID characters to show, enough to distinguish keys with the same name."""

_BUCKET_ACTIONS = {
    ("PUT /v1/buckets/<bucket>", 201): "create bucket",
    ("POST /create/bucket/", 200): "create bucket",
    ("PUT /v1/buckets/<bucket>", 200): "change bucket",
    ("POST /v1/deleted-buckets/<bucket>/undelete", 204): "undelete bucket",
    ("POST /v1/deleted-buckets/<bucket>/purge", 204): "purge bucket",
}
_OUTCOMES = {"refused": ": refused", "unknown": ": outcome unknown"}
_KINDS = {"expiry": "expiries"}


@click.command()
@click.argument("path", type=STORED_PATH, metavar="[BUCKET/PATH]", required=False)
@click.option("--key", metavar="KEY", help="Filter by access key ID or name, or by subject.")
@click.option("--issuer", metavar="NAME", help="Only the subjects of this issuer.")
@click.option("--since", metavar="TIME", help="Start time: 14:30, '2026-12-24 18:00', or 2h (ago).")
@click.option("--until", metavar="TIME", help="End time, in the same formats as --since.")
@click.option("--deletes", is_flag=True, help="Only deletes of files, versions and buckets.")
@click.option("--values", is_flag=True, help="Show the old and new values below each change.")
@click.option(
    "--limit",
    type=click.IntRange(1),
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

    Searches the audit logs of all nodes, newest entry first. A PATH that ends in / is a prefix. The
    exit status is 75 if a node's entries are missing.
    """
    client = session.client()
    now = session.timing.wall()
    target = None if path is None else parse_path(path)
    query = {name: _read_time(name, text, now) for name, text in times.items() if text is not None}
    query |= {"file": f"{target.bucket}/{target.key}"} if target else {}
    query |= ({"key": key} if key else {}) | ({"only": "deletes"} if deletes else {})
    query |= {"issuer": issuer} if issuer else {}
    entries = list[Any]()
    silent_nodes = dict[str, str]()

    def fetch_page(position: dict[str, str]) -> NodeAnswer:
        params = {**query, **position, "limit": str(min(limit - len(entries), PAGE_SIZE))}
        return client.request("GET", "/v1/audit", params, accept=(404,))

    for response in paginate(fetch_page):
        if response.status == 404:
            raise Failure(
                "This node runs an older release. Select another with --node.", EXIT_NOT_FOUND
            )
        session.report_result(response, "")
        page = response.json()
        entries += page["entries"]
        silent_nodes |= {member["node"]: member["why"] for member in page["silent"]}
        if len(entries) >= limit:
            break
    if not session.as_json:
        if entries:
            _print_entries(entries, now, with_values=values)
        else:
            advice = " For a prefix, end the path with a slash." * bool(
                target and not target.is_folder
            )
            click.echo(f"No matching entries.{advice}", err=True)
        for warning in _list_warnings(entries, page, now):
            click.echo(warning, err=True)
    _report_silent_nodes(session, silent_nodes, query.get("since", ""))


def _report_silent_nodes(session: Session, silent_nodes: dict[str, str], since: str) -> None:
    """Raise `Failure` if entries are missing. Only warn of a node that was absent throughout."""
    if silent_nodes and since:
        absent_nodes = _list_absent_since(session.client().fetch_cluster().json(), since)
        for name in map(escape_control_chars, absent_nodes):
            warn(f"{name} is evicted, and was not seen in this period. Its log was not searched.")
        silent_nodes = {
            name: reason
            for name, reason in silent_nodes.items()
            if name.partition("/")[0] not in absent_nodes
        }
    if silent_nodes:
        raise Failure(_describe_missing_nodes(silent_nodes), EXIT_TEMPFAIL)


def _list_absent_since(cluster: Mapping[str, Any], since: str) -> list[str]:
    """Return the evicted nodes that went down before `since`. One with another secret is up."""
    down_times = cluster.get("evicted_down_since", {}).items()
    return [name for name, time in down_times if time < since and name not in cluster["mismatched"]]


def _describe_missing_nodes(silent_nodes: dict[str, str]) -> str:
    """Name the nodes whose entries are missing, given the reason for each."""
    reasons = "; ".join(
        f"{render_names([node for node in silent_nodes if silent_nodes[node] == reason])}: {reason}"
        for reason in dict.fromkeys(silent_nodes.values())
    )
    message = f"The entries of {render_names(list(silent_nodes))} are missing"
    return f"{message} ({escape_control_chars(reasons)})."


def _read_time(option: str, text: str, now: float) -> str:
    try:
        return timestamp(read_timestamp_range(text, now, is_local=True)[option == "until"])
    except ValueError as error:
        raise Failure(f"--{option} {text!r} {error}.", EXIT_USAGE) from None


def _print_entries(entries: Iterable[Mapping[str, Any]], now: float, *, with_values: bool) -> None:
    if not with_values:
        rows = [_format_row(entry, now) for entry in entries]
        print_table(COLUMNS, rows, wrapped="BY ACTION TARGET")
        return
    for entry in entries:
        lines = ["  ".join(_format_row(entry, now))]
        lines += [f"    {_format_change(change)}" for change in entry.get("changes", ())]
        lines += [f"    Warning: {warning}" for warning in entry.get("warnings", ())]
        click.echo("\n".join(map(escape_control_chars, lines)))


def _format_change(change: Mapping[str, Any]) -> str:
    return f"{change['setting']}: {_format_value(change['old'])} -> {_format_value(change['new'])}"


def _format_value(value: Any) -> str:
    if value is None:
        return "none"
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def _format_row(entry: Mapping[str, Any], now: float) -> tuple[str, ...]:
    action = entry["action"]
    target = entry.get("file") or entry["target"]
    if bucket_action := _BUCKET_ACTIONS.get((action, entry["status"])):
        action = bucket_action
    elif action == "PUT /v1/buckets/<bucket>/settings":
        settings = ", ".join(change["setting"] for change in entry.get("changes", ()))
        action = f"change {settings or 'settings'}"
    elif entry["kind"] in ("delete", "expiry"):
        is_bucket = not target.partition("/")[2]
        action = (
            "delete bucket" if is_bucket else "delete version" if "version" in entry else "delete"
        )
    elif " " in action:  # A REST action: method and route.
        action = action.partition(" ")[0]
        target = entry["target"]
        if not target.startswith("/"):
            target = f"{entry['action'].partition(' ')[2].partition('/<')[0]}: {target}"
    if "version" in entry:
        target = f"{target} ({entry['version']})"
    if entry["outcome"] != "done":
        action += _OUTCOMES.get(entry["outcome"], f": failed with {entry['status']}")
    key = entry["key"]
    name = entry.get("name", "")
    if name not in ("", key) and len(key) > 2 * ID_CHARS:
        key = f"{key[:ID_CHARS]}…"
    time_text = render_local_time(entry["time"], now, with_seconds=True)
    client = format_access_key(key, name)
    if "subject" in entry:
        client = f"{_format_holder(entry)} as {client}"
    return (
        time_text,
        client,
        action,
        target,
        entry["address"] or MISSING,
        entry["node"],
    )


def _format_holder(entry: Mapping[str, Any]) -> str:
    issuer = f" at {entry['issuer_name']}" if "issuer_name" in entry else ""
    display_name = f" ({entry['display_name']})" if "display_name" in entry else ""
    return f"{entry['subject']}{issuer}{display_name}"


def _list_warnings(entries: list[Any], page: Mapping[str, Any], now: float) -> Iterable[str]:
    """Yield warnings about entries that may be missing from the output."""
    if page["next"] is not None:
        yield "There may be older entries. --limit shows more."
    if dropped_count := sum(entry.get("left_out", 0) for entry in entries):
        count = format_count(dropped_count, "entry", "entries")
        yield f"{count} in this period could not be recorded, for example due to rate limiting."
    oldest_time = entries[-1]["time"] if page["next"] and entries else ""
    evictions_by_kind: dict[str, list[Any]] = {}
    for eviction in page["dropped"]:
        if eviction["before"] > oldest_time:
            evictions_by_kind.setdefault(
                _KINDS.get(eviction["kind"], eviction["kind"] + "s"), []
            ).append(eviction)
    for kind, evictions in evictions_by_kind.items():
        nodes = render_names([eviction["node"] for eviction in evictions])
        cutoff = max(eviction["before"] for eviction in evictions)
        yield (
            f"The log of {nodes} was full, and lacks {kind} from before "
            f"{render_local_time(cutoff, now)}."
        )
