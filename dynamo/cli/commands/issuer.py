"""`dynamo issuer add`, `ls`, `logout` and `rm`."""

import shlex
from typing import Any, BinaryIO

import click

from dynamo import api
from dynamo.api.issuers import IssuerJson
from dynamo.cli.keys.key_lookup import fetch_keys
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.option_types import DURATION
from dynamo.cli.support.session import Session, confirm, warn, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_table
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.login import FILE_BYTES_MAX, read_ca
from dynamo.client.node_client import NodeClient
from dynamo.features.old_formats.subjects import is_subject_with_name
from dynamo.text.decoding import decode_text
from dynamo.text.phrases import MISSING, format_access_key, format_count, render_names


def _read_file(ctx: click.Context, param: click.Parameter, file: BinaryIO | None) -> str | None:
    if file is None:
        return None
    try:
        text = decode_text(file.read(FILE_BYTES_MAX)).strip()
    except ValueError:
        text = ""
    if not text:
        raise click.BadParameter("The file is empty, or does not contain text.")
    return text


_FILE: dict[str, Any] = {"type": click.File("rb"), "callback": _read_file, "metavar": "FILE"}


def fetch_issuers(client: NodeClient) -> list[IssuerJson]:
    issuers: list[IssuerJson] = client.call(api.issuers.list_issuers()).value.issuers
    return issuers


@click.group(cls=AliasGroup)
def command() -> None:
    """Manage the OpenID Connect issuers whose users can log in."""


@command.command("add")
@click.argument("name")
@click.argument("url")
@click.option("--audience", "audiences", multiple=True, help="Accept this audience in STS.")
@click.option("--client-id", help="Offer single sign-on in the console, as this OAuth client.")
@click.option("--client-secret-file", "client_secret", help="Secret of that client.", **_FILE)
@click.option("--scope", "scopes", multiple=True, help="Request this instead of profile and email.")
@click.option("--ca", metavar="FILE", help="CA certificate, if the nodes do not already trust it.")
@click.option(
    "--max-session", type=DURATION, metavar="TIME", help="Limit sessions, to 15m or more."
)
@click.option("--internal-url", metavar="URL", help="The nodes reach the issuer at this URL.")
@click.option("--keys-url", metavar="URL", help="Fetch the signing keys from this URL.")
@click.option("--token-file", "token", help="Bearer token for fetching the signing keys.", **_FILE)
@click.option("--keys", help="Use these signing keys (JWKS) instead of fetching them.", **_FILE)
@click.option(
    "--relaxed/--strict",
    default=None,
    help="Skip or apply the checks of `iat`, `azp`, `iss` and a missing `email_verified`. A new "
    "issuer is strict, and an existing one keeps its setting.",
)
@with_cluster
def add(session: Session, name: str, url: str, ca: str | None, **options: Any) -> None:
    """Add an issuer, or replace all its settings and keep its trust rules.

    URL must equal the claim `iss` of its tokens. Give --audience, --client-id, or both. --audience
    and --scope can be repeated. Nobody gains access until you run `dynamo key trust`.
    """
    fields: dict[str, Any] = {
        field: value for field, value in options.items() if value or value is False
    }
    body = api.issuers.NewIssuer(url, ca=read_ca(ca) if ca else "", **fields)
    client = session.client()
    issuers = fetch_issuers(client)
    response = client.call(api.issuers.put_issuer(name, body))
    was_limited = any(issuer.name == name and issuer.max_session for issuer in issuers)
    if was_limited and not body.max_session:
        warn("Its sessions are no longer shortened. To keep that, repeat this with --max-session.")
    message = f"To grant access, run:  dynamo key trust KEY --issuer {name} --claim sub=SUBJECT"
    if rules := response.value.rules:
        message = (
            f"The issuer {name} was updated, and keeps {format_count(len(rules), 'trust rule')}."
        )
    session.report_result(response, message)


@command.command("ls")
@with_cluster
def list_issuers(session: Session) -> None:
    """List the issuers and their trust rules."""
    client = session.client()
    response = client.call(api.issuers.list_issuers())
    issuers = response.value.issuers
    if session.as_json or not issuers:
        advice = "There are no issuers. Add one with `dynamo issuer add`."
        session.report_result(response, "" if issuers else advice)
        return
    rows = [
        (
            issuer.name,
            issuer.url,
            ", ".join(issuer.audiences) or MISSING,
            issuer.client_id or MISSING,
        )
        for issuer in issuers
    ]
    print_table(("NAME", "URL", "AUDIENCES", "CLIENT"), rows)
    keys = {key.id: format_access_key(key.id, key.name) for key in fetch_keys(client)}
    rules = [
        (
            rule.id,
            issuer.name,
            keys.get(rule.key_id, rule.key_id) if rule.key_id else "the admin",
            " and ".join(map("=".join, rule.claims.items())),
        )
        for issuer in issuers
        for rule in issuer.rules
    ]
    if rules:
        click.echo()
        print_table(("RULE", "ISSUER", "ACTS AS", "CLAIMS"), rules)


@command.command("logout")
@click.argument("name")
@click.argument("subject")
@with_cluster
def log_out(session: Session, name: str, subject: str) -> None:
    """End one person's sessions on all nodes, and list the keys that they made.

    NAME is their issuer. SUBJECT is their claim `sub`, as `dynamo audit` shows it, and not their
    user name. Disable their account at the issuer first, or else they can log in again. If the
    subject begins with a hyphen, put `--` before it.
    """
    client = session.client()
    response = client.call(api.issuers.log_out_person(name, api.issuers.Logout(subject=subject)))
    key_ids = response.value.keys
    message = f"Any sessions of the subject {subject!r} at {name} have ended. "
    if key_ids:
        message += "They may know the secrets of these keys, so rotate or remove them."
    else:
        message += "No key records them as its author."
    session.report_result(response, message)
    if not key_ids:
        _warn_of_unknown_subject(client, name, subject)
    for skipped_issuer in response.value.skipped_issuers:
        warn(
            t"The issuer {skipped_issuer} was skipped. It has the same URL, but no signing key "
            t"is known to be the same. If it has the same users, run:  dynamo issuer logout "
            t"{skipped_issuer} {'-- ' if subject.startswith('-') else ''}{shlex.quote(subject)}"
        )
    if key_ids and response.value.skipped_issuers:
        warn("Keys record only the issuer's URL, so some may be of a namesake at a skipped issuer.")
    if key_ids and not session.as_json:
        rows = [(key.name, key.id) for key in fetch_keys(client) if key.id in key_ids]
        print_table(("NAME", "ID"), rows)


def _warn_of_unknown_subject(client: NodeClient, name: str, subject: str) -> None:
    """Warn unless the audit log has the subject. The logout holds in any case."""
    advice = (
        "A subject is the claim `sub`, and usually no user name or address. This lists people as "
        f"SUBJECT at {name} (NAME):  dynamo audit --issuer {name}"
    )
    try:
        urls = {issuer.name: issuer.url for issuer in fetch_issuers(client)}
        query: api.audit.AuditPageQuery = {"key": subject, "issuer": urls.get(name, name)}
        page = client.call(api.audit.search_audit_log(query)).value
    except Failure as failure:
        warn(
            t"It is unknown whether {subject!r} has ever logged in. "
            t"{failure.message:lines} {advice}"
        )
        return
    subjects = {entry.subject for entry in page.entries}
    if any(text == subject or is_subject_with_name(text, subject) for text in subjects):
        return
    if names := {each.node for each in page.silent} | {gap.node for gap in page.gaps}:
        nodes = render_names(sorted(names))
        warn(
            t"It is unknown whether {subject!r} has ever logged in, because the audit entries of "
            t"{nodes} are missing. The logout holds in any case. {advice}"
        )
        return
    warn(
        t"The audit log has never seen the subject {subject!r} at {name}, so probably no "
        t"session has ended. {advice}"
    )


@command.command("rm")
@click.argument("name")
@with_yes_option
@with_cluster
def remove(session: Session, name: str, yes: bool) -> None:
    """Remove an issuer and its trust rules, and end their sessions."""
    client = session.client()
    issuer = next((issuer for issuer in fetch_issuers(client) if issuer.name == name), None)
    if issuer is None:
        raise Failure(t"There is no issuer {name}.", EXIT_NOT_FOUND)
    if issuer.rules:
        rule_count = format_count(len(issuer.rules), "trust rule")
        confirm(t"Remove the issuer {name} with {rule_count}, and end its sessions?", yes)
    client.call(api.issuers.delete_issuer(name))
