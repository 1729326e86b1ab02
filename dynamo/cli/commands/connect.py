"""The subcommand `dynamo connect`, which configures S3 clients and load balancers."""

import re
import shutil

import click

from dynamo.cli.balancers import haproxy, nginx
from dynamo.cli.balancers.discovery import UNKNOWN_NAME, find_upstreams, resolve_names
from dynamo.cli.balancers.upstreams import CA_FILE, Upstreams
from dynamo.cli.client_settings import (
    CA_VARIABLES,
    KEY_ID,
    S3_CLIENTS,
    SECRET,
    render_settings,
)
from dynamo.cli.s3_endpoint import choose_url, discover_endpoint
from dynamo.cli.support.public_names import warn_if_internal
from dynamo.cli.support.roster import describe_absence, list_absent_evicted, list_nodes
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_list import node_url
from dynamo.text.keys import SESSION_ID

BALANCERS = {"nginx": nginx.render_config, "haproxy": haproxy.render_config}

TRUST_ADVICE = """\
If the client does not trust the nodes' certificates, start it with this variable. Use the full
path of the file that you gave to `dynamo login --ca`. Exporting it can break other programs.
    {variable}=/PATH/ca.pem"""


@click.command()
@click.argument("client", type=click.Choice([*S3_CLIENTS, *BALANCERS]), metavar="CLIENT")
@click.option("--s3", metavar="URL", help="Use this S3 endpoint instead of querying a node.")
@click.option(
    "--resolver",
    metavar="ADDRESS",
    default="",
    help="Let nginx 1.27.3 or later follow the nodes' host names with this DNS server.",
)
@with_cluster
def command(session: Session, client: str, s3: str | None, resolver: str) -> None:
    """Print the configuration for an S3 client or a load balancer.

    CLIENT is aws, aws-js, boto3, curl, deltalake, django, mc, minio, minio-js, obstore, pyarrow,
    rclone, restic, s3cmd or s3fs. The output includes your access key if you are logged in with
    one, or if DYNAMO_KEY is set to ID.SECRET.

    With nginx or haproxy, print a load balancer configuration for all nodes. This requires the
    admin token.
    """
    if resolver and client != "nginx":
        raise Failure(t"--resolver is for nginx. Leave it out for {client}.", EXIT_USAGE)
    if not re.fullmatch(r"[\w.:\[\]-]*", resolver):
        raise Failure("--resolver takes the address of a DNS server, as HOST[:PORT].", EXIT_USAGE)
    if client not in BALANCERS:
        _print_client_config(session, client, s3)
    elif s3 is None:
        _print_balancer_config(session, client, resolver)
    else:
        raise Failure(t"--s3 is for S3 clients. Leave it out for {client}.", EXIT_USAGE)


def _print_balancer_config(session: Session, program: str, resolver: str) -> None:
    response = session.client().fetch_cluster()
    if session.as_json:
        session.print_response(response)
        return
    is_https = session.nodes.current_url.startswith("https:")
    upstreams = find_upstreams(list_nodes(response.value), is_https=is_https)
    for node in list_absent_evicted(response.value):
        print_message(
            t"{describe_absence(response.value, node.name)} Print the file again when it has "
            t"rejoined, or was replaced or removed."
        )
    if program == "nginx" and upstreams.host_names:
        upstreams = (
            upstreams._replace(resolver=resolver)
            if resolver
            else _resolve_names_if_local(upstreams)
        )
    click.echo(BALANCERS[program](upstreams), nl=False)
    if upstreams.tls_name:
        print_message(
            t"The balancer connects to the nodes over TLS. Copy their CA certificate to {CA_FILE}. "
            t"Unless you have set `tls.cert`, it is secrets/ca.pem in a node's data directory."
        )
    if upstreams.tls_name == UNKNOWN_NAME:
        print_message(
            t"The nodes are unreachable from here, or their certificates share no host name. "
            t"Replace {UNKNOWN_NAME} with a name that all cover. Generated ones cover localhost."
        )
    click.echo(
        "On each node, add the balancer's address to `http.trusted_proxies`, and its host name to "
        "`advertise.names`.",
        err=True,
    )
    if response.value.access == "open":
        click.echo(
            "Also set `access: keys`, and give each client a key. With `access: local`, a node "
            "refuses the balancer's requests.",
            err=True,
        )


def _resolve_names_if_local(upstreams: Upstreams) -> Upstreams:
    """Resolve the host names if nginx runs on this machine. Elsewhere they may differ."""
    is_local = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    ip_addresses = resolve_names(upstreams.host_names) if is_local else {}
    if ip_addresses:
        advice = "The file therefore has their IP addresses. Print it again when one changes."
        if unresolved_names := sorted(upstreams.host_names - ip_addresses.keys()):
            advice += f" It leaves out what does not resolve now: {', '.join(unresolved_names)}."
    else:
        advice = "It also needs a reload when an address changes."
    print_message(
        t"nginx does not start unless the host names of all nodes resolve. {advice} "
        t"With nginx 1.27.3 or later, use --resolver instead."
    )
    return upstreams._replace(resolved=ip_addresses or None)


def _print_client_config(session: Session, client: str, s3: str | None) -> None:
    if s3 is not None:
        url = node_url(s3 if "://" in s3 else f"http://{s3}")
    else:
        response, endpoint = discover_endpoint(session.client())
        if session.as_json:
            session.print_response(response)
            return
        url = choose_url(session, endpoint)
        warn_if_internal(url, "give their URL with --s3")
    key_id, _, secret = session.login.key.partition(".")
    key_id = key_id.replace("%2E", ".")
    token = ""
    if SESSION_ID.fullmatch(key_id) and "." in secret:
        secret, _, token = secret.partition(".")
        click.echo("These credentials are temporary, and include a session token.", err=True)
    settings = render_settings(client, url, key_id or KEY_ID, secret or SECRET, token)
    click.echo(settings, nl=False)
    if "BUCKET" in settings:
        click.echo("Replace BUCKET with the name of your bucket.", err=True)
    if session.login.ca and url.startswith("https:"):
        click.echo(TRUST_ADVICE.format(variable=CA_VARIABLES[client]), err=True)
    if not secret:
        print_message(
            t"Replace {KEY_ID} and {SECRET} with your access key. If the cluster does not require "
            t"keys, leave them as they are."
        )
