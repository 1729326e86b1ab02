"""Names of system entries: cluster-wide objects that are replicated in the bucket table.

They hold access keys, permissions, remotes and webhooks (`dynamo.features.access.rules.entries`).
"""

from __future__ import annotations

from dynamo.kernel.model.bucket import ENTRY_MARK

ADMIN = ENTRY_MARK + "admin"
"""Name of the entry with the digest of the admin token."""

SECRET_CHANGE = ENTRY_MARK + "secret"
"""The entry that tracks the latest rotation of the cluster secret."""

KEY_MARK = ENTRY_MARK + "key/"

WEBHOOK_MARK = ENTRY_MARK + "webhook/"

REMOTE_MARK = ENTRY_MARK + "remote/"

RIGHT_MARK = ENTRY_MARK + "right/"
"""Name prefix of permission entries, followed by the bucket id in hex and a slash."""

CONTESTED = (ADMIN, SECRET_CHANGE, KEY_MARK, WEBHOOK_MARK, REMOTE_MARK)
"""Prefixes of mutable entries that concurrent requests may race to create."""


def bucket_id_of_right(name: str) -> bytes | None:
    """Return the bucket id of a permission entry, or None for any other name."""
    if not name.startswith(RIGHT_MARK):
        return None
    try:
        return bytes.fromhex(name.removeprefix(RIGHT_MARK).partition("/")[0])
    except ValueError:
        return None
