"""Node addresses and the failover order."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

import click

from dynamo.client.failure import WRONG_USE, Failure
from dynamo.client.known_members import KnownCluster, KnownMembers
from dynamo.runtime.local_addresses import is_local_address
from dynamo.text.decoding import has_variable, unquote

DEFAULT_PORT = 8001


def node_url(text: str) -> str:
    """Normalize a URL, HOST:PORT or HOST to a node URL."""
    if has_variable(text := unquote(text)):
        raise Failure(f"{text!r} has an unexpanded variable. Write its value.", WRONG_USE)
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
            f"{text!r} is not the address of a node. Write it like http://n1.example.com:8001.",
            WRONG_USE,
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

    def __init__(self, start: str, known: KnownMembers | None, now: float = 0.0) -> None:
        """`start` is the preferred node, and `now` Unix time. Failover needs the cache `known`."""
        self._start = node_url(start)
        self._known = known or KnownMembers(None)
        self._day = int(now // 86400)
        self._urls = [self._start]
        self._remembered = ""
        """The cluster name, if the member list came from the cache."""
        self.current = self._start
        """The URL that requests currently go to."""

        seen = self._known.find(self._start)
        self.wants_members = known is not None and (seen is None or seen.day != self._day)
        """True if the cached member list, which failover needs, is missing or stale."""

        self.is_quiet = False
        """True to suppress failover messages."""

        self.cluster_host = urlsplit(self._start).hostname or ""
        """The user's name for the cluster. Discovered members may have a certificate for it."""

        self.cluster_ca = ""
        """CA certificates from the cluster itself, which are trusted besides the user's."""

        self.has_responded = False
        """True once a node has served a request. From then on, an outage is worth waiting for."""

        self._failures: dict[str, str] = {}
        """How each address has failed, until it is used again."""

    @property
    def has_never_answered(self) -> bool:
        """True if the preferred node is local and not in the member cache."""
        is_here = is_loopback(urlsplit(self._start).hostname or "")
        return is_here and self._known.find(self._start) is None

    def learn(self, seen: Any) -> None:
        """Cache the members from a `GET /v1/cluster` response."""
        try:
            members = sorted(seen["members"], key=lambda member: member["liveness"] != "alive")
            own_address = {member["name"]: member["api"] for member in members}.get(
                seen["node"], ""
            )
            self._take(str(seen["cluster"]), [member["api"] for member in members], own_address)
        except (KeyError, TypeError, AttributeError):
            return

    def learn_addresses(self, seen: Any) -> None:
        """Cache the nodes from a `GET /v1/access` response."""
        try:
            addresses = list(seen["nodes"])
            self._take(str(seen["cluster"]), addresses, addresses[0])
        except (KeyError, TypeError, IndexError):
            return

    def _take(self, name: str, addresses: list[str], own_address: str) -> None:
        """Cache a cluster. `own_address` is the advertised address of the queried node."""
        scheme = urlsplit(self._start).scheme
        urls = [f"{scheme}://{address}" for address in addresses]
        cluster = KnownCluster(name, urls, self._day)
        self._urls = list(dict.fromkeys((self._start, *urls)))
        self._remembered = ""
        if self.current == self._start and not _leads_elsewhere(self._start, own_address):
            self._known.remember(self._start, cluster)

    def others(self, silent: set[str]) -> list[str]:
        """Return the failover candidates, excluding those in `silent`."""
        if len(self._urls) == 1:
            known = self._known.find(self._start)
            if known is not None:
                self._urls = list(dict.fromkeys((self._start, *known.members)))
                self._remembered = known.name
        return [url for url in self._urls if url not in silent]

    def is_discovered(self, url: str) -> bool:
        """Return True for an owner's address that a program has not given."""
        return self.is_fixed and url not in self._urls

    def expected_cluster(self, url: str) -> str:
        """Return the name of the cluster that the node `url` must belong to, or "" if any will do.

        Another cluster may use a remembered address by now.
        """
        return "" if url == self._start else self._remembered

    def rank(self, path: str) -> list[str]:
        """Return the addresses for a request, best first."""
        return self.others(set())

    def choose(self, candidates: Sequence[str]) -> str:
        """Choose the address for one attempt."""
        before = self.current
        url = min(candidates, key=lambda each: (each in self._failures, each != before))
        self.current = url
        if url != before and not self.is_quiet and (why := self._failures.get(before)):
            click.echo(f"{short(before)} {why}. Using {short(url)} instead.", err=True)
        self._failures.pop(url, None)
        return url

    def mark_healthy(self, url: str) -> None:
        self.has_responded = True

    def mark_failed(self, url: str, why: str, *, is_restarting: bool = False) -> None:
        """`is_restarting` means that the node is stopped or not ready, which is cheap to check."""
        self._failures[url] = why


def short(url: str) -> str:
    """Return a node URL for display."""
    return url.removeprefix("http://")


def _leads_elsewhere(start: str, own_address: str) -> bool:
    """Return True if `start` is a local tunnel to a remote node at `own_address`.

    Such a cluster must not be cached: once the tunnel is closed, the user expects the local node.
    """
    host = urlsplit(start).hostname or ""
    if not is_loopback(host):
        return False
    return not is_local_address(urlsplit(f"//{own_address}").hostname or "")


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
