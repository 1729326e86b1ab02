"""A request for a file can change nothing but files."""

import json
import re
from pathlib import Path

import pytest

import dynamo
from dynamo.text.manage_header import manage_headers
from tests.support.cluster import API_PORT
from tests.support.keyed_store import BODIES, ROOT, Store, api_requests, request
from tests.support.routes import FILE_ROUTE, UNMANAGED
from tests.support.s3 import ADMIN, S3Cluster

HEADER = b"Dynamo-Manage: true\r\n"
LINES = [line for line in api_requests() if " /v1/" in line]
CHANGES = [line for line in LINES if not line.startswith(("GET", "HEAD"))]


def send(store, token, line, body=b"", header=b""):
    """Send a request with exactly this header. Return the status and the error's code."""
    data = request(token, line, body).replace(HEADER, b"").replace(b"\r\n", b"\r\n" + header, 1)
    answer = store.send(data, port=API_PORT)
    return answer.status, answer.body.startswith(b'{"type"') and json.loads(answer.body)["code"]


@pytest.fixture(scope="module")
def open_store():
    store = S3Cluster(1)
    assert send(store, "", "PUT /v1/buckets/box")[0] in (200, 201)
    return store


def test_every_change_needs_the_header_unless_it_is_listed(open_store):
    exempt = [line for line in CHANGES if FILE_ROUTE.search(line) or UNMANAGED.fullmatch(line)]
    refused = [
        line
        for line in CHANGES
        if send(open_store, "", line, BODIES.get(line, b"")) == (400, "manage_header_missing")
    ]
    assert sorted(set(CHANGES) - set(refused)) == sorted(exempt)
    assert len(refused) > 60


def test_no_file_route_has_the_method_that_needs_no_header():
    assert not [line for line in LINES if FILE_ROUTE.search(line) and line.startswith("PATCH")]


def test_file_routes_refuse_the_header_and_no_client_sends_it_there(open_store):
    for line in filter(FILE_ROUTE.search, LINES):
        assert send(open_store, "", line, header=HEADER)[0] == 400, line
        assert not manage_headers(*line.split()), line
    for line in CHANGES:
        assert FILE_ROUTE.search(line) or UNMANAGED.fullmatch(line) or manage_headers(*line.split())
    assert not manage_headers("DELETE", "/v1/buckets/box/objects/../../box?purge=true")


def test_the_console_knows_the_same_file_routes():
    script = (Path(dynamo.__file__).parent / "features/console/static/api.js").read_text()
    pattern = re.search(r"const FILE_PATH = /(.*)/;", script)[1]
    for line in CHANGES:
        assert bool(re.match(pattern, line.partition(" /")[2])) == bool(FILE_ROUTE.search(line))


@pytest.mark.parametrize("header", [b"", b"Dynamo-Manage: false\r\n", b"Dynamo-Manage:\r\n"])
def test_the_owner_of_a_bucket_needs_it_and_the_admin_does_not(header):
    store = Store()
    missing = (400, "manage_header_missing")
    assert send(store, ROOT, "DELETE /v1/buckets/box?purge=true", header=header) == missing
    assert send(store, "", "DELETE /v1/buckets/box?purge=true") == (403, "no_credentials")
    assert send(store, ROOT, "PUT /v1/buckets/new", {"public": "list"}, header) == missing
    assert send(store, ROOT, "PUT /v1/buckets/box/", {}, header) == missing
    assert store.call(ROOT, "GET /v1/buckets/new").status == 404
    assert send(store, ROOT, "PUT /v1/buckets/new", {"n": 1}, header)[0] == 201
    assert send(store, ROOT, "PUT /v1/buckets/site", {"public": "read"}, HEADER)[0] == 201
    assert send(store, ADMIN, "PUT /v1/buckets/www", {"public": "read"}, header)[0] == 201
    assert send(store, ADMIN, "DELETE /v1/buckets/new?purge=true", header=header)[0] == 204
    assert send(store, ROOT, "DELETE /v1/buckets/box?purge=true", header=HEADER)[0] == 204


@pytest.mark.parametrize("start", [b"", b" ", b"\r\n\t", b"\xef\xbb\xbf"])
def test_the_json_of_a_copy_is_no_form(open_store, start):
    """`curl -d` labels JSON as a form, and a name can lead a copy to the form API."""
    body = start + b'{"bucket": "box", "key": "a&name=box&"}'
    data = request(
        "", "POST /delete/bucket/", body, content_type="application/x-www-form-urlencoded"
    )
    data = re.sub(rb"Content-MD5: .*\n", b"", data)
    assert b'"bad_form"' in open_store.send(data, port=API_PORT).body
    assert send(open_store, "", "GET /v1/buckets/box")[0] == 200
