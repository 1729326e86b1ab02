"""Stands in front of a real node, which then seems to fail during each request for files.

The node carries the first attempt out, and only its response is lost. That is the worst case for a
repetition, and a real crash rarely hits it.
"""

from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock, Thread

from tests.support.processes import ASK_S


class Faults:
    """What the relays of one cluster do to first attempts: "", "crash" or "freeze"."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._seen = set()
        self._lock = Lock()

    def choose(self, method: str, path: str, key: str) -> str:
        if not path.startswith(("/v1/buckets/", "/v1/links")):
            return ""
        request = method, path, "" if key.startswith("balancer-") else key
        with self._lock:
            is_first = request not in self._seen
            self._seen.add(request)
        return self._kind if is_first else ""


class FaultyRelay(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, node_port: int, faults: Faults) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.node_port = node_port
        self.faults = faults
        Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def relay(self):
        self.close_connection = True
        node = HTTPConnection("127.0.0.1", self.server.node_port, ASK_S)
        with closing(node), suppress(OSError, ValueError):
            node.request(self.command, self.path, self._read_raw_body(), dict(self.headers))
            response = node.getresponse()
            body = response.read()
            key = self.headers.get("Idempotency-Key", "")
            fault = self.server.faults.choose(self.command, self.path, key)
            if fault == "freeze":
                self.rfile.read()
            elif not fault:
                self._respond(response, body, len(body))
            elif len(body) > 100_000:
                self._respond(response, body, len(body) // 2)

    do_GET = do_HEAD = do_PUT = do_PATCH = do_POST = do_DELETE = relay

    def _read_raw_body(self):
        if not self.headers["Transfer-Encoding"]:
            return self.rfile.read(int(self.headers.get("Content-Length", 0))) or None
        pieces = []
        while size := int(line := self.rfile.readline(), 16):
            pieces += line, self.rfile.read(size + 2)
        return b"".join([*pieces, line, self.rfile.readline()])

    def _respond(self, response, body, sent_bytes):
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name == "Transfer-Encoding":
                self.send_header("Content-Length", str(len(body)))
            elif name != "Connection":
                self.send_header(name, value)
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body[:sent_bytes])
