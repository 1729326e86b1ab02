"""The retry state of one request: the addresses that remain, its errors, and its budget."""

from collections.abc import Callable, Mapping
from math import ceil

from ..common.bounds import backoff
from .failure import Failure
from .network_errors import NetworkError, Unreachable
from .node_list import NodeList, display_url
from .queue_wait import QueueTimeout

ROUNDS_MAX = 5
"""The maximum number of rounds over the addresses."""

FIRST_PROBES_MAX = 3
"""The rounds for an address that has never responded, if its probe times out. It may be a load
balancer that has chosen a frozen node."""

SHORT_WAITS = 2
"""The timeouts of a request with keepalives before it waits for a queue. A load balancer may
leave it with a frozen node for minutes, while others answer the health checks."""

BACKOFF_S = 0.5
"""The initial backoff, which doubles with each retry."""

TOTAL_BACKOFF_MAX_S = 60.0
"""The maximum total backoff for one request."""


class RetryState:
    """One request, and what it has met so far. `owners` come before the addresses of `nodes`."""

    def __init__(
        self,
        method: str,
        path: str,
        headers: Mapping[str, str],
        nodes: NodeList,
        owners: list[str],
        *,
        has_keepalive: bool = False,
    ) -> None:
        self.method = method
        self.path = path
        self.headers = dict(headers)
        self.owners = owners
        self._nodes = nodes
        self._rounds = 0
        self._rounds_max = 1
        self._waited_s = 0.0
        self._retry_after_s = 0.0
        self.tried_urls: set[str] = set()
        """The addresses that have failed in this round."""
        self.postponed_urls: set[str] = set()
        """The addresses to use only after all others."""
        self._refused_by: set[str] = set()
        """The addresses with an error response, which may be no fault of theirs."""
        self._was_overloaded = False
        self._short_waits = SHORT_WAITS if has_keepalive else 0
        self.has_probe_response = False
        """True once an address has responded to a probe. A balancer may have further nodes."""
        self.has_queue_timeout = False
        """True once an attempt has timed out although its address responded to health checks."""
        self.errors: dict[str, NetworkError] = {}
        self.refusal: Failure | None = None
        """The most informative error response, which says more than any network error."""
        self.is_outcome_unknown = False

    @property
    def has_failed(self) -> bool:
        return bool(self.errors or self.refusal)

    @property
    def may_wait_for_queue(self) -> bool:
        return not (self.has_queue_timeout or self._short_waits)

    def candidates(self) -> list[str]:
        """Return the addresses for the next attempt of this round, best first."""
        urls = [*self.owners, *self._nodes.rank(self.path)]
        untried_urls = [url for url in urls if url not in self.tried_urls]
        return [url for url in untried_urls if url not in self.postponed_urls] or untried_urls

    def add_refusal(self, node: str, refusal: Failure, retry_after: str) -> None:
        """Record a 502, 503 or 504, and decide whether another address may do better."""
        if self.refusal is None or _rank_refusal(refusal) >= _rank_refusal(self.refusal):
            self.refusal = refusal
        if retry_after.isdecimal():
            self._retry_after_s = float(retry_after)
        self.is_outcome_unknown |= refusal.is_outcome_unknown
        self._rounds_max = ROUNDS_MAX
        self.tried_urls.add(node)
        if refusal.code == "not_ready":
            self._nodes.mark_failed(node, "is not ready", is_restarting=True)
        elif refusal.code == "too_few_votes":
            self._rounds_max = 1  # It lasts until an operator acts.
            self._end_round()
        elif not self._nodes.is_fixed:
            self._end_round()  # A command waits for the address that its user has chosen.
        elif refusal.code == "overloaded":
            if self._was_overloaded:
                self.postponed_urls.add(node)
                self._refused_by.add(node)
            self._was_overloaded = True
            self._end_round()  # Trying each address in each round would multiply the load.
        else:
            self._refused_by.add(node)

    def add_error(self, node: str, error: NetworkError, is_probed: bool) -> None:
        """Record a network error, and decide whether waiting may help."""
        self.errors[node] = error
        self.is_outcome_unknown |= is_probed and error.is_sent
        if self._short_waits and is_probed and error.is_timeout:
            self._short_waits -= 1
        if isinstance(error.cause, QueueTimeout):
            self.has_queue_timeout = True
            summary = f"{display_url(node)} passes health checks, but the request timed out."
            self.refusal = self.refusal or Unreachable(summary, "Run `dynamo doctor`.")
        nodes = self._nodes
        if (nodes.has_responded or self.has_probe_response) and not error.is_untrusted:
            self._rounds_max = ROUNDS_MAX
        elif error.is_sent and error.is_timeout and not is_probed:
            address_count = len(nodes.rank(self.path)) if nodes.is_fixed else 1
            self._rounds_max = max(self._rounds_max, ceil(FIRST_PROBES_MAX / address_count))
        elif error.is_sent and nodes.is_fixed and not error.is_wrong_address:
            self._rounds_max = ROUNDS_MAX

    def begin_round(self, sleep: Callable[[float], None]) -> list[str]:
        """Back off, and return the candidates. Return none if the rounds or time are used up."""
        backoff_s = max(backoff(self._rounds, BACKOFF_S), self._retry_after_s)
        self._rounds += 1
        self._waited_s += backoff_s
        # One more round lets a load balancer choose another node than a frozen one.
        is_hopeless = self.has_queue_timeout and self._rounds > 1
        if is_hopeless or self._rounds >= self._rounds_max or self._waited_s > TOTAL_BACKOFF_MAX_S:
            self._refused_by.clear()  # No address did better.
            return []
        sleep(backoff_s)
        self._retry_after_s = 0.0
        self.tried_urls.clear()
        return self.candidates()

    def _end_round(self) -> None:
        self.tried_urls.update(self.owners, self._nodes.rank(self.path))

    def mark_refusing_nodes_failed(self, served_by: str = "") -> None:
        """Mark the addresses that refused the request as failed, unless the cause has passed."""
        if served_by not in self._refused_by:
            for url in self._refused_by:
                self._nodes.mark_failed(url, "is not ready")


def _rank_refusal(refusal: Failure) -> int:
    """Rank a working node's error above a starting node's, and that above a load balancer's."""
    return {"": 0, "not_ready": 1}.get(refusal.code, 2)
