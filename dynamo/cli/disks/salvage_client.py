"""Runs `dynamo disk salvage`: shows the node's progress, and reports the result."""

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from dynamo.cli.support.session import Session
from dynamo.cli.support.terminal import ProgressBar
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeAnswer, NodeClient, read_all
from dynamo.text.phrases import escape_control_chars, format_count

if TYPE_CHECKING:
    from dynamo.client.transport import StreamedResponse


def run_salvage(session: Session, client: NodeClient, node: str, folder: str) -> None:
    """Run a salvage on a node and print the result. Raises `Failure` if it is incomplete."""
    progress: dict[str, Any] = {}
    unlisted_files: dict[str, dict[str, str]] = {}

    def read_progress(response: StreamedResponse) -> NodeAnswer | None:
        if response.status != 200:
            return read_all(response)
        with ProgressBar(session.timing) as bar, suppress(OSError, ValueError):
            for line in response.lines():
                progress.update(json.loads(line))
                unlisted_files.update(
                    (_format_file(file), file) for file in progress["unlisted_files"]
                )
                bar.show(_describe_progress(progress))
        return None

    body = json.dumps({"node": node, "folder": folder}).encode()
    headers = {"Content-Type": "application/json", "Content-Length": str(len(body))}
    refusal = client.exchange(
        "POST", "/v1/disks/salvage", headers, read_progress, lambda: [body], repeat=False
    )
    if refusal is not None:
        raise client.make_failure(refusal)
    if not progress.get("is_done"):
        raise Failure("The salvage was interrupted. Run the command again to finish it.")
    if session.as_json:
        click.echo(json.dumps({**progress, "unlisted_files": list(unlisted_files.values())}))
    else:
        for name in unlisted_files:
            click.echo(f"Not salvaged: {escape_control_chars(name)}")
        click.echo(_describe_progress(progress))
    for reason in progress["errors"]:
        click.echo(escape_control_chars(reason), err=True)
    if progress["errors"]:
        raise Failure("The salvage is incomplete. Keep the disk, fix what you can, and try again.")
    if unlisted_files:
        raise Failure(
            f"The cluster has no record of {format_count(len(unlisted_files), 'file')} "
            "in the folder. Such a file was either deleted or replaced, or this disk has its "
            "only copy. Restore the files that you still need from a backup, and keep the disk "
            "until then."
        )
    click.echo("Keep the disk until `dynamo scrub` finds no damaged file.", err=True)


def _format_file(file: dict[str, str]) -> str:
    path = f"{file['bucket']}/{file['key']}"
    return path if file["version"] in ("", "null") else f"{path} (version {file['version']})"


def _describe_progress(progress: dict[str, Any]) -> str:
    examined, chunks = (format_count(progress[name], "chunk") for name in ("examined", "chunks"))
    fragments = format_count(progress["fragments"], "fragment")
    return f"Examined {examined}. Salvaged {chunks} and {fragments}."
