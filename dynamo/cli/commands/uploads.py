"""The subcommand `dynamo uploads`."""

import json
from datetime import datetime

import click

from dynamo import api
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.option_types import RETENTION
from dynamo.cli.support.path_arguments import STORED_PATH, parse_path
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_message, print_table
from dynamo.cli.unfinished_uploads import find_uploads, measure_upload
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.text.phrases import format_count, render_local_time, render_names, render_size


@click.group(cls=AliasGroup)
def command() -> None:
    """List or remove unfinished uploads.

    An interrupted multipart upload keeps its parts, so that it can be resumed. They take up space
    until you remove them, or they expire: by default after 30 days.
    """


@command.command("ls")
@click.argument("place", type=STORED_PATH, metavar="BUCKET[/KEY]")
@with_cluster
def list_uploads(session: Session, place: str) -> None:
    """List the unfinished uploads of a bucket, folder or file."""
    client = session.client()
    path = parse_path(place)
    rows = []
    for upload in find_uploads(client, path):
        size = measure_upload(client, upload)
        if session.as_json:
            details = {"upload": upload.id, "started": upload.started, "size": size}
            click.echo(json.dumps(upload.file._asdict() | details))
        else:
            started = render_local_time(upload.started, session.timing.wall())
            rows.append((str(upload.file), started, render_size(size), upload.id))
    if rows:
        print_table(("FILE", "STARTED", "STORED", "ID"), rows, right="STORED", wrapped="FILE")
    elif not session.as_json:
        print_message(t"{path} has no unfinished uploads.")


@command.command("rm")
@click.argument("place", type=STORED_PATH, metavar="BUCKET[/KEY]")
@click.option("--id", "upload_id", metavar="ID", help="Remove only this upload.")
@click.option(
    "--older-than", type=RETENTION, help="Remove only uploads started this long ago, such as 2d."
)
@with_yes_option
@with_cluster
def remove_uploads(
    session: Session, place: str, upload_id: str | None, older_than: int | None, yes: bool
) -> None:
    """Remove the unfinished uploads of a bucket, folder or file.

    An upload that is still running fails. Stored files do not change.
    """
    client = session.client()
    path = parse_path(place)
    uploads = [upload for upload in find_uploads(client, path) if upload_id in (None, upload.id)]
    if upload_id is not None and not uploads:
        raise Failure(t"{path} has no unfinished upload {upload_id!r}.", EXIT_NOT_FOUND)
    if older_than is not None:
        cutoff = session.timing.wall() - older_than
        uploads = [
            upload
            for upload in uploads
            if datetime.fromisoformat(upload.started).timestamp() <= cutoff
        ]
    count = format_count(len(uploads), "unfinished upload")
    if uploads:
        names = render_names(sorted({str(upload.file) for upload in uploads}))
        confirm(t"Remove {count} of {names}, even if still running?", yes)
    for upload in uploads:
        try:
            client.call(api.uploads.delete_upload(*upload.file, {"upload": upload.id}))
        except Failure as failure:
            if failure.code != "no_such_upload":
                raise
    print_message(t"Removed: {count}.")
