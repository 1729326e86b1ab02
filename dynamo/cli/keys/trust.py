"""`dynamo key trust` and `dynamo key untrust`."""

import re
import shlex
from collections.abc import Iterator
from urllib.parse import urlsplit

import click

from dynamo import api
from dynamo.api.keys import KeyJson
from dynamo.cli.commands.issuer import fetch_issuers
from dynamo.cli.keys.key_lookup import find_key
from dynamo.cli.support.balancer_address import find_balancer_s3_url
from dynamo.cli.support.session import Session, warn, with_cluster
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.text.phrases import escape_control_chars


def _read_claims(ctx: click.Context, param: click.Parameter, texts: list[str]) -> dict[str, str]:
    claims: dict[str, str] = {}
    for text in texts:
        name, _, pattern = text.partition("=")
        if not (name and pattern):
            raise click.BadParameter("Write NAME=VALUE, such as groups=storage.")
        if name in claims:
            raise click.BadParameter(f"{name!r} is given twice. Add one rule for each value.")
        claims[name] = pattern
    return claims


def _find_mistakes(claims: dict[str, str], key: KeyJson | None) -> Iterator[str]:
    if all(name in ("aud", "azp", "iss") or not claims[name].strip("*") for name in claims):
        yield "This rule matches every user of the issuer. To select some, test groups or sub."
    if key is None or not key.policy:
        return
    policy = "".join(key.policy.documents.values()).lower()
    if variable := re.search(r"\$\{aws:user(id|name)\}", policy):
        yield f"In the key's policy, {variable[0]} is the same for all users. Use ${{jwt:sub}}."
    yield from map(escape_control_chars, key.policy.warnings)


@click.command()
@click.argument("key", required=False)
@click.option("--admin", is_flag=True, help="Act as the admin instead of KEY, in the console only.")
@click.option("--issuer", required=True, metavar="NAME", help="The issuer of the tokens.")
@click.option(
    "--claim",
    "claims",
    required=True,
    multiple=True,
    metavar="NAME=VALUE",
    callback=_read_claims,
    help="Require this claim. * stands for any text. If repeated, all must match.",
)
@with_cluster
def trust(
    session: Session, key: str | None, admin: bool, issuer: str, claims: dict[str, str]
) -> None:
    """Let an issuer's users or workloads act as an access key.

    A list matches if one of its items does. Dots select a nested claim, as in realm_access.roles.
    `dynamo issuer ls` lists the rules.
    """
    if admin == (key is not None):
        raise click.UsageError("Give either KEY or --admin.")
    client = session.client()
    parent = None if key is None else find_key(client, key)
    key_id = None if parent is None else parent.id
    body = api.issuers.NewTrustRule(issuer, claims, key_id, admin)
    response = client.call(api.issuers.add_trust_rule(body))
    rule = response.value
    session.report_result(response, t"The trust rule has the ID {rule.id}.")
    access = client.call(api.access.get_access()).value
    if access.access == "open":
        warn("Trust rules have no effect until you set `access: keys`.")
    issuers = fetch_issuers(client)
    if key_id is not None:
        parent = find_key(client, key_id)  # The rule may have caused warnings.
    for mistake in _find_mistakes(claims, parent):
        warn(mistake)
    is_for_sts = any(settings.name == issuer and settings.audiences for settings in issuers)
    if admin or session.as_json or not is_for_sts:
        return
    click.echo("S3 clients need AWS_WEB_IDENTITY_TOKEN_FILE and these variables:", err=True)
    click.echo(f"AWS_ROLE_ARN={shlex.quote(rule.role_arn or '')}")
    if access.s3 is None:
        warn("This node has no S3 port, which STS needs. Set listen.s3.")
        return
    balancer_url = find_balancer_s3_url(session, access.nodes)
    url = balancer_url or f"{urlsplit(client.nodes.current_url).scheme}://{access.s3}"
    for service in ("STS", "S3"):
        click.echo(f"AWS_ENDPOINT_URL_{service}={shlex.quote(url)}")
    if balancer_url is None:
        click.echo("If clients connect through a load balancer, use its S3 address.", err=True)


@click.command()
@click.argument("rule")
@with_cluster
def untrust(session: Session, rule: str) -> None:
    """Remove a trust rule, and end its sessions.

    RULE is an ID from `dynamo issuer ls`.
    """
    client = session.client()
    if all(
        trust_rule.id != rule for issuer in fetch_issuers(client) for trust_rule in issuer.rules
    ):
        message = (
            f"There is no trust rule {escape_control_chars(rule)}. `dynamo issuer ls` lists "
            "their IDs."
        )
        raise Failure(message, EXIT_NOT_FOUND)
    client.call(api.issuers.delete_trust_rule(rule))


SUBCOMMANDS = (trust, untrust)
