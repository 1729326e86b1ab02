"""An optional cache of cluster members, which the CLI uses for failover.

It is `~/.local/state/dynamo/members.json` (or under `$XDG_STATE_HOME`), readable only by its owner.
"""

import json
import os
from contextlib import suppress
from typing import NamedTuple

from ..common.atomic_file import replace_file
from ..common.bounds import BoundedMap
from .user_files import locate_user_file

CLUSTERS_MAX = 16
"""The maximum number of cache entries. The least recently updated one is evicted."""

MEMBERS_MAX = 16
FILE_BYTES_MAX = 256 * 1024


class CachedCluster(NamedTuple):
    """A cluster as it was last seen."""

    name: str
    members: list[str]
    """The members' API URLs."""

    day: int
    """When the cluster was last seen, in days since the epoch."""

    cluster_id: str = ""
    """Tells clusters of the same name apart."""

    oldest_release: str = ""
    """The `OLDEST_RELEASE` against which the node was checked."""


def member_cache_file() -> str | None:
    """Return the path of the member cache, or None if the user has no home directory."""
    return locate_user_file("XDG_STATE_HOME", ".local/state", "members.json")


class MemberCache:
    """The member cache at `path`, keyed by the URL through which each cluster was reached."""

    def __init__(self, path: str | None) -> None:
        self._path = path

    def find(self, seed_url: str) -> CachedCluster | None:
        """Return the cached cluster that was reached through `seed_url` or has it as a member."""
        clusters = self._read()
        if seed_url in clusters:
            return clusters[seed_url]
        return next((cluster for cluster in clusters.values() if seed_url in cluster.members), None)

    def remember(self, seed_url: str, cluster: CachedCluster) -> None:
        """Cache the cluster reached through `seed_url`. Write errors are ignored."""
        trimmed_cluster = cluster._replace(members=cluster.members[:MEMBERS_MAX])
        clusters = self._read()
        if self._path is None or clusters.get(seed_url) == trimmed_cluster:
            return
        for url in cluster.members:
            if url in clusters and clusters[url].cluster_id != cluster.cluster_id:
                del clusters[url]  # A former cluster had this address.
        recent_clusters = BoundedMap[str, CachedCluster](CLUSTERS_MAX)
        recent_clusters.update([*clusters.items(), (seed_url, trimmed_cluster)])
        text = json.dumps(
            {url: cached_cluster._asdict() for url, cached_cluster in recent_clusters.items()},
            indent=1,
        )
        with suppress(OSError):
            os.makedirs(os.path.dirname(self._path), mode=0o700, exist_ok=True)
            replace_file(self._path, text.encode())

    def _read(self) -> dict[str, CachedCluster]:
        if self._path is None:
            return {}
        try:
            with open(self._path, "rb") as file:
                document = json.loads(file.read(FILE_BYTES_MAX))
            return {
                str(url): CachedCluster(
                    str(fields["name"]),
                    list(map(str, fields["members"])),
                    fields["day"],
                    str(fields.get("cluster_id", "")),
                    str(fields.get("oldest_release", "")),
                )
                for url, fields in document.items()
            }
        except OSError, ValueError, TypeError, KeyError, AttributeError:
            return {}
