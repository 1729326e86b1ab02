"""Runs `dynamo disk salvage`: shows the node's progress, and reports the result."""

import json
from contextlib import suppress

import click
import msgspec
from msgspec import to_builtins

from dynamo import api
from dynamo.api.disks import SalvageProgress, UnlistedFile
from dynamo.cli.support.session import Session
from dynamo.cli.support.terminal import ProgressBar, print_message, say
from dynamo.client.calls import NodeAnswer, encode_body, url_of
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient, read_all
from dynamo.text.phrases import format_count
lazy from dynamo.client.transport import StreamedResponse


def run_salvage(session: Session, client: NodeClient, node: str, folder: str) -> None:
    """Run a salvage on a node and print the result. Raises `Failure` if it is incomplete."""
    progress = SalvageProgress()
    unlisted_files: dict[str, UnlistedFile] = {}

    def read_progress(response: StreamedResponse) -> NodeAnswer | None:
        nonlocal progress
        if response.status != 200:
            return read_all(response)
        with ProgressBar(session.timing) as bar, suppress(OSError, ValueError):
            for line in response.lines():
                progress = msgspec.json.decode(line, type=SalvageProgress)
                unlisted_files.update(
                    (_format_file(file), file) for file in progress.unlisted_files
                )
                bar.show(_describe_progress(progress))
        return None

    call = api.disks.salvage_disk(api.disks.SalvageRequest(node, folder))
    body = encode_body(call.arguments["body"])
    headers = {"Content-Type": "application/json", "Content-Length": str(len(body))}
    refusal = client.exchange(
        call.route.method, url_of(call), headers, read_progress, lambda: [body], repeat=False
    )
    if refusal is not None:
        raise client.make_failure(refusal)
    if not progress.is_done:
        raise Failure("The salvage was interrupted. Run the command again to finish it.")
    if session.as_json:
        total = msgspec.structs.replace(progress, unlisted_files=list(unlisted_files.values()))
        click.echo(json.dumps(to_builtins(total)))
    else:
        for name in unlisted_files:
            say(t"Not salvaged: {name}")
        click.echo(_describe_progress(progress))
    for reason in progress.errors:
        print_message(reason)
    if progress.errors:
        raise Failure("The salvage is incomplete. Keep the disk, fix what you can, and try again.")
    if unlisted_files:
        raise Failure(
            t"The cluster has no record of {format_count(len(unlisted_files), 'file')} "
            t"in the folder. Such a file was either deleted or replaced, or this disk has its "
            t"only copy. Restore the files that you still need from a backup, and keep the disk "
            t"until then."
        )
    click.echo("Keep the disk until `dynamo scrub` finds no damaged file.", err=True)


def _format_file(file: UnlistedFile) -> str:
    path = f"{file.bucket}/{file.key}"
    return path if file.version in ("", "null") else f"{path} (version {file.version})"


def _describe_progress(progress: SalvageProgress) -> str:
    examined, chunks = (
        format_count(count, "chunk") for count in (progress.examined, progress.chunks)
    )
    fragments = format_count(progress.fragments, "fragment")
    return f"Examined {examined}. Salvaged {chunks} and {fragments}."
