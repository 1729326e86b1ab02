"""Node addresses and the failover order."""

import ipaddress
import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

from ..common.local_addresses import is_local_address
from ..text.decoding import has_unexpanded_variable, unquote
from ..text.releases import OLDEST_RELEASE
from .failure import EXIT_USAGE, Failure
from .known_members import CachedCluster, MemberCache
lazy from ..text.redaction import redact_url

DEFAULT_PORT = 8001
DEFAULT_NODE = f"127.0.0.1:{DEFAULT_PORT}"


def node_url(text: str) -> str:
    """Normalize a URL, HOST:PORT or HOST to a node URL."""
    if has_unexpanded_variable(text := unquote(text)):
        message = f"{redact_url(text)!r} has an unexpanded variable. Write its value."
        raise Failure(message, EXIT_USAGE)
    has_scheme = "://" in text
    try:
        parts = urlsplit(text if has_scheme else f"http://{text}")
        host = parts.hostname
        port = parts.port
    except ValueError:
        host = port = None
    if (
        not host
        or not re.fullmatch(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?|[0-9a-f.]*:[0-9a-f:.]+(%\w+)?", host)
        or port == 0
        or parts.scheme not in ("http", "https")
        or parts.path not in ("", "/")
    ):
        raise Failure(
            f"{redact_url(text)!r} is not the address of a node. "
            "Write it like http://n1.example.com:8001.",
            EXIT_USAGE,
        )
    if port is None and not has_scheme:
        port = DEFAULT_PORT
    host = f"[{host}]" if ":" in host else host
    return f"{parts.scheme}://{host}" + (f":{port}" if port else "")


class NodeList:
    """The known nodes of one cluster, shared by all threads of a command.

    Requests go to one node until it fails.
    """

    is_fixed = False
    """True if the user has listed all addresses, and any of them may serve any request."""

    def __init__(self, seed_url: str, cache: MemberCache | None, now: float = 0.0) -> None:
        """`seed_url` is the preferred node, and `now` Unix time. Failover needs the `cache`."""
        self._seed_url = node_url(seed_url)
        self._cache = cache or MemberCache(None)
        self._day = int(now // 86400)
        self._urls = [self._seed_url]
        self._cluster: CachedCluster | None = None
        """The cluster to which the other addresses belonged when they were learned."""
        self._is_seed_advertised = False
        """True if the preferred address too comes from that cluster, and not from the user."""
        self.current_url = self._seed_url
        """The URL that requests currently go to."""

        cached_cluster = self._cache.find(self._seed_url)
        self.needs_members = cache is not None and (
            cached_cluster is None
            or (cached_cluster.day, cached_cluster.oldest_release) != (self._day, OLDEST_RELEASE)
        )
        """True if the cached member list, which failover needs, is missing or stale."""

        self.cluster_host = urlsplit(self._seed_url).hostname or ""
        """The user's name for the cluster. Discovered members may have a certificate for it."""

        self.cluster_ca = ""
        """CA certificates from the cluster itself, which are trusted besides the user's."""

        self.has_responded = False
        """True once a node has served a request. From then on, an outage is worth waiting for."""

        self.has_seed_responded = False
        self._cached_id = cached_cluster.cluster_id if cached_cluster else ""
        """The cluster's id in the cache, until this command has learned the members itself."""

        self._failures: dict[str, str] = {}
        """How each address has failed, until it is used again."""

    @property
    def is_first_use(self) -> bool:
        """True if the preferred node is local and not in the member cache."""
        is_local = is_loopback(urlsplit(self._seed_url).hostname or "")
        return is_local and self._cache.find(self._seed_url) is None

    def learn_members(self, cluster: Any) -> None:
        """Cache the members from a `GET /v1/cluster` response."""
        try:
            members = sorted(cluster["members"], key=lambda member: member["liveness"] != "alive")
            advertised_address = {member["name"]: member["api"] for member in members}.get(
                cluster["node"], ""
            )
            self._set_members(
                str(cluster["cluster"]),
                str(cluster.get("cluster_id", "")),
                [member["api"] for member in members],
                advertised_address,
            )
        except KeyError, TypeError, AttributeError:
            return

    def learn_addresses(self, access: Any, cluster_id: str) -> None:
        """Cache the nodes from a `GET /v1/access` response."""
        try:
            addresses = list(access["nodes"])
            self._set_members(str(access["cluster"]), cluster_id, addresses, addresses[0])
        except KeyError, TypeError, IndexError:
            return

    def _set_members(
        self, name: str, cluster_id: str, addresses: list[str], advertised_address: str
    ) -> None:
        """Cache a cluster. `advertised_address` is that of the queried node."""
        scheme = urlsplit(self._seed_url).scheme
        urls = [f"{scheme}://{address}" for address in addresses]
        cluster = CachedCluster(name, urls, self._day, cluster_id, OLDEST_RELEASE)
        self._urls = list(dict.fromkeys((self._seed_url, *urls)))
        self._cluster = cluster
        self._cached_id = ""
        if self.current_url == self._seed_url and not _is_tunnel(
            self._seed_url, advertised_address
        ):
            self._cache.remember(self._seed_url, cluster)

    def failover_urls(self, excluded_urls: set[str]) -> list[str]:
        """Return the failover candidates, excluding those in `excluded_urls`."""
        if len(self._urls) == 1:
            cached_cluster = self._cache.find(self._seed_url)
            if cached_cluster is not None:
                self._urls = list(dict.fromkeys((self._seed_url, *cached_cluster.members)))
                self._cluster = cached_cluster
        return [url for url in self._urls if url not in excluded_urls]

    def is_discovered(self, url: str) -> bool:
        """Return True for an owner's address that a program has not given."""
        return self.is_fixed and url not in self._urls

    def expected_cluster(self, url: str) -> CachedCluster | None:
        """Return the cluster that the node `url` must belong to, or None if any will do.

        Another cluster may use a remembered address by now.
        """
        return self._cluster if url != self._seed_url or self._is_seed_advertised else None

    def adopt_cluster(self, source: NodeList) -> None:
        """Require the preferred node to be in the cluster of `source`, if that has an id."""
        if source._cluster is not None and source._cluster.cluster_id:
            self._cluster = source._cluster
            self._is_seed_advertised = True

    def notice_new_cluster(self, cluster_id: str) -> bool:
        """Return True, once, if the preferred node is no longer in the cached cluster."""
        is_new = bool(cluster_id) and self._cached_id not in ("", cluster_id)
        if is_new:
            self._cached_id = ""
        return is_new

    def rank(self, path: str) -> list[str]:
        """Return the addresses for a request, best first."""
        return self.failover_urls(set())

    def choose(self, candidates: Sequence[str]) -> str:
        """Choose the address for one attempt."""
        previous_url = self.current_url
        url = min(
            candidates,
            key=lambda candidate: (candidate in self._failures, candidate != previous_url),
        )
        self.current_url = url
        self._failures.pop(url, None)
        return url

    def mark_healthy(self, url: str) -> None:
        self.has_responded = True
        self.has_seed_responded |= url == self._seed_url

    def mark_failed(self, url: str, reason: str, *, is_restarting: bool = False) -> None:
        """`is_restarting` means that the node is stopped or not ready, which is cheap to check."""
        self._failures[url] = reason


def display_url(url: str) -> str:
    """Return a node URL for display."""
    return url.removeprefix("http://")


def _is_tunnel(seed_url: str, advertised_address: str) -> bool:
    """Return True if `seed_url` is a local tunnel to a remote node at `advertised_address`.

    Such a cluster must not be cached: once the tunnel is closed, the user expects the local node.
    """
    host = urlsplit(seed_url).hostname or ""
    if not is_loopback(host):
        return False
    return not is_local_address(urlsplit(f"//{advertised_address}").hostname or "")


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
