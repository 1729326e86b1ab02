"""Entries: names in the table of buckets that are no buckets, but are replicated like them.

They hold access keys, rights and remotes (`dynamo.features.access.rules.entries`). The kernel knows
which of them belong to a bucket, and which ones several requests may create at once.
"""

from __future__ import annotations

from dynamo.kernel.model.bucket import ENTRY_MARK

ADMIN = ENTRY_MARK + "admin"
"""Name of the entry with the digest of the admin token."""

REMOTE_MARK = ENTRY_MARK + "remote/"
"""Begins the names of the entries that store remotes."""

RIGHT_MARK = ENTRY_MARK + "right/"
"""Begins the names of rights. The id of their bucket follows in hexadecimal digits, and a slash."""


def bucket_id_of_right(name: str) -> bytes | None:
    """Return the id of the bucket that a right is for, or None if the entry is no right."""
    if not name.startswith(RIGHT_MARK):
        return None
    try:
        return bytes.fromhex(name.removeprefix(RIGHT_MARK).partition("/")[0])
    except ValueError:
        return None
