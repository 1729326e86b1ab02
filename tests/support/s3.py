"""A cluster in one process that serves S3, and a client for it.

The client sends requests as they are given, without a library that would correct them.
"""

import base64
import hashlib
import json
from collections.abc import Mapping
from functools import partial
from typing import Any
from urllib.parse import quote
from xml.etree import ElementTree
from xml.sax.saxutils import escape

import attrs

from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.world.reactor import Reactor
from tests.support.cluster import API_PORT, S3_PORT, GossipCluster
from tests.support.http import Client

BUCKET = "box"
"""The bucket that most tests use."""

ADMIN = "token of the operators"
WITH_KEYS: dict[str, Any] = {"access": "keys", "cluster": {"admin_token": ADMIN}}
"""Settings of a cluster whose clients need an access key (`S3Cluster.make_key`)."""

LOOPBACK = "127.0.0.1"
PATIENCE_S = 30.0
MIB = 1024 * 1024


@attrs.frozen
class Answer:
    """An answer of the S3 API."""

    status: int
    headers: Mapping[str, str]
    """The headers by lower-case name."""

    body: bytes

    @property
    def xml(self) -> ElementTree.Element:
        """The body as XML, without namespaces."""
        root = ElementTree.fromstring(self.body)
        for each in root.iter():
            each.tag = each.tag.rpartition("}")[2]
        return root

    @property
    def code(self) -> str:
        """The code of an error, "" if this is none."""
        return self.xml.findtext("Code", "") if self.status >= 300 and self.body else ""

    @property
    def error(self) -> tuple[int, str]:
        """The status and the code of an error."""
        return self.status, self.code

    def texts(self, path: str) -> list[str]:
        """Return the texts of all elements at a path, such as `Contents/Key`."""
        return [each.text or "" for each in self.xml.findall(path)]

    def text(self, path: str) -> str | None:
        """Return the text of the first element at a path, None if there is none."""
        return self.xml.findtext(path)


class S3Cluster:
    """A running cluster of `size` nodes, called n1, n2 and so on.

    `client_ip` is the address of the client. The nodes take one on loopback for private. `settings`
    are added to the configuration of each node.
    """

    def __init__(self, size: int = 3, *, client_ip: str = LOOPBACK, **settings: Any) -> None:
        self.cluster = GossipCluster(serves=True)
        self.reactor = Reactor(self.cluster.network.add_machine("client", client_ip))
        self._http = HttpClient(self.reactor)
        self.cluster.form(*(f"n{number}" for number in range(1, size + 1)), **settings)

    def ask(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str | bytes] | None = None,
        *,
        at: str = "n1",
        port: int = S3_PORT,
    ) -> Answer:
        """Send a request. `path` is percent-encoded and may have a query."""
        return self.send(request_of(method, path, body, headers), at=at, port=port)

    def send(self, request: bytes, *, at: str = "n1", port: int = S3_PORT) -> Answer:
        """Send the bytes of a request."""
        return self.send_together(request, at=at, port=port)[0]

    def send_together(self, *requests: bytes, at: str = "n1", port: int = S3_PORT) -> list[Answer]:
        """Send several requests at the same time, and return their answers in order."""
        got: dict[int, Response] = {}
        place = (self.cluster.nodes[at].machine.ip, port)
        for number, request in enumerate(requests):
            is_head = request.startswith(b"HEAD ")
            asked = self._http.send(place, request, head=is_head, timeout_s=PATIENCE_S)
            asked.addCallback(partial(got.__setitem__, number))
        self.cluster.until(lambda: len(got) == len(requests), "all are answered", 2 * PATIENCE_S)
        return [_answer(got[number]) for number in range(len(requests))]

    def begin_sending(
        self, request: bytes, *, at: str = "n1", port: int = S3_PORT
    ) -> list[Response]:
        """Send the bytes of a request, and return a list that will have the answer."""
        got: list[Response] = []
        place = (self.cluster.nodes[at].machine.ip, port)
        self._http.send(place, request, timeout_s=PATIENCE_S).addCallback(got.append)
        return got

    def connect(self) -> Client:
        """Return a connection to the S3 port of n1, for tests that send single bytes or leave."""
        sites = {
            address.port: site for address, site in self.cluster.nodes["n1"].client_ports.sites
        }
        return Client(sites[S3_PORT], LOOPBACK, partial(self.cluster.pass_time, 0.2))

    def put(self, key: str, body: bytes = b"x", bucket: str = BUCKET, **headers: str) -> Answer:
        """Store an object. `key` is not encoded. An underscore in a header stands for a hyphen."""
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        answer = self.ask("PUT", f"/{bucket}/{quote(key)}", body, fields)
        assert answer.status == 200, answer
        return answer

    def get(self, key: str, bucket: str = BUCKET, **headers: str) -> Answer:
        """Return an object. The arguments are those of `put`."""
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        return self.ask("GET", f"/{bucket}/{quote(key)}", headers=fields)

    def begin(self, key: str, bucket: str = BUCKET, **headers: str) -> PartsUpload:
        """Begin an upload in parts. The arguments are those of `put`."""
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        path = f"/{bucket}/{quote(key)}"
        answer = self.ask("POST", f"{path}?uploads", headers=fields)
        assert answer.status == 200, answer
        return PartsUpload(self, path, answer.text("UploadId") or "")

    def make_key(self, name: str, **more: Any) -> dict[str, Any]:
        """Make an access key that may make buckets. The cluster must have the token `ADMIN`."""
        body = json.dumps({"name": name, "create_buckets": True, **more}).encode()
        headers = {"Authorization": f"Bearer {ADMIN}", "Content-Type": "application/json"}
        answer = self.ask("POST", "/v1/keys", body, headers, port=API_PORT)
        assert answer.status == 201, answer
        made: dict[str, Any] = json.loads(answer.body)
        return made

    def make_bucket(self, name: str = BUCKET) -> None:
        """Create a bucket through S3."""
        answer = self.ask("PUT", f"/{name}")
        assert answer.status == 200, answer


@attrs.frozen
class PartsUpload:
    """An upload in parts."""

    s3: S3Cluster
    object_path: str
    id: str

    def path(self, number: int | None = None) -> str:
        """Return the path of the upload, or of one of its parts."""
        part = "" if number is None else f"partNumber={number}&"
        return f"{self.object_path}?{part}uploadId={self.id}"

    def put(self, number: int, body: bytes, **headers: str) -> str:
        """Store a part, and return its ETag."""
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        answer = self.s3.ask("PUT", self.path(number), body, fields)
        assert answer.status == 200, answer
        return answer.headers["etag"]

    def copy(self, number: int, source: str, span: str = "") -> Answer:
        """Copy a part of another object, such as `bytes=0-9`."""
        headers = {"x-amz-copy-source": source}
        if span:
            headers["x-amz-copy-source-range"] = span
        return self.s3.ask("PUT", self.path(number), headers=headers)

    def complete(self, etags: Mapping[int, str], **headers: str) -> Answer:
        """Complete the upload with these parts, in this order."""
        return self.s3.send(self.completion(etags, **headers))

    def completion(self, etags: Mapping[int, str], **headers: str) -> bytes:
        """Return the request that completes the upload with these parts."""
        parts = "".join(
            f"<Part><PartNumber>{number}</PartNumber><ETag>{escape(etag)}</ETag></Part>"
            for number, etag in etags.items()
        )
        return self._completion(parts, headers)

    def complete_all(self, **headers: str) -> Answer:
        """Complete the upload with all parts that it has, each with its checksum."""
        listed = self.s3.ask("GET", self.path())
        parts = ""
        for part in listed.xml.findall("Part"):
            shown = [each for each in part if each.tag not in ("LastModified", "Size")]
            parts += f"<Part>{''.join(f'<{e.tag}>{e.text}</{e.tag}>' for e in shown)}</Part>"
        return self.s3.send(self._completion(parts, headers))

    def _completion(self, parts: str, headers: Mapping[str, str]) -> bytes:
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
        return request_of("POST", self.path(), body.encode(), fields)


def request_of(
    method: str,
    path: str,
    body: bytes = b"",
    headers: Mapping[str, str | bytes] | None = None,
) -> bytes:
    """Return the bytes of a request. Its host is `localhost` if `headers` have no other."""
    fields = [
        (name.encode(), value if isinstance(value, bytes) else value.encode())
        for name, value in (headers or {}).items()
    ]
    request = request_bytes(method.encode(), path.encode(), fields, body)
    return (
        request.replace(b"Host: localhost\r\n", b"", 1)
        if "Host" in dict(headers or {})
        else request
    )


def _answer(response: Response) -> Answer:
    assert not response.failed, response.failed
    headers = {n.decode(): v.decode("latin-1") for n, v in response.headers.items()}
    return Answer(response.status, headers, response.body)


def customer_key(number: int, prefix: str = "x-amz-server-side-encryption") -> dict[str, str]:
    """Return the headers of SSE-C with one of several keys."""
    key = hashlib.sha256(b"%d" % number).digest()
    return {
        f"{prefix}-customer-algorithm": "AES256",
        f"{prefix}-customer-key": base64.b64encode(key).decode(),
        f"{prefix}-customer-key-MD5": base64.b64encode(hashlib.md5(key).digest()).decode(),
    }
