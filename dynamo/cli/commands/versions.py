"""The subcommand `dynamo versions`."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

import click

from dynamo.cli.support.path_arguments import STORED_PATH, parse_path
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import print_table
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.node_client import SIBLING_STATUSES, NodeAnswer, NodeClient, quote_segment
from dynamo.client.paging import paginate
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import (
    MISSING,
    escape_control_chars,
    format_author,
    render_local_time,
    render_size,
)


@click.command()
@click.argument("file", type=STORED_PATH, metavar="BUCKET/FILE")
@with_cluster
def command(session: Session, file: str) -> None:
    """List a file's versions, or the deleted files under a prefix/.

    The newest version comes first. Restore one with `dynamo restore`, download it with `dynamo cp
    --version`, or delete it for good with `dynamo rm --version`.
    """
    stored_path = parse_path(file)
    client = session.client()
    bucket_url = f"/v1/buckets/{quote_segment(stored_path.bucket)}"
    if stored_path.is_folder:
        responses = list(_fetch_pages(client, f"{bucket_url}/deleted", {"prefix": stored_path.key}))
    else:
        responses = list(
            _fetch_pages(client, f"{bucket_url}/versions/{quote_segment(stored_path.key)}", {})
        )
    if session.as_json:
        for response in responses:
            session.print_response(response)
        return
    pages = [response.json() for response in responses]
    now = session.timing.wall()
    if stored_path.is_folder:
        _print_deleted(stored_path, pages, now)
    else:
        versions = [version for page in pages for version in page["versions"]]
        versions_per_second = Counter(version["modified"][:19] for version in versions)
        rows = [
            _format_row(version, now, versions_per_second[version["modified"][:19]] > 1)
            for version in versions
        ]
        print_table(("VERSION", "WRITTEN", "SIZE", "STATE", "BY"), rows, right="SIZE")
        if pages[0]["versioning"] != "on":
            _print_siblings(client, stored_path, now)
    if pages[0]["versioning"] != "on":
        click.echo(
            f"Versioning is {pages[0]['versioning']}, so changes leave no old versions. "
            f"`dynamo bucket set {escape_control_chars(stored_path.bucket)} --versioning on` "
            "switches it on.",
            err=True,
        )


def _print_siblings(client: NodeClient, stored_path: StoredPath, now: float) -> None:
    """List the siblings of a file if it has several. Its history shows only the newest."""
    response = client.request(
        "GET",
        stored_path.url,
        headers={"Range": "bytes=0-0"},
        accept=(400, 403, 404, 416, *SIBLING_STATUSES),
    )
    if response.status in SIBLING_STATUSES:
        click.echo(
            "Concurrent writes have left siblings. `dynamo cat --version` prints one.", err=True
        )
        siblings = response.json()["versions"]
        rows = [
            (
                sibling["id"],
                render_local_time(sibling["modified"], now),
                render_size(sibling["size"]),
            )
            for sibling in siblings
        ]
        print_table(("SIBLING", "WRITTEN", "SIZE"), rows, right="SIZE")


def _fetch_pages(client: NodeClient, path: str, query: dict[str, str]) -> Iterator[NodeAnswer]:
    for response in paginate(
        lambda cursor: client.request("GET", path, query | cursor, accept=(404,))
    ):
        if response.status == 404:
            raise _not_found_failure(client, response)
        yield response


def _not_found_failure(client: NodeClient, response: NodeAnswer) -> Failure:
    if b'"no_such_file"' not in response.body:
        return client.make_failure(response)
    advice = "To list the deleted files in a folder, end its name with a slash."
    return Failure(f"There is no such file, and it has no old versions. {advice}", EXIT_NOT_FOUND)


def _format_row(version: Mapping[str, Any], now: float, shares_second: bool) -> tuple[str, ...]:
    """Format a version as a table row, with a time precise enough for `restore --as-of`."""
    modified_at = render_local_time(version["modified"], now, with_seconds=True)
    if shares_second:
        modified_at = re.sub(r":\d\d:\d\d", rf"\g<0>{version['modified'][19:23]}", modified_at)
    state = "deleted" if version["deleted"] else "current" if version["latest"] else "old"
    size_label = MISSING if version["size"] is None else render_size(version["size"])
    return version["id"], modified_at, size_label, state, format_author(version["author"])


def _print_deleted(folder: StoredPath, pages: list[Any], now: float) -> None:
    rows = [(name, "", "") for page in pages for name in page["prefixes"]]
    for file in (file for page in pages for file in page["objects"]):
        deleted_at = render_local_time(file["deleted"], now, with_seconds=True)
        rows.append((file["key"], deleted_at, format_author(file["author"])))
    if rows:
        full_rows = [(f"{folder.bucket}/{key}", *columns) for key, *columns in rows]
        print_table(("NAME", "DELETED", "BY"), full_rows)
    else:
        click.echo(f"There are no restorable files directly in {folder}.", err=True)
