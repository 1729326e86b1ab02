"""Finds and names the service accounts of a MinIO user among the keys of `GET /v1/keys`.

Each account is a key of its own, so a change of its user does not reach it.
"""

from collections.abc import Collection, Iterable, Iterator

from dynamo.api.keys import KeyJson, ServiceAccount
from dynamo.features.access.rules.statements import EVERYBODY, Policy
from dynamo.text.phrases import iso_to_epoch_seconds


def list_service_accounts(keys: Iterable[KeyJson], user: str) -> list[KeyJson]:
    return [key for key in keys if (account := key.service_account) and account.user == user]


def is_valid(key: KeyJson, now: float) -> bool:
    """Return True if a key is neither disabled nor expired at the Unix time `now`."""
    expires_s = iso_to_epoch_seconds(key.expires)
    return not key.disabled and (expires_s is None or now < expires_s)


def append_account(text: str, account: ServiceAccount | None) -> str:
    """Add the user and the name of a service account to a text about its key."""
    if account is None:
        return text
    name = f' "{account.name}"' if account.name else ""
    return f"{text} (service account{name} of {account.user})"


def format_accounts(keys: Iterable[KeyJson]) -> str:
    """Return a text such as "7QK2 (laptop), 9XW4". It omits no account, however many there are."""
    accounts = ((key.id, key.service_account) for key in keys)
    return ", ".join(
        f"{key_id} ({account.name})" if account and account.name else key_id
        for key_id, account in accounts
    )


def review_denials(policy: Policy, keys: Collection[KeyJson], now: float) -> Iterator[str]:
    """Yield a warning for each Deny of a bucket policy that names a user without its accounts."""
    for statement in policy.statements:
        principals = statement.principals
        if statement.effect == "allow" or principals.is_negated or EVERYBODY in principals.items:
            continue
        for user in principals.items:
            if names := format_accounts(
                account
                for account in list_service_accounts(keys, user)
                if account.id not in principals.items and is_valid(account, now)
            ):
                yield (
                    f"The Deny in {statement.label} does not apply to these service accounts of "
                    f"{user}: {names}. To include them, add their IDs to its Principal."
                )
