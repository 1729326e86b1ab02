"""The order of release numbers, and the oldest release that this one works with."""

import re

OLDEST_RELEASE = "1.0.0"
"""The oldest release that can share a cluster with this one, and that its commands support."""


def release_sort_key(release: str) -> tuple[int, ...]:
    """Return a key that puts "1.9.0" before "1.10.0", and an unknown release first."""
    return tuple(map(int, re.findall(r"[0-9]{1,9}", release)))
