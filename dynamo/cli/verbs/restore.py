"""The verb `dynamo restore`."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from dynamo.cli.failure import NOT_THERE, WRONG_USE, Failure
from dynamo.cli.node_client import quoted
from dynamo.cli.places import STORED_PATH, StoredPath, read_path
from dynamo.cli.quantities import DURATION
from dynamo.cli.session import Session, with_cluster
from dynamo.cli.terminal import Bar
from dynamo.cli.words import plural, printable

_TIMES = "Write it like 14:30, 'yesterday 18:00', '2026-12-24 18:00', 2026-12-24T17:00:00Z or 2h."


@click.command()
@click.argument("path", type=STORED_PATH, metavar="BUCKET/PATH")
@click.option("--version", metavar="ID", help="The version of a file, from `dynamo versions`.")
@click.option(
    "--as-of",
    metavar="TIME",
    help="Make the files as they were then: 14:30, '2026-12-24 18:00', or 2h for two hours ago.",
)
@click.option(
    "--delete-newer",
    is_flag=True,
    help="With --as-of: delete files that did not exist then. Their versions stay.",
)
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
@with_cluster
def command(
    session: Session, path: str, version: str | None, as_of: str | None, **flags: bool
) -> None:
    """Bring back deleted files, or files as they were.

    A PATH that ends in / is a folder with all that is below it. Without an option, what is deleted
    comes back, and other files stay as they are. A restore adds versions and destroys none.
    """
    place = read_path(path)
    if version is not None and (as_of is not None or place.is_folder):
        raise Failure("--version is for one file, and does not go with --as-of.", WRONG_USE)
    if flags["delete_newer"] and as_of is None:
        raise Failure("--delete-newer needs --as-of.", WRONG_USE)
    body: dict[str, Any] = {"prefix" if place.is_folder else "key": place.key, **flags}
    body |= {"version": version, "as_of": None}
    if as_of is not None:
        body["as_of"] = read_time(as_of, session.timing.wall())
    outcomes = Counter[str]()
    with Bar(session.timing, hidden=flags["dry_run"]) as bar:
        for file in _restore(session, place, body):
            outcomes[file["outcome"]] += 1
            bar.show(str(place), done=outcomes.total())
            name = StoredPath(place.bucket, file["key"])
            if file["outcome"] == "failed":
                click.echo(f"{name}: {printable(file['detail'])}", err=True)
            elif flags["dry_run"] and not session.as_json and file["outcome"] in _DOES:
                click.echo(f"{_DOES[file['outcome']]} {name}")
    if not outcomes:
        raise Failure(f"There is no file in {place}, and no old version of one.", NOT_THERE)
    if not session.as_json:
        click.echo(_sum_up(outcomes, place, body), err=True)
    if outcomes["failed"]:
        failed = plural(outcomes["failed"], "file")
        raise Failure(f"Not restored: {failed}. It does no harm to run the command again.")


_DOES = {"restored": "restore", "deleted": "delete "}


def _restore(session: Session, place: StoredPath, body: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield what became of each file."""
    client, path = session.client(), f"/v1/buckets/{quoted(place.bucket)}/restore"
    while True:
        answer = client.ask("POST", path, body=body, accept=(404,))
        if b'"no_such_file"' in answer.body and answer.status == 404:
            advice = "To restore a folder, end its name with a slash."
            raise Failure(f"There is no {place}, and no old version of it. {advice}", NOT_THERE)
        if answer.status == 404:
            raise client.failure(answer)
        session.print_or_say(answer, "")
        told = answer.json()
        yield from told["files"]
        if told["next"] is None:
            return
        body = {**body, "start_after": told["next"]}


def _sum_up(outcomes: Counter[str], place: StoredPath, body: dict[str, Any]) -> str:
    said = []
    for outcome, does in _DOES.items():
        if outcomes[outcome]:
            word = f"Would {does.strip()}" if body["dry_run"] else outcome.capitalize()
            said.append(f"{word}: {plural(outcomes[outcome], 'file')}.")
    if not said and not outcomes["failed"]:
        if body["as_of"] is not None:
            said.append("Nothing to restore: no file of that time has changed since.")
        elif place.is_folder:
            said.append("Nothing to restore: no deleted file is kept. --as-of undoes changes.")
        else:
            said.append("The file is not deleted. Choose an old version with --version or --as-of.")
    if outcomes["newer"]:
        newer = plural(outcomes["newer"], "file")
        said.append(f"Kept: {newer} that did not exist then. --delete-newer deletes such files.")
    return " ".join(said)


def read_time(text: str, now: float) -> str:
    """Return a time that a user has written as RFC 3339. One without a zone is local."""
    text, today = text.strip(), datetime.fromtimestamp(now).date()
    if ago := re.fullmatch(r"([0-9]+[smhdw])( ago)?", text):
        seconds = now - DURATION.convert(ago[1], None, None)
        return datetime.fromtimestamp(max(seconds, 0), UTC).isoformat()
    written = text
    if clock := re.fullmatch(r"(today |yesterday )?([0-9]{1,2})(:.+)", text):
        day = today - timedelta(days=clock[1] == "yesterday ")
        written = f"{day} {clock[2]:0>2}{clock[3]}"
    try:
        return datetime.fromisoformat(written).astimezone(UTC).isoformat()
    except (ValueError, OverflowError, OSError):
        raise Failure(f"{text!r} is no time. {_TIMES}", WRONG_USE) from None
