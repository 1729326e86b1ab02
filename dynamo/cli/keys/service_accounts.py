"""The option `--service-accounts`, and the warning about the accounts that a change leaves out."""

from collections.abc import Iterable
from contextlib import suppress
from shlex import quote

import click

from dynamo.api.keys import KeyJson
from dynamo.cli.keys.key_lookup import fetch_keys
from dynamo.cli.keys.service_account_rules import format_accounts, is_valid, review_denials
from dynamo.cli.support.session import Session, warn
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.features.access.rules.bucket_policy import parse_policy
from dynamo.features.access.rules.policy_conditions import PolicyError

with_accounts_option = click.option(
    "--service-accounts",
    "includes_accounts",
    is_flag=True,
    help="If KEY is a user from MinIO, do the same for its service accounts.",
)

REPEAT_ADVICE = "To include them, repeat the command with --service-accounts."


def warn_of_accounts(
    session: Session,
    user: str,
    accounts: Iterable[KeyJson],
    state: str,
    advice: str = REPEAT_ADVICE,
) -> None:
    """Name the accounts that are valid. `state` is a verb phrase, such as "stay valid"."""
    now = session.timing.wall()
    if names := format_accounts(account for account in accounts if is_valid(account, now)):
        warn(t"These service accounts of {user} {state}: {names}. {advice}")


def warn_of_valid_accounts(session: Session, user: str, accounts: Iterable[KeyJson]) -> None:
    """Name the accounts of a user who has no access any more."""
    advice = f"`dynamo key rm {quote(user)} --service-accounts` revokes them."
    warn_of_accounts(session, user, accounts, "stay valid", advice)


def warn_of_partial_denials(session: Session, client: NodeClient, bucket: str, text: str) -> None:
    """Name the accounts that a bucket policy's Deny leaves out. Only the admin can list them."""
    with suppress(Failure, PolicyError):
        policy = parse_policy(text, bucket)
        if policy.key_ids:
            for warning in review_denials(policy, fetch_keys(client), session.timing.wall()):
                warn(t"{warning}")
