"""The record of bootstrap keys."""

from __future__ import annotations

from dynamo.kernel.model.bucket import ENTRY_MARK

BOOTSTRAP_MARK = ENTRY_MARK + "bootstrap/"
"""Followed by a key id, this names the entry with the last configured secret that was valid for the
key, encrypted. It identifies former bootstrap keys, and lets a restore recognize an outdated
configuration."""
