"""Rights that change while a request is under way. A client can send its body for hours."""

import json
from typing import Any

import pytest
from twisted.internet.protocol import ClientFactory, Protocol

from dynamo.text.manage_header import manage_headers
from sim.world.reactor import Reactor
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.http import Response, chunked, multipart, read_responses
from tests.support.s3 import ADMIN, LOOPBACK, MIB, WITH_KEYS, S3Cluster, request_of

OPENS_SHOP = {
    "Effect": "Allow",
    "Principal": "*",
    "Action": "s3:GetObject",
    "Resource": "arn:aws:s3:::shop/*",
}


class SlowClient(Protocol):
    """A client that sends the head of a request now, and the body when it is told to."""

    transport: Any

    def __init__(self, s3: S3Cluster, head: str, token: str, port: int) -> None:
        self._cluster, self.received, self.is_open = s3.cluster, b"", False
        lines = (f"{head} HTTP/1.1", "Host: localhost", f"Authorization: Bearer {token}")
        lines += tuple(map(": ".join, manage_headers(*head.split()).items()))
        self._head = "\r\n".join((*lines, "Transfer-Encoding: chunked", "", "")).encode()
        factory = ClientFactory()
        factory.noisy, factory.protocol = False, lambda: self  # type: ignore[assignment]
        reactor = Reactor(s3.cluster.network.add_machine(f"{token} {head}", LOOPBACK))
        reactor.connectTCP(s3.cluster.nodes["n1"].machine.ip, port, factory)
        s3.cluster.pass_time(1)

    def connectionMade(self) -> None:
        self.is_open = True
        self.transport.write(self._head)

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: object = None) -> None:
        self.is_open = False

    def send_soon(self, body: bytes) -> None:
        """Send the body."""
        assert not self.received, "the node waits for the body"
        self.transport.write(chunked(body))

    def send(self, body: bytes) -> Response:
        """Send the body, and return the answer."""
        self.send_soon(body)
        self._cluster.until(lambda: bool(read_responses(self.received)), "the request is answered")
        return read_responses(self.received)[0]


class Shop:
    """A cluster with the bucket `shop` of the key `maker`. The key `owner` owns it too."""

    def __init__(self) -> None:
        self.s3 = S3Cluster(2, **WITH_KEYS)
        self.keys = {name: self.s3.make_key(name) for name in ("maker", "owner", "other")}
        assert self.ask("maker", "PUT", "/v1/buckets/shop") == 201
        assert self.ask("maker", "PUT", "/v1/buckets/shop/objects/a", b"x") == 200
        path = f"/v1/buckets/shop/keys/{self.keys['owner']['id']}"
        assert self.ask("maker", "PUT", path, b'{"right": "owner"}') == 200

    def token(self, user: str) -> str:
        """Return what a user sends as a Bearer token."""
        return ADMIN if user == "admin" else "{id}.{secret}".format(**self.keys[user])

    def ask(self, user: str, method: str, path: str, body: bytes = b"") -> int:
        """Send a request of a user, and return the status. The user "" has no key."""
        headers = {"Authorization": f"Bearer {self.token(user)}"} if user else {}
        return self.s3.ask(method, path, body, headers, port=API_PORT).status

    def begin(self, user: str, head: str, port: int = API_PORT) -> SlowClient:
        """Begin a request of a user, whose body comes later."""
        return SlowClient(self.s3, head, self.token(user), port)


@pytest.fixture
def shop() -> Shop:
    return Shop()


def test_a_revoked_key_can_complete_no_request(shop: Shop) -> None:
    place = f"/v1/buckets/shop/keys/{shop.keys['other']['id']}"
    gives = shop.begin("owner", f"PUT {place}")
    stores = shop.begin("owner", "PUT /v1/buckets/shop/objects/late")
    opens = shop.begin("maker", "PUT /shop?policy", S3_PORT)
    for name in ("owner", "maker"):
        assert shop.ask("admin", "DELETE", f"/v1/keys/{shop.keys[name]['id']}") == 200
    assert gives.send(b'{"right": "owner"}').status == 403
    assert stores.send(b"x").status == 403
    assert opens.send(json.dumps({"Statement": OPENS_SHOP}).encode()).status == 403
    for user in ("other", ""):
        assert shop.ask(user, "GET", "/v1/buckets/shop/objects/a") in (401, 403)


def test_revoked_grant_cannot_complete_an_upload(shop: Shop) -> None:
    heads = "PUT /v1/buckets/shop/objects/late", "PUT /shop/late"
    ports = API_PORT, S3_PORT
    uploads = [shop.begin("owner", *each) for each in zip(heads, ports, strict=True)]
    kept = shop.begin("maker", heads[0])
    path = f"/v1/buckets/shop/keys/{shop.keys['owner']['id']}"
    assert shop.ask("maker", "DELETE", path) == 204
    assert [upload.send(b"x").status for upload in uploads] == [403, 403]
    assert kept.send(b"x").status == 200


def test_an_old_admin_token_can_complete_no_request(shop: Shop) -> None:
    cluster = shop.s3.cluster
    keys = cluster.nodes["n1"].access_setup.keys
    cluster.run(keys.set_admin_token("old"))
    begun = [SlowClient(shop.s3, "POST /v1/keys", token, API_PORT) for token in ("old", ADMIN)]
    streams = [SlowClient(shop.s3, "GET /v1/events", token, API_PORT) for token in ("old", ADMIN)]
    cluster.run(keys.set_admin_token("new"))
    cluster.pass_time(2)
    assert [stream.is_open for stream in streams] == [False, True]
    assert [each.send(b"{}").status for each in begun] == [403, 201]


def test_concurrently_created_bucket_is_not_modified(shop: Shop) -> None:
    begun = shop.begin("other", "PUT /v1/buckets/plans")
    assert shop.ask("maker", "PUT", "/v1/buckets/plans") == 201
    assert begun.send(b'{"public": "list"}').status == 403
    assert shop.ask("", "GET", "/v1/buckets/plans/objects") in (401, 403)


def test_only_one_concurrent_bucket_creator_sets_the_properties(shop: Shop) -> None:
    requests = [
        request_of(
            "PUT",
            "/v1/buckets/race",
            b'{"max_bytes": %d}' % size,
            {"Authorization": f"Bearer {shop.token(user)}"},
        )
        for size, user in enumerate(("maker", "other"))
    ]
    answers = shop.s3.send_together(*requests, port=API_PORT)
    assert sorted(answer.status for answer in answers) == [201, 403]


def test_an_anonymous_client_cannot_leave_files_on_a_node(shop: Shop) -> None:
    """A form may have the file before the fields that say where it belongs."""
    chunks, size = shop.s3.cluster.nodes["n1"].chunks, 2 * MIB
    file, fields = ("file", bytes(size), "a"), [("bucket", b"shop", None), ("name", b"k", None)]
    for path, parts in (("create", [file, *fields]), ("update", [*fields, file])):
        body, kind = multipart(*parts)
        request = request_of("POST", f"/{path}/file/", body, {"Content-Type": kind})
        before = len(chunks.stored)
        answer = shop.s3.send(request[: -size // 4], port=API_PORT)
        assert answer.status in (401, 403), "the node does not wait for the rest"
        assert len(chunks.stored) == before


def test_nobody_can_delete_a_bucket_that_another_client_makes_at_the_same_time(shop: Shop) -> None:
    """A client without rights may ask for it, and learns that there is no such bucket."""
    headers = {"Authorization": f"Bearer {shop.token('other')}"}
    typed = {**headers, "Content-Type": "application/x-www-form-urlencoded"}
    for number in range(60):
        name = f"new{number}"
        form = request_of("POST", "/delete/bucket/", b"name=%b" % name.encode(), typed)
        deletes = (
            (request_of("DELETE", f"/v1/buckets/{name}?recursive=true", headers=headers), API_PORT),
            (request_of("DELETE", f"/{name}", headers=headers), S3_PORT),
            (form, API_PORT),
        )
        request, port = deletes[number % 3]
        made = shop.begin("maker", f"PUT /v1/buckets/{name}")
        made.send_soon(b"")
        shop.s3.cluster.pass_time(number * 0.0004)
        assert shop.s3.send(request, at="n2", port=port).status in (403, 404)
        shop.s3.cluster.pass_time(0.05)
        assert shop.ask("maker", "GET", f"/v1/buckets/{name}") == 200
