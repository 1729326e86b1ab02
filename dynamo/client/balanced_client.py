"""Keeps each file on one of a program's addresses, and moves it safely if that fails or recovers.

A write without a context replaces only what its node has. Writes through different nodes can thus
become siblings, while one node orders them.
"""

from threading import Lock

from ..common.bounds import BoundedMap
from .attempts import RetryState
from .balanced_nodes import BalancedNodeList, file_name
from .login import Login
from .network_errors import ErrorAdvice, NetworkError
from .node_client import READ_TIMEOUT_S, SIBLING_STATUSES, NodeClient, Timing, read_all

READY_TIMEOUT_S = 0.75
"""The timeout of the readiness check for a new or failed address, if another one is available."""

LAST_WRITERS_MAX = 10_000

_FILE_WRITES = {("PUT", "objects"), ("PUT", "uploads"), ("POST", "parts"), ("POST", "copy")}
_ORDERING_HEADERS = {"x-dynamo-context", "if-match", "if-none-match"}


class BalancedClient(NodeClient):
    """The `NodeClient` of a program. With a `timeout_s`, it does not wait for a node's queue."""

    nodes: BalancedNodeList

    def __init__(
        self,
        nodes: BalancedNodeList,
        timing: Timing,
        login: Login,
        *,
        timeout_s: float | None,
        advice: ErrorAdvice,
    ) -> None:
        read_timeout_s = READ_TIMEOUT_S if timeout_s is None else timeout_s
        super().__init__(nodes, timing, login, read_timeout_s=read_timeout_s, advice=advice)
        self._waits_for_queue = timeout_s is None
        self._lock = Lock()
        self._last_writer = BoundedMap[bytes, str](LAST_WRITERS_MAX)

    def _prepare_attempt(self, node: str, attempts: RetryState) -> bool:
        other_urls = set(attempts.candidates()) - attempts.postponed_urls - {node}
        alternatives = [url for url in other_urls if not self.nodes.is_avoided(url)]
        if alternatives and not self.nodes.is_healthy(node) and not self._check_readiness(node):
            return False
        if (attempts.method, *attempts.path.split("/")[4:5]) not in _FILE_WRITES:
            return True
        name = file_name(attempts.path)
        previous_writer = self._last_writer.get(name)
        # A recovered node may still lack the file's last write.
        if previous_writer in alternatives and not self._add_causal_context(node, attempts):
            return False
        with self._lock:
            self._last_writer[name] = node
        return True

    def _check_readiness(self, node: str) -> bool:
        """Return True if an address is ready and may be sent the key."""
        if self._auth_header(self.nodes.current_url, "/") and not self._auth_header(node, "/"):
            return False
        try:
            response = self._send_probe(node, "/readyz", READY_TIMEOUT_S)
        except NetworkError as error:
            self.fail_over(node, is_restarting=error.is_refused)
            return False
        if response.status >= 500:
            self.nodes.mark_failed(node, "is not ready", is_restarting=True)
            return False
        self._responded_at[node] = self.timing.now()
        return True

    def _add_causal_context(self, node: str, attempts: RetryState) -> bool:
        """Make a write replace what a quorum has. Return False if the file cannot be read."""
        if attempts.is_outcome_unknown or _ORDERING_HEADERS & set(map(str.lower, attempts.headers)):
            return True
        self._probe(node)
        segments = attempts.path.split("/")
        segments[4] = "objects"
        path = "/".join(segments)
        response = read_all(self._send(node, "HEAD", path, self._auth_header(node, path)))
        if context := response.headers["X-Dynamo-Context"]:
            attempts.headers["X-Dynamo-Context"] = context
        return response.status in (200, 404, *SIBLING_STATUSES)
