"""The subcommand `dynamo audit`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import click

from dynamo.client.failure import NOT_THERE, TRY_LATER, WRONG_USE, Failure
from dynamo.client.node_client import NodeAnswer
from dynamo.client.paging import paginate
from dynamo.client.paths import STORED_PATH, read_path
from dynamo.client.session import Session, with_cluster
from dynamo.client.terminal import print_table
from dynamo.text.phrases import MISSING, format_access_key, format_count, moment, names, printable
from dynamo.text.timestamps import read_moment, timestamp

PAGE = 1000
HEAD = ("TIME", "BY", "ACTION", "TARGET", "FROM", "NODE")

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
    limit: int,
    **times: str,
) -> None:
    """Show who deleted or changed what, and when.

    Searches the audit logs of all nodes, newest entry first. A PATH that ends in / is a prefix. The
    exit status is 75 if a node's entries are missing.
    """
    client = session.client()
    now = session.timing.wall()
    place = None if path is None else read_path(path)
    query = {name: _read_time(name, text, now) for name, text in times.items() if text is not None}
    query |= {"file": f"{place.bucket}/{place.key}"} if place else {}
    query |= ({"key": key} if key else {}) | ({"only": "deletes"} if deletes else {})
    query |= {"issuer": issuer} if issuer else {}
    entries = list[Any]()
    silent = dict[str, str]()

    def fetch(position: dict[str, str]) -> NodeAnswer:
        asked = {**query, **position, "limit": str(min(limit - len(entries), PAGE))}
        return client.ask("GET", "/v1/audit", asked, accept=(404,))

    for answer in paginate(fetch):
        if answer.status == 404:
            raise Failure("This node runs an older release. Select another with --node.", NOT_THERE)
        session.print_or_say(answer, "")
        page = answer.json()
        entries += page["entries"]
        silent |= {each["node"]: each["why"] for each in page["silent"]}
        if len(entries) >= limit:
            break
    if not session.as_json:
        if entries:
            print_table(HEAD, [_row(entry, now) for entry in entries], wrapped="BY ACTION TARGET")
        else:
            advice = " For a prefix, end the path with a slash." * bool(
                place and not place.is_folder
            )
            click.echo(f"No matching entries.{advice}", err=True)
        for remark in _remarks(entries, page, now):
            click.echo(remark, err=True)
    if silent:
        whys = "; ".join(
            f"{names([node for node in silent if silent[node] == why])}: {why}"
            for why in dict.fromkeys(silent.values())
        )
        lack = f"The entries of {names(list(silent))} are missing"
        raise Failure(f"{lack} ({printable(whys)}).", TRY_LATER)


def _read_time(option: str, text: str, now: float) -> str:
    try:
        return timestamp(read_moment(text, now, is_local=True)[option == "until"])
    except ValueError as error:
        raise Failure(f"--{option} {text!r} {error}.", WRONG_USE) from None


def _row(entry: Mapping[str, Any], now: float) -> tuple[str, ...]:
    action = entry["action"]
    what = entry.get("file") or entry["target"]
    if named := _BUCKET_ACTIONS.get((action, entry["status"])):
        action = named
    elif entry["kind"] in ("delete", "expiry"):
        is_bucket = not what.partition("/")[2]
        action = (
            "delete bucket" if is_bucket else "delete version" if "version" in entry else "delete"
        )
    elif " " in action:  # A REST action: method and route.
        action = action.partition(" ")[0]
        what = entry["target"]
        if not what.startswith("/"):
            what = f"{entry['action'].partition(' ')[2].partition('/<')[0]}: {what}"
    if "version" in entry:
        what = f"{what} ({entry['version']})"
    if entry["outcome"] != "done":
        action += _OUTCOMES.get(entry["outcome"], f": failed with {entry['status']}")
    key = entry["key"]
    name = entry.get("name", "")
    if name not in ("", key) and len(key) > 2 * ID_CHARS:
        key = f"{key[:ID_CHARS]}…"
    when = moment(entry["time"], now, with_seconds=True)
    client = format_access_key(key, name)
    if "subject" in entry:
        client = f"{_name_holder(entry)} as {client}"
    return (
        when,
        client,
        action,
        what,
        entry["address"] or MISSING,
        entry["node"],
    )


def _name_holder(entry: Mapping[str, Any]) -> str:
    issuer = f" at {entry['issuer_name']}" if "issuer_name" in entry else ""
    display_name = f" ({entry['display_name']})" if "display_name" in entry else ""
    return f"{entry['subject']}{issuer}{display_name}"


def _remarks(entries: list[Any], page: Mapping[str, Any], now: float) -> Iterable[str]:
    """Yield warnings about entries that may be missing from the output."""
    if page["next"] is not None:
        yield "There may be older entries. --limit shows more."
    if missing := sum(entry.get("left_out", 0) for entry in entries):
        count = format_count(missing, "entry", "entries")
        yield f"{count} in this period could not be recorded, for example due to rate limiting."
    oldest = entries[-1]["time"] if page["next"] and entries else ""
    lost: dict[str, list[Any]] = {}
    for each in page["dropped"]:
        if each["before"] > oldest:
            lost.setdefault(_KINDS.get(each["kind"], each["kind"] + "s"), []).append(each)
    for kind, found in lost.items():
        nodes = names([each["node"] for each in found])
        before = max(each["before"] for each in found)
        yield f"The log of {nodes} was full, and lacks {kind} from before {moment(before, now)}."
