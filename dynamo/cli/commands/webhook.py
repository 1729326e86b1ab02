"""`dynamo webhook add`, `ls`, `rm`, `allow` and `forget`."""

import json
import os
from collections.abc import Callable
from typing import Any, Literal

import click

from dynamo import api
from dynamo.api.webhooks import NewRuleJson, NewWebhookJson, RuleJson
from dynamo.cli.deliveries.status_client import fetch_deliveries
from dynamo.cli.deliveries.status_table import print_deliveries
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.option_types import SECONDS
from dynamo.cli.support.originals import Originals
from dynamo.cli.support.path_arguments import BUCKET_NAME, STORED_PATH, parse_path
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_table
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.login import read_ca
from dynamo.text.phrases import escape_control_chars, render_names

_VARIABLES = {"token": "DYNAMO_WEBHOOK_TOKEN", "secret": "DYNAMO_WEBHOOK_SECRET"}
_EVENT_LABELS = {"s3:ObjectCreated:*": "created", "s3:ObjectRemoved:*": "deleted"}


def with_webhook_options(subcommand: Callable[..., Any]) -> Callable[..., Any]:
    """Add the webhook connection options, such as --timeout and --ca, to a subcommand."""
    ca_help = "CA certificate of the receiver, if the nodes do not already trust it."
    for option in (
        click.option(
            "--requests-at-once", type=int, help="Maximum concurrent requests.  [default: 8]"
        ),
        click.option(
            "--records-per-request", type=int, help="Maximum events per request.  [default: 1]"
        ),
        click.option("--timeout", type=SECONDS, help="Response timeout in seconds.  [default: 10]"),
        click.option("--ca", type=click.Path(exists=True, dir_okay=False), help=ca_help),
    ):
        subcommand = option(subcommand)
    return subcommand


def _make_webhook_body(url: str, ca: str | None, **options: Any) -> NewWebhookJson:
    """Build the request body for a webhook from the options that the user set."""
    secrets = {field: os.environ.get(variable) for field, variable in _VARIABLES.items()}
    body = {"url": url, "ca": ca and read_ca(ca), **options}
    body |= {field: secret and secret.strip("\ufeff \t\r\n") for field, secret in secrets.items()}
    return NewWebhookJson(**{field: value for field, value in body.items() if value is not None})


@click.group(cls=AliasGroup)
def command() -> None:
    """Send event notifications when files are created or deleted."""


@command.command("add")
@click.argument("place", type=STORED_PATH, metavar="BUCKET[/PREFIX]")
@click.argument("target", metavar="URL|NAME")
@click.option(
    "--suffix", default="", help="Only send events for names with this suffix, such as .jpg."
)
@click.option(
    "--only", type=click.Choice(list(_EVENT_LABELS.values())), help="Only send this type of event."
)
@with_webhook_options
@with_cluster
def add(
    session: Session,
    place: str,
    target: str,
    suffix: str,
    only: Literal["created", "deleted"] | None,
    **options: Any,
) -> None:
    """Post an event to a URL for every future change to a bucket.

    Using a URL requires the admin token. A bucket owner can use a name from `dynamo webhook allow`
    instead. DYNAMO_WEBHOOK_TOKEN is sent with each request, and DYNAMO_WEBHOOK_SECRET signs it.

    Run the command again to change the token or an option.
    """
    client = session.client()
    source = parse_path(place)
    name = target
    if "://" in target:
        body = _make_webhook_body(target, only_for=source.bucket, **options)
        name = client.call(api.webhooks.post_webhook(body)).value.name
    elif any(value is not None for value in options.values()):
        raise click.UsageError(
            "These options require a URL. For a named webhook, use `dynamo webhook allow`."
        )
    rule = NewRuleJson(name, source.key, suffix, [only] if only else None)
    response = client.call(api.webhooks.add_webhook_rule(source.bucket, rule))
    message = f"The webhook {name} now receives events for {source}."
    session.report_result(
        response, t"{message:lines} `dynamo webhook ls` shows the delivery status."
    )


@command.command("ls")
@click.argument("bucket", type=BUCKET_NAME, default="")
@with_cluster
def list_webhooks(session: Session, bucket: str) -> None:
    """List webhooks and their delivery lag. Omitting BUCKET requires the admin token."""
    client = session.client()
    original = Originals(client, is_needed=session.as_json)
    states = fetch_deliveries(client, bucket, "webhook")
    rules = [
        (name, rule)
        for name in sorted({state.bucket for state in states})
        for rule in client.call(api.webhooks.list_webhook_rules(name)).value.rules
    ]
    webhooks = [] if bucket else client.call(api.webhooks.list_webhooks()).value.webhooks
    if session.as_json:
        documents = [{"bucket": name, **original(rule)} for name, rule in rules]
        output = {"rules": documents, "deliveries": states, "webhooks": webhooks}
        click.echo(json.dumps(output, ensure_ascii=False, default=original))
        return
    used_names = {rule.webhook for _, rule in rules}
    rows = [_describe_rule(name, rule) for name, rule in rules]
    rows += [
        (webhook.name, webhook.address, "no bucket", "")
        for webhook in webhooks
        if webhook.name not in used_names
    ]
    if not rows:
        click.echo(
            "There are no webhooks. Create one with `dynamo webhook add BUCKET URL`.", err=True
        )
        return
    print_table(("NAME", "ADDRESS", "FILES", "EVENTS"), rows)
    if states:
        click.echo()
        print_deliveries(states, session.timing.wall(), everything=True)


def _describe_rule(bucket: str, rule: RuleJson) -> tuple[str, str, str, str]:
    events = ", ".join(_EVENT_LABELS.get(event, event) for event in rule.events)
    files = f"{bucket}/{rule.prefix}*{rule.suffix}"
    return rule.webhook, rule.address or "unknown", files, events


@command.command("rm")
@click.argument("bucket", type=BUCKET_NAME)
@click.argument("name", default="")
@with_yes_option
@with_cluster
def remove(session: Session, bucket: str, name: str, yes: bool) -> None:
    """Stop sending a bucket's events to a webhook. NAME is required if it has several."""
    client = session.client()
    used_names = sorted(
        {rule.webhook for rule in client.call(api.webhooks.list_webhook_rules(bucket)).value.rules}
    )
    if not used_names or name not in ("", *used_names):
        raise Failure(
            escape_control_chars(f"{bucket} has no webhook {name}".strip() + "."), EXIT_NOT_FOUND
        )
    if not name and len(used_names) > 1:
        raise Failure(t"{bucket} has several webhooks: {render_names(used_names)}. Name one.")
    name = name or used_names[0]
    states = fetch_deliveries(client, bucket, "webhook")
    if any(state.target == name and state.state != "current" for state in states):
        confirm(t"Any undelivered events for {name} will be discarded. Remove the webhook?", yes)
    response = client.call(api.webhooks.remove_webhook_rules(bucket, name))
    session.report_result(response, t"{name} no longer receives events for {bucket}.")


@command.command("allow")
@click.argument("name")
@click.argument("url")
@with_webhook_options
@with_cluster
def allow(session: Session, name: str, url: str, **options: Any) -> None:
    """Register a webhook that all bucket owners can use, or change its URL.

    Its S3 ARN is arn:dynamo:sqs::NAME:webhook. The token and secret are read as in `dynamo webhook
    add`. Omitted options are unchanged.
    """
    body = _make_webhook_body(url, **options)
    response = session.client().call(api.webhooks.put_webhook(name, body))
    message = f"To send a bucket's events to it, run:  dynamo webhook add BUCKET {name}"
    session.report_result(
        response, message if response.value.only_for is None else "The webhook was updated."
    )


@command.command("forget")
@click.argument("name")
@with_yes_option
@with_cluster
def forget(session: Session, name: str, yes: bool) -> None:
    """Delete a registered webhook and its token."""
    client = session.client()
    if all(
        webhook.name != name for webhook in client.call(api.webhooks.list_webhooks()).value.webhooks
    ):
        raise Failure(t"There is no webhook {name}.", EXIT_NOT_FOUND)
    states = fetch_deliveries(client, "", "webhook")
    if buckets := sorted({state.bucket for state in states if state.target == name}):
        confirm(t"Event delivery for {render_names(buckets)} will stop. Delete the webhook?", yes)
    client.call(api.webhooks.delete_webhook(name))
