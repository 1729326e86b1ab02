"""A receiver of webhooks on a simulated network, and the requests that make a bucket use it."""

import json
from collections.abc import Callable
from typing import Any
from urllib.parse import unquote_plus

import attrs
from httptools import HttpRequestParser
from twisted.internet.protocol import Factory, Protocol

from sim.world.network import Network
from sim.world.reactor import Reactor

IP, PORT = "10.0.2.1", 8080
URL = f"http://{IP}:{PORT}/hook?key=hidden"
ALL = ("s3:ObjectCreated:*", "s3:ObjectRemoved:*")


def rule(name: str = "hook", events=ALL, form: str = "Queue", more: str = "") -> str:
    """Return one rule of a `NotificationConfiguration`. `more` is further XML."""
    named = "".join(f"<Event>{event}</Event>" for event in events)
    arn = f"<{form}>arn:dynamo:sqs::{name}:webhook</{form}>"
    return f"<{form}Configuration>{arn}{named}{more}</{form}Configuration>"


def notification(*rules: str) -> bytes:
    return f"<NotificationConfiguration>{''.join(rules)}</NotificationConfiguration>".encode()


@attrs.define
class Posted:
    """A request that the receiver got."""

    transport: Any
    path: bytes = b""
    headers: dict[bytes, bytes] = attrs.field(factory=dict)
    body: bytes = b""

    @property
    def records(self) -> list[dict[str, Any]]:
        return json.loads(self.body)["Records"]


class Receiver(Factory):
    """A web server. `answer` returns the status for a request, or None to send none."""

    noisy = False

    def __init__(self, network: Network, ip: str = IP, port: int = PORT) -> None:
        self.reactor = Reactor(network.machines.get(ip) or network.add_machine("receiver", ip))
        self.answer: Callable[[Posted], int | None] = lambda posted: 200
        self.delay: Callable[[Posted], float] = lambda posted: 0.0
        """Returns the seconds after which the answer is sent."""
        self.headers = b""
        """Further lines for the head of each answer."""
        self.has_one_thread = False
        """True if a connection is read only when all earlier ones have ended."""
        self.queue: list[_Connection] = []
        self.posted: list[Posted] = []
        self.accepted: list[Posted] = []
        self.connections = self.open = 0
        self.reactor.listenTCP(port, self)

    def buildProtocol(self, addr: Any) -> Protocol:
        return _Connection(self)

    @property
    def records(self) -> list[dict[str, Any]]:
        """The records that were accepted."""
        return [record for posted in self.accepted for record in posted.records]

    @property
    def events(self) -> list[tuple[str, str]]:
        """The name and the key of each record."""
        return [(r["eventName"], unquote_plus(r["s3"]["object"]["key"])) for r in self.records]

    def files(self) -> dict[str, str]:
        """Return the ETag of each file that is there, for a receiver that heeds the sequencer."""
        told = sorted((r["s3"]["object"] for r in self.records), key=lambda o: o["sequencer"])
        last = {unquote_plus(each["key"]): each.get("eTag") for each in told}
        return {key: etag for key, etag in last.items() if etag}


class _Connection(Protocol):
    def __init__(self, receiver: Receiver) -> None:
        self._receiver, self._parser = receiver, HttpRequestParser(self)
        self._unread = b""

    def connectionMade(self) -> None:
        self._receiver.connections += 1
        self._receiver.open += 1
        self._receiver.queue.append(self)

    def connectionLost(self, reason: Any = None) -> None:
        self._receiver.open -= 1
        self._receiver.queue.remove(self)
        for first in self._receiver.queue[:1]:
            first.dataReceived(b"")

    def dataReceived(self, data: bytes) -> None:
        self._unread += data
        if self._receiver.queue[0] is self or not self._receiver.has_one_thread:
            data, self._unread = self._unread, b""
            self._parser.feed_data(data)

    def on_message_begin(self) -> None:
        self._posted = Posted(self.transport)

    def on_url(self, url: bytes) -> None:
        self._posted.path += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self._posted.headers[name.lower()] = value

    def on_body(self, body: bytes) -> None:
        self._posted.body += body

    def on_message_complete(self) -> None:
        receiver, posted = self._receiver, self._posted
        receiver.posted.append(posted)
        status = receiver.answer(posted)
        if status is not None:
            if status < 300:
                receiver.accepted.append(posted)
            head = b"HTTP/1.1 %d X\r\n%bContent-Length: 0\r\n\r\n" % (status, receiver.headers)
            if seconds := receiver.delay(posted):
                receiver.reactor.callLater(seconds, self.transport.write, head)
            else:
                self.transport.write(head)
