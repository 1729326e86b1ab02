"""Users as S3 clients see them. Each access key is a user, and its id is the canonical user id."""

from __future__ import annotations

from collections.abc import Mapping

from dynamo.features.access.rules.entries import StoredKey
from dynamo.features.s3.errors import S3Error, invalid_argument
from dynamo.features.s3.xml import element

Users = Mapping[str, StoredKey]
"""The access keys of the cluster, by id."""

NOBODY = "dynamo"
"""The id and the name that stand for the owner of a bucket that was made without a key."""


def user_parts(users: Users, key_id: str) -> str:
    """Return the elements that describe a user."""
    known = users.get(key_id)
    name = known.name if known is not None and known.name else key_id or NOBODY
    return element("ID", key_id or NOBODY) + element("DisplayName", name)


def find_user(users: Users, user_id: str) -> str:
    """Return the access key of a canonical user id. Raise `S3Error` if there is none."""
    if user_id == NOBODY:
        return ""
    if user_id not in users:
        raise invalid_argument(f"There is no user with the id {user_id!r}.")
    return user_id


def find_by_email(users: Users, email: str) -> str:
    """Return the access key that has an e-mail address. Raise `S3Error` unless there is one."""
    found = [key_id for key_id, user in users.items() if user.email.lower() == email.lower()]
    if not email or not found:
        raise S3Error(
            400, "UnresolvableGrantByEmailAddress", f"There is no user with the address {email!r}."
        )
    if len(found) > 1:
        raise S3Error(
            400,
            "AmbiguousGrantByEmailAddress",
            f"Several users have the address {email!r}. Name one by its id.",
        )
    return found[0]
