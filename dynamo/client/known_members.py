"""An optional cache of cluster members, which the CLI uses for failover.

It is `~/.local/state/dynamo/members.json` (or under `$XDG_STATE_HOME`), readable only by its owner.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import NamedTuple

from dynamo.bounds import BoundedMap
from dynamo.runtime.atomic_file import replace_file

STARTS_MAX = 16
"""The maximum number of cache entries. The least recently updated one is evicted."""

MEMBERS_MAX = 16
FILE_BYTES_MAX = 256 * 1024


class KnownCluster(NamedTuple):
    """A cluster as it was last seen."""

    name: str
    members: list[str]
    """The members' API URLs."""

    day: int
    """When the cluster was last seen, in days since the epoch."""


def member_cache_file() -> str | None:
    """Return the path of the member cache, or None if the user has no home directory."""
    state = os.environ.get("XDG_STATE_HOME", "")
    if not os.path.isabs(state):
        home = os.path.expanduser("~")
        if not os.path.isabs(home):
            return None
        state = os.path.join(home, ".local", "state")
    return os.path.join(state, "dynamo", "members.json")


class KnownMembers:
    """The member cache at `path`, keyed by the URL through which each cluster was reached."""

    def __init__(self, path: str | None) -> None:
        self._path = path

    def find(self, start: str) -> KnownCluster | None:
        """Return the cached cluster that was reached through `start` or has it as a member."""
        known = self._read()
        if start in known:
            return known[start]
        return next((seen for seen in known.values() if start in seen.members), None)

    def remember(self, start: str, cluster: KnownCluster) -> None:
        """Cache the cluster reached through `start`. Write errors are ignored."""
        found = cluster._replace(members=cluster.members[:MEMBERS_MAX])
        known = self._read()
        if self._path is None or known.get(start) == found:
            return
        latest = BoundedMap[str, KnownCluster](STARTS_MAX)
        latest.update([*known.items(), (start, found)])
        text = json.dumps({url: seen._asdict() for url, seen in latest.items()}, indent=1)
        with suppress(OSError):
            os.makedirs(os.path.dirname(self._path), mode=0o700, exist_ok=True)
            replace_file(self._path, text.encode())

    def _read(self) -> dict[str, KnownCluster]:
        if self._path is None:
            return {}
        try:
            with open(self._path, "rb") as file:
                stored = json.loads(file.read(FILE_BYTES_MAX))
            return {
                str(url): KnownCluster(
                    str(seen["name"]), list(map(str, seen["members"])), seen["day"]
                )
                for url, seen in stored.items()
            }
        except (OSError, ValueError, TypeError, KeyError, AttributeError):
            return {}
