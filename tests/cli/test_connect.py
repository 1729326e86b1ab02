"""Tests of `dynamo connect`. The tests in tests/clients run real clients with its settings."""

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from dynamo.cli.client_settings import S3_CLIENTS, render_settings
from dynamo.cli.s3_endpoint import NODE_HEADER, PROBE_PATH
from dynamo.cli.support.balancer_address import S3_PORTS
from dynamo.client.login import Login, store_login
from tests.support.s3 import S3Cluster
from tests.support.scripted_node import (
    Reply,
    ScriptedNode,
    member,
    problem,
    run_command,
    scripted_node,
)

PAGE = Path(__file__).parents[2] / "docs/reference/s3.md"

Publish = Callable[[str, str], ScriptedNode]


@pytest.fixture(autouse=True)
def publish(store: ScriptedNode, monkeypatch: pytest.MonkeyPatch) -> Iterator[Publish]:
    """Return a function that puts a node's S3 port at an address. Others refuse connections."""
    connect = socket.create_connection
    urls = {urlsplit(store.url).netloc: store.url}

    def connect_to_published(address: tuple[str, int], *arguments, **options) -> socket.socket:
        if (url := urls.get(f"{address[0]}:{address[1]}")) is None:
            raise ConnectionRefusedError
        return connect(("127.0.0.1", urlsplit(url).port), *arguments, **options)

    def publish_port(address: str, node_name: str) -> ScriptedNode:
        server = servers.enter_context(scripted_node())
        server.prepare(f"GET {PROBE_PATH}", Reply(headers={NODE_HEADER: node_name}))
        urls[address] = server.url
        return server

    monkeypatch.setattr(socket, "create_connection", connect_to_published)
    with ExitStack() as servers:
        yield publish_port


@pytest.mark.parametrize("name", S3_CLIENTS)
def test_the_documentation_names_the_client(name: str) -> None:
    assert f" | `{name}` |" in PAGE.read_text()


def test_the_documentation_shows_the_settings_of_one_client() -> None:
    assert f"```ini\n{render_settings('aws', 'http://127.0.0.1:9001')}```" in PAGE.read_text()


def test_the_help_names_all_clients() -> None:
    told = " ".join(run_command("connect", "--help").stdout.split())
    assert f"CLIENT is {', '.join(list(S3_CLIENTS)[:-1])} or {list(S3_CLIENTS)[-1]}." in told


def test_connect_prints_the_address_of_the_node_that_was_asked_and_the_key(
    store: ScriptedNode, publish: Publish, monkeypatch: pytest.MonkeyPatch
) -> None:
    publish("s3.n1:9001", "n1")
    store.members = [member("n0", s3="s3.n0:9001"), {**store.members[0], "s3": "s3.n1:9001"}]
    monkeypatch.setenv("DYNAMO_KEY", "DK1.se.cret")
    result = run_command("connect", "rclone", url=store.url)
    assert result.stdout == render_settings("rclone", "http://s3.n1:9001", "DK1", "se.cret")
    assert result.stderr == ""


def put_behind_forwarded_port(store: ScriptedNode, shift: int, *, is_admin: bool = True) -> None:
    """Let n1 advertise its host name, and an API port `shift` below the one that the user has."""
    api = f"n1:{urlsplit(store.url).port - shift}"
    store.members = [member("n1", api=api, s3="n1:9001")]
    if not is_admin:
        store.prepare("GET /v1/cluster", problem(403, "access_denied", "You may not do this."))
        store.prepare(
            "GET /v1/access", Reply(body={"client": "key", "s3": "n1:9001", "nodes": [api]})
        )


@pytest.mark.parametrize("client", S3_CLIENTS)
def test_each_client_gets_the_published_port(store, publish: Publish, client: str) -> None:
    put_behind_forwarded_port(store, 0)
    publish("127.0.0.1:9001", "n1")
    result = run_command("connect", client, url=store.url)
    assert result.stdout == render_settings(client, "http://127.0.0.1:9001")
    assert "add --s3 http://n1:9001\n" in result.stderr


@pytest.mark.parametrize("is_admin", [True, False])
@pytest.mark.parametrize(
    ("names_by_address", "address"),
    [
        ({"n1:9001": "n1", "127.0.0.1:9002": "n1"}, "n1:9001"),
        ({"127.0.0.1:9001": "n1", "127.0.0.1:9002": "n1/2"}, "127.0.0.1:9002"),
        ({"127.0.0.1:9001": "n1"}, "127.0.0.1:9001"),
        ({"n1:9001": "other", "127.0.0.1:9002": "", "127.0.0.1:9001": "n1"}, "127.0.0.1:9001"),
    ],
)
def test_connect_chooses_a_port_of_this_store_and_sends_it_no_key(
    store, publish: Publish, monkeypatch, is_admin, names_by_address, address
) -> None:
    monkeypatch.setenv("DYNAMO_KEY", "DK1.secret")
    put_behind_forwarded_port(store, 1, is_admin=is_admin)
    servers = [publish(*item) for item in names_by_address.items()]
    result = run_command("connect", "aws", url=store.url)
    assert result.stdout == render_settings("aws", f"http://{address}", "DK1", "secret")
    requests = [request for server in servers for request in server.seen]
    assert {"authorization" in request.headers for request in requests} == {False}


def test_connect_prefers_the_balancer_of_the_login(store, publish: Publish, monkeypatch) -> None:
    monkeypatch.setitem(S3_PORTS, ("http", urlsplit(store.url).port), 9080)
    put_behind_forwarded_port(store, 1)
    publish("n1:9001", "n1")
    publish("127.0.0.1:9080", "n1")
    result = run_command("connect", "aws", url=store.url)
    assert result.stdout == render_settings("aws", "http://127.0.0.1:9080")


def test_connect_warns_if_no_address_leads_to_the_store(store, publish: Publish) -> None:
    put_behind_forwarded_port(store, 0)
    publish("127.0.0.1:9001", "other")
    result = run_command("connect", "aws", url=store.url)
    assert (result.exit_code, result.stdout) == (0, render_settings("aws", "http://n1:9001"))
    assert result.stderr.startswith("http://n1:9001 is unreachable from here")
    assert "give it with --s3" in result.stderr


def test_the_s3_port_names_its_node_to_a_client_without_a_key() -> None:
    answer = S3Cluster(1, access="keys").ask("GET", PROBE_PATH)
    assert (answer.status, answer.headers[NODE_HEADER.lower()]) == (200, "n1")


def test_connect_takes_the_key_of_the_login(store: ScriptedNode) -> None:
    """The node that made it has shown it only once."""
    store.members = [{**store.members[0], "s3": "s3.n1:9001"}]
    store_login(Login(store.url, "DK1.secret"))
    result = run_command("connect", "rclone")
    assert result.stdout == render_settings("rclone", "http://s3.n1:9001", "DK1", "secret")


def test_connect_names_another_member_if_the_node_does_not_serve_s3(store: ScriptedNode) -> None:
    dead = member("n2", s3="s3.n2:9001", liveness="dead")
    store.members += [dead, member("n3", s3=None), member("n4", s3="s3.n4:9001")]
    result = run_command("connect", "boto3", url=store.url)
    assert result.stdout == render_settings("boto3", "http://s3.n4:9001")
    assert "YOUR-KEY-ID" in result.stderr


def test_connect_asks_for_the_bucket_if_the_settings_name_one(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAMO_KEY", "DK1.secret")
    asked = ("connect", "restic", "--s3", "http://127.0.0.1:9001")
    assert "Replace BUCKET" in run_command(*asked, url=store.url).stderr


def test_connect_needs_no_admin_token(store: ScriptedNode) -> None:
    refusal = problem(403, "access_denied", "The access key 'DK1' may not do this.")
    store.prepare("GET /v1/cluster", refusal)
    access = {"client": "key", "s3": "s3.n1:9001", "nodes": []}
    store.prepare("GET /v1/access", Reply(200, access))
    result = run_command("connect", "boto3", url=store.url)
    assert result.stdout == render_settings("boto3", "http://s3.n1:9001")


@pytest.mark.parametrize(
    ("client", "says"), [("nobody", "Log in with"), ("key", "does not serve S3. Name another")]
)
def test_connect_explains_missing_access_to_cluster_information(
    store: ScriptedNode, client: str, says: str
) -> None:
    refusal = problem(403, "no_credentials", "You need the admin token to do this.")
    store.prepare("GET /v1/cluster", refusal)
    store.prepare("GET /v1/access", Reply(200, {"client": client, "s3": None}))
    result = run_command("connect", "aws", url=store.url)
    assert (says in result.stderr, result.stdout) == (True, "")


def test_connect_says_how_a_client_trusts_certificates_that_the_nodes_made() -> None:
    asked = ("connect", "aws", "--s3", "https://127.0.0.1:9001")
    for authority, is_told in (("", False), ("PEM", True)):
        store_login(Login("https://127.0.0.1:1", "DK1.secret", "", authority))
        result = run_command(*asked, url="https://127.0.0.1:1")
        assert ("AWS_CA_BUNDLE" in result.stderr) is is_told
    told = run_command("connect", "restic", *asked[2:], url="https://127.0.0.1:1").stderr
    assert [word for word in told.split() if "=" in word] == ["SSL_CERT_FILE=/PATH/ca.pem"]


def test_connect_explains_how_to_switch_s3_on(store: ScriptedNode) -> None:
    result = run_command("connect", "aws", url=store.url)
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr.startswith("No node serves S3. Add `s3: 127.0.0.1:9001`")


def test_no_node_is_asked_if_the_address_is_given() -> None:
    result = run_command("connect", "aws", "--s3", "https://s3.example.com", url="127.0.0.1:1")
    assert result.stdout == render_settings("aws", "https://s3.example.com")


@pytest.mark.parametrize("client", S3_CLIENTS)
def test_connect_includes_a_session_token(monkeypatch, client):
    monkeypatch.setenv("DYNAMO_KEY", f"DT{'A' * 20}.its-secret.its-token")
    result = run_command("connect", client, "--s3", "http://127.0.0.1:9001", url="127.0.0.1:1")
    assert result.stdout.count("its-secret") == result.stdout.count("its-token") == 1
    assert "its-secret.its-token" not in result.stdout
    assert "session token" in result.stderr
