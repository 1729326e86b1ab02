"""An HTTP server that plays a node for the console, with a made-up cluster behind it.

    python -m tests.support.console_server --port 8000 --members 1000 --away n3 --demo

The tests of the console use it for states that `ServedCluster` cannot reach cheaply.
A person can look at the pages with it, without any node.
"""

import argparse
import json
import queue
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from dynamo.features.access.openapi import CredentialSchemes
from dynamo.features.console.api import build_responses, read_files
from dynamo.rest.openapi.document import build_document
from tests.support.fake_cluster import MadeUpCluster
from tests.support.routes import find_apis

JSON = "application/json"
BUCKETS = {"photos": ["harbour at dusk.jpg", "harbour.jpg", "notes.md", "2026/regatta.mp4"]}


class ConsoleServer(ThreadingHTTPServer):
    """A server on 127.0.0.1 with a thread for each connection. `port` 0 means any free port."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, cluster: MadeUpCluster, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.cluster = cluster
        self.url = f"http://127.0.0.1:{self.server_address[1]}/"
        self.is_closed = False
        self.streams = True
        """False to refuse streams of events, like a node that serves too many."""
        self.busy = False
        """True to answer all questions with status 503."""
        self.opened = 0
        """Number of streams that were opened."""
        self.stuck = 0
        """The first so many streams stay open without a word, like behind a proxy that has lost the
        node."""

    def start(self) -> None:
        """Serve in a thread, until `shutdown` is called."""
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self) -> None:
        """End all streams and stop."""
        self.is_closed = True
        self.shutdown()
        self.server_close()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Say nothing: a browser that closes a tab breaks its connections."""


class Handler(BaseHTTPRequestHandler):
    """Answers one connection."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True  # A body does not wait until its head is acknowledged.
    server: ConsoleServer

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        given = dict(parse_qsl(url.query))
        parts = [unquote(part) for part in url.path.strip("/").split("/")]
        if url.path == "/" or parts[0] == "console":
            self._file("index.html" if url.path == "/" else "/".join(parts[1:]))
        elif self.server.busy:
            self._answer(503, {"detail": "This node is overloaded."})
        elif url.path == "/v1/events" and "past" not in given:
            self._stream()
        else:
            told = self.make_answer(parts, given)
            self._answer(404 if told is None else 200, told or {"detail": "There is no such page."})

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        told, cluster = json.loads(body or b"{}"), self.server.cluster
        parts = self.path.strip("/").split("/")
        if parts[0] == "demo" and cluster.demo is not None:
            self._break(parts[1], told.get("name", ""))
        self._answer(200, {"status": "Success"})

    def _break(self, how: str, name: str) -> None:
        cluster = self.server.cluster
        assert cluster.demo is not None
        if how in ("kill", "freeze"):
            cluster.kill(name)
            cluster.demo[name] = "killed" if how == "kill" else "frozen"
        elif how in ("start", "thaw"):
            cluster.start(name)
        elif how == "add":
            name = f"n{len(cluster.members) + 1}"
            cluster.demo[name] = "running"
            cluster.join(name)

    def make_answer(self, parts: list[str], given: dict[str, str]) -> Any:
        cluster = self.server.cluster
        match parts:
            case ["v1", "events"]:
                return {"events": list(cluster.happened)[::-1][: int(given["past"])]}
            case [
                "v1",
                ("cluster" | "keys" | "ring" | "problems" | "background" | "repair") as name,
            ]:
                return getattr(cluster, name)()
            case ["v1", "cluster", "health"]:
                return cluster.problems()
            case ["v1", "deleted-buckets"]:
                return {"buckets": [], "grace_seconds": 86400}
            case ["v1", "deliveries"]:
                return {"deliveries": msgspec.to_builtins(cluster.deliveries)}
            case ["v1", "buckets", bucket, "deliveries"]:
                found = [each for each in cluster.deliveries if each.bucket == bucket]
                return {"deliveries": msgspec.to_builtins(found)}
            case ["v1", "ring", "plan"]:
                return cluster.plan(*given.popitem())
            case ["v1", "ring", bucket, *key]:
                return cluster.where(bucket, "/".join(key))
            case ["v1", "buckets", _, "fragments", *_]:
                return {"in_use": "off", "versions": []}
            case ["v1", "access"]:
                access = "open" if cluster.visitor == "everybody" else "keys"
                return {"access": access, "client": cluster.visitor, "key": None, "s3": None}
            case ["v1", "sign-in"]:
                return {"issuers": []}
            case ["v1", "buckets"]:
                return {"buckets": [{"name": name} for name in BUCKETS]}
            case ["v1", "buckets", bucket, "objects"]:
                files = [{"key": key} for key in BUCKETS.get(bucket, [])]
                return {"objects": files, "prefixes": [], "next": None}
            case ["v1", "buckets", _, "deleted"]:
                return {"versioning": "off", "objects": [], "prefixes": [], "next": None}
            case ["demo", "state"] if cluster.demo is not None:
                nodes = [
                    {"name": n, "url": f"http://{cluster.members[n]['api']}", "state": state}
                    for n, state in cluster.demo.items()
                ]
                load = {"per_second": 25.0, "done": 8204, "failed": cluster.failed}
                return {"nodes": nodes, "load": load, "can_add": True}
            case ["openapi.json"]:
                return build_document(
                    (api.app for api in find_apis()), CredentialSchemes(is_open=False), {}
                )
            case ["healthz"]:
                return {"status": "up", "node": cluster.me}
        return None

    def _file(self, name: str) -> None:
        if name == "index.html":  # A reload shows what somebody has changed in the files.
            read_files.cache_clear()
            build_responses.cache_clear()
        found = build_responses().get(name)
        if found is None:
            self._answer(404, {"detail": f"There is no file {name}."})
            return
        headers = {name.decode(): value.decode() for name, value in found.headers}
        self._answer(200, found.body, headers.pop("Content-Type"), headers)

    def _answer(
        self, status: int, told: Any, kind: str = JSON, headers: dict[str, str] | None = None
    ) -> None:
        body = told if isinstance(told, bytes) else json.dumps(told).encode()
        self.send_response(status)
        for name, value in {"Content-Type": kind, **(headers or {})}.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _stream(self) -> None:
        """Send events until the client leaves."""
        if not self.server.streams:
            self._answer(503, {"detail": "Too many streams."})
            return
        cluster = self.server.cluster
        events: queue.Queue[tuple[str, Any]] = queue.Queue()
        end = cluster.watch(lambda event, data: events.put((event, data)))
        self.server.opened += 1
        number = self.server.opened
        self.close_connection = True
        try:
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.send_header("Connection", "close")
            self.end_headers()
            self._send("hello", {"node": cluster.me, "version": "1.0.0", "cluster": "demo"})
            if "Last-Event-ID" in self.headers:
                self._send("reset", {})
            self._send("ring", {"version": "1", "stage": cluster.stage})
            self._send("members", {"members": list(cluster.members.values())})
            self._send("traffic", cluster.traffic())
            self._send("health", cluster.problems())
            while not self.server.is_closed:
                try:
                    event = events.get(timeout=0.5)
                except queue.Empty:
                    event = ("traffic", cluster.traffic())
                if number > self.server.stuck:
                    self._send(*event)
        finally:
            end()

    def _send(self, event: str, data: Any) -> None:
        self.wfile.write(f"id: x.1\nevent: {event}\ndata: {json.dumps(data)}\n\n".encode())
        self.wfile.flush()


def main() -> None:
    parser = argparse.ArgumentParser(description="Serve the console with a made-up cluster.")
    parser.add_argument("--port", type=int, default=8000)
    parser.add_argument("--members", type=int, default=5)
    parser.add_argument("--partitions", type=int, default=1024)
    parser.add_argument("--away", nargs="*", default=[], help="members that are away")
    parser.add_argument("--joins", help="a member that joins")
    parser.add_argument("--demo", action="store_true", help="play a demo, with its buttons")
    parser.add_argument("--sends", action="store_true", help="have webhooks and mirrors")
    given = parser.parse_args()
    cluster = MadeUpCluster(given.members, given.partitions, zones=max(3, given.members // 100))
    cluster.tell_past()
    if given.sends:
        cluster.send_elsewhere()
    if given.demo:
        cluster.demo = dict.fromkeys(cluster.members, "running")
    for name in given.away:
        cluster.kill(name)
    if given.joins:
        cluster.join(given.joins)
    server = ConsoleServer(cluster, given.port)
    print(f"The console with a made-up cluster: {server.url}", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
