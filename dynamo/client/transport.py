"""Single HTTP requests over urllib3's connection pools. All network errors raise `OSError`."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from http.client import HTTPMessage
from ssl import SSLCertVerificationError, SSLError
from typing import Any, cast
from urllib.parse import urlsplit

from urllib3 import BaseHTTPResponse, HTTPConnectionPool, HTTPSConnectionPool
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError
from urllib3.util import wait_for_read

from .login import Login
from .network_errors import HOST_NAME_ERRORS, NetworkError
from .queue_wait import RequestTimeoutExtender
from .response_headers import FilteredResponse

CONNECT_TIMEOUT_S = 2.0
IDLE_CONNECTIONS_MAX = 128
"""The number of connections kept for each address. More threads open temporary ones."""

SEND_BYTES = 64 * 1024
"""With TLS, one timeout covers a whole `send`, so a slow link must carry this much within it."""

LINE_BYTES_MAX = 16 * 1024 * 1024

FORWARDED_BYTES_PER_S = 512 * 1024
"""The lowest rate at which a load balancer is expected to forward an upload that it has buffered.
It is silent meanwhile, so the timeout for the response grows with the body."""

_queue_wait: ContextVar[RequestTimeoutExtender | None] = ContextVar("queue_wait")
"""That of the thread's current request. urllib3 passes no argument of ours to a connection."""


class StreamedResponse:
    """A response from the address `node`, with an unread body. A truncated body raises."""

    def __init__(
        self, node: str, raw_response: BaseHTTPResponse, other_headers: HTTPMessage | None = None
    ) -> None:
        """`other_headers` are those that `raw_response` lacks."""
        self.node = node
        self.status = raw_response.status
        self.headers = other_headers or HTTPMessage()
        for name, value in raw_response.headers.items():
            self.headers.set_raw(name, value)
        self._raw_response = raw_response

    def read(self, size: int | None = None) -> bytes:
        """Return up to `size` bytes, by default all. At the end, the connection is reused."""
        with _translate_network_errors():
            return self._raw_response.read(size)

    def lines(self) -> Iterator[bytes]:
        """Yield each complete line as soon as it arrives, without its newline."""
        partial_line = b""
        with _translate_network_errors():
            while len(partial_line) <= LINE_BYTES_MAX and (
                block := self._raw_response.read1(SEND_BYTES)
            ):
                *lines, partial_line = (partial_line + block).split(b"\n")
                yield from lines

    def close(self) -> None:
        """Abandon the rest of the body."""
        self._raw_response.close()


class ConnectionPools:
    """A connection pool for each address. Threads may share it."""

    def __init__(self, login: Login, cluster_host: str, cluster_ca: str) -> None:
        """A certificate for the host name `cluster_host`, if any, is valid at every address."""
        self._login = login
        self._cluster_host = cluster_host
        self._cluster_ca = cluster_ca
        self._pools: dict[str, HTTPConnectionPool] = {}

    def send(
        self,
        node: str,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: Iterable[bytes] | None,
        timeout_s: float,
        queue_wait: RequestTimeoutExtender | None = None,
    ) -> StreamedResponse:
        """Send a request once. Bodies are never decoded, and redirects are not followed."""
        pool = self._pools.get(node) or self._pools.setdefault(node, self._new_pool(node))
        with _translate_network_errors(), _use_queue_wait(queue_wait):
            raw_response = pool.urlopen(
                method,
                target,
                body,
                headers,
                retries=False,
                redirect=False,
                timeout=timeout_s,
                preload_content=False,
                decode_content=False,
            )
        connection = cast(_Connection, raw_response.connection)
        return StreamedResponse(node, raw_response, connection.other_headers)

    def disconnect(self, node: str) -> None:
        """Drop the pool of an address. urllib3 closes it once its last request has ended."""
        self._pools.pop(node, None)

    def close(self) -> None:
        """Close all idle connections."""
        for node in list(self._pools):
            if pool := self._pools.pop(node, None):
                pool.close()

    def _new_pool(self, node: str) -> HTTPConnectionPool:
        parts = urlsplit(node)
        if parts.scheme == "http":
            return _Pool(parts.hostname or "", parts.port or 80, maxsize=IDLE_CONNECTIONS_MAX)
        return _TlsPool(
            parts.hostname or "",
            parts.port or 443,
            maxsize=IDLE_CONNECTIONS_MAX,
            ssl_context=self._login.tls_context(self._cluster_ca),
            cluster_host=self._cluster_host,
        )


class _ConnectFailed(Exception):
    """Passes through urllib3, whose errors do not all show whether the request was sent."""


class _Connection(HTTPConnection):
    """Adds a short timeout for connecting only, and stops an upload that was rejected early."""

    response_class: Any
    timeout: Any
    other_headers: HTTPMessage
    """The headers of the last response that urllib3 has not seen."""

    _sent_bytes = 0
    _is_interrupted = False
    _expects_tickets = False
    """True while a readable socket may hold TLS session tickets instead of a response."""

    def connect(self) -> None:
        timeout_s = self.timeout
        self.timeout = min(CONNECT_TIMEOUT_S, timeout_s)
        try:
            super().connect()
        except (OSError, HTTPError) as error:
            raise _ConnectFailed from error
        finally:
            self.timeout = timeout_s
        self.sock.settimeout(timeout_s)
        self._is_interrupted = False

    @property
    def is_connected(self) -> bool:
        return super().is_connected and not self._is_interrupted

    def send(self, data: Any) -> None:
        view = memoryview(data).cast("B")
        queue_wait = _queue_wait.get()
        if self.sock is None:
            self.connect()
        try:
            while view:
                is_watched = self._sent_bytes > SEND_BYTES and not self._expects_tickets
                if is_watched and wait_for_read(self.sock, 0):
                    raise BrokenPipeError
                send = partial(self.sock.send, view[:SEND_BYTES])
                sent_bytes = queue_wait.run(self.sock, send, self.timeout) if queue_wait else send()
                self._sent_bytes += sent_bytes
                view = view[sent_bytes:]
        except ConnectionError, SSLError:
            self._is_interrupted = True
            raise BrokenPipeError from None  # After this error, urllib3 reads the response.

    def getresponse(self) -> Any:
        self.timeout += self._sent_bytes // FORWARDED_BYTES_PER_S
        self._sent_bytes = 0
        self._expects_tickets = False
        # The response's reader is unusable after a timeout, so wait for one byte without it.
        queue_wait = _queue_wait.get()
        first_byte = (
            queue_wait.run(self.sock, partial(self.sock.recv, 1), self.timeout)
            if queue_wait
            else b""
        )
        self.other_headers = HTTPMessage()
        self.response_class = partial(FilteredResponse, first_byte, self.other_headers)
        return super().getresponse()


class _TlsConnection(_Connection, HTTPSConnection):
    def __init__(self, *args: Any, cluster_host: str, **options: Any) -> None:
        super().__init__(*args, **options)
        self._cluster_host = cluster_host

    def connect(self) -> None:
        self._expects_tickets = True
        try:
            super().connect()
        except _ConnectFailed as connect_error:
            error = connect_error.__cause__
            is_name_mismatch = (
                isinstance(error, SSLCertVerificationError)
                and error.verify_code in HOST_NAME_ERRORS
            )
            if not is_name_mismatch or self._cluster_host in ("", self.host):
                raise
            self.server_hostname = self._cluster_host
            super().connect()


class _Pool(HTTPConnectionPool):
    ConnectionCls = _Connection


class _TlsPool(HTTPSConnectionPool):
    ConnectionCls = _TlsConnection


@contextmanager
def _use_queue_wait(queue_wait: RequestTimeoutExtender | None) -> Iterator[None]:
    token = _queue_wait.set(queue_wait)
    try:
        yield
    finally:
        _queue_wait.reset(token)


@contextmanager
def _translate_network_errors() -> Iterator[None]:
    """Replace urllib3's nested errors by a `NetworkError` with the original cause."""
    try:
        yield
    except (HTTPError, _ConnectFailed) as error:
        cause: BaseException = error
        while isinstance(cause, HTTPError | _ConnectFailed) and (
            inner_error := cause.__cause__ or next(filter(_is_error, cause.args), None)
        ):
            cause = inner_error
        raise NetworkError(cause, is_sent=not isinstance(error, _ConnectFailed)) from None


def _is_error(value: object) -> bool:
    return isinstance(value, Exception)
