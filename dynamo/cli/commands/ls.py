"""The subcommand `dynamo ls`."""

from __future__ import annotations

from typing import Any

import click

from dynamo.cli.commands.bucket import print_buckets
from dynamo.client.paths import (
    SCHEME,
    STORED_PATH,
    StoredPath,
    find_file,
    not_there,
    pages,
    read_path,
)
from dynamo.client.session import Session, with_cluster
from dynamo.text.phrases import format_count, moment, printable, size


@click.command()
@click.argument("place", required=False, type=STORED_PATH, metavar="[BUCKET[/FOLDER/]]")
@click.option("--recursive", "-r", "deep", is_flag=True, help="List folders recursively.")
@with_cluster
def command(session: Session, place: str | None, deep: bool) -> None:
    """List buckets, or the files in a bucket.

    With --json, each page of 1,000 files is printed as one line of JSON.
    """
    if place is None or place == SCHEME:
        print_buckets(session)
        return
    wanted = read_path(place)
    client = session.client()
    found = False
    if not wanted.is_folder:
        file = find_file(client, wanted)
        if file is not None:
            found = True
            _print_page(session, file, wanted)
    folder = wanted.as_folder()
    for answer in pages(client, folder, deep=deep):
        content = answer.json()
        has_any = bool(content["objects"] or content["prefixes"])
        if has_any or (session.as_json and not found and not content.get("next")):
            found = found or has_any
            _print_page(session, answer, folder)
    if not found and folder.key:
        raise not_there(wanted)


def _print_page(session: Session, answer: Any, folder: StoredPath) -> None:
    if session.as_json:
        session.print_answer(answer)
        return
    now = session.timing.wall()
    content = answer.json()
    start = len(folder.key) if folder.is_folder else folder.key.rfind("/") + 1
    rows = [(entry["key"], entry) for entry in content["objects"]]
    rows += [(prefix, None) for prefix in content["prefixes"]]
    for key, entry in sorted(rows, key=lambda row: row[0]):
        about = (
            ""
            if entry is None
            else "  cannot be read now"
            if entry.get("unreadable")
            else f"{size(entry['size']):>8}  {moment(entry['modified'], now, with_seconds=True):19}"
        )
        versions = entry and entry.get("versions")
        note = f"  ({format_count(versions, 'sibling')})" if versions and versions > 1 else ""
        click.echo(f"{about:29}  {printable(key[start:])}{note}")
