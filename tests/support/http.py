"""An HTTP client that talks to a site without a network, over a transport in memory."""

import gc
import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import attrs
import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import ITCPTransport
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import LogLevel
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.api.errors import PROBLEM_TYPE
from dynamo.http.channel import Channel
from dynamo.http.site import Site
from dynamo.text.manage_header import MANAGE_HEADER, manage_headers
from tests.support.logs import hearing


@implementer(ITCPTransport)
class Wire(StringTransport):
    """A TCP transport in memory. If `always_full` is true, each write fills its buffer."""

    def __init__(self) -> None:
        super().__init__()
        self.half_closed = False
        self.pauses = 0
        self.aborted = False
        self.always_full = False

    def write(self, data: bytes) -> None:
        super().write(data)
        if self.always_full and self.producer is not None:
            self.producer.pauseProducing()

    def setTcpNoDelay(self, enabled: bool) -> None: ...

    def getTcpNoDelay(self) -> bool:
        return True

    def setTcpKeepAlive(self, enabled: bool) -> None: ...

    def getTcpKeepAlive(self) -> bool:
        return False

    def loseWriteConnection(self) -> None:
        self.half_closed = True

    def pauseProducing(self) -> None:
        self.pauses += 1
        super().pauseProducing()

    def unregisterProducer(self) -> None:
        if self.producer is not None:
            super().unregisterProducer()

    def abortConnection(self) -> None:
        self.aborted = True
        super().abortConnection()

    @property
    def paused(self) -> bool:
        return self.producerState == "paused"


@attrs.frozen
class Response:
    status: int
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def failure(response: Response) -> tuple[int, str]:
    """Return the status and the code of an error outside `/v1`."""
    told = response.json()
    assert told["status"] == "Failure"
    assert set(told) == {"status", "error", "detail"}
    assert response.headers["content-type"] == "application/json"
    return response.status, told["error"]


def problem(response: Response) -> tuple[int, str]:
    """Return the status and the code of an error under `/v1`."""
    told = response.json()
    assert response.headers["content-type"] == "application/problem+json"
    assert set(told) - {"subject"} == {"type", "title", "status", "detail", "code"}
    assert told["status"] == response.status
    assert told["type"] == PROBLEM_TYPE + told["code"]
    assert told["detail"]
    return response.status, told["code"]


class Client:
    """A connection to a site. `work` lets the nodes behind the site do all that they can."""

    def __init__(
        self, site: Site, address: str = "", work: Callable[[], object] = lambda: None
    ) -> None:
        self._work = work
        self.wire = Wire()
        if address:
            self.wire.peerAddr = IPv4Address("TCP", address, 50000)
        self.channel: Channel = site.buildProtocol(None)
        self.channel.makeConnection(self.wire)
        self._methods: list[str] = []

    def send(self, data: bytes) -> None:
        """Send raw bytes. They are dropped if the server has closed the connection."""
        if not self.wire.disconnecting and not self.wire.aborted:
            self.channel.dataReceived(data)
            self._work()

    def send_pieces(self, data: bytes, size: int) -> None:
        """Send raw bytes in pieces of `size` bytes."""
        for at in range(0, len(data), size):
            self.send(data[at : at + size])

    def send_until_paused(self, data: bytes, size: int) -> int:
        """Send pieces of `size` bytes until the server stops reading. Return the bytes sent."""
        at = 0
        while not self.wire.paused:
            assert at < len(data), "the server reads everything"
            self.send(data[at : at + size])
            at += size
        return at

    def ask(
        self,
        method: str,
        path: str | bytes,
        body: bytes | None = None,
        headers: Mapping[str, str | bytes] | None = None,
    ) -> Response:
        """Send a request and return its answer, which must come at once."""
        self._settle()
        earlier = len(self.wire.value())
        self.send(request_bytes(method, path, body, headers))
        self._methods.append(method)
        self._settle()
        return read_responses(self.wire.value()[earlier:], [method])[0]

    def _settle(self) -> None:
        """Let the channel handle all pipelined requests that are due."""
        self._work()
        while self.channel.is_next_request_due:
            self.channel.run_scheduled_request()
            self._work()

    def expects(self, data: bytes) -> None:
        """Remember the methods of the requests in `data`, because answers to HEAD have no body."""
        for line in data.split(b"\r\n"):
            method, _, rest = line.partition(b" ")
            if rest.endswith((b" HTTP/1.1", b" HTTP/1.0")):
                self._methods.append(method.decode("latin-1"))

    def half_close(self) -> None:
        self.channel.readConnectionLost()

    def vanish(self) -> None:
        self.channel.connectionLost(Failure(ConnectionLost()))
        self._work()

    def close(self) -> None:
        self.channel.connectionLost(Failure(ConnectionDone()))

    @property
    def closed(self) -> bool:
        self._settle()
        return bool(self.wire.disconnecting)

    def responses(self) -> list[Response]:
        """Return all complete answers so far, without interim ones (100)."""
        self._settle()
        return read_responses(self.wire.value(), self._methods)


def request_bytes(
    method: str,
    path: str | bytes,
    body: bytes | None = None,
    headers: Mapping[str, str | bytes] | None = None,
) -> bytes:
    """Return the bytes of a simple request."""
    target = path if isinstance(path, bytes) else path.encode()
    lines = [method.encode() + b" " + target + b" HTTP/1.1", b"Host: node"]
    headers = headers or {}
    if MANAGE_HEADER not in map(str.title, headers):
        headers = {**manage_headers(method, target.decode("latin-1")), **headers}
    for name, value in headers.items():
        lines.append(
            name.encode() + b": " + (value if isinstance(value, bytes) else value.encode())
        )
    if body is not None:
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + (body or b"")


def read_responses(data: bytes, methods: list[str] | None = None) -> list[Response]:
    """Return the complete responses in `data`.

    `methods` are the methods of the requests. They tell which responses answer a HEAD.
    """
    responses: list[Response] = []
    while b"\r\n\r\n" in data:
        block, _, rest = data.partition(b"\r\n\r\n")
        lines = block.decode("latin-1").split("\r\n")
        version, code, _ = lines[0].split(" ", 2)
        assert version == "HTTP/1.1"
        status = int(code)
        if status == 100:
            data = rest
            continue
        headers = {}
        for line in lines[1:]:
            name, _, value = line.partition(": ")
            assert name.lower() not in headers, f"{name} twice"
            headers[name.lower()] = value
        at = len(responses)
        head = methods is not None and at < len(methods) and methods[at] == "HEAD"
        size = 0 if head or status in (204, 304) else int(headers["content-length"])
        if len(rest) < size:
            break
        responses.append(Response(status, headers, rest[:size]))
        data = rest[size:]
    return responses


def chunked(body: bytes, size: int = 1000) -> bytes:
    """Return a body in chunked coding."""
    pieces = [body[at : at + size] for at in range(0, len(body), size)]
    return b"".join(b"%x\r\n%s\r\n" % (len(p), p) for p in pieces) + b"0\r\n\r\n"


def multipart(
    *parts: tuple[str, bytes, str | None], boundary: str = "frontier"
) -> tuple[bytes, str]:
    """Return a multipart form and its Content-Type. A part is (name, value, file name or None)."""
    pieces = []
    for name, value, filename in parts:
        disposition = f'form-data; name="{name}"'
        if filename is not None:
            disposition += f'; filename="{filename}"\r\nContent-Type: text/x-test'
        pieces.append(
            f"--{boundary}\r\nContent-Disposition: {disposition}\r\n\r\n".encode() + value + b"\r\n"
        )
    body = b"".join(pieces) + f"--{boundary}--\r\n".encode()
    return body, f"multipart/form-data; boundary={boundary}"


class Errors(list[Any]):
    """The errors that were logged during a test. A test that expects some clears the list."""


@pytest.fixture(autouse=True)
def logged_errors() -> Iterator[Errors]:
    """Fail the test if it leaves errors in the log, or a Deferred with an unhandled error."""
    errors = Errors()

    def observe(event: Any) -> None:
        if event["log_level"] >= LogLevel.error:
            errors.append(event)

    with hearing(observe):
        yield errors
        # Twisted logs an unhandled error when its Deferred is collected.
        gc.collect(1)
    assert not errors, [e.get("log_failure") or e.get("log_format") for e in errors]


__all__ = [
    "Client",
    "Clock",
    "Errors",
    "Response",
    "Wire",
    "chunked",
    "failure",
    "logged_errors",
    "multipart",
    "problem",
    "read_responses",
    "request_bytes",
]
