"""The names of the bucket table entries that a backup treats as permissions."""

from msgspec.structs import replace

from dynamo.features.access.rules.entries import parse_grant_entry_name
from dynamo.features.identity.rules.trust import IDENTITY_PREFIXES
from dynamo.kernel.model.formats.entries import (
    ACCESS_KEY_PREFIX,
    PERMISSION_PREFIX,
    REMOTE_PREFIX,
    WEBHOOK_PREFIX,
)

TRACKED = (ACCESS_KEY_PREFIX, PERMISSION_PREFIX, REMOTE_PREFIX, WEBHOOK_PREFIX, *IDENTITY_PREFIXES)
"""Name prefixes of the bucket table entries that grant access to files."""


def rebind_entry_name(name: str, bucket_id: bytes) -> str:
    """Rewrite a grant's entry name for another bucket id. Return other entry names unchanged."""
    right = parse_grant_entry_name(name)
    return name if right is None else replace(right, bucket_id=bucket_id).entry_name
