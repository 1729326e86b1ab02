"""Entries: names in the table of buckets that are no buckets, but are replicated like them.

They hold access keys, rights, remotes and webhooks (`dynamo.features.access.rules.entries`). The
kernel knows which of them belong to a bucket, and which ones several requests may create at once.
"""

from __future__ import annotations

from dynamo.kernel.model.bucket import ENTRY_MARK

ADMIN = ENTRY_MARK + "admin"
"""Name of the entry with the digest of the admin token."""

SECRET_CHANGE = ENTRY_MARK + "secret"
"""Name of the entry with the latest change of the cluster's secret."""

KEY_MARK = ENTRY_MARK + "key/"
"""Begins the names of the entries that store access keys."""

WEBHOOK_MARK = ENTRY_MARK + "webhook/"
"""Begins the names of the entries that store webhooks."""

REMOTE_MARK = ENTRY_MARK + "remote/"
"""Begins the names of the entries that store remotes."""

RIGHT_MARK = ENTRY_MARK + "right/"
"""Begins the names of rights. The id of their bucket follows in hexadecimal digits, and a slash."""

CONTESTED = (ADMIN, SECRET_CHANGE, KEY_MARK, WEBHOOK_MARK, REMOTE_MARK)
"""Begin the names of the entries that several requests may create at once, and that change later.
Other entries are never changed, or only one request can create them."""


def bucket_id_of_right(name: str) -> bytes | None:
    """Return the id of the bucket that a right is for, or None if the entry is no right."""
    if not name.startswith(RIGHT_MARK):
        return None
    try:
        return bytes.fromhex(name.removeprefix(RIGHT_MARK).partition("/")[0])
    except ValueError:
        return None
