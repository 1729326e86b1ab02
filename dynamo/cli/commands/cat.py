"""The subcommand `dynamo cat`."""

import click

from dynamo.cli.support.local_target import download_to_sink, open_stream
from dynamo.cli.support.path_arguments import STORED_PATH, parse_file_path
from dynamo.cli.support.session import Session, with_cluster


@click.command()
@click.argument("files", nargs=-1, required=True, type=STORED_PATH, metavar="BUCKET/KEY...")
@click.option("--version", metavar="ID", help="The sibling or old version to print.")
@with_cluster
def command(session: Session, files: tuple[str, ...], version: str | None) -> None:
    """Print the contents of files."""
    client = session.client()
    for path in [parse_file_path(argument) for argument in files]:
        with open_stream("-") as sink:
            download_to_sink(path, sink, client, version, lambda _: None)
