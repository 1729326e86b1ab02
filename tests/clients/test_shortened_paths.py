"""Real HTTP libraries shorten the name `..`, and cannot harm its bucket through any balancer."""

import importlib
import json
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from io import BytesIO
from urllib.parse import quote

import httpx
import pytest
import requests

from tests.clients.s3_server import run, wait_for
from tests.clients.test_generated import generated  # noqa: F401
from tests.support.balancers import KEY_ID, KEY_SECRET, PROGRAMS, BalancedCluster

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.usefixtures("generated")]

TOKEN = f"{KEY_ID}.{KEY_SECRET}"
OWNER = {"Authorization": f"Bearer {TOKEN}"}
CONTENT = b'{"public": "list"}'
FETCH = """
const [method, url, headers, body] = JSON.parse(process.argv[1]);
fetch(url, {method, headers, body}).then(response => console.log(response.status));
"""

Send = Callable[[str, str, str], int]
"""Sends a method to an origin, for the file with this name, and returns the status."""


def url_of(origin: str, name: str) -> str:
    return f"{origin}/v1/buckets/docs/objects/{quote(name, safe='')}"


def send_with_requests(method: str, origin: str, name: str) -> int:
    body = CONTENT if method == "PUT" else None
    return requests.request(method, url_of(origin, name), data=body, headers=OWNER).status_code


def send_with_httpx(method: str, origin: str, name: str) -> int:
    body = CONTENT if method == "PUT" else None
    return httpx.request(method, url_of(origin, name), content=body, headers=OWNER).status_code


def send_with_node(method: str, origin: str, name: str) -> int:
    if shutil.which("node") is None:
        pytest.skip("Node.js is not installed")
    request = [method, url_of(origin, name), OWNER, CONTENT.decode() if method == "PUT" else None]
    return int(run("node", "-e", FETCH, json.dumps(request)))


def send_with_generated_client(method: str, origin: str, name: str) -> int:
    package, types, operation = (
        importlib.import_module(f"dynamo_client{part}")
        for part in ("", ".types", f".api.files.{method.lower()}_object")
    )
    body = {"body": types.File(BytesIO(CONTENT))} if method == "PUT" else {}
    with package.AuthenticatedClient(origin, TOKEN) as client:
        # It would fail to parse the response of another route.
        statuses: list[int] = []
        hooks = client.get_httpx_client().event_hooks
        hooks["response"].append(lambda response: statuses.append(response.status_code))
        with suppress(KeyError):
            operation.sync_detailed("docs", name, client=client, **body)
        return statuses[0]


@pytest.fixture(scope="module", params=PROGRAMS)
def origin(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    settings = {"bootstrap": {"buckets": ["docs"]}}
    cluster = BalancedCluster(request.param, tmp_path_factory.mktemp("balanced"), ["n1"], settings)
    try:
        wait_for(cluster.start())
        wait_for(cluster.steady())
        yield cluster.balancer.plain_url
    finally:
        wait_for(cluster.close())


@pytest.mark.parametrize(
    "send", [send_with_requests, send_with_httpx, send_with_node, send_with_generated_client]
)
def test_a_name_does_not_reach_the_bucket(origin: str, send: Send) -> None:
    assert send("PUT", origin, "payslip") == 200
    for name in ("..", ".", "../settings", "..?recursive=true"):
        statuses = [send(method, origin, name) for method in ("PUT", "DELETE")]
        assert min(statuses) >= 400 if name in ("..", ".") else statuses == [200, 204], name
        assert requests.get(url_of(origin, "payslip"), headers=OWNER).content == CONTENT
        assert requests.get(url_of(origin, "payslip")).status_code in (401, 403)


def test_a_bucket_can_be_changed_and_deleted(origin: str) -> None:
    url = f"{origin}/v1/buckets/scratch"
    assert requests.put(url, headers=OWNER).status_code == 201
    assert requests.patch(url, json={"max_bytes": 9}, headers=OWNER).json()["max_bytes"] == 9
    assert requests.delete(f"{url}?recursive=true", headers=OWNER).status_code == 204
