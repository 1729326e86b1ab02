"""The order of release numbers."""

from __future__ import annotations

import re


def release_sort_key(release: str) -> tuple[int, ...]:
    """Return a key that puts "0.9.0" before "0.10.0", and an unknown release first."""
    return tuple(map(int, re.findall(r"[0-9]{1,9}", release)))
