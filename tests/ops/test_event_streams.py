"""`GET /v1/events`: a stream of events to each client that watches the cluster."""

import json
from typing import Any

import pytest
from twisted.internet.task import Clock

from dynamo.http.site import site
from dynamo.ops.events.event_log import EventLog
from dynamo.ops.events.event_streams import (
    HEARTBEAT_S,
    STREAMS_MAX,
    TICK_INTERVAL_S,
    EventStreamServer,
)
from dynamo.ops.events.events_api import EventsApi
from dynamo.ops.processes import HostProcesses
from tests.support.http import Client, logged_errors, request_bytes

__all__ = ["logged_errors"]

PATH = "/v1/events"
Told = list[tuple[str, Any]]


class Node:
    """A site with only the events. Each look at its state takes `look_s` seconds."""

    def __init__(self, kept: int = 1000) -> None:
        self.clock = Clock()
        self.log = EventLog(kept)
        self.looks: list[float] = []
        self.look_s = 0.0
        self.streams = EventStreamServer(self.log, self._look, self.clock, "b00t", {"node": "n1"})
        self.site = site(
            EventsApi(self.log, self.streams, self._refresh, HostProcesses("n1")).app,
            reactor=self.clock,
            wall_clock=lambda: 0.0,
            body_limit=100,
        )
        self.member("n1", 1)

    async def _refresh(self) -> None: ...

    def _look(self) -> None:
        self.looks.append(self.clock.seconds())
        self.clock.rightNow += self.look_s

    def member(self, name: str, size: int) -> None:
        self.log.set_state("members", name, json.dumps({"name": name, "bytes": size}).encode())

    def happen(self, text: str) -> None:
        self.log.add_notice("happened", json.dumps({"text": text}).encode())

    def pass_time(self, seconds: float) -> None:
        self.clock.pump([1 / 16] * round(seconds * 16))


class Watcher(Client):
    """A client with an open stream. It may send the id of the last event that it knows."""

    def __init__(self, node: Node, known: str = "") -> None:
        super().__init__(node.site)
        self.send(request_bytes("GET", PATH, headers={"Last-Event-ID": known} if known else None))
        self.head, _, rest = self.wire.value().partition(b"\r\n\r\n")
        self.wire.clear()
        self.wire.write(rest)
        self.id = known

    def read(self) -> Told:
        """Return the events that came since the last call."""
        text = self.wire.value().decode()
        self.wire.clear()
        assert text == "" or text.endswith("\n\n"), "an event came in part"
        return [event for block in text.split("\n\n") if (event := self._event(block)) is not None]

    def _event(self, block: str) -> tuple[str, Any] | None:
        fields = dict(line.partition(": ")[::2] for line in block.split("\n"))
        self.id = fields.get("id", self.id)
        return (fields["event"], json.loads(fields["data"])) if "event" in fields else None


def members(*sizes: tuple[str, int]) -> tuple[str, Any]:
    return "members", {"members": [{"name": name, "bytes": size} for name, size in sizes]}


def happened(text: str) -> tuple[str, Any]:
    return "happened", {"text": text}


HELLO = ("hello", {"node": "n1"})


@pytest.mark.long
def test_a_stream_begins_with_the_present_state_and_continues_with_changes() -> None:
    node = Node()
    node.member("n2", 2)
    node.happen("This is over.")
    watcher = Watcher(node)
    assert watcher.head.startswith(b"HTTP/1.1 200 OK\r\n")
    assert b"Content-Type: text/event-stream\r\n" in watcher.head
    assert watcher.head.endswith(b"Connection: close")
    assert watcher.read() == [HELLO, members(("n1", 1), ("n2", 2))]
    node.pass_time(5)
    assert watcher.read() == []
    node.member("n2", 3)
    node.happen("n2 grows.")
    node.member("n2", 4)
    node.pass_time(TICK_INTERVAL_S)
    assert watcher.read() == [members(("n2", 4)), happened("n2 grows.")]


def test_all_clients_share_two_polls_per_second() -> None:
    """Without clients the node does not look at all."""
    node = Node()
    node.pass_time(5)
    watchers = [Watcher(node) for _ in range(10)]
    node.pass_time(10)
    assert 19 <= len(node.looks) <= 21
    for watcher in watchers:
        watcher.close()
    seen = len(node.looks)
    node.pass_time(5)
    assert (node.streams.count, len(node.looks)) == (0, seen)
    assert node.clock.getDelayedCalls() == []


def test_slow_polls_use_one_percent_of_the_time() -> None:
    node = Node()
    node.look_s = 0.02
    Watcher(node)
    node.pass_time(100)
    assert 45 <= len(node.looks) <= 51


def test_one_slow_poll_delays_no_events() -> None:
    """Another process had the processor meanwhile, so the look itself was cheap."""
    node = Node()
    Watcher(node)
    node.pass_time(5)
    node.look_s = 0.04
    node.pass_time(TICK_INTERVAL_S)
    node.look_s, seen = 0.0, len(node.looks)
    node.pass_time(2)
    assert len(node.looks) - seen >= 3


def test_a_client_that_comes_back_gets_what_it_missed() -> None:
    node = Node()
    first = Watcher(node)
    node.happen("one")
    node.pass_time(TICK_INTERVAL_S)
    assert first.read()[-1] == happened("one")
    first.close()
    node.happen("two")
    node.member("n2", 2)
    assert Watcher(node, first.id).read() == [HELLO, members(("n2", 2)), happened("two")]


def test_a_connection_may_break_between_two_notices() -> None:
    """Each has an id of its own, so the client gets neither twice."""
    node = Node()
    watcher = Watcher(node)
    watcher.read()
    node.happen("one")
    node.happen("two")
    node.pass_time(TICK_INTERVAL_S)
    whole = watcher.wire.value()
    watcher.wire.clear()
    watcher.wire.write(whole[: whole.index(b"\n\n") + 2])
    assert watcher.read() == [happened("one")]
    assert Watcher(node, watcher.id).read() == [HELLO, happened("two")]


@pytest.mark.parametrize("known", ["b00t.1", "b00t.99", "other.5", "b00t.", "5", "b00t.-1", "é.5"])
def test_a_client_that_missed_too_much_starts_over(known: str) -> None:
    """This also happens if the id is not from this run of the process."""
    node = Node(kept=1)
    for number in range(3):
        node.happen(str(number))
    assert Watcher(node, known).read() == [HELLO, ("reset", {}), members(("n1", 1))]


def test_a_client_that_does_not_read_gets_only_the_latest_state_later() -> None:
    """The node keeps nothing for it."""
    node = Node(kept=3)
    lazy, busy = Watcher(node), Watcher(node)
    lazy.read()
    lazy.channel.pauseProducing()
    for size in range(2, 5):
        node.member("n1", size)
        node.pass_time(1)
    assert (lazy.read(), len(busy.read())) == ([], 5)
    lazy.channel.resumeProducing()
    node.pass_time(TICK_INTERVAL_S)
    assert lazy.read() == [members(("n1", 4))]
    lazy.channel.pauseProducing()
    for number in range(5):
        node.happen(str(number))
    node.pass_time(1)
    lazy.channel.resumeProducing()
    node.pass_time(TICK_INTERVAL_S)
    assert lazy.read() == [("reset", {}), members(("n1", 4))]


def test_a_quiet_stream_has_a_heartbeat() -> None:
    """Otherwise the connection of a client that vanished would never end."""
    node = Node()
    watcher = Watcher(node)
    watcher.read()
    node.pass_time(HEARTBEAT_S - 1)
    assert watcher.wire.value() == b""
    node.pass_time(1 + TICK_INTERVAL_S)
    assert watcher.wire.value() == b":\n\n"
    assert watcher.read() == []


def test_a_node_serves_32_streams() -> None:
    node = Node()
    watchers = [Watcher(node) for _ in range(STREAMS_MAX)]
    refused = Client(node.site).ask("GET", PATH)
    assert (refused.status, refused.json()["code"]) == (503, "too_many_streams")
    watchers[5].close()
    assert Watcher(node).read()[0] == HELLO


def test_streams_end_when_the_node_stops() -> None:
    """Otherwise each open page would delay the stop by the whole grace."""
    node = Node()
    watcher = Watcher(node)
    node.streams.stop()
    assert watcher.closed
    ended = node.site.finish()
    watcher.close()
    assert ended.called
    assert node.clock.getDelayedCalls() == []
    assert Client(node.site).ask("GET", PATH).json()["code"] == "not_ready"


def test_past_events_are_returned_as_one_json_response() -> None:
    node = Node()
    for text in ("one", "two", "three"):
        node.happen(text)
    client = Client(node.site)
    assert client.ask("GET", f"{PATH}?past=2").json() == {
        "events": [{"text": "three"}, {"text": "two"}]
    }
    assert client.ask("GET", f"{PATH}?past=0").json()["code"] == "bad_parameter"
    assert client.ask("GET", f"{PATH}?since=2").json()["code"] == "bad_parameter"
    assert client.ask("HEAD", PATH).headers["content-type"] == "text/event-stream"
