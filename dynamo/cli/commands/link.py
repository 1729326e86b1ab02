"""The subcommand `dynamo link`, which prints a presigned URL."""

from typing import Any

import click

from dynamo import api
from dynamo.api.access import NewLinkJson
from dynamo.cli.support.option_types import DURATION, SIZE
from dynamo.cli.support.path_arguments import STORED_PATH, is_file, parse_file_path
from dynamo.cli.support.public_names import warn_if_internal
from dynamo.cli.support.session import Session, warn, with_cluster
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.text.keys import LINK_S_MAX
from dynamo.text.phrases import render_local_time


@click.command()
@click.argument("place", type=STORED_PATH, metavar="BUCKET/KEY")
@click.option(
    "--for",
    "seconds",
    type=DURATION,
    default="1d",
    show_default=True,
    help="How long the URL is valid, at most 7d.",
)
@click.option("--upload", is_flag=True, help="Create a URL for uploading with HTTP PUT.")
@click.option("--download-name", metavar="NAME", help="Let browsers save the file under this name.")
@click.option(
    "--content-type",
    metavar="TYPE",
    help="With --upload: accept only this type, such as image/png.",
)
@click.option(
    "--max", "max_bytes", type=SIZE, help="With --upload: the largest size, such as 10MB."
)
@click.option(
    "--public-url",
    metavar="URL",
    help="The address at which others reach the REST API, such as https://files.example.com.",
)
@with_cluster
def command(session: Session, place: str, seconds: int, upload: bool, **options: Any) -> None:
    """Print a presigned URL for one file."""
    if seconds > LINK_S_MAX:
        raise Failure(
            "A presigned URL is valid for at most 7 days. Use --for 7d or less. For longer "
            "access, create a key that can read this file: see `dynamo key make --help`.",
            EXIT_USAGE,
        )
    fields = {name: value for name, value in options.items() if value is not None}
    if upload and "download_name" in fields:
        raise click.UsageError("Give either --upload or --download-name.")
    if not upload and ("content_type" in fields or "max_bytes" in fields):
        raise click.UsageError("--content-type and --max need --upload.")
    file = parse_file_path(place)
    body = NewLinkJson(*file, method="PUT" if upload else "GET", seconds=seconds, **fields)
    client = session.client()
    response = client.call(api.access.create_link(body))
    if session.as_json:
        session.print_response(response)
    else:
        link = response.value
        click.echo(link.url)
        if "public_url" not in fields:
            warn_if_internal(link.url, "give their URL with --node")
        if link.warning:
            warn(t"{link.warning}")
        if link.until is None:
            click.echo("The URL is valid as long as `access` is open.", err=True)
            if "content_type" in fields or "max_bytes" in fields:
                warn("Without access keys, the URL is not signed. Anyone can remove its limits.")
        else:
            expiry = render_local_time(link.until, session.timing.wall())
            print_message(t"The URL is valid until {expiry}.")
    if not upload and not is_file(client, file):
        print_message(t"Warning: {file} does not exist yet, so the URL returns an error.")
