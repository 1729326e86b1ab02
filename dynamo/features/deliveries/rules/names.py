"""Generates names for webhooks and remotes that were added by URL."""

import re
from hashlib import blake2b


def make_target_name(url: str, purpose: str) -> str:
    """Derive a name from the URL's host and a hash, without exposing secrets."""
    address = url.split("://")[-1].partition("/")[0].partition("?")[0].rpartition("@")[2]
    host = re.sub(r"[^A-Za-z0-9.]+", "-", address)
    digest = blake2b(f"{url} {purpose}".encode(), digest_size=3).hexdigest()
    return f"{host[:50].strip('.-') or 'store'}-{digest}"
