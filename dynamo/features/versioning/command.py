"""The subcommand `dynamo versions`."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

import click

from dynamo.client.failure import NOT_THERE, Failure
from dynamo.client.node_client import NodeAnswer, NodeClient, quoted
from dynamo.client.paging import paginate
from dynamo.client.paths import STORED_PATH, StoredPath, read_path
from dynamo.client.session import Session, with_cluster
from dynamo.client.terminal import print_table
from dynamo.text.phrases import MISSING, format_author, moment, printable, size


@click.command()
@click.argument("file", type=STORED_PATH, metavar="BUCKET/FILE")
@with_cluster
def command(session: Session, file: str) -> None:
    """List a file's versions, or the deleted files under a prefix/.

    The newest version comes first. Restore one with `dynamo restore`, or download it with `dynamo
    cp --version`.
    """
    place = read_path(file)
    client = session.client()
    bucket = f"/v1/buckets/{quoted(place.bucket)}"
    if place.is_folder:
        answers = list(_pages(client, f"{bucket}/deleted", {"prefix": place.key}))
    else:
        answers = list(_pages(client, f"{bucket}/versions/{quoted(place.key)}", {}))
    if session.as_json:
        for answer in answers:
            session.print_answer(answer)
        return
    pages = [answer.json() for answer in answers]
    now = session.timing.wall()
    if place.is_folder:
        _print_deleted(place, pages, now)
    else:
        versions = [version for page in pages for version in page["versions"]]
        seconds = Counter(version["modified"][:19] for version in versions)
        rows = [_row(each, now, seconds[each["modified"][:19]] > 1) for each in versions]
        print_table(("VERSION", "WRITTEN", "SIZE", "STATE", "BY"), rows, right="SIZE")
        if pages[0]["versioning"] != "on":
            _print_siblings(client, place, now)
    if pages[0]["versioning"] != "on":
        click.echo(
            f"Versioning is {pages[0]['versioning']}, so changes leave no old versions. "
            f"`dynamo bucket set {printable(place.bucket)} --versioning on` switches it on.",
            err=True,
        )


def _print_siblings(client: NodeClient, place: StoredPath, now: float) -> None:
    """List the siblings of a file if it has several. Its history shows only the newest."""
    answer = client.ask(
        "GET", place.url, headers={"Range": "bytes=0-0"}, accept=(400, 403, 404, 416)
    )
    if answer.status == 300:
        click.echo(
            "Concurrent writes have left siblings. `dynamo cat --version` prints one.", err=True
        )
        siblings = answer.json()["versions"]
        rows = [(s["id"], moment(s["modified"], now), size(s["size"])) for s in siblings]
        print_table(("SIBLING", "WRITTEN", "SIZE"), rows, right="SIZE")


def _pages(client: NodeClient, path: str, query: dict[str, str]) -> Iterator[NodeAnswer]:
    for answer in paginate(lambda at: client.ask("GET", path, query | at, accept=(404,))):
        if answer.status == 404:
            raise _not_found(client, answer)
        yield answer


def _not_found(client: NodeClient, answer: NodeAnswer) -> Failure:
    if b'"no_such_file"' not in answer.body:
        return client.failure(answer)
    advice = "To list the deleted files in a folder, end its name with a slash."
    return Failure(f"There is no such file, and it has no old versions. {advice}", NOT_THERE)


def _row(version: Mapping[str, Any], now: float, shares_second: bool) -> tuple[str, ...]:
    """Format a version as a table row, with a time precise enough for `restore --as-of`."""
    written = moment(version["modified"], now, with_seconds=True)
    if shares_second:
        written = re.sub(r":\d\d:\d\d", rf"\g<0>{version['modified'][19:23]}", written)
    state = "deleted" if version["deleted"] else "current" if version["latest"] else "old"
    shown = MISSING if version["size"] is None else size(version["size"])
    return version["id"], written, shown, state, format_author(version.get("author"))


def _print_deleted(folder: StoredPath, pages: list[Any], now: float) -> None:
    rows = [(name, "", "") for page in pages for name in page["prefixes"]]
    for file in (file for page in pages for file in page["objects"]):
        when = moment(file["deleted"], now, with_seconds=True)
        rows.append((file["key"], when, format_author(file.get("author"))))
    if rows:
        named = [(f"{folder.bucket}/{key}", *rest) for key, *rest in rows]
        print_table(("NAME", "DELETED", "BY"), named)
    else:
        click.echo(f"There are no restorable files directly in {folder}.", err=True)
