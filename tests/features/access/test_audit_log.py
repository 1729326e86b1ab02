"""The audit log, the port for operators, and the limits for the clients of one key."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.config import ConfigError, build
from dynamo.features.access.audit_log import REFUSALS_MAX, AuditLog
from dynamo.features.access.service import build_audit
from dynamo.http.description import describe
from dynamo.http.errors import Answer
from dynamo.http.gate import WithoutOperators
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes, site
from tests.features.access.test_access import Node
from tests.support.http import Client

FILE = "/v1/buckets/b/objects/k%20%C3%A9"


class AuditedNode(Node):
    """A node with an audit log in memory."""

    def __init__(self, scope: Any = "changes") -> None:
        self.lines: list[str] = []
        self.audit = AuditLog(self.lines.append, scope, lambda: self.clock.seconds())
        super().__init__(audit=self.audit.record)

    def told(self) -> list[tuple[str, ...]]:
        """Return key, action, target and outcome of each line, and forget the lines."""
        found = [json.loads(line) for line in self.lines]
        self.lines.clear()
        names = {key.id: name for name, key in self.held.items()}
        return [
            (names.get(t["key"], t["key"]), t["action"], t["target"], t["outcome"]) for t in found
        ]


def test_the_audit_log_has_changes_and_refusals() -> None:
    node = AuditedNode()
    node.ask("owner", "GET", FILE)
    node.ask("owner", "PUT", FILE)
    node.ask("admin", "GET", "/v1/cluster")
    assert node.told() == []
    node.ask("admin", "POST", "/v1/cluster/remove")
    node.ask("owner", "DELETE", "/v1/buckets/b")
    node.ask("read", "PUT", FILE)
    node.ask("nobody", "GET", "/v1/keys")
    node.ask("revoked", "GET", FILE)
    route = "/v1/buckets/<bucket>/objects/<rest:key>"
    assert node.told() == [
        ("admin", "POST /v1/cluster/remove", "/v1/cluster/remove", "done"),
        ("owner", "DELETE /v1/buckets/<bucket>", "/v1/buckets/b", "done"),
        ("read", f"PUT {route}", "/v1/buckets/b/objects/k é", "refused"),
        ("nobody", "GET /v1/keys", "/v1/keys", "refused"),
        ("nobody", f"GET {route}", "/v1/buckets/b/objects/k é", "refused"),
    ]


def test_a_line_has_the_time_and_the_address() -> None:
    node = AuditedNode()
    node.ask("owner", "DELETE", "/v1/buckets/b")
    (line,) = node.lines
    assert line.endswith("}\n")
    told = json.loads(line)
    assert (told["time"], told["address"], told["status"]) == (
        "2027-01-15T08:00:00.000Z",
        "127.0.0.1",
        200,
    )


def test_requests_for_files_are_recorded_if_the_operator_wants_it() -> None:
    node = AuditedNode("all")
    node.ask("owner", "GET", FILE)
    assert [(key, outcome) for key, _, _, outcome in node.told()] == [("owner", "done")]


def test_refusals_cannot_fill_the_disk() -> None:
    node = AuditedNode()
    for _ in range(REFUSALS_MAX + 7):
        node.ask("nobody", "GET", "/v1/keys")
    assert len(node.lines) == REFUSALS_MAX
    node.clock.advance(1)
    node.ask("nobody", "GET", "/v1/keys")
    assert json.loads(node.lines[-1])["left_out"] == 7


def test_a_node_whose_audit_log_cannot_be_written_names_the_file(tmp_path: Path) -> None:
    missing = tmp_path / "missing" / "audit.log"
    listen = {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}
    config = build({"listen": listen, "log": {"audit": str(missing)}})
    with pytest.raises(ConfigError, match=r"log\.audit: .*audit\.log cannot be written"):
        build_audit(config, lambda: 0.0)


def test_operators_may_have_a_port_of_their_own() -> None:
    """The port for clients then refuses them, also if clients need no key."""
    node = Node()
    for gate in (None, node.gate):
        node.client = node.serve(WithoutOperators(gate))
        for path in ("/v1/cluster", "/metrics", "/v1/keys"):
            assert node.ask("admin", "GET", path) == 403
        assert node.ask("owner", "GET", FILE) == 200
        assert node.ask("nobody", "GET", "/healthz") == 200


def test_the_clients_of_one_key_cannot_use_up_all_connections() -> None:
    """Their idle connections make room. Others are not affected."""
    node = Node()
    app = ApiRoutes()
    waiting: list[Deferred[Answer]] = []

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["GET"])
    @describe("Files", needs="read", answers={})
    def wait(request: Request, **_: str) -> Deferred[Answer]:
        waiting.append(Deferred())
        return waiting[-1]

    served = site(
        app,
        reactor=node.clock,
        wall_clock=node.clock.seconds,
        body_limit=1000,
        gate=node.gate,
    )
    served.connections.limit = 4

    def ask(name: str) -> Client:
        client = node.connect(served)
        key = node.held[name]
        client.send(
            f"GET {FILE} HTTP/1.1\r\nHost: node\r\n"
            f"Authorization: Bearer {key.id}.{key.secret}\r\n\r\n".encode()
        )
        return client

    first, second = ask("owner"), ask("owner")
    assert len(waiting) == 2
    third = ask("owner")
    assert b" 503 " in third.wire.value()
    other = ask("read")
    assert (len(waiting), other.wire.value()) == (3, b"")
    waiting[0].callback(Answer(200, []))
    assert b" 200 " in first.wire.value()
    fourth = ask("owner")
    assert (len(waiting), fourth.wire.value()) == (4, b"")
    assert first.wire.disconnecting
    assert second.wire.value() == b""
