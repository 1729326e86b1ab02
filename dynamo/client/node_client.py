"""A blocking HTTP client with failover and retries.

It fails over when a node does not respond, and backs off after a 503. Only idempotent requests are
resent after a lost connection. Writes carry an `Idempotency-Key`, so that a retry cannot undo
another client's later write.
"""

from __future__ import annotations

import json
import secrets
import select
import socket
from collections.abc import Callable, Iterable, Mapping
from http.client import (
    BadStatusLine,
    HTTPConnection,
    HTTPException,
    HTTPMessage,
    HTTPResponse,
    HTTPSConnection,
    IncompleteRead,
    RemoteDisconnected,
)
from ssl import SSLCertVerificationError, SSLEOFError, SSLError, SSLZeroReturnError
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote, urlencode, urlsplit

from dynamo.bounds import backoff
from dynamo.client.failure import NOT_DONE, STATUSES, TRY_LATER, Failure
from dynamo.client.login import NO_LOGIN, Login
from dynamo.client.node_list import NodeList, short
from dynamo.text.phrases import printable

T = TypeVar("T")

CONNECT_S = 2.0
ANSWER_S = 15.0
"""The read timeout."""

GREETING_S = 3.0
"""The timeout of the cheap probe on a new connection, which detects a paused node early."""

ROUNDS_MAX = 5
"""The maximum number of passes over all nodes when a previously reachable cluster is down."""

TRIES_MAX = 5
"""The maximum number of attempts for a request that gets 503."""

WAIT_S = 0.5
"""The initial backoff, which doubles with each retry."""

WAITS_S_MAX = 60.0
"""The maximum total backoff for one request."""

BODY_BYTES_MAX = 64 * 1024 * 1024

_ENDS_ALL = ("no_such_bucket", "storage_full")
"""Error codes that would fail every remaining file of a copy."""

_WRONG_TIME, _WRONG_NAME = (9, 10), (62, 64)
"""OpenSSL verification codes for an invalid validity period and for a host name mismatch."""

Read = Callable[[HTTPResponse], T]
Blocks = Callable[[], Iterable[bytes]]


class Timing(NamedTuple):
    """The client's time functions, which tests replace."""

    now: Callable[[], float]
    """A monotonic clock."""

    sleep: Callable[[float], None]
    wall: Callable[[], float]
    """Returns the time since the epoch."""


class Advice(NamedTuple):
    """The remedies in error messages, which differ between the command line and a program."""

    other_node: str
    first_node: str
    log_in: str
    use_tls: str
    trust: str


COMMAND_ADVICE = Advice(
    other_node="specify another one with --node.",
    first_node=" If this machine has no node yet, `dynamo init` creates one.",
    log_in="Log in with `dynamo login`.",
    use_tls="Use --node https://{node}.",
    trust="run `dynamo login {node} --ca FILE`",
)


class Unreachable(Failure):
    """No node responded. `summary` is the message without the advice."""

    def __init__(self, summary: str, advice: str) -> None:
        super().__init__(f"{summary} {advice}", code="unreachable", ends_all=True)
        self.summary = summary


class NodeAnswer(NamedTuple):
    """A fully read HTTP response."""

    status: int
    headers: HTTPMessage
    body: bytes

    def json(self) -> Any:
        """Parse the body. Raise `Failure` if it is not JSON."""
        try:
            return json.loads(self.body)
        except ValueError:
            raise Failure(
                "The response is not JSON. Check that this is the address of a node."
            ) from None


class _PlainConnection(HTTPConnection):
    """A plain HTTP connection that resolves the host name as bytes.

    Resolving a `str` imports the IDNA codec, which takes a tenth of a command's run time.
    """

    def connect(self) -> None:
        host: Any = self.host.encode() if self.host.isascii() else self.host
        self.sock = socket.create_connection((host, self.port), self.timeout)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


class _Attempts:
    """The retry state of one request."""

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        self._waited = 0.0
        self.silent: set[str] = set()
        """The nodes that have failed in this round."""
        self.rounds = 0
        self.busy = 0

    def wait(self, number: int, at_least: float = 0.0) -> bool:
        """Back off before a retry. Return False if that would exceed `WAITS_S_MAX`."""
        seconds = max(backoff(number - 1, WAIT_S), at_least)
        if self._waited + seconds > WAITS_S_MAX:
            return False
        self._waited += seconds
        self._timing.sleep(seconds)
        return True


class NodeClient:
    """A client with one connection. Each thread needs its own."""

    def __init__(
        self,
        nodes: NodeList,
        timing: Timing,
        login: Login = NO_LOGIN,
        *,
        keep_errors: bool = False,
        answer_s: float = ANSWER_S,
        advice: Advice = COMMAND_ADVICE,
    ) -> None:
        """`keep_errors` attaches response bodies to failures. `answer_s` is the read timeout."""
        self.nodes = nodes
        self.timing = timing
        self._login = login
        self._advice = advice
        self._keep_errors = keep_errors
        self._answer_s = answer_s
        self._connection: HTTPConnection | None = None
        self._url = ""
        self._was_answered = False

    def ask(
        self,
        method: str,
        path: str,
        query: Mapping[str, str | int] | None = None,
        *,
        body: Any = None,
        blocks: Blocks | None = None,
        headers: Mapping[str, str] | None = None,
        accept: tuple[int, ...] = (),
        repeat: bool = True,
    ) -> NodeAnswer:
        """Send a request, with `body` as JSON, and return the response.

        Raise `Failure` if the status is an error that is not in `accept`. Unless `repeat`, a
        request that a node may have received is not sent again. `blocks` is described at
        `exchange`.
        """
        sent = dict(headers or {})
        if method in ("PUT", "DELETE") and "idempotency-key" not in map(str.lower, sent):
            sent["Idempotency-Key"] = secrets.token_hex(16)
        if body is not None:
            data = json.dumps(body, ensure_ascii=False).encode()
            sent |= {"Content-Type": "application/json", "Content-Length": str(len(data))}
            blocks = lambda: (data,)  # noqa: E731
        target = f"{path}?{urlencode(query, quote_via=quote)}" if query else path
        answer = self.exchange(method, target, sent, read_all, blocks, repeat=repeat)
        if answer.status == 403 and _field(answer, "code") == "access_denied":
            answer = self._ask_again(answer, method, target, sent, blocks, repeat)
        if answer.status > 300 and answer.status not in (304, *accept):
            raise self.failure(answer)
        return answer

    def cluster(self) -> NodeAnswer:
        """Fetch `/v1/cluster`, and cache its members for failover."""
        self.nodes.wants_members = False
        answer = self.ask("GET", "/v1/cluster", accept=(404,))
        if answer.status == 404:
            raise Failure(
                f"{short(self.nodes.current)} is not the API port of a node. Use listen.api from "
                "the node's configuration.",
                ends_all=True,
            )
        self.nodes.learn(answer.json())
        return answer

    def look(self, path: str) -> NodeAnswer:
        """Send one GET without retries. Network errors raise `OSError` or `HTTPException`."""
        try:
            connection = self._connect()
            return read_all(_send(connection, "GET", path, self._credential(path), None)[0])
        finally:
            self.close()

    def exchange(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        read: Read[T],
        blocks: Blocks | None = None,
        *,
        repeat: bool = True,
    ) -> T:
        """Send a request with retries and failover, and return `read(response)`.

        Each attempt calls `blocks` for a fresh body, and may call `read`. Without a Content-Length,
        the body uses chunked transfer encoding.
        """
        if self.nodes.wants_members:
            self._discover_members()
        if not repeat:
            self.close()
        tries = _Attempts(self.timing)
        while True:
            reused, sent = self._connection is not None, False
            try:
                connection = self._connect()
                sent = True
                self._was_answered |= self.nodes.is_fixed
                all_headers = {**self._credential(target), **headers}
                response, complete = _send(connection, method, target, all_headers, blocks)
                self._was_answered = True
                if response.status == 503 or (repeat and _is_gateway_error(response)):
                    self._handle_unavailable(read_all(response), tries)
                    if not complete:
                        self.close()
                    continue
                result = read(response)
                if response.will_close or not complete:
                    self.close()
                return result
            except (OSError, HTTPException) as error:
                self.close()
                # A node that exits during a handshake or response also causes a TLS error.
                has_ended = sent or isinstance(error, SSLEOFError | SSLZeroReturnError)
                if isinstance(error, SSLError) and not has_ended:
                    raise self._untrusted(error) from None
                if sent and not repeat:
                    raise Failure(
                        f"The connection was lost before the response arrived ({_why(error)}). "
                        "The request may have been carried out. Check `dynamo status`."
                    ) from None
                # A node may have closed an idle connection just before it was used again.
                if not reused or isinstance(error, TimeoutError):
                    self._try_another(tries, error)
            except BaseException:
                self.close()
                raise

    def failure(self, answer: NodeAnswer, text: str = "") -> Failure:
        """Convert an error response to a `Failure`. `text` overrides its message."""
        detail = text or _field(answer, "detail")
        code = _field(answer, "code") or _field(answer, "error")
        if not detail:
            detail = f"{short(self.nodes.current)} responded with status {answer.status}."
            if answer.status < 500:
                detail += " Is this listen.api of a node, and not its S3 or cluster port?"
        if code == "no_credentials" and not text:
            node = self.nodes.current
            if self._login.has_credentials and not self._login.credentials(node, "/"):
                advice = self._advice.use_tls.format(node=short(node))
                detail += f" Your credential is only sent over TLS. {advice}"
            else:
                detail += f" {self._advice.log_in}"
        status = STATUSES.get(answer.status, NOT_DONE)
        if code == "digest_mismatch":
            status = NOT_DONE
        return Failure(
            detail if text else printable(detail),
            status,
            code,
            document=answer.body if self._keep_errors else b"",
            ends_all=code in _ENDS_ALL,
        )

    def fail_over_now(self) -> None:
        """Fail over to another node, if there is one, after an interrupted response."""
        self.close()
        others = self.nodes.others({self.nodes.current})
        if others:
            self.nodes.turn_to(others[0], "dropped the connection")

    def close(self) -> None:
        """Close the connection. The next request opens another one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _discover_members(self) -> None:
        """Discover the nodes available for failover."""
        try:
            if self._login.key and not self._login.admin_token:
                self._discover_nodes()
            else:
                self.cluster()
        except Failure as failure:
            if failure.ends_all:
                raise  # No node responds.

    def _discover_nodes(self) -> None:
        """Discover nodes through `/v1/access`, which needs no admin token."""
        self.nodes.wants_members = False
        answer = self.ask("GET", "/v1/access", accept=(404,))
        if answer.status == 404:
            self.cluster()
        self.nodes.learn_addresses(answer.json())

    def _connect(self) -> HTTPConnection:
        url = self.nodes.current
        if self._connection is not None and (self._connection.sock is None or self._url != url):
            self.close()
        if self._connection is None:
            parts = urlsplit(url)
            host, timeout = parts.hostname or "", min(CONNECT_S, self._answer_s)
            if parts.scheme == "https":
                context = self._login.tls_context()
                self._connection = HTTPSConnection(
                    host, parts.port, timeout=timeout, context=context
                )
            else:
                self._connection = _PlainConnection(host, parts.port, timeout=timeout)
            self._url = url
            self._connection.connect()
            self._greet(self._connection)
            if self._connection.sock is None:  # A proxy may close it after each response.
                self._connection.connect()
            self._connection.sock.settimeout(self._answer_s)
        return self._connection

    def _credential(self, target: str, number: int = 0) -> dict[str, str]:
        """Return the header with the user's credential for a request, if there is one."""
        found = self._login.credentials(self.nodes.current, target)
        return {"Authorization": f"Bearer {found[number]}"} if len(found) > number else {}

    def _ask_again(
        self,
        answer: NodeAnswer,
        method: str,
        target: str,
        headers: Mapping[str, str],
        blocks: Blocks | None,
        repeat: bool,
    ) -> NodeAnswer:
        """Retry a denied request with the user's other credential, if there is one."""
        other = self._credential(target, 1)
        if not other:
            return answer
        return self.exchange(method, target, {**headers, **other}, read_all, blocks, repeat=repeat)

    def _untrusted(self, error: SSLError) -> Failure:
        """Explain a failed TLS handshake."""
        where = short(self.nodes.current)
        if not isinstance(error, SSLCertVerificationError):
            plain = where.replace("https://", "http://")
            text = f"{where} does not use TLS. A node without a certificate is at {plain}."
        elif error.verify_code in _WRONG_NAME:
            text = (
                f"The certificate of {where} is for another host name. Use the address in the "
                "node's advertise.api, or add this name to its advertise.names."
            )
        elif error.verify_code in _WRONG_TIME:
            text = (
                f"The certificate of {where} has expired or is not valid yet. Check the clocks of "
                "both machines. If they are right, renew the certificate."
            )
        else:
            text = (
                f"The certificate of {where} is not trusted. If the node generated it, "
                f"{self._advice.trust.format(node=where)} with the file secrets/ca.pem from its "
                f"data directory. OpenSSL reports {error.reason}."
            )
        return Failure(text, ends_all=True)

    def _greet(self, connection: HTTPConnection) -> None:
        """Probe a new connection. Raise if the node is unresponsive or in a different cluster."""
        expected = self.nodes.expected_cluster(self._url)
        if self._answer_s <= GREETING_S and not expected:
            return  # The request's own timeout is short enough.
        connection.sock.settimeout(min(GREETING_S, self._answer_s))
        connection.request("GET", "/", headers={"Accept": "application/json"})
        answer = read_all(connection.getresponse())
        if not expected or self._url.startswith("https:"):
            return  # The TLS certificate has already authenticated the node.
        # A node that requires keys hides its cluster name. If it belongs to another cluster, it
        # will reject the user's key.
        is_closed = _field(answer, "service") == "dynamo" and not _field(answer, "cluster")
        if not (is_closed and self._login.has_credentials) and (
            _field(answer, "cluster") != expected
        ):
            raise HTTPException(f"it is no longer in the cluster {expected}")

    def _handle_unavailable(self, answer: NodeAnswer, tries: _Attempts) -> None:
        """Fail over or back off after a 503. Raise `Failure` when the attempts are exhausted."""
        refused = self.failure(answer)
        others = self.nodes.others({*tries.silent, self.nodes.current})
        if others and (refused.code == "not_ready" or self.nodes.is_fixed):
            tries.silent.add(self.nodes.current)
            self.nodes.turn_to(others[0], "is not ready")
            return
        tries.busy += 1
        after = answer.headers.get("Retry-After") or ""
        seconds = float(after) if after.isdecimal() else 0.0
        if tries.busy >= TRIES_MAX or not tries.wait(tries.busy, seconds):
            refused.exit_code = TRY_LATER  # type: ignore[misc]
            raise refused
        if self.nodes.is_fixed:
            tries.silent.clear()

    def _try_another(self, tries: _Attempts, error: Exception) -> None:
        """Fail over to the next node. Raise `Failure` if none is left."""
        tries.silent.add(self.nodes.current)
        others = self.nodes.others(tries.silent)
        if others:
            self.nodes.turn_to(others[0])
            return
        tries.rounds += 1
        if not self._was_answered or tries.rounds >= ROUNDS_MAX or not tries.wait(tries.rounds):
            asked = ", ".join(short(url) for url in sorted(tries.silent))
            start = "Start it" if len(tries.silent) == 1 else "Start one of them"
            if isinstance(error, socket.gaierror) or type(error) is BadStatusLine:
                start = "Check the address"
            hint = self._advice.first_node if self.nodes.has_never_answered else ""
            raise Unreachable(
                f"No node responds at {asked} ({_why(error)}).",
                f"{start}, or {self._advice.other_node}{hint}",
            ) from None
        tries.silent.clear()


def quoted(name: str) -> str:
    """Return the name of a bucket or a file as one segment of a URL's path."""
    try:
        # Dots are escaped too, because a proxy may normalize `..`.
        return quote(name, safe="").replace(".", "%2E")
    except UnicodeEncodeError:
        raise Failure(f"The name {name!r} is not valid UTF-8.", 2) from None


def read_all(response: HTTPResponse) -> NodeAnswer:
    """Read a response body. Raise `HTTPException` if it is truncated."""
    body = response.read(BODY_BYTES_MAX)
    if response.length:
        raise HTTPException("the response is too long or was truncated")
    answer = NodeAnswer(response.status, response.headers, body)
    response.close()
    return answer


def _send(
    connection: HTTPConnection,
    method: str,
    target: str,
    headers: Mapping[str, str],
    blocks: Blocks | None,
) -> tuple[HTTPResponse, bool]:
    """Send a request. Return the response, and whether the whole body was sent."""
    connection.putrequest(method, target, skip_accept_encoding=True)
    for name, value in headers.items():
        connection.putheader(name, value)
    chunked = blocks is not None and "Content-Length" not in headers
    if chunked:
        connection.putheader("Transfer-Encoding", "chunked")
    connection.endheaders()
    try:
        for block in blocks() if blocks is not None else ():
            if _has_answered(connection.sock):
                return connection.getresponse(), False
            connection.send(b"%x\r\n%b\r\n" % (len(block), block) if chunked else block)
        if chunked:
            connection.send(b"0\r\n\r\n")
    except (BrokenPipeError, ConnectionResetError):
        # A node that rejects a body may respond and close the connection early.
        return connection.getresponse(), False
    return connection.getresponse(), True


def _is_gateway_error(response: HTTPResponse) -> bool:
    """Return True for a 502 or 504 from a load balancer. A node's own errors are JSON."""
    return response.status in (502, 504) and "json" not in response.headers.get_content_type()


def _has_answered(sock: socket.socket) -> bool:
    """Return True if the node has responded before receiving the whole request body."""
    if type(sock) is not socket.socket:
        return False  # TLS sends messages of its own.
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(0))


def _field(answer: NodeAnswer, name: str) -> str:
    """Return a field of a JSON response, or "" if it is missing."""
    try:
        return str(json.loads(answer.body).get(name) or "")
    except (ValueError, AttributeError):
        return ""


def _why(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, socket.gaierror):
        return "the host name does not resolve"
    if isinstance(error, RemoteDisconnected | IncompleteRead | SSLError):
        return "the connection was closed"
    if isinstance(error, HTTPException) and type(error) is not HTTPException:
        return "the server does not speak plain HTTP"
    text = getattr(error, "strerror", None) or str(error) or type(error).__name__
    return str(text)[:1].lower() + str(text)[1:]
