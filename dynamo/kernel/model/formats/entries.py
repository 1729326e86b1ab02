"""Names of system entries: cluster-wide objects that are replicated in the bucket table.

They hold access keys, permissions, remotes and webhooks (`dynamo.features.access.rules.entries`).
"""

from dynamo.kernel.model.bucket import ENTRY_PREFIX

ADMIN = ENTRY_PREFIX + "admin"
"""Name of the entry with the digest of the admin token."""

RESTORED_PREFIX = ADMIN + "/restored/"
"""Name prefix of the entries that record a restore, followed by the saved cluster's lineage."""

FORMER_ADMIN = ADMIN + "/former/"
"""Name prefix of the entries of retired admin tokens, followed by the digest in hex."""

SECRET_CHANGE = ENTRY_PREFIX + "secret"
"""The entry that tracks the latest rotation of the cluster secret."""

ACCESS_KEY_PREFIX = ENTRY_PREFIX + "key/"

RESTRICTED_KEY = b"\xc1"
"""The first byte of a stored access key that has a policy, is disabled, or is an observer.

It is invalid MessagePack, so the key cannot be mistaken for one without limits.
"""

FIRST_KEY_ENTRY = ENTRY_PREFIX + "first"
"""The entry with the id of the first key, which owns the buckets that have no owner."""

BOOTSTRAP_PREFIX = ENTRY_PREFIX + "bootstrap/"
"""Entry name prefix, followed by a key ID. The entry holds the key's last valid configured secret,
encrypted. It identifies former bootstrap keys, and lets a restore detect an outdated
configuration."""

SEALING = ENTRY_PREFIX + "sealing"
"""Prefix of sealing key entries. The first key is also stored under exactly this name, and in
some stores only there."""

ISSUER_PREFIX = ENTRY_PREFIX + "issuer/"

TRUST_PREFIX = ENTRY_PREFIX + "trust/"

WEBHOOK_PREFIX = ENTRY_PREFIX + "webhook/"

REMOTE_PREFIX = ENTRY_PREFIX + "remote/"

PERMISSION_PREFIX = ENTRY_PREFIX + "right/"
"""Name prefix of permission entries, followed by the bucket id in hex and a slash."""

CONTESTED = (ADMIN, SECRET_CHANGE, ACCESS_KEY_PREFIX, WEBHOOK_PREFIX, REMOTE_PREFIX)
"""Prefixes of mutable entries that concurrent requests may race to create."""


def permissions_prefix(bucket_id: bytes) -> str:
    """Return the name prefix of a bucket's permission entries."""
    return f"{PERMISSION_PREFIX}{bucket_id.hex()}/"


def holder_of_permission(name: str) -> str:
    """Return the name of the entry of the access key that a permission entry belongs to."""
    holder = name.removeprefix(PERMISSION_PREFIX).partition("/")[2].partition("/")[0]
    return ACCESS_KEY_PREFIX + holder.replace(",", "/")


def bucket_id_of_permission(name: str) -> bytes | None:
    """Return the bucket id of a permission entry, or None for any other name."""
    if not name.startswith(PERMISSION_PREFIX):
        return None
    try:
        return bytes.fromhex(name.removeprefix(PERMISSION_PREFIX).partition("/")[0])
    except ValueError:
        return None
