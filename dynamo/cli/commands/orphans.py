"""The `dynamo orphans` subcommands."""

import json
from collections.abc import Iterator

import click

from dynamo import api
from dynamo.api.erasure_coding import OrphanEntry
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.originals import Originals
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_message
from dynamo.client.node_client import NodeClient
from dynamo.client.paging import follow_cursor
from dynamo.text.phrases import escape_control_chars, format_count, render_size

Page = list[OrphanEntry]


@click.group(cls=AliasGroup)
def command() -> None:
    """List or free erasure-coded fragments that belong to no file.

    No node has a record of their files, and nothing proves that they were deleted. The records may
    be on a volume that is missing, so the fragments stay until you discard them.
    """


@command.command("list")
@with_cluster
def list_orphans(session: Session) -> None:
    """List the files of orphaned fragments. With --json, print one object per line."""
    client = session.client()
    original = Originals(client, is_needed=session.as_json)
    files = [file for page in _fetch_pages(client) for file in page]
    for file in sorted(files, key=lambda file: (file.bucket, file.key)):
        version = f" (version {file.version_id})" if file.version_id else ""
        line = f"{render_size(file.size):>9}  {file.bucket}/{file.key}{version}"
        click.echo(json.dumps(original(file)) if session.as_json else escape_control_chars(line))
    print_message(t"Found {_summarize(files)}.")


@command.command()
@with_yes_option
@with_cluster
def discard(session: Session, yes: bool) -> None:
    """Permanently free all orphaned fragments."""
    client = session.client()
    pages = list(filter(None, _fetch_pages(client)))
    if pages:
        confirm(
            t"This deletes {_summarize([file for page in pages for file in page])} for good. If a "
            t"missing volume or node returns with these files, they will be unreadable. Continue?",
            yes,
        )
    count = 0
    for page in pages:
        body = api.erasure_coding.OrphanDiscard([file.id for file in page])
        count += client.call(api.erasure_coding.discard_orphans(body)).value.accepted
    if session.as_json:
        click.echo(json.dumps({"accepted": count}))
    outcome = f"The fragments of {format_count(count, 'file')} will be freed in the background."
    click.echo(outcome if count else "There is nothing to discard.", err=True)


def _fetch_pages(client: NodeClient) -> Iterator[Page]:
    for page in follow_cursor(client, api.erasure_coding.list_orphans({})):
        yield page.value.files


def _summarize(files: Page) -> str:
    size = render_size(sum(file.size for file in files))
    return f"the orphaned fragments of {format_count(len(files), 'file')} ({size})"
