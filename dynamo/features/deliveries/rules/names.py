"""The names of targets that were given by their address alone."""

from __future__ import annotations

import re
from hashlib import blake2b


def name_target(url: str, used_for: str) -> str:
    """Return a name that shows the host of a URL, and nothing that may be secret."""
    address = url.split("://")[-1].partition("/")[0].partition("?")[0].rpartition("@")[2]
    host = re.sub(r"[^A-Za-z0-9.]+", "-", address)
    digest = blake2b(f"{url} {used_for}".encode(), digest_size=3).hexdigest()
    return f"{host[:50].strip('.-') or 'store'}-{digest}"
