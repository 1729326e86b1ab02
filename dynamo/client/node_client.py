"""A blocking HTTP client with failover and retries.

A request is sent to one address after another, in rounds with backoff. One that is not idempotent
is resent only if it certainly had no effect. Writes carry an `Idempotency-Key`, so that a retry
cannot undo another client's later write.
"""

import json
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from functools import partial
from io import BytesIO
from math import inf
from typing import Any, NamedTuple, TypedDict, Unpack

from .. import api
from ..api.route import Call
from ..text.manage_header import manage_headers
from ..text.phrases import escape_control_chars
from .attempts import RetryState
from .calls import Answer, NodeAnswer, encode_body, url_of
from .failure import EXIT_FAILURE, EXIT_STATUSES, EXIT_TEMPFAIL, Failure
from .known_members import CachedCluster
from .login import NO_LOGIN, Login
from .network_errors import COMMAND_ADVICE, ErrorAdvice, NetworkError, explain_outage
from .node_list import NodeList, display_url
from .node_release import RELEASE_ADVICE, check_cluster_release
from .queue_wait import CHECK_INTERVAL_S, RequestTimeoutExtender

# Help and local commands start without urllib3.
lazy from .transport import ConnectionPools, StreamedResponse

READ_TIMEOUT_S = 15.0
"""The read timeout for a silent node. A busy one gets `QUEUE_S` more."""

PROBE_TIMEOUT_S = 3.0
"""The timeout of a cheap request that detects a frozen node before the real one is sent."""

PROBE_AFTER_S = 10.0
"""An address is probed unless it has responded within this time."""

SIBLING_STATUSES = (300, 409)
"""The statuses with which a plain read lists a file's siblings, in 1.0.0 and later."""

BLOCK_BYTES = 256 * 1024
BODY_BYTES_MAX = 1024**3

_FATAL_CODES = ("no_such_bucket", "storage_full")
"""Error codes that would fail every remaining file of a copy."""

_ACCEPT_JSON = {"Accept": "application/json"}

_UNKNOWN_OUTCOME = "The request may have been carried out. Check that before you repeat it."

type ResponseReader[T] = Callable[[StreamedResponse], T]
BodyFactory = Callable[[], Iterable[bytes]]


class Timing(NamedTuple):
    """The client's time functions, which tests replace."""

    now: Callable[[], float]
    """A monotonic clock."""

    sleep: Callable[[float], None]
    wall: Callable[[], float]
    """Returns the time since the epoch."""


REAL_TIME = Timing(time.monotonic, time.sleep, time.time)  # noqa: TID251


class RequestOptions(TypedDict, total=False):
    """The options of `NodeClient.request`."""

    json_body: bytes
    blocks: BodyFactory
    headers: Mapping[str, str]
    accept: tuple[int, ...]
    repeat: bool
    has_keepalive: bool


class BodyConsumed(Failure):
    """Raised by a request body that cannot be produced a second time."""


class NodeClient:
    """A client for the addresses in a `NodeList`. Threads may share it."""

    def __init__(
        self,
        nodes: NodeList,
        timing: Timing,
        login: Login = NO_LOGIN,
        *,
        keep_errors: bool = False,
        read_timeout_s: float = READ_TIMEOUT_S,
        advice: ErrorAdvice = COMMAND_ADVICE,
    ) -> None:
        """`keep_errors` attaches response bodies to failures."""
        self.nodes = nodes
        self.timing = timing
        self.on_answer: Callable[[Answer[Any]], None] = lambda _: None
        self._login = login
        self._advice = advice
        self._keep_errors = keep_errors
        self._read_timeout_s = read_timeout_s
        self._waits_for_queue = read_timeout_s >= READ_TIMEOUT_S
        self._checked_at: dict[str, float] = {}
        self._pools = ConnectionPools(login, nodes.cluster_host, nodes.cluster_ca)
        self._responded_at: dict[str, float] = {}
        self._thread_state = threading.local()
        """The `node` and `attempts` of the calling thread's last request, for `make_failure`."""

    def call[R](self, call: Call[R], **options: Unpack[RequestOptions]) -> Answer[R]:
        """Send the request of a declared route, as `request` does."""
        url = url_of(call)  # First, because it explains a name that is not UTF-8.
        if (body := call.arguments.get("body")) is not None:
            options.setdefault("json_body", encode_body(body))
        answer = Answer(call, self.request(call.route.method, url, **options))
        self.on_answer(answer)
        return answer

    def fetch_or_none[R](self, call: Call[R], accept: tuple[int, ...]) -> R | None:
        """Return the reply, or None if the status is an error that is in `accept`."""
        answer = self.call(call, accept=accept)
        return answer.value if answer.status == 200 else None

    def request(
        self,
        method: str,
        target: str,
        *,
        json_body: bytes | None = None,
        blocks: BodyFactory | None = None,
        headers: Mapping[str, str] | None = None,
        accept: tuple[int, ...] = (),
        repeat: bool = True,
        has_keepalive: bool = False,
    ) -> NodeAnswer:
        """Send a request, and return the response.

        Raise `Failure` if the status is an error that is not in `accept`. Unless `repeat`, a
        request that may have taken effect is not sent again. `blocks` and `has_keepalive` are
        described at `exchange`.
        """
        request_headers = dict(headers or {})
        is_new_key = method in ("PUT", "PATCH", "DELETE") and "idempotency-key" not in map(
            str.lower, request_headers
        )
        if is_new_key:
            request_headers["Idempotency-Key"] = secrets.token_hex(16)
        if json_body is not None:
            request_headers |= {
                "Content-Type": "application/json",
                "Content-Length": str(len(json_body)),
            }
            blocks = lambda: (json_body,)  # noqa: E731
        exchange = partial(
            self.exchange,
            method,
            target,
            request_headers,
            read_all,
            blocks,
            repeat=repeat,
            has_keepalive=has_keepalive,
        )
        response: NodeAnswer = exchange(is_new_key=is_new_key)
        if _is_denied(response) and self._auth_header(self._last_node, target, 1):
            # If this fails too, the refusal of the credential that suits the request says more.
            with suppress(BodyConsumed):
                second_response = exchange(credential_index=1)
                if not _is_denied(second_response):
                    response = second_response
        if response.status > 300 and response.status not in (304, *accept):
            failure = self.make_failure(response)
            raise failure if repeat else _add_unknown_outcome_note(failure)
        return response

    def prefers_key(self, path: str) -> bool:
        """Return True if a request for `path` is first sent with an access key."""
        return self._login.credentials(self._last_node, path)[:1] == [self._login.key]

    def fetch_cluster(self) -> Answer[api.cluster.ClusterJson]:
        """Fetch `/v1/cluster`, check the node's release, and cache the members for failover."""
        self.nodes.needs_members = False
        response = self.call(api.cluster.get_cluster(), accept=(404,))
        if response.status == 404:
            raise Failure(
                f"{display_url(self.nodes.current_url)} is not the API port of a node. Use "
                "listen.api from the node's configuration.",
                ends_all=True,
            )
        cluster = response.json()  # Any release must be recognized.
        with suppress(KeyError, TypeError):  # The server may be no node at all.
            check_cluster_release(display_url(self._last_node), cluster)
        self.nodes.learn_members(cluster)
        return response

    def call_once[R](self, call: Call[R]) -> Answer[R]:
        """Send one GET without retries. Raise `NetworkError` if there is no response."""
        node = self._thread_state.node = self.nodes.current_url
        self._probe(node)
        url = url_of(call)
        headers = self._auth_header(node, url)
        stream = self._pools.send(node, "GET", url, headers, None, self._read_timeout_s)
        return Answer(call, read_all(stream))

    def exchange[T](
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        read: ResponseReader[T],
        blocks: BodyFactory | None = None,
        *,
        repeat: bool = True,
        credential_index: int = 0,
        is_new_key: bool = False,
        has_keepalive: bool = False,
    ) -> T:
        """Send a request with retries and failover, and return `read(response)`.

        Each attempt calls `blocks` for a fresh body, and may call `read`. Without a Content-Length,
        the body uses chunked transfer encoding. `credential_index` selects one of the login's.
        `is_new_key` states that the request's idempotency key has never been sent.
        `has_keepalive` states that a node is never silent while it runs the request.
        """
        if self.nodes.needs_members:
            self.discover_members()
        path = target.partition("?")[0]
        headers = {**manage_headers(method, path), **headers}
        attempts = RetryState(
            method, path, headers, self.nodes, self._find_owners(path), has_keepalive=has_keepalive
        )
        self._thread_state.attempts = attempts
        while candidates := attempts.candidates() or attempts.begin_round(self.timing.sleep):
            node = self._thread_state.node = self.nodes.choose(candidates)
            is_reused = node in self._responded_at
            is_probed = False
            try:
                if not self._prepare_attempt(node, attempts):
                    attempts.postponed_urls.add(node)
                    continue
                # After a probe, the server is not about to close the connection as idle.
                attempts.has_probe_response |= self._probe(node, is_forced=not repeat)
                is_probed = True
                fields = self._auth_header(node, target, credential_index) | attempts.headers
                if is_new_key and not attempts.has_failed and self.nodes.is_discovered(node):
                    _mark_first_attempt(fields)
                body = blocks() if blocks else None
                response = self._send(node, method, target, fields, body)
                if self._accept_response(attempts, response, repeat):
                    return read(response)
            except NetworkError as error:
                self._record_error(attempts, node, error, is_probed, is_reused)
                if attempts.is_outcome_unknown and not repeat:
                    raise _lost_connection(error) from None
            except BodyConsumed as consumed_error:
                attempts.refusal = attempts.refusal or consumed_error
                break
            if attempts.is_outcome_unknown and not repeat:
                break
        attempts.mark_refusing_nodes_failed()
        raise self._final_failure(attempts, repeat)

    def make_failure(self, response: NodeAnswer, message: str = "") -> Failure:
        """Convert an error response to a `Failure`. `message` overrides its message."""
        detail = message or _json_field(response, "detail")
        code = _json_field(response, "code") or _json_field(response, "error")
        if not detail:
            detail = f"{display_url(self._last_node)} responded with status {response.status}."
            if response.status < 500:
                detail += " Is this listen.api of a node, and not its S3 or cluster port?"
        if code == "no_credentials" and not message:
            node = self._last_node
            if self._login.has_credentials and not self._login.credentials(node, "/"):
                advice = self._advice.use_tls.format(node=display_url(node))
                detail += f" Your credential is only sent over TLS. {advice}"
            else:
                detail += f" {self._advice.log_in}"
        if code == "no_such_route" and not message:
            detail += f" {RELEASE_ADVICE}"
        status = EXIT_STATUSES.get(response.status, EXIT_FAILURE)
        if code == "digest_mismatch":
            status = EXIT_FAILURE
        attempts = getattr(self._thread_state, "attempts", None)
        is_rejected = response.status < 500 or response.headers["X-Dynamo-Outcome"] == "rejected"
        return Failure(
            detail if message else escape_control_chars(detail),
            status,
            code,
            subject=_json_field(response, "subject"),
            document=response.body if self._keep_errors else b"",
            ends_all=code in _FATAL_CODES,
            is_outcome_unknown=not is_rejected or bool(attempts and attempts.is_outcome_unknown),
        )

    def fail_over(
        self, node: str, reason: str = "dropped the connection", *, is_restarting: bool = False
    ) -> None:
        """Prefer other addresses to `node`, and do not reuse its connections."""
        self._responded_at.pop(node, None)
        self._pools.disconnect(node)
        self.nodes.mark_failed(node, reason, is_restarting=is_restarting)

    def check_health(self, node: str, timeout_s: float) -> float:
        """Return when an address last responded. All waiting threads share one health check."""
        now = self.timing.now()
        if timeout_s > 0 and now >= self._checked_at.get(node, -inf) + CHECK_INTERVAL_S:
            self._checked_at[node] = now
            with suppress(NetworkError):
                if self._send_probe(node, "/healthz", timeout_s).status < 500:
                    self._responded_at[node] = self.timing.now()
        return self._responded_at.get(node, -inf)

    def close(self) -> None:
        """Close the idle connections. The next request opens another one."""
        self._pools.close()

    @property
    def _last_node(self) -> str:
        return getattr(self._thread_state, "node", self.nodes.current_url)

    def _find_owners(self, path: str) -> list[str]:
        """Return the addresses to prefer for a path. `PartitionAwareClient` overrides this."""
        return []

    def _prepare_attempt(self, node: str, attempts: RetryState) -> bool:
        """Return False to try the other addresses first. `BalancedClient` overrides this."""
        return True

    def _send(
        self,
        node: str,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: Iterable[bytes] | None = None,
    ) -> StreamedResponse:
        """Send a request once. Its `RetryState` decides whether it waits for the node's queue."""
        may_wait = self._waits_for_queue and self._thread_state.attempts.may_wait_for_queue
        wait = RequestTimeoutExtender(self, node, self.timing.now) if may_wait else None
        response = self._pools.send(node, method, target, headers, body, self._read_timeout_s, wait)
        self._responded_at[node] = self.timing.now()
        return response

    def _send_probe(self, node: str, path: str, timeout_s: float) -> NodeAnswer:
        timeout_s = min(timeout_s, self._read_timeout_s)
        return read_all(self._pools.send(node, "GET", path, _ACCEPT_JSON, None, timeout_s))

    def discover_members(self) -> None:
        """Discover the nodes available for failover."""
        try:
            if self._login.key and not self._login.admin_token:
                self._discover_nodes()
            else:
                self.fetch_cluster()
        except Failure as failure:
            if failure.ends_all:
                raise  # No node responds, or it is not supported.

    def _discover_nodes(self) -> None:
        """Discover nodes through `/v1/access`, which needs no admin token."""
        self.nodes.needs_members = False
        response = self.call(api.access.get_access(), accept=(404,))
        if response.status == 404:
            self.fetch_cluster()  # Its error says what is at this address.
        greeting = self.request("GET", "/", headers=_ACCEPT_JSON, accept=(401, 403, 404))
        self.nodes.learn_addresses(response.json(), _json_field(greeting, "cluster_id"))

    def _auth_header(self, node: str, target: str, index: int = 0) -> dict[str, str]:
        """Return the header with the user's credential for a request, if there is one."""
        credentials = self._login.credentials(node, target)
        return {"Authorization": f"Bearer {credentials[index]}"} if len(credentials) > index else {}

    def _probe(self, node: str, *, is_forced: bool = False) -> bool:
        """Raise `NetworkError` if a node is unresponsive or in a different cluster.

        Return False if no probe was needed.
        """
        expected_cluster = self.nodes.expected_cluster(node)
        is_recent = self.timing.now() - self._responded_at.get(node, -inf) < PROBE_AFTER_S
        if not is_forced and (
            is_recent or (self._read_timeout_s <= PROBE_TIMEOUT_S and not expected_cluster)
        ):
            return False
        response = self._send_probe(node, "/", PROBE_TIMEOUT_S)
        if expected_cluster is None:
            if self.nodes.notice_new_cluster(_json_field(response, "cluster_id")):
                # A client of its own leaves the state of the request in progress alone.
                with closing(NodeClient(self.nodes, self.timing, self._login)) as client:
                    client.discover_members()
        elif not self._is_in_cluster(node, response, expected_cluster):
            reason = f"it is no longer in the cluster {expected_cluster.name}"
            if _json_field(response, "cluster") == expected_cluster.name:
                reason = f"it is not in the same cluster named {expected_cluster.name}"
            raise NetworkError(OSError(reason), is_sent=False)
        return True

    def _is_in_cluster(self, node: str, greeting: NodeAnswer, cluster: CachedCluster) -> bool:
        """Compare the cluster's id, or else its name, with a node's anonymous greeting."""
        is_hidden = _json_field(greeting, "service") == "dynamo" and not _json_field(
            greeting, "cluster"
        )
        if is_hidden and cluster.cluster_id:
            headers = _ACCEPT_JSON | self._auth_header(node, "/v1/cluster")
            greeting = read_all(self._pools.send(node, "GET", "/", headers, None, PROBE_TIMEOUT_S))
        name = _json_field(greeting, "cluster")
        if name and cluster.cluster_id and "cluster_id" in greeting.json():
            return _json_field(greeting, "cluster_id") == cluster.cluster_id
        # Without an id, the certificate or the user's credential has to tell clusters apart.
        is_authenticated = node.startswith("https:") or (is_hidden and self._login.has_credentials)
        return is_authenticated or name == cluster.name

    def _accept_response(
        self, attempts: RetryState, response: StreamedResponse, repeat: bool
    ) -> bool:
        """Return True if a response ends its request. Otherwise record it in `attempts`."""
        if response.status == 503 or (repeat and _is_gateway_error(response)):
            refusal = self.make_failure(read_all(response))
            refusal.exit_code = EXIT_TEMPFAIL
            attempts.add_refusal(response.node, refusal, response.headers.get("Retry-After", ""))
            return False
        attempts.mark_refusing_nodes_failed(served_by=response.node)
        self.nodes.mark_healthy(response.node)
        is_denied_directly = response.status == 403 and self.nodes.is_discovered(response.node)
        if is_denied_directly and self.nodes.failover_urls(attempts.tried_urls):
            # A policy may allow only the source address that requests have behind a load balancer.
            attempts.refusal = self.make_failure(read_all(response))
            attempts.tried_urls.update(filter(self.nodes.is_discovered, attempts.owners))
            return False
        return True

    def _record_error(
        self, attempts: RetryState, node: str, error: NetworkError, is_probed: bool, is_reused: bool
    ) -> None:
        """Record a network error, and decide whether to leave its address."""
        if is_reused and error.is_closed and node not in attempts.errors:
            # A healthy node may close an idle connection just as it is used again.
            self._responded_at.pop(node, None)
            self._pools.disconnect(node)
        else:
            reason = "is not trusted" if error.is_untrusted else "is not responding"
            self.fail_over(node, reason, is_restarting=error.is_refused)
            attempts.tried_urls.add(node)
        attempts.add_error(node, error, is_probed)

    def _final_failure(self, attempts: RetryState, repeat: bool) -> Failure:
        failure = attempts.refusal or explain_outage(
            attempts.errors, self._advice, self.nodes.is_first_use
        )
        failure.is_outcome_unknown = attempts.is_outcome_unknown
        return failure if repeat else _add_unknown_outcome_note(failure)


def read_all(response: StreamedResponse) -> NodeAnswer:
    """Read a whole body. Raise `NetworkError` if it is truncated, and `Failure` if too large."""
    body = BytesIO()
    while block := response.read(BLOCK_BYTES):
        body.write(block)
        if body.tell() > BODY_BYTES_MAX:
            response.close()
            message = "The response is larger than 1 GiB. Request a part of it, or stream it."
            raise Failure(message, code="response_too_large")
    return NodeAnswer(response.status, response.headers, body.getvalue())


def _add_unknown_outcome_note(failure: Failure) -> Failure:
    """Complete the error of a request that is not idempotent."""
    if failure.is_outcome_unknown:
        failure.add_advice(_UNKNOWN_OUTCOME)
    return failure


def _mark_first_attempt(headers: dict[str, str]) -> None:
    """Send the idempotency key as AWS SDKs do, which spares the node a search for earlier attempts.

    That is not safe for a given address, which may be a load balancer that resends requests.
    """
    headers["amz-sdk-invocation-id"] = headers.pop("Idempotency-Key")
    headers["amz-sdk-request"] = "attempt=1"


def _lost_connection(error: NetworkError) -> Failure:
    message = f"The connection was lost before the response arrived ({error})."
    return _add_unknown_outcome_note(Failure(message, is_outcome_unknown=True))


def _is_denied(response: NodeAnswer) -> bool:
    return response.status == 403 and _json_field(response, "code") == "access_denied"


def _is_gateway_error(response: StreamedResponse) -> bool:
    """Return True for a 502 or 504 from a load balancer. A node's own errors are JSON."""
    return response.status in (502, 504) and "json" not in response.headers.get_content_type()


def _json_field(response: NodeAnswer, name: str) -> str:
    """Return a field of a JSON response, or "" if it is missing."""
    try:
        return str(json.loads(response.body).get(name) or "")
    except ValueError, AttributeError:
        return ""
