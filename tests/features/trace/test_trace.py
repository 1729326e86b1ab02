"""The requests of a cluster with their times, and the names of S3's operations."""

import json
from typing import Any
from urllib.parse import urlsplit

import pytest

from dynamo.features.s3.api import OPERATIONS
from dynamo.features.trace.tracer import WATCH_S
from tests.support.keyed_store import NOBODY, ROOT, SECRET, Store, open_bucket
from tests.support.s3 import ADMIN, API_PORT, MIB, S3Cluster, request_of


@pytest.fixture(scope="module")
def store() -> S3Cluster:
    made = S3Cluster(3)
    made.make_bucket()
    return made


def trace(store: S3Cluster, query: str) -> list[Any]:
    answer = store.ask("GET", f"/v1/trace?{query}", port=API_PORT, at="n2")
    assert answer.status == 200, answer
    found: list[Any] = json.loads(answer.body)["requests"]
    for each in found:
        assert sum(each["spent"].values()) == pytest.approx(each["seconds"], abs=1e-4)
    return found


@pytest.mark.parametrize(("slow", "place"), [("n3", "node n3"), ("n1", "disk")])
def test_request_started_before_the_trace_shows_what_it_waits_for(
    store: S3Cluster, slow: str, place: str
) -> None:
    drive, path = store.cluster.nodes[slow].drive, f"/v1/buckets/box/objects/{slow}"
    drive.delay = 0.8
    store.cluster.schedule.callLater(0.1, setattr, drive, "delay", 0.002)
    asked = store.begin_sending(request_of("PUT", f"{path}?w=3", b"x"), port=API_PORT)
    store.cluster.pass_time(0.5)
    (running,) = trace(store, f"file=box/{slow}")
    assert (running["node"], running["status"], running["waits_for"]) == ("n1", None, place)
    store.cluster.until(lambda: bool(asked), "the write is answered")
    (ended,) = trace(store, f"file=box/{slow}")
    assert (ended["number"], ended["status"]) == (running["number"], 200)
    assert ended["spent"][place] > 0.9 * ended["seconds"] > 0.7


def test_a_slow_client_is_not_blamed_on_the_cluster(store: S3Cluster) -> None:
    client, request = store.connect(), request_of("PUT", "/box/slow?secret=1", bytes(MIB))
    client.send(request[:-10])
    store.cluster.pass_time(3)
    (running,) = trace(store, "file=box/slow")
    assert (running["waits_for"], next(iter(running["spent"]))) == ("client", "client")
    client.vanish()
    (left,) = trace(store, "file=box/slow")
    assert (left["status"], "secret" in json.dumps(left)) == (0, False)


def test_fast_requests_are_recorded_only_during_a_trace(store: S3Cluster) -> None:
    store.put("quick/before")
    assert trace(store, "file=box/quick/") == []
    store.put("quick/a")
    store.put("other")
    store.put("quick/b", b"", x_amz_copy_source="/box/quick/a")
    store.ask("HEAD", "/box/quick/c", at="n3")
    store.cluster.pass_time(WATCH_S)
    store.put("quick/after")
    assert [(r["node"], r["operation"], r["status"]) for r in trace(store, "file=box/quick/")] == [
        ("n1", "PutObject", 200),
        ("n1", "CopyObject", 200),
        ("n3", "HeadObject", 404),
    ]


def test_metrics_tell_the_operations_apart_and_keep_their_older_series() -> None:
    store = S3Cluster(1)
    store.make_bucket()
    store.put("a")
    store.begin("b").put(1, b"x")
    store.ask("GET", "/box?list-type=2")
    page = store.ask("GET", "/metrics", port=API_PORT).body.decode().splitlines()
    assert 'dynamo_requests_total{method="PUT",route="/<rest:path>",status="200"} 3.0' in page
    assert 'dynamo_request_seconds_count{method="PUT",route="/<rest:path>"} 3.0' in page
    names = "CreateBucket", "CreateMultipartUpload", "ListObjectsV2", "PutObject", "UploadPart"
    assert [line for line in page if line.startswith("dynamo_s3_requests_total")] == [
        f'dynamo_s3_requests_total{{operation="{name}",status="200"}} 1.0' for name in names
    ]


def test_each_operation_has_the_name_that_the_aws_sdk_has_for_it() -> None:
    from botocore.session import Session

    known = {*Session().get_service_model("s3").operation_names, "PostObject"}
    assert {operation.name for operation in OPERATIONS} - known == set()


def test_a_trace_names_an_anonymous_client_and_has_no_secret() -> None:
    store = Store()
    open_bucket(store)
    link = json.loads(store.call(ROOT, "POST /v1/links", {"bucket": "box", "key": "open"}).body)
    target = urlsplit(link["url"])
    store.call(ADMIN, "GET /v1/trace")
    store.call(NOBODY, "GET /box/open?token=hidden", user_agent="a" * 999, cookie="hidden")
    store.call(ROOT, "GET /box/open", user_agent="hidden")
    assert store.call(NOBODY, f"GET {target.path}?{target.query}").status == 200
    body = store.call(ADMIN, "GET /v1/trace").body.decode()
    traces = [(r["key"], r["address"], r["user_agent"]) for r in json.loads(body)["requests"]]
    assert traces == [("nobody", "127.0.0.1", "a" * 200), *[("root", "127.0.0.1", "")] * 2]
    assert [word for word in ("hidden", "Signature", SECRET) if word in body] == []
