"""A node on a real port for tests of the command `dynamo`, with answers that a test can script.

A real node in memory answers the requests for buckets and files. A test scripts what that node
cannot show cheaply: other members and broken answers. It sees all requests.
"""

import json
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ssl import SSLContext
from threading import Barrier, Lock, Thread
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import attrs
from blake3 import blake3
from click.testing import CliRunner, Result

from dynamo import __version__
from dynamo.cli.root import root
from dynamo.cli.support.session import Session
from dynamo.client.calls import quote_segment
from dynamo.client.node_client import Timing
from tests.support.cluster import API_PORT
from tests.support.replies import complete_reply
from tests.support.s3 import S3Cluster

NOW = 1_800_000_000.0
"""The wall clock of all tests: 15 January 2027, 08:00 UTC."""


@attrs.frozen
class Reply:
    """An answer of the server."""

    status: int = 200
    body: Any = b""
    """Bytes, or anything that can be JSON."""
    headers: dict[str, str] = attrs.field(factory=dict)
    breaks_after: int | None = None
    """The connection breaks after so many bytes of the body."""
    stalls: Barrier | None = None
    """If set, the server waits here twice before the connection breaks."""

    def data(self) -> bytes:
        return self.body if isinstance(self.body, bytes) else json.dumps(self.body).encode()


@attrs.frozen
class Seen:
    """A request that the server got."""

    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes


def problem(status: int, code: str, detail: str, **headers: str) -> Reply:
    """Return an error as a node sends it."""
    return Reply(
        status,
        {
            "type": f"urn:dynamo:problem:{code}",
            "title": "",
            "status": status,
            "code": code,
            "detail": detail,
        },
        headers,
    )


def member(name: str, **changes: Any) -> dict[str, Any]:
    """Return a member in the form of `/v1/cluster`."""
    told: dict[str, Any] = {
        "name": name,
        "api": "127.0.0.1:1",
        "cluster": "127.0.0.1:2",
        "zone": "z1",
    }
    told |= {"weight": 1.0, "liveness": "alive", "role": "active", "partitions": 8}
    told["version"] = __version__
    return {**told, "objects": 8160, "bytes": 5_400_000, "hints": 0, "refill": None, **changes}


class ScriptedNode:
    """The state of the server. `url` is its address."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.seen: list[Seen] = []
        self.prepared: dict[str, list[Reply]] = defaultdict(list)
        """Answers by method and path. The last one is repeated."""

        self.cluster: dict[str, Any] = {"cluster": "demo", "node": "n1", "change": None}
        self.cluster |= {"evicted": [], "evicted_members": [], "mismatched": [], "holds": []}
        self.cluster["incompatible"] = {}
        self.cluster |= {"paused_transfers": [], "last_backup": None}
        self.cluster |= {"access": "open", "warnings": []}
        self.members = [member("n1", api=url.removeprefix("http://"))]
        self.problems: list[dict[str, Any]] = []
        self.unreachable: set[str] = set()
        """The members that are up, but that the node cannot ask for their health."""

        self._lock = Lock()
        self.real: S3Cluster | None = None

    def fill(self, files: dict[str, bytes], bucket: str = "photos") -> None:
        """Store these contents by key. Make the bucket if it is not there."""
        self._ask_real("PUT", f"/v1/buckets/{bucket}")
        for key, data in files.items():
            assert self._ask_real("PUT", _file_path(bucket, key), data).status < 300

    def files(self, bucket: str = "photos") -> dict[str, bytes]:
        """Return the contents of a bucket by key."""
        listed = json.loads(self._ask_real("GET", f"/v1/buckets/{bucket}/objects").body)
        keys = [entry["key"] for entry in listed["objects"]]
        return {key: self._ask_real("GET", _file_path(bucket, key)).body for key in keys}

    def prepare(self, request: str, *replies: Reply) -> None:
        """Give these answers to a request such as `GET /v1/ring/plan`, instead of the usual one."""
        self.prepared[request] += replies

    def requests(self, method: str = "", start: str = "/v1/") -> list[Seen]:
        """Return the requests of a method for paths that begin with `start`."""
        return [
            s for s in self.seen if s.method in (method or s.method) and s.path.startswith(start)
        ]

    def answer(self, seen: Seen) -> Reply:
        """Return the scripted answer to a request, or else that of the real node."""
        self.seen.append(seen)
        prepared = self.prepared.get(f"{seen.method} {seen.path}")
        if prepared:
            return prepared.pop(0) if len(prepared) > 1 else prepared[0]
        fixed = {
            "/": {"service": "dynamo", "cluster": self.cluster["cluster"]},
            "/readyz": {"status": "ready"},
            "/healthz": {"status": "up", "node": self.cluster["node"]},
            "/v1/cluster": {**self.cluster, "members": self.members},
            "/v1/problems": {"problems": self.problems},
        }
        if seen.path == "/v1/cluster/health":
            return Reply(200, self._describe_health())
        if seen.path in fixed:
            return Reply(200, fixed[seen.path])
        target = f"{seen.path}?{urlencode(seen.query, quote_via=quote)}".removesuffix("?")
        fields = {name: text.encode("latin-1").decode() for name, text in seen.headers.items()}
        return self._ask_real(seen.method, target, seen.body, _end_to_end(fields))

    def _describe_health(self) -> dict[str, Any]:
        """Return the response of `/v1/cluster/health`."""
        names = [m["name"] for m in self.members if m["liveness"] == "alive"]
        nodes = [
            {
                "name": name,
                "state": "unreachable" if name in self.unreachable else "ready",
                "reason": "",
            }
            for name in names
        ]
        return {"problems": self.problems, "tolerance": None, "nodes": nodes}

    def _ask_real(self, method: str, target: str, body: bytes = b"", headers: Any = None) -> Reply:
        """Return the answer of the real node. It starts at the first call, with one bucket."""
        with self._lock:
            if self.real is None:
                self.real = S3Cluster(1)
                self.real.ask("PUT", "/v1/buckets/photos", port=API_PORT)
            answer = self.real.ask(method, target, body, headers, port=API_PORT)
        fields = _end_to_end(answer.headers)
        if method == "HEAD":
            fields["content-length"] = answer.headers["content-length"]
        return Reply(answer.status, answer.body, fields)


def _file_path(bucket: str, key: str) -> str:
    return f"/v1/buckets/{bucket}/objects/{quote_segment(key)}"


def _end_to_end(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers that a proxy passes on."""
    own = ("host", "date", "connection", "expect", "content-length", "transfer-encoding")
    return {name: value for name, value in headers.items() if name not in own}


def file_reply(data: bytes, breaks_after: int | None = None) -> Reply:
    """Return the answer to a GET of a file with these bytes."""
    headers = {"ETag": f'"{blake3(data).hexdigest()}"', "X-Dynamo-Context": "seen"}
    return Reply(200, data, headers, breaks_after)


@contextmanager
def scripted_node(tls: SSLContext | None = None) -> Iterator[ScriptedNode]:
    """Run a server on a free port."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        # Head and body of an answer are sent one after the other. Otherwise the second would wait
        # until the client has acknowledged the first, which takes 40 ms.
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            url = urlsplit(self.path)
            headers = {name.lower(): value for name, value in self.headers.items()}
            seen = Seen(
                self.command, url.path, dict(parse_qsl(url.query, True)), headers, self._body()
            )
            reply = store.answer(seen)
            if reply.status < 300 and isinstance(reply.body, dict):
                reply = attrs.evolve(reply, body=complete_reply(seen.method, seen.path, reply.body))
            data = reply.data()
            self.send_response(reply.status)
            for name, value in {"content-length": str(len(data)), **reply.headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else data[: reply.breaks_after])
            if reply.stalls is not None:
                reply.stalls.wait()
                reply.stalls.wait()
            self.close_connection = reply.breaks_after is not None

        do_PUT = do_PATCH = do_POST = do_DELETE = do_HEAD = do_GET

        def _body(self) -> bytes:
            if self.headers.get("Transfer-Encoding") != "chunked":
                return self._read(int(self.headers.get("Content-Length", 0)))
            body = b""
            while size := int(self.rfile.readline() or b"-1", 16):
                body += self._read(size)
                self.rfile.readline()
            self.rfile.readline()
            return body

        def _read(self, size: int) -> bytes:
            data = self.rfile.read(size) if size >= 0 else b""
            if len(data) != size:
                raise ConnectionResetError("the client broke off")
            return data

        def date_time_string(self, timestamp: float | None = None) -> str:
            return super().date_time_string(int(NOW))  # type: ignore[arg-type]

        def log_message(self, format: str, *args: Any) -> None:
            """Log nothing."""

    class Server(ThreadingHTTPServer):
        daemon_threads = True
        request_queue_size = 64  # A client that finds the queue full waits a second or more.

        def handle_error(self, request: Any, client_address: Any) -> None:
            if not isinstance(sys.exception(), ConnectionError):  # The command may hang up.
                super().handle_error(request, client_address)

    server = Server(("127.0.0.1", 0), Handler)
    store = ScriptedNode(f"http://127.0.0.1:{server.server_port}")
    if tls is not None:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        store.url = store.url.replace("http:", "https:")
    thread = Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    try:
        yield store
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


class FakeTime:
    """A clock that only moves when the command sleeps."""

    def __init__(self) -> None:
        self.slept: list[float] = []

    @property
    def timing(self) -> Timing:
        return Timing(lambda: sum(self.slept), self.slept.append, lambda: NOW + sum(self.slept))


def run_command(*args: str, url: str = "", time: FakeTime | None = None, **options: Any) -> Result:
    """Run `dynamo` with these arguments. `url` is the node to ask."""
    session = Session((time or FakeTime()).timing)
    session.node = url or session.node
    return CliRunner().invoke(root, args, obj=session, prog_name="dynamo", **options)
