"""Clusters in memory, and the command `dynamo backup` with a line to them."""

import io
import json
from collections import Counter
from collections.abc import Callable
from http.client import HTTPResponse
from threading import RLock
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner, Result

from dynamo.cli.backup.rules import cipher
from dynamo.cli.root import root
from dynamo.cli.support.session import Session
from dynamo.client.node_client import NodeClient, Timing
from dynamo.client.node_list import NodeList
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.s3 import ADMIN, BUCKET, Answer, S3Cluster
from tests.support.sites import Site


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "open sesame")
    monkeypatch.setattr(cipher, "SCRYPT_COST", 4)
    monkeypatch.setattr("os.fsync", lambda handle: None)


class Operator(Session):
    """Runs `dynamo backup` against a cluster in memory."""

    def __init__(self, s3: S3Cluster) -> None:
        self.s3, self.lock, self.asked = s3, RLock(), Counter[str]()
        self.before: Callable[[str, bytes], object] = lambda route, body: None
        """Is called before each request."""
        self.cut: Callable[[str, bytes], bytes] = lambda route, body: body
        """Returns what arrives of an answer."""
        self.token, self.ahead_s = ADMIN, 0.0

        def wall() -> float:
            return s3.cluster.wall_ms() / 1000 + self.ahead_s

        super().__init__(Timing(wall, lambda seconds: None, wall))

    def client(self, read_timeout_s: float = 0.0) -> NodeClient:
        return _Line(self)

    def send(self, method: str, path: str, body: bytes, headers: dict[str, str]) -> Answer:
        with self.lock:
            port = API_PORT if path.startswith("/v1") else S3_PORT
            return self.s3.ask(
                method, path, body, headers, port=port, at=self.s3.cluster.up[0].name
            )

    def run(self, words: str, status: int = 0, *more: str) -> Result:
        self.asked.clear()
        self.s3.cluster.pass_time(2.1)  # The sizes of buckets are fresh then.
        arguments = ["backup", *words.split(), *more]
        done = CliRunner().invoke(root, arguments, obj=self, catch_exceptions=False)
        assert done.exit_code == status, done.output
        return done

    def counts(self, words: str, status: int = 0) -> dict[str, Any]:
        """Return the fields of the JSON that a verb prints, without those that are 0."""
        told = json.loads(self.run(f"{words} --json", status).stdout)
        return {name: value for name, value in told.items() if value}


class _Line(NodeClient):
    def __init__(self, operator: Operator) -> None:
        super().__init__(NodeList("http://n1", None), operator.timing)
        self._operator = operator

    def exchange(self, method, target, headers, read, blocks=None, **options):
        operator, route = self._operator, target.rpartition("/")[2]
        body = b"".join(blocks()) if blocks else b""
        with operator.lock:
            operator.before(route, body)
            operator.asked[route] += 1
            fields = {name: text for name, text in headers.items() if name != "Content-Length"}
            fields["Authorization"] = f"Bearer {operator.token}"
            answer = operator.send(method, target, body, fields)
        head = b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n" % (answer.status, len(answer.body))
        arrived = io.BytesIO(head + operator.cut(route, answer.body))
        response = HTTPResponse(SimpleNamespace(makefile=lambda mode: arrived))
        response.begin()
        return read(response)


@pytest.fixture
def old() -> Operator:
    """Return a cluster of one node with the usual bucket."""
    site = Site()
    site.make_bucket(BUCKET)
    return Operator(site)


@pytest.fixture
def new(old: Operator) -> Operator:
    """Return an empty cluster."""
    return Operator(Site(old.s3, 2))
