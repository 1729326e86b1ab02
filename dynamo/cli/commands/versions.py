"""The subcommand `dynamo versions`."""

import re
from collections import Counter

import click

from dynamo import api
from dynamo.api.model import Author
from dynamo.api.route import Call
from dynamo.api.versions import DeletedPageJson, VersionJson, VersionPageJson
from dynamo.cli.support.path_arguments import STORED_PATH, parse_path
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import print_message, print_table
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.node_client import SIBLING_STATUSES, NodeClient
from dynamo.client.paging import paginate
from dynamo.client.paths import StoredPath, list_siblings
from dynamo.text.phrases import MISSING, format_access_key, render_local_time, render_size

_AUTHORS = {
    "nobody": "a client without a key",
    "lifecycle": "a lifecycle rule",
    "mirror": "a mirror",
}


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
    bucket, key = stored_path
    if stored_path.is_folder:
        folder = _fetch_pages(session, api.versions.list_deleted(bucket, {"prefix": key}))
        if session.as_json:
            return
        _print_deleted(stored_path, folder, session.timing.wall())
        versioning = folder[0].versioning
    else:
        pages = _fetch_pages(session, api.versions.list_versions(bucket, key, {}))
        if session.as_json:
            return
        now = session.timing.wall()
        versions = [version for page in pages for version in page.versions]
        versions_per_second = Counter(version.modified[:19] for version in versions)
        rows = [
            _format_row(version, now, versions_per_second[version.modified[:19]] > 1)
            for version in versions
        ]
        print_table(("VERSION", "WRITTEN", "SIZE", "STATE", "BY"), rows, right="SIZE")
        if (versioning := pages[0].versioning) != "on":
            _print_siblings(client, stored_path, now)
    if versioning != "on":
        print_message(
            t"Versioning is {versioning}, so changes leave no old versions. "
            t"`dynamo bucket set {stored_path.bucket} --versioning on` "
            t"switches it on."
        )


def _print_siblings(client: NodeClient, stored_path: StoredPath, now: float) -> None:
    """List the siblings of a file if it has several. Its history shows only the newest."""
    response = client.call(
        api.files.get_object(*stored_path, {}),
        headers={"Range": "bytes=0-0"},
        accept=(400, 403, 404, 416, *SIBLING_STATUSES),
    )
    if response.status in SIBLING_STATUSES:
        click.echo(
            "Concurrent writes have left siblings. `dynamo cat --version` prints one.", err=True
        )
        siblings = list_siblings(response)
        rows = [
            (
                sibling.id,
                render_local_time(sibling.modified, now),
                render_size(sibling.size),
            )
            for sibling in siblings
        ]
        print_table(("SIBLING", "WRITTEN", "SIZE"), rows, right="SIZE")


def _fetch_pages[R: (VersionPageJson, DeletedPageJson)](session: Session, call: Call[R]) -> list[R]:
    """Return all pages, and print them with --json."""
    try:
        responses = list(paginate(session.client(), call))
    except Failure as failure:
        raise _explain_absence() if failure.code == "no_such_file" else failure from None
    for response in responses:
        session.report_result(response, "")
    return [response.value for response in responses]


def _explain_absence() -> Failure:
    advice = "To list the deleted files in a folder, end its name with a slash."
    return Failure(t"There is no such file, and it has no old versions. {advice}", EXIT_NOT_FOUND)


def _format_row(version: VersionJson, now: float, shares_second: bool) -> tuple[str, ...]:
    """Format a version as a table row, with a time precise enough for `restore --as-of`."""
    modified_at = render_local_time(version.modified, now, with_seconds=True)
    if shares_second:
        modified_at = re.sub(r":\d\d:\d\d", rf"\g<0>{version.modified[19:23]}", modified_at)
    state = "deleted" if version.deleted else "current" if version.latest else "old"
    size_label = MISSING if version.size is None else render_size(version.size)
    return version.id, modified_at, size_label, state, format_author(version.author)


def _print_deleted(folder: StoredPath, pages: list[DeletedPageJson], now: float) -> None:
    rows = [(name, "", "") for page in pages for name in page.prefixes]
    for file in (file for page in pages for file in page.objects):
        deleted_at = render_local_time(file.deleted, now, with_seconds=True)
        rows.append((file.key, deleted_at, format_author(file.author)))
    if rows:
        full_rows = [(f"{folder.bucket}/{key}", *columns) for key, *columns in rows]
        print_table(("NAME", "DELETED", "BY"), full_rows)
    else:
        print_message(t"There are no restorable files directly in {folder}.")


def format_author(author: Author | None) -> str:
    """Format the author of a version, such as "app (DKX4…)"."""
    if author is None:
        return MISSING
    kind = author.kind
    key = format_access_key(author.key, author.name)
    if kind == "key":
        return key
    return f"{_AUTHORS.get(kind, kind)}, with {key}" if key else _AUTHORS.get(kind, kind)
