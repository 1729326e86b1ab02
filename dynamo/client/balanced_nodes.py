"""Assigns each file to one of a program's addresses, and tracks which of them are healthy."""

import re
from collections.abc import Callable, Sequence
from hashlib import blake2b
from math import inf
from urllib.parse import unquote_to_bytes

from .node_list import NodeList

RECHECK_S = 2.0
"""How long an address is avoided after one failure. Other processes may still be using it."""

AVOID_S = 30.0
"""How long an address is avoided if it fails again."""

_FILE_PATH = re.compile(r"/v1/buckets/([^/]+)/[^/]+/(.+)")


def file_name(path: str) -> bytes:
    """Return BUCKET/KEY for the path of a file or of its tags or versions, and otherwise b""."""
    match = _FILE_PATH.fullmatch(path)
    return unquote_to_bytes(f"{match[1]}/{match[2]}") if match else b""


class BalancedNodeList(NodeList):
    """The addresses that a program has given, shared by all its threads."""

    is_fixed = True

    def __init__(self, urls: list[str], now: Callable[[], float]) -> None:
        super().__init__(urls[0], None)
        self.cluster_host = ""
        self._urls = list(dict.fromkeys(urls))
        self._now = now
        self._healthy = {urls[0]}
        self._avoided_until: dict[str, float] = {}

    def rank(self, path: str) -> list[str]:
        """Order the addresses for a file by rendezvous hashing. Other paths get the given order.

        The hash covers an address's position in the sorted list, so processes agree even if they
        shuffle the list, or write 127.0.0.1 for localhost. Later releases must agree too.
        """
        if len(self._urls) == 1 or not (name := file_name(path)):
            return self._urls
        scores = {
            url: blake2b(b"%d/%b" % (position, name)).digest()
            for position, url in enumerate(sorted(self._urls))
        }
        return sorted(scores, key=scores.__getitem__)

    def choose(self, candidates: Sequence[str]) -> str:
        return min(candidates, key=self.is_avoided)

    def is_avoided(self, url: str) -> bool:
        return self._now() < self._avoided_until.get(url, -inf)

    def is_healthy(self, url: str) -> bool:
        """Return True if an address served its last request. The first one starts as healthy."""
        return url in self._healthy

    def mark_healthy(self, url: str) -> None:
        super().mark_healthy(url)
        self._healthy.add(url)
        if self.is_avoided(url):
            self._avoided_until[url] = self._now()

    def mark_failed(self, url: str, reason: str, *, is_restarting: bool = False) -> None:
        if not self.is_avoided(url):  # Concurrent requests report the same failure.
            now = self._now()
            is_repeated = url in self._avoided_until and (
                not self.is_healthy(url) or now < self._avoided_until[url] + AVOID_S
            )
            pause_s = AVOID_S if is_repeated and not is_restarting else RECHECK_S
            self._avoided_until[url] = now + pause_s
        self._healthy.discard(url)
