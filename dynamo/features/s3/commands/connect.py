"""The subcommand `dynamo connect`, which prints S3 client configuration."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from dynamo.client.failure import NOT_ALLOWED, Failure
from dynamo.client.node_client import NodeAnswer, NodeClient
from dynamo.client.node_list import node_url, short
from dynamo.client.session import Session, with_cluster
from dynamo.features.s3.commands.client_settings import (
    CA_VARIABLES,
    KEY_ID,
    S3_CLIENTS,
    SECRET,
    settings_for,
)

TRUST = """\
If the client does not trust the nodes' certificates, start it with this variable. Use the full
path of the file that you gave to `dynamo login --ca`. Exporting it can break other programs.
    {variable}=/PATH/ca.pem"""


@click.command()
@click.argument("client", type=click.Choice(list(S3_CLIENTS)), metavar="CLIENT")
@click.option("--s3", metavar="URL", help="Use this S3 endpoint instead of querying a node.")
@with_cluster
def command(session: Session, client: str, s3: str | None) -> None:
    """Print the configuration for an S3 client.

    CLIENT is aws, aws-js, boto3, curl, deltalake, django, mc, minio, minio-js, obstore, pyarrow,
    rclone, restic, s3cmd or s3fs. The output includes your access key if you are logged in with
    one, or if DYNAMO_KEY is set to ID.SECRET.
    """
    if s3 is not None:
        url = node_url(s3 if "://" in s3 else f"http://{s3}")
    else:
        answer, address = _find_s3(session.client())
        if session.as_json:
            session.print_answer(answer)
            return
        scheme = session.nodes.current.partition("://")[0]
        url = f"{scheme}://{address}"
    key_id, _, secret = session.login.key.partition(".")
    key_id = key_id.replace("%2E", ".")
    settings = settings_for(client, url, key_id or KEY_ID, secret or SECRET)
    click.echo(settings, nl=False)
    if "BUCKET" in settings:
        click.echo("Replace BUCKET with the name of your bucket.", err=True)
    if session.login.ca and url.startswith("https:"):
        click.echo(TRUST.format(variable=CA_VARIABLES[client]), err=True)
    if not secret:
        click.echo(
            f"Replace {KEY_ID} and {SECRET} with your access key. If the cluster does not require "
            "keys, leave them as they are.",
            err=True,
        )


def _find_s3(client: NodeClient) -> tuple[NodeAnswer, str]:
    """Discover an S3 endpoint. Return the node's response and the address."""
    try:
        answer = client.cluster()
        return answer, _s3_address(answer.json())
    except Failure as failure:
        if failure.exit_code != NOT_ALLOWED:
            raise
        # Without the admin token, `/v1/access` still reports this node's endpoint.
        answer = client.ask("GET", "/v1/access")
        found = answer.json()
        if found["client"] == "nobody":
            raise
    if not found["s3"]:
        raise Failure(f"{short(client.nodes.current)} does not serve S3. Name another with --node.")
    return answer, str(found["s3"])


def _s3_address(cluster: Mapping[str, Any]) -> str:
    """Return the S3 endpoint of the queried node, or else of another live member."""
    serving = [
        member
        for member in cluster["members"]
        if member.get("s3") and member["liveness"] in ("alive", "suspect")
    ]
    if not serving:
        raise Failure(
            "No node serves S3. Add `s3: 127.0.0.1:9001` or another address to the section "
            "`listen` of their configurations, and restart them."
        )
    own = [member for member in serving if member["name"] == cluster["node"]]
    return str((own or serving)[0]["s3"])
