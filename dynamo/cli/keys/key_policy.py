"""The subcommands `dynamo key policy` and `dynamo key check`."""

import json
from collections.abc import Mapping
from typing import Any, BinaryIO

import click

from dynamo import api
from dynamo.api.key_policies import AccessCheckJson
from dynamo.api.keys import KeyJson, KeyPolicyJson
from dynamo.api.route import Call
from dynamo.cli.keys.key_lookup import (
    describe_grants,
    fetch_keys,
    find_key,
    select_key,
    warn_if_open,
)
from dynamo.cli.keys.service_account_rules import format_accounts, list_service_accounts
from dynamo.cli.keys.service_accounts import warn_of_accounts, with_accounts_option
from dynamo.cli.support.originals import Originals
from dynamo.cli.support.path_arguments import parse_path
from dynamo.cli.support.session import Session, warn, with_cluster
from dynamo.cli.support.terminal import print_message, say
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.features.access.rules.bucket_policy import POLICY_BYTES_MAX, parse_document
from dynamo.features.access.rules.policy_changes import list_key_policy_warnings
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.text.decoding import BadText, decode_text
from dynamo.text.json_text import compact_json
from dynamo.text.phrases import escape_control_chars

_FILE_BYTES_MAX = 50 * POLICY_BYTES_MAX
"""A printed policy is much larger than the stored one, because it is indented."""

_EMPTY_POLICY = '{"Version": "2012-10-17", "Statement": []}'


@click.command("policy")
@click.argument("key")
@click.argument("file", type=click.File("rb"), required=False)
@click.option("--remove", is_flag=True, help="Remove the policy. The key's grants stay.")
@with_accounts_option
@with_cluster
def policy(
    session: Session, key: str, file: BinaryIO | None, remove: bool, includes_accounts: bool
) -> None:
    """Show, replace or remove the IAM policy of a key.

    KEY is its name or id. FILE has the new policy as JSON; - is standard input. An Allow adds to
    the key's grants, and a Deny overrides every permission. With --service-accounts, each account
    keeps its session policy and MinIO's evaluation rules.
    """
    if file is not None and remove:
        raise click.UsageError("Give either FILE or --remove.")
    if includes_accounts and file is None and not remove:
        raise click.UsageError("--service-accounts needs FILE or --remove.")
    client = session.client()
    original = Originals(client, is_needed=session.as_json)
    keys = fetch_keys(client)
    access_key = select_key(keys, key)
    if file is None and not remove:
        if session.as_json:
            click.echo(json.dumps(access_key.policy, default=original))
        else:
            _print_policy(access_key.policy)
        _print_warnings(access_key.policy)
        return
    text = _EMPTY_POLICY if file is None else read_policy_file(file)
    if file is None:
        client.call(api.key_policies.remove_key_policy(access_key.id))
    else:
        _send_policy(client, api.key_policies.set_key_policy(access_key.id), text)
        warn_if_open(client)
    stored_policy = find_key(client, access_key.id).policy
    if session.as_json:
        click.echo(json.dumps(stored_policy, default=original))
    print_message(t"The policy is {'removed' if remove else 'set'}.")
    _print_warnings(stored_policy)
    documents = (p.documents.values() if p else () for p in (access_key.policy, stored_policy))
    for warning in list_key_policy_warnings(access_key.id, *documents):
        warn(t"{warning.message}")
    if access_key.policy and access_key.policy.minio_user:
        warn(
            "The imported policies, including any session policy, are gone. MinIO's evaluation "
            "rules no longer apply to this key, and later imports keep this change."
        )
    if access_key.disabled:
        click.echo("Warning: The key stays disabled until an import enables it.", err=True)
    if grants := ", ".join(describe_grants(access_key)):
        print_message(t"The key keeps these grants: {grants}")
    accounts = list_service_accounts(keys, access_key.id)
    if includes_accounts:
        _set_inherited_policies(client, accounts, text)
    else:
        warn_of_accounts(session, access_key.id, accounts, "keep their permissions")


def _set_inherited_policies(client: NodeClient, accounts: list[KeyJson], text: str) -> None:
    """Change as many accounts as possible. Raise `Failure` if one is left."""
    failed_accounts = []
    for account in accounts:
        label = f"The service account {format_accounts([account])}"
        try:
            _send_policy(client, api.key_policies.set_inherited_key_policy(account.id), text)
        except Failure as failure:
            failed_accounts.append(account)
            message = f"{label}: {failure.message}"
        else:
            grants = ", ".join(describe_grants(account))
            message = (
                f"{label} follows the change{grants and f', and keeps its grants: {grants}'}. "
                "By MinIO's rules, its permissions for a file also cover the old versions."
            )
        print_message(message)
    if names := escape_control_chars(format_accounts(failed_accounts)):
        raise Failure(
            t"These service accounts may have their old permissions: {names}. "
            t"`dynamo key policy KEY FILE` replaces the whole policy of one."
        )


def read_policy_file(file: BinaryIO) -> str:
    """Return the text of a policy, compacted if need be. Raise `Failure` unless it is an object."""
    too_large = Failure(t"A policy has at most {POLICY_BYTES_MAX} bytes.", EXIT_USAGE)
    data = file.read(_FILE_BYTES_MAX + 1)
    if len(data) > _FILE_BYTES_MAX:
        raise too_large
    try:
        text = decode_text(data)
        text = _unwrap_policy(parse_document(text)) or text
        text = text.encode(errors="backslashreplace").decode()  # It may have lone surrogates.
        parse_document(text)
    except BadText as error:
        raise Failure(t"The policy {error:lines}.", EXIT_USAGE) from None
    except PolicyError as error:
        raise Failure(str(error), EXIT_USAGE) from None
    if len(text.encode()) > POLICY_BYTES_MAX:
        text = compact_json(json.loads(text))
    if len(text.encode()) > POLICY_BYTES_MAX:
        raise too_large
    return text


def _unwrap_policy(document: Mapping[str, Any]) -> str | None:
    """Return the policy in what `--json` has printed for a bucket or a key, if it is that."""
    if document["Statement"] or document.get("session") or document.get("minio_user"):
        return None
    texts = document.get("documents")
    text = texts.get("") if isinstance(texts, dict) and len(texts) == 1 else document.get("policy")
    return text if isinstance(text, str) else None


def _send_policy(client: NodeClient, call: Call[None], text: str) -> None:
    content = json.dumps(parse_document(text), ensure_ascii=False).encode(errors="backslashreplace")
    if len(content) > POLICY_BYTES_MAX:
        content = text.encode()
    client.call(call, json_body=content)


def _print_warnings(key_policy: KeyPolicyJson | None) -> None:
    for warning in key_policy.warnings if key_policy else ():
        warn(t"{warning}")


def _print_policy(key_policy: KeyPolicyJson | None) -> None:
    if key_policy is None:
        click.echo("The key has no policy.", err=True)
    else:
        if key_policy.minio_user:
            print_message(t"Imported from the MinIO user {key_policy.minio_user}.")
        sections = [
            (name and f"Policy {name}:", text) for name, text in key_policy.documents.items()
        ]
        if key_policy.session:
            sections.append(("Session policy:", key_policy.session))
        for title, text in sections:
            if title:
                print_message(title)
            click.echo(json.dumps(json.loads(text), indent=2))


@click.command("check")
@click.argument("key")
@click.argument("action")
@click.argument("path", required=False)
@click.option(
    "--context",
    multiple=True,
    metavar="NAME=VALUE",
    help="The value of a condition key, such as aws:SourceIp=192.0.2.7.",
)
@with_cluster
def check(
    session: Session, key: str, action: str, path: str | None, context: tuple[str, ...]
) -> None:
    """Check whether a key may perform an action, and show why.

    ACTION is an S3 action such as s3:GetObject, or read, write, delete or list. PATH is BUCKET,
    BUCKET/FILE or BUCKET/PREFIX. The exit status is 0 if the request is allowed, and 1 if denied.
    """
    if not all("=" in pair for pair in context):
        raise click.BadParameter("Write it as NAME=VALUE.", param_hint="'--context'")
    body = AccessCheckJson(action, context=dict(pair.split("=", 1) for pair in context))
    if path:
        body.bucket, body.key = parse_path(path.removeprefix("arn:aws:s3:::"))
    client = session.client()
    response = client.call(api.key_policies.check_access(find_key(client, key).id, body))
    result = response.value
    if session.as_json:
        session.print_response(response)
    else:
        verdict = "Allowed" if result.allowed else "Denied"
        say(t"{verdict} by {result.reason}.")
    if missing_keys := escape_control_chars(", ".join(result.missing_context)):
        print_message(t"Warning: Checked without a value for {missing_keys}. See --context.")
    if not result.allowed:
        click.get_current_context().exit(1)
