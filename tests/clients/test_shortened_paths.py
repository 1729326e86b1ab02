"""Real HTTP libraries shorten the name `..`, and cannot harm its bucket through any balancer."""

import importlib
import json
import re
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
from tests.support.keyed_store import api_requests
from tests.support.processes import Cluster
from tests.support.routes import FILE_ROUTE, UNMANAGED

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.usefixtures("generated")]

TOKEN = f"{KEY_ID}.{KEY_SECRET}"
OWNER = {"Authorization": f"Bearer {TOKEN}"}
CONTENT = b'{"public": "list"}'
FETCH = """
const [method, url, headers, body] = JSON.parse(process.argv[1]);
fetch(url, {method, headers, body}).then(response => console.log(response.status));
"""
FETCH_ALL = """
const [requests, body] = JSON.parse(process.argv[1]);
const send = async ([method, url]) =>
    (await (await fetch(encodeURI(url), {method, body})).json()).code;
Promise.all(requests.map(send)).then(codes => console.log(JSON.stringify(codes)));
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
        importlib.import_module(f"dynamo_api{part}")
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


@pytest.fixture(scope="module")
def local_node(tmp_path_factory):
    cluster = Cluster(
        tmp_path_factory.mktemp("local"), ["n1"], {"bootstrap": {"buckets": ["docs"]}}
    )
    try:
        wait_for(cluster.start())
        yield cluster.url_for("n1")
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


def list_hostile_names() -> list[tuple[str, str]]:
    """Return a method and a file's name for each change under /v1 that is not for files."""
    lines = (line for line in api_requests() if re.match("(PUT|POST|DELETE) /v1/", line))
    query = "?purge=true&recursive=true"
    return [
        (method, f"../../..{path.removeprefix('/v1').replace('/box', '/docs')}{query}")
        for method, path in (
            line.split()
            for line in lines
            if not (FILE_ROUTE.search(line) or UNMANAGED.fullmatch(line))
        )
    ] + [("PUT", "../../made"), ("DELETE", "..?purge=true")]


def send_all_with(library, requests_to_send):
    if library == "fetch":
        return json.loads(
            run("node", "-e", FETCH_ALL, json.dumps([requests_to_send, CONTENT.decode()]))
        )
    send, body = (requests.request, "data") if library == "requests" else (httpx.request, "content")
    return [send(method, url, **{body: CONTENT}).json()["code"] for method, url in requests_to_send]


@pytest.mark.parametrize("library", ["requests", "httpx", "fetch"])
def test_an_unescaped_name_reaches_no_route_that_changes_more_than_files(local_node, library):
    """Without keys, nothing but the header stands in the way."""
    names = list_hostile_names()
    files = f"{local_node}/v1/buckets/docs/objects"
    codes = send_all_with(library, [(method, f"{files}/{name}") for method, name in names])
    assert dict(zip(names, codes, strict=True)) == dict.fromkeys(names, "manage_header_missing")
    assert len(names) > 60
    buckets = requests.get(f"{local_node}/v1/buckets").json()["buckets"]
    assert [(bucket["name"], bucket["public"]) for bucket in buckets] == [("docs", None)]


def test_a_bucket_can_be_changed_and_deleted(origin: str) -> None:
    url = f"{origin}/v1/buckets/scratch"
    assert requests.put(url, headers=OWNER).status_code == 201
    assert requests.patch(url, json={"max_bytes": 9}, headers=OWNER).json()["max_bytes"] == 9
    assert (
        requests.delete(
            f"{url}?recursive=true", headers=OWNER | {"Dynamo-Manage": "true"}
        ).status_code
        == 204
    )
