"""The verb `dynamo link`."""

from __future__ import annotations

import click

from dynamo.client.failure import WRONG_USE, Failure
from dynamo.client.option_types import DURATION
from dynamo.client.paths import STORED_PATH, is_file, read_file_path
from dynamo.client.session import Session, with_cluster
from dynamo.text.phrases import moment

LINK_S_MAX = 7 * 86400
"""The limit of AWS signatures."""


@click.command()
@click.argument("place", type=STORED_PATH, metavar="BUCKET/KEY")
@click.option(
    "--for",
    "seconds",
    type=DURATION,
    default="1d",
    show_default=True,
    help="How long the link works, at most 7d.",
)
@click.option("--upload", is_flag=True, help="The link stores the file, with an HTTP PUT.")
@with_cluster
def command(session: Session, place: str, seconds: int, upload: bool) -> None:
    """Print a link with which anybody can read one file."""
    if seconds > LINK_S_MAX:
        raise Failure(
            "A link works for at most 7 days. Give --for 7d or less. For longer, make an access "
            "key that may read this file: `dynamo key make --help` says how.",
            WRONG_USE,
        )
    file = read_file_path(place)
    wanted = {
        "bucket": file.bucket,
        "key": file.key,
        "method": "PUT" if upload else "GET",
        "seconds": seconds,
    }
    client = session.client()
    answer = client.ask("POST", "/v1/links", body=wanted)
    if session.as_json:
        session.print_answer(answer)
    else:
        link = answer.json()
        click.echo(link["url"])
        if link["until"] is None:
            click.echo("It works for as long as `access` is open.", err=True)
        else:
            until = moment(link["until"], session.timing.wall())
            click.echo(f"It works until {until}.", err=True)
    if not upload and not is_file(client, file):
        click.echo(
            f"But there is no {file} yet. Until there is, the link shows an error.", err=True
        )
