"""Names of the bucket table entries that track bootstrap keys."""

from __future__ import annotations

from dynamo.kernel.model.bucket import ENTRY_PREFIX

BOOTSTRAP_PREFIX = ENTRY_PREFIX + "bootstrap/"
"""Entry name prefix, followed by a key ID. The entry holds the key's last valid configured secret,
encrypted. It identifies former bootstrap keys, and lets a restore detect an outdated
configuration."""
