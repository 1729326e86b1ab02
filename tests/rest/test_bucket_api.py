"""Buckets over `/v1` on real nodes: what a request changes, and what people are told."""

import json

import pytest

from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S
from tests.support.s3 import API_PORT, S3Cluster

VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def ask(s3, method, path, body=b"", at="n1"):
    headers = {"Content-Type": "application/json"}
    return json.loads(s3.ask(method, f"/v1/{path}", body, headers, at=at, port=API_PORT).body)


@pytest.fixture
def versioned():
    """A bucket with three versions of one file, and a deleted file."""
    s3 = S3Cluster(3)
    s3.make_bucket("docs")
    s3.ask("PUT", "/docs?versioning", VERSIONING)
    for key, body in (("plan", b"1"), ("plan", b"22"), ("plan", b"333"), ("gone", b"x")):
        s3.put(key, body, "docs")
    s3.ask("DELETE", "/docs/gone")
    s3.cluster.pass_time(CACHE_S)
    return s3


def test_update_preserves_omitted_properties():
    s3 = S3Cluster(3)
    made = ask(s3, "PUT", "buckets/b", b'{"n": 3, "w": 3, "public": "read", "max_bytes": 9}')
    assert [warning["kind"] for warning in made.pop("warnings")] == ["opens_more"]
    assert ask(s3, "PUT", "buckets/b", at="n2") == made
    assert ask(s3, "PATCH", "buckets/b", b'{"public": null}', "n3") == {**made, "public": None}
    assert "w = 3 and n = 2" in ask(s3, "PATCH", "buckets/b", b'{"n": 2}')["detail"]


def test_errors_in_a_body_name_the_field_the_value_and_the_remedy():
    s3 = S3Cluster(1)
    for method, path, body, says in (
        ("PUT", "buckets/b", b'{"n": "x"}', 'n cannot be "x". Give a whole number from 1 to 1024'),
        ("PUT", "buckets/b", b'{"conflict": 1}', 'no field "conflict". Did you mean conflicts?'),
        ("PUT", "buckets/b", b"{n: 3}", "not a JSON object"),
        ("PUT", "buckets/b", b"[" * 4000, "not a JSON object"),
        ("POST", "keys", b'{"create_buckets": "maybe"}', "Give true or false."),
        ("POST", "links", b'{"key": "k"}', "The field bucket is missing."),
        ("POST", "links", b'{"seconds": 2592000}', "at most 7 days"),
    ):
        assert says in ask(s3, method, path, body)["detail"]


@pytest.mark.long
def test_versions_and_deleted_files_do_not_count_as_files(versioned):
    told = ask(versioned, "GET", "buckets/docs")
    assert (told["objects"], told["versions"], told["bytes"], told["exact"]) == (1, 5, 7, True)
    versioned.put("gone", b"back", "docs")
    versioned.cluster.pass_time(CACHE_S)
    assert ask(versioned, "GET", "buckets")["buckets"][0]["objects"] == 2


@pytest.mark.long
def test_the_copies_of_a_file_are_those_of_its_current_version(versioned):
    def sizes(key):
        replicas = ask(versioned, "GET", f"ring/docs/{key}")["replicas"]
        return sorted([version["size"] for version in each["versions"]] for each in replicas)

    assert sizes("plan") == [[3]] * 3
    assert sizes("gone") == [[]] * 3
    versioned.cluster.apart("n1")
    versioned.cluster.pass_time(30)
    assert sizes("plan") == [[], [], [3]]
