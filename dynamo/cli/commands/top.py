"""The subcommand `dynamo top`."""

import shutil
import sys
from collections.abc import Mapping, Sequence

import click

from dynamo import api
from dynamo.api.traffic import BucketUsageJson, KeyUsageJson, UsageJson
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import print_message, print_table
from dynamo.features.usage.rules import (
    ADMIN,
    ANONYMOUS,
    OTHER_BUCKETS,
    OTHER_KEYS,
    Counts,
    select_busiest,
)
from dynamo.text.phrases import (
    format_access_key,
    render_duration,
    render_names,
    render_number,
    render_size,
    render_with_verb,
)

REFRESH_S = 2.0
ROWS_MIN = 3
FRAME_LINES = 10
"""The lines of the screen that hold neither rows nor remarks."""

_NUMBERS = "REQUESTS ERRORS RECEIVED SENT"
_TITLES = {
    "key": {ANONYMOUS: "(anonymous)", ADMIN: "(admin)", OTHER_KEYS: "(other keys)"},
    "bucket": {OTHER_BUCKETS: "(other or missing buckets)"},
}


@click.command()
@click.option("--once", is_flag=True, help="Print all rows once, then exit.")
@with_cluster
def command(session: Session, once: bool) -> None:
    """Show which access keys and buckets cause the load.

    Counts the requests, errors and bytes of all nodes in the last five minutes, and refreshes until
    you press Ctrl-C. Rows with more requests come first. --json prints one JSON object per refresh.
    """
    client = session.client()
    while True:
        response = client.call(api.traffic.get_usage({}))
        usage = response.value
        remarks = _list_remarks(usage)
        if session.as_json:
            click.echo(response.body.rstrip())
        elif once or not sys.stdout.isatty():
            _print_usage(usage, None)
        else:
            click.clear()
            free_lines = shutil.get_terminal_size().lines - FRAME_LINES - 2 * len(remarks)
            _print_usage(usage, max(free_lines // 2, ROWS_MIN))
        for remark in remarks:
            print_message(remark)
        if once:
            return
        session.timing.sleep(REFRESH_S)


def _print_usage(usage: UsageJson, rows_max: int | None) -> None:
    period = render_duration(usage.seconds)
    if not usage.keys:
        click.echo(f"No requests in the last {period}.")
        return
    click.echo(f"The last {period}:")
    click.echo()
    keys = _format_rows({row.key: row for row in usage.keys}, rows_max)
    print_table(("KEY", "REQUESTS", "ERRORS", "RECEIVED", "SENT"), keys, right=_NUMBERS)
    _print_omitted(len(usage.keys) - len(keys))
    if buckets := _format_rows({row.bucket: row for row in usage.buckets}, rows_max):
        click.echo()
        print_table(("BUCKET", "REQUESTS", "ERRORS", "RECEIVED", "SENT"), buckets, right=_NUMBERS)
        _print_omitted(len(usage.buckets) - len(buckets))


def _format_rows(
    rows: Mapping[str, KeyUsageJson | BucketUsageJson], rows_max: int | None
) -> list[Sequence[str]]:
    counts = {
        label: Counts(row.requests, row.errors, row.received_bytes, row.sent_bytes)
        for label, row in rows.items()
    }
    shown_labels = set(select_busiest(counts, rows_max or len(rows)))
    return [
        (
            _format_title(row),
            *(render_number(row.requests), render_number(row.errors)),
            *(render_size(row.received_bytes), render_size(row.sent_bytes)),
        )
        for label, row in rows.items()
        if label in shown_labels
    ]


def _format_title(row: KeyUsageJson | BucketUsageJson) -> str:
    if isinstance(row, BucketUsageJson):
        return _TITLES["bucket"].get(row.bucket, row.bucket)
    return _TITLES["key"].get(row.key) or format_access_key(row.key, row.name)


def _print_omitted(count: int) -> None:
    if count:
        click.echo(f"{render_number(count)} more; --once shows all.")


def _list_remarks(usage: UsageJson) -> list[str]:
    """Return a sentence for each reason why counts are missing."""
    nodes_by_reason: dict[str, list[str]] = {}
    for node in usage.silent:
        nodes_by_reason.setdefault(node.why, []).append(node.node)
    remarks = [
        f"The counts of {render_names(nodes)} are missing ({reason})."
        for reason, nodes in nodes_by_reason.items()
    ]
    if usage.started:
        started = render_with_verb(usage.started, "has", "have")
        remarks.append(f"{started} started in this period, and earlier requests are not counted.")
    return remarks
