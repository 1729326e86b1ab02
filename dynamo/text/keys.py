"""Parses and validates access keys, for this store and for others.

Generated ids are alphanumeric, but users may choose ids such as `backup.user`, and any secret.
"""

import json
import re
from contextlib import suppress
from typing import Any, NamedTuple

ID_BYTES_MAX = 255
SECRET_BYTES_MAX = 1024
SECRET_BYTES_MIN = 8

LINK_S_MAX = 7 * 24 * 3600
"""Maximum lifetime of a presigned URL, as on AWS."""

SESSION_ID_PREFIX = "DT"
SESSION_ID = re.compile(SESSION_ID_PREFIX + "[A-Z2-7]{20}")
"""Matches the ID of temporary credentials."""

ROLE_ACCOUNT = "0" * 12
"""The account in the ARN of a role. It has no meaning, but clients require twelve digits."""

ID_RULE = (
    f"a string of 3 to {ID_BYTES_MAX} bytes, without commas or surrounding whitespace, other than "
    "an S3 ACL group name"
)
SECRET_RULE = f"one line of {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} bytes"

_GROUPS = ("AllUsers", "AuthenticatedUsers", "LogDelivery")
"""Reserved ids: ACL groups share a namespace with key ids."""

_FIELDS = (
    ("accesskeyid", "accesskey"),
    ("secretaccesskey", "secretkey"),
    ("sessiontoken", "token"),
)
"""The lower-cased JSON field names that AWS, R2 and MinIO use for credentials."""


class StoreKey(NamedTuple):
    """Credentials for a remote object store."""

    id: str
    secret: str
    session_token: str = ""
    """Set only for temporary credentials."""

    def __repr__(self) -> str:
        return f"StoreKey({self.id!r})"


def parse_store_credentials(text: str) -> StoreKey:
    """Parse ID.SECRET, or the JSON credentials issued by a store."""
    if not text.startswith("{"):
        return StoreKey(*split_id_and_secret(text))
    fields: dict[str, str] = {}

    def collect(pairs: list[tuple[str, Any]]) -> None:
        fields.update({name.lower(): value for name, value in pairs if isinstance(value, str)})

    with suppress(ValueError, RecursionError):
        json.loads(text, object_pairs_hook=collect)
    key = StoreKey(*(fields.get(name) or fields.get(alias, "") for name, alias in _FIELDS))
    if not (key.id and key.secret):
        raise ValueError(
            "is not a key; give JSON with AccessKeyId, SecretAccessKey and SessionToken"
        )
    return key


def is_key_id(text: str) -> bool:
    """Return True if `text` satisfies `ID_RULE`."""
    return (
        text.isprintable()
        and 3 <= len(text.encode()) <= ID_BYTES_MAX
        and text == text.strip()
        and "," not in text
        and text not in _GROUPS
    )


def is_key_secret(text: str) -> bool:
    """Return True if `text` satisfies `SECRET_RULE`."""
    is_text = not re.search("[\0\r\n\ud800-\udfff]", text)
    return is_text and SECRET_BYTES_MIN <= len(text.encode()) <= SECRET_BYTES_MAX


def join_id_and_secret(key_id: str, secret: str) -> str:
    """Return ID.SECRET, as `split_id_and_secret` reads it."""
    return f"{key_id.replace('.', '%2E')}.{secret}"


def role_arn(key_id: str) -> str:
    """Return the ARN by which STS clients name an access key."""
    return f"arn:aws:iam::{ROLE_ACCOUNT}:role/{key_id}"


def session_arn_and_user_id(key_id: str, session_name: str) -> tuple[str, str]:
    """Return the ARN and the user ID of temporary credentials."""
    return f"arn:aws:sts::{key_id}:assumed-role/{key_id}/{session_name}", f"{key_id}:{session_name}"


def is_session_arn(arn: str, key_id: str, key_name: str) -> bool:
    """Return True for the ARN of an access key's role, or of one of its sessions."""
    is_role = arn in (role_arn(key_id), role_arn(key_name))
    return is_role or arn.startswith(session_arn_and_user_id(key_id, "")[0])


def decode_credential(data: bytes) -> str:
    """Return an id or a secret from a header. Some clients send UTF-8, and others Latin-1."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data.decode("latin-1")


def split_id_and_secret(text: str) -> tuple[str, str]:
    """Split ID.SECRET, or ID:SECRET if there is no dot. In the id, %2E stands for a dot."""
    key_id, _, secret = text.partition("." if "." in text else ":")
    if not (key_id and secret):
        raise ValueError(
            "is not a key; write its id, a dot and its secret (%2E is a dot in the id)"
        )
    return re.sub("%2[Ee]", ".", key_id), secret
