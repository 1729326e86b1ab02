"""The subcommand `dynamo ls`."""

import click

from dynamo.api.files import FilePageJson, ListedFileJson
from dynamo.cli.path_lookup import (
    resolve_final_dot,
    warn_of_unchecked_file,
    warn_of_unchecked_folder,
)
from dynamo.cli.support.path_arguments import (
    SCHEME,
    STORED_PATH,
    Probe,
    find_file,
    not_found_error,
    parse_path,
)
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import say
from dynamo.client.calls import Answer
from dynamo.client.failure import Failure
from dynamo.client.paths import StoredPath, list_pages
from dynamo.text.phrases import format_count, render_local_time, render_size
lazy from dynamo.cli.commands.bucket import print_buckets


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
    client = session.client()
    path = resolve_final_dot(client, parse_path(place))
    file = None if path.is_folder else Probe(find_file, client, path)
    has_matches = False
    if file is not None and file.result is not None:
        has_matches = True
        _print_page(session, file.result, path)
    folder = path.as_folder()
    is_folder_probe = has_matches
    try:
        for response in list_pages(client, folder, recursive=deep):
            is_folder_probe = False
            page = response.value
            has_entries = bool(page.objects or page.prefixes)
            if has_entries or (session.as_json and not has_matches and not page.next):
                has_matches = has_matches or has_entries
                _print_page(session, response, folder)
    except Failure as failure:
        if not (is_folder_probe and failure.is_refusal):
            raise
        warn_of_unchecked_folder(path)
    if not has_matches and folder.key:
        raise not_found_error(path, None if file is None else file.refusal)
    if file is not None and file.refusal:
        warn_of_unchecked_file(path)


def _print_page(session: Session, response: Answer[FilePageJson], folder: StoredPath) -> None:
    if session.as_json:
        session.print_response(response)
        return
    now = session.timing.wall()
    page = response.value
    prefix_length = len(folder.key) if folder.is_folder else folder.key.rfind("/") + 1
    rows: list[tuple[str, ListedFileJson | None]] = [(entry.key, entry) for entry in page.objects]
    rows += [(prefix, None) for prefix in page.prefixes]
    for key, entry in sorted(rows, key=lambda row: row[0]):
        details = (
            ""
            if entry is None
            else "  cannot be read now"
            if entry.unreadable
            else f"{render_size(entry.size):>8}  "
            f"{render_local_time(entry.modified, now, with_seconds=True):19}"
        )
        sibling_count = entry.versions if entry else 0
        note = f"  ({format_count(sibling_count, 'sibling')})" if sibling_count > 1 else ""
        say(t"{details:29}  {key[prefix_length:]}{note}")
