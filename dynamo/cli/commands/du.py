"""The subcommand `dynamo du`."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping

import click

from dynamo import api
from dynamo.api.files import ListedFileJson
from dynamo.api.versions import ListedVersionJson
from dynamo.cli.path_lookup import resolve_final_dot, warn_of_unchecked_file
from dynamo.cli.support.partial_lists import is_partial, note_partial_buckets
from dynamo.cli.support.path_arguments import (
    STORED_PATH,
    find_file,
    list_folder,
    not_found_error,
    parse_path,
)
from dynamo.cli.support.session import Session, warn, with_cluster
from dynamo.cli.support.terminal import ProgressBar, print_message, print_table
from dynamo.cli.unfinished_uploads import find_uploads, measure_upload
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.versions import list_file_versions, list_versions
from dynamo.text.commands import format_bucket_command
from dynamo.text.phrases import escape_control_chars, format_count, render_size

_COLUMNS = {"bytes": "SIZE", "files": "FILES"}
_VERSION_COLUMNS = {"old_bytes": "OLD-SIZE", "old_versions": "OLD-VERSIONS"}
_UPLOAD_FIELDS = ("upload_bytes", "uploads")


@click.command()
@click.argument("place", required=False, type=STORED_PATH, metavar="[BUCKET[/FOLDER]]")
@click.option(
    "--versions",
    is_flag=True,
    help="Also sum the old versions, even of deleted files, and the unfinished uploads.",
)
@with_cluster
def command(session: Session, place: str | None, versions: bool) -> None:
    """Show the size of a folder, and of each folder in it.

    Without a path, it shows each bucket. The command lists all files, so a large folder takes a
    while. The sizes in the table leave out replicas and unfinished uploads.
    """
    client = session.client()
    fields: dict[str, int | None] = {}
    if place is None:
        response = client.call(api.buckets.list_buckets())
        fields["partial"] = is_partial(client, response)
        paths = [StoredPath(bucket.name, "") for bucket in response.value.buckets]
    else:
        paths = [resolve_final_dot(client, parse_path(place))]
    total = Counter[str]()
    folders = defaultdict[str, Counter[str]](Counter)
    notes: list[str] = []
    uploads = Counter[str]()
    with ProgressBar(session.timing) as bar:
        for path in paths:
            old_count = total["old_versions"]
            list_entries = _list_unnamed_bucket if place is None else _list_entries
            for entry in list_entries(client, path, versions=versions):
                usage = _measure_entry(entry)
                total.update(usage)
                folder = f"{path.bucket}/" if place is None else _find_subfolder(path, entry.key)
                if folder:
                    folders[folder].update(usage)
                bar.show(f"{total['files']:,} files")
            if total["old_versions"] > old_count:
                removal = format_bucket_command("rm -r --old-versions", _format_path(path))
                notes.append(f"`{removal}` deletes the old versions for good.")
            if versions:
                notes += _count_uploads(client, path, uploads)
            if path.key and not (total or uploads["uploads"]):
                raise not_found_error(path)
    columns = _COLUMNS | _VERSION_COLUMNS if versions else _COLUMNS
    if versions:
        fields |= {name: None if uploads["unknown"] else uploads[name] for name in _UPLOAD_FIELDS}
    _print_usage(session, folders, total, columns, fields)
    for note in () if session.as_json else notes:
        print_message(note)
    _warn_of_omissions(total, has_hidden_buckets=bool(fields.get("partial")))


def _warn_of_omissions(total: Counter[str], *, has_hidden_buckets: bool) -> None:
    if has_hidden_buckets:
        note_partial_buckets()
    if count := total["unreadable"]:
        warn(t"The sizes leave out {format_count(count, 'file')} that cannot be read now.")
    if count := total["conflicted"]:
        warn(t"Of {format_count(count, 'file')} with siblings, only the newest sibling counts.")


def _count_uploads(client: NodeClient, path: StoredPath, total: Counter[str]) -> list[str]:
    """Add the unfinished uploads under a path to `total`, and return a note if there are any."""
    try:
        sizes = [measure_upload(client, upload) for upload in find_uploads(client, path)]
    except Failure as failure:
        warn(t"Unfinished uploads in {path} are not counted. {failure.message:lines}")
        total["unknown"] += 1
        return []
    if not sizes:
        return []
    size = sum(filter(None, sizes))
    total.update(uploads=len(sizes), upload_bytes=size)
    return [
        f"{path} also has {format_count(len(sizes), 'unfinished upload')} of "
        f"{'at least ' if None in sizes else ''}{render_size(size)}. To free that space, run "
        f"`{format_bucket_command('uploads rm', _format_path(path))}`."
    ]


def _format_path(path: StoredPath) -> str:
    return f"{path.bucket}/{path.key}" if path.key else path.bucket


def _list_entries(
    client: NodeClient, path: StoredPath, *, versions: bool
) -> Iterator[ListedFileJson | ListedVersionJson]:
    """Yield the entries of the folder and of the file that have this name."""
    yield from (list_versions if versions else list_folder)(client, path.as_folder())
    if path.is_folder:
        return
    try:
        if versions:
            yield from list_file_versions(client, path)
        elif listing := find_file(client, path):
            yield from listing.value.objects
    except Failure as failure:
        if failure.is_refusal:
            warn_of_unchecked_file(path)
        elif failure.code != "no_such_file":
            raise


def _list_unnamed_bucket(
    client: NodeClient, path: StoredPath, *, versions: bool
) -> Iterator[ListedFileJson | ListedVersionJson]:
    """Yield the entries of a bucket that the user has not named, so a refusal must name it."""
    try:
        yield from _list_entries(client, path, versions=versions)
    except Failure as failure:
        if failure.is_refusal:
            failure.message = (
                "Without a path, this command lists the files of all buckets, and you may not list "
                f"those of {escape_control_chars(path.bucket)}. `dynamo bucket ls` shows the size "
                "of each bucket."
            )
        raise


def _measure_entry(entry: ListedFileJson | ListedVersionJson) -> dict[str, int]:
    if isinstance(entry, ListedFileJson):
        if entry.unreadable and not entry.etag:  # Otherwise the size is known.
            return {"files": 1, "unreadable": 1}
        return {"files": 1, "bytes": entry.size, "conflicted": int(entry.versions > 1)}
    if entry.deleted:
        return {"delete_markers": 1}
    size = entry.size or 0
    return {"files": 1, "bytes": size} if entry.latest else {"old_versions": 1, "old_bytes": size}


def _find_subfolder(path: StoredPath, key: str) -> str:
    """Return the folder directly in `path` that holds a key, or "" if there is none."""
    end = key.find("/", len(path.as_folder().key))
    return "" if end < 0 else f"{path.bucket}/{key[: end + 1]}"


def _print_usage(
    session: Session,
    folders: Mapping[str, Counter[str]],
    total: Counter[str],
    columns: Mapping[str, str],
    more_fields: Mapping[str, int | None],
) -> None:
    if session.as_json:
        entries = [
            {"path": name, **{field: usage[field] for field in columns}}
            for name, usage in folders.items()
        ]
        sums = {field: total[field] for field in columns}
        click.echo(json.dumps({**sums, **more_fields, "folders": entries}))
        return
    rows = [
        (name, *(_format_figure(field, usage[field]) for field in columns))
        for name, usage in (*folders.items(), ("total", total))
    ]
    titles = columns.values()
    print_table(("FOLDER", *titles), rows, right=" ".join(titles), wrapped="FOLDER")


def _format_figure(field: str, value: int) -> str:
    return render_size(value) if field.endswith("bytes") else f"{value:,}"
