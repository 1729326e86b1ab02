"""The Python client against a node in memory, behind a port that can inject failures."""

import io
import re
import socket
from collections.abc import Iterator
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from dynamo.client import Client, ConditionFailed, Conflict, Failure, NotFound, paths
from dynamo.client.balanced_nodes import BalancedNodeList
from dynamo.client.results import parse_multipart
from tests.cli.conftest import _own_environment, store
from tests.support.processes import free_ports
from tests.support.scripted_node import (
    FakeTime,
    Reply,
    ScriptedNode,
    problem,
    scripted_node,
)

__all__ = ["_own_environment", "store"]

FILE = "/v1/buckets/photos/objects/f"


@pytest.fixture
def client(store: ScriptedNode) -> Iterator[Client]:
    with Client(store.url, timing=FakeTime().timing) as made:
        yield made


def write_siblings(client: Client, key: str, *contents: bytes) -> None:
    with pytest.raises(NotFound) as missing:
        client.get("photos", key)
    for data in contents:
        client.put("photos", key, data, context=missing.value.context, content_type="text/csv")


@pytest.mark.parametrize(
    ("path", "puts"), [("docs/reference/python-client.md", 4), ("README.md", 2)]
)
def test_the_examples_in_the_manual_run(store: ScriptedNode, path: str, puts: int) -> None:
    page = (Path(__file__).parents[2] / path).read_text()
    program = "".join(re.findall(r"```python\n(.*?)```", page, re.S))
    exec(program.replace("localhost:8001", store.url), {})
    assert len(store.requests("PUT")) == puts


def test_any_key_is_stored_listed_and_deleted(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(paths, "PAGE_SIZE", 3)
    keys = sorted(["..", ".", "../../photos", "a//b/", "a b+%2F?#", "é☃", "a\nb"])
    for key in keys:
        client.put("photos", key, key.encode())
    assert [client.get("photos", e.key).data.decode() for e in client.list("photos")] == keys
    for key in keys:
        client.delete("photos", key)
    assert list(client.list("photos")) == []


def test_bad_arguments_send_nothing(client: Client, store: ScriptedNode) -> None:
    with pytest.raises(Failure, match="key must not be empty"):
        client.delete("photos", "")
    with pytest.raises(Failure, match="context must not be empty"):
        client.put("photos", "f", b"", context="")
    with pytest.raises(TypeError, match="not str"):
        client.put("photos", "f", "text")  # type: ignore[arg-type]
    assert store.seen == []


def test_creating_a_bucket_does_not_change_an_existing_one(client: Client) -> None:
    client.create_bucket("photos")
    with pytest.raises(Failure, match="another value for conflicts"):
        client.create_bucket("photos", conflicts="latest")
    client.create_bucket("new")
    client.delete_bucket("photos")
    assert client.buckets() == ["new"]


@pytest.mark.parametrize(
    ("name", "value", "other"),
    [
        ("max_bytes", "1.5 GB", "1.5 GiB"),
        ("max_bytes", "1000", None),
        ("max_bytes", 0, 1),
        ("n", "1", "2"),
        ("r", " Quorum", 1),
        ("w", "1", "quorum"),
        ("conflicts", None, "latest"),
        ("conflicts", "LATEST", None),
        ("quorum", "Strict", "sloppy"),
        ("public", "Read", "list"),
    ],
)
def test_a_bucket_can_be_created_twice_in_any_spelling(
    client: Client, name: str, value: object, other: object
) -> None:
    for _ in range(2):
        client.create_bucket("new", **{name: value})
    with pytest.raises(Failure, match=f"another value for {name}"):
        client.create_bucket("new", **{name: other})


def test_siblings_must_be_merged(client: Client) -> None:
    write_siblings(client, "f", b"a\r\n\r\n", b"", b"b")
    with pytest.raises(Conflict):
        client.update("photos", "f", lambda old: b"lost")
    with pytest.raises(Conflict, match="version="):
        list(client.stream("photos", "f"))
    client.update("photos", "f", lambda old: b"%b!" % old, b"|".join)
    [merged] = client.get("photos", "f").siblings
    assert (merged.data, merged.content_type) == (b"b||a\r\n\r\n!", "text/csv")


def test_a_truncated_multipart_body_is_rejected() -> None:
    with pytest.raises(Failure, match="incomplete"):
        parse_multipart(b"--B\r\nETag: a\r\n\r\none\r\n--B\r\nETag: b\r\n\r\ntw", "B")


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize(
    ("conflicts", "kept"), [("siblings", [b"+mine", b"other"]), ("latest", [b"other+mine"])]
)
def test_an_update_keeps_a_concurrent_write(
    client: Client, exists: bool, conflicts: str, kept: list[bytes]
) -> None:
    def change(old: bytes | None) -> bytes:
        if not old:
            client.put("b", "f", b"other")
        return (old or b"") + b"+mine"

    client.create_bucket("b", conflicts=conflicts, quorum="strict")
    if exists:
        client.put("b", "f", b"")
    client.update("b", "f", change)
    assert [each.data for each in client.get("b", "f").siblings] == kept


def test_an_update_that_could_lose_a_write_is_rejected(client: Client) -> None:
    client.create_bucket("b", conflicts="latest")
    with pytest.raises(Failure, match="quorum: strict"):
        client.update("b", "f", lambda old: b"")


def test_a_delete_takes_a_condition(client: Client) -> None:
    client.create_bucket("b", conflicts="latest", quorum="strict")
    client.put("b", "f", b"x")
    with pytest.raises(ConditionFailed):
        client.delete("b", "f", if_match="other")
    client.delete("b", "f", if_match=client.get("b", "f").etag)
    assert list(client.list("b")) == []


@pytest.mark.parametrize(
    "fault",
    [Reply(200, b"....", breaks_after=1), Reply(502), problem(503, "quorum_not_met", "No.")],
)
def test_a_write_fails_over_with_the_same_key_and_body(
    store: ScriptedNode, fault: Reply, capsys: pytest.CaptureFixture[str]
) -> None:
    source = io.BytesIO(b"skipped,sent")
    source.seek(8)
    with scripted_node() as other:
        nodes = {node.url: node for node in (store, other)}
        urls = [f"http://127.0.0.1:{free_ports(1)[0]}", *nodes]
        broken, store = (
            nodes[url] for url in BalancedNodeList(urls, float).rank(FILE) if url in nodes
        )
        broken.prepare(f"PUT {FILE}", fault)
        with Client(urls) as client:
            client.put("photos", "f", source)
    first, second = broken.requests("PUT") + store.requests("PUT")
    assert first.headers["idempotency-key"] == second.headers["idempotency-key"]
    assert store.files() == {"f": b"sent"}
    assert capsys.readouterr().err == ""


def test_a_node_that_dies_in_the_tls_handshake_is_skipped(store: ScriptedNode) -> None:
    def hang_up() -> None:
        with port.accept()[0] as connection:
            connection.recv(65536)

    with socket.create_server(("127.0.0.1", 0)) as port:
        Thread(target=hang_up, daemon=True).start()
        with Client([f"https://127.0.0.1:{port.getsockname()[1]}", store.url]) as client:
            assert client.buckets() == ["photos"]


def test_a_retry_of_a_replaced_write_succeeds(client: Client, store: ScriptedNode) -> None:
    store.prepare(f"PUT {FILE}", Reply(504), problem(409, "replaced", "Done before."))
    assert client.update("photos", "f", lambda old: b"once") == b"once"
    assert len(store.requests("PUT")) == 2


@pytest.mark.parametrize(("status", "attempts"), [(503, 5), (502, 5), (301, 1)])
def test_a_write_that_is_not_stored_fails(
    client: Client, store: ScriptedNode, status: int, attempts: int
) -> None:
    store.prepare(f"PUT {FILE}", Reply(status))
    with pytest.raises(Failure) as raised:
        client.put("photos", "f", b"")
    assert (len(store.requests("PUT")), raised.value.is_temporary) == (attempts, attempts > 1)


def test_streams_may_be_read_in_small_steps_and_abandoned(client: Client) -> None:
    class Pipe:
        def read(self, size: int) -> bytes:
            return source.read(min(size, 1000))

    data = bytes(range(256)) * 2000
    source = io.BytesIO(data)
    pipe: Any = Pipe()
    client.put("photos", "f", pipe)
    assert len(next(client.stream("photos", "f"))) < len(data)
    assert b"".join(client.stream("photos", "f")) == data


def test_an_explicit_key_takes_precedence(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAMO_NODE", store.url)
    monkeypatch.setenv("DYNAMO_KEY", "other.secret")
    with Client(key="id.secret") as client:
        client.request("GET", "/readyz")
    assert store.seen[-1].headers["authorization"] == "Bearer id.secret"
