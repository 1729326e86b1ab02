"""Commands with a key that may not list buckets, and through a load balancer."""

from urllib.parse import urlsplit

import pytest

from dynamo.cli.support import balancer_address
from dynamo.cli.support.session import Session
from dynamo.client.login import read_login
from tests.support.processes import free_ports
from tests.support.scripted_node import Reply, ScriptedNode, problem, run_command, scripted_node

KEY = "DKAAAAAAAAAAAAAAAAAAAA.secret"


@pytest.mark.parametrize(("client", "status", "stored_key"), [("key", 0, KEY), ("metrics", 4, "")])
def test_a_login_needs_a_valid_key_but_no_permission(
    store: ScriptedNode, client: str, status: int, stored_key: str
) -> None:
    store.prepare("GET /v1/buckets", problem(403, "access_denied", "It may not list buckets."))
    store.prepare("GET /v1/access", Reply(200, {"client": client, "cluster": "demo", "nodes": []}))
    result = run_command("login", store.url, input=KEY)
    assert (result.exit_code, read_login().key) == (status, stored_key)


def test_the_s3_port_of_a_balancer_counts_only_if_it_answers_as_s3(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAMO_KEY", KEY)
    session = Session()
    session.node = store.url
    api_port = urlsplit(store.url).port

    def find_url(s3_port: int | None, node_port: int | None = 1) -> str | None:
        monkeypatch.setattr(balancer_address, "S3_PORTS", {("http", api_port): s3_port})
        return balancer_address.find_balancer_s3_url(session, [f"127.0.0.1:{node_port}"])

    assert find_url(free_ports(1)[0]) is None
    with scripted_node() as s3:
        s3_port = urlsplit(s3.url).port
        assert find_url(s3_port) is None
        s3.prepare("GET /", Reply(403, b"<Error/>", {"X-Amz-Request-Id": "1"}))
        assert find_url(s3_port) == s3.url
        assert find_url(s3_port, node_port=api_port) is None
        assert not any("Authorization" in request.headers for request in s3.seen)


def test_a_denial_names_the_key_and_not_the_admin_token(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAMO_KEY", KEY)
    monkeypatch.setenv("DYNAMO_ADMIN_TOKEN", "the-admin-token-of-this-test")
    store.prepare(
        "GET /v1/buckets/photos/objects",
        problem(403, "access_denied", "A policy denies this key."),
        problem(403, "access_denied", "The admin token may not list this bucket."),
    )
    result = run_command("ls", "photos", url=store.url)
    assert (result.exit_code, result.stderr) == (4, "A policy denies this key.\n")
    assert len(store.requests("GET", "/v1/buckets/photos/objects")) == 2
