"""What a cluster counts for each access key and bucket, in `/v1/usage` and in its metrics."""

import json
import re
import tracemalloc
from typing import Any
from urllib.parse import urlsplit

import pytest

from dynamo.features.usage import rules
from dynamo.features.usage.rules import STEP_S, WINDOW_S, Counts
from dynamo.http.admission_queue import AdmissionQueue
from tests.features.access.policies import allow
from tests.features.identity.sts_store import StsStore
from tests.features.website.test_website import Site
from tests.support.keyed_store import APP, NOBODY, ROOT, SECRET, Store, form, request, signed_form
from tests.support.s3 import ADMIN, API_PORT, MIB, S3Cluster, request_of

FIELDS = Counts.__struct_fields__


def read_usage(store: S3Cluster, query: str = "", at: str = "n1") -> Any:
    answer = store.send(request(ADMIN, f"GET /v1/usage{query}"), at=at, port=API_PORT)
    assert answer.status == 200, answer
    return json.loads(answer.body)


def read_rows(store: S3Cluster, kind: str = "key") -> dict[str, Counts]:
    """Return the rows of the window, without the admin's own requests."""
    rows = read_usage(store)[f"{kind}s"]
    return {r[kind]: Counts(*(r[f] for f in FIELDS)) for r in rows if r[kind] != ",admin"}


def read_totals(store: S3Cluster, kind: str = "key") -> dict[str, Counts]:
    """Return the sums of all nodes' metrics."""
    totals: dict[str, Counts] = {}
    for node in store.cluster.nodes:
        page = store.send(request(ADMIN, "GET /metrics"), at=node, port=API_PORT).body.decode()
        pattern = rf'^dynamo_{kind}_(\w+)_total\{{{kind}="(.*?)".* (\S+)$'
        for field, label, value in re.findall(pattern, page, re.M):
            totals.setdefault(label, Counts()).add(Counts(**{field: int(float(value))}))
    return totals


def forget(store: S3Cluster) -> None:
    """Move the meters past their window, without running a cluster for that long."""
    for node in store.cluster.nodes.values():
        node.features.usage._step_ends_at -= WINDOW_S  # noqa: SLF001


@pytest.fixture(scope="module")
def shared_store() -> StsStore:
    return StsStore()


@pytest.fixture
def store(shared_store: StsStore) -> StsStore:
    forget(shared_store)
    return shared_store


def test_the_busy_key_comes_first_with_its_total_from_all_nodes() -> None:
    store = Store(3)
    store.call(ROOT, "PUT /box/a", bytes(10_000))
    for name in ("busy", "calm"):
        store.make_key(name.title(), id=name, secret=SECRET)
        store.set_policy(allow("GetObject", "box/*"), key=name)
    store.cluster.pass_time(2)
    for key, node, count in ("busy", "n1", 15), ("busy", "n2", 15), ("calm", "n1", 1):
        store.send_together(*[request(f"{key}.{SECRET}", "GET /box/a")] * count, at=node)
    store.cluster.pass_time(STEP_S)
    usage = read_usage(store, "?history=true", at="n3")
    busy = usage["keys"][0]
    assert (busy["name"], busy["requests"], busy["sent_bytes"]) == ("Busy", 30, 300_000)
    assert sum(step["requests"] for step in busy["history"]) == 30
    assert (usage["silent"], usage["started"]) == ([], ["n1", "n2", "n3"])
    totals = read_totals(store)
    assert (totals["busy"], totals["calm"]) == (Counts(30, 0, 0, 300_000), Counts(1, 0, 0, 10_000))
    assert read_totals(store, "bucket")["box"] == read_rows(store, "bucket")["box"]


def test_the_busy_bucket_comes_first_after_an_inventory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "LABELS_MAX", 5)
    store = Store(1)
    for number in range(5):
        assert store.call(ROOT, f"PUT /quiet{number}").status == 200
    assert store.call(ROOT, "PUT /busy").status == 200
    store.send_together(*[request(ROOT, "HEAD /busy")] * 50)
    first = read_usage(store)["buckets"][0]
    assert (first["bucket"], first["requests"]) == ("busy", 51)


def test_a_node_that_does_not_answer_is_named() -> None:
    store = S3Cluster(2)
    store.cluster.nodes["n2"].kill()
    assert [node["node"] for node in read_usage(store, "?history=true")["silent"]] == ["n2"]


def test_all_apis_count_what_the_client_has_sent_and_received(store: StsStore) -> None:
    session = store.assume()
    link = json.loads(store.call(ROOT, "POST /v1/links", {"bucket": "box", "key": "big"}).body)
    target = urlsplit(link["url"])
    forget(store)
    expected = Counts()
    for token, line, body, port, headers in (
        (ROOT, "PUT /box/big", bytes(MIB), 0, {}),
        (ROOT, "GET /box/big", b"", 0, {}),
        (ROOT, "HEAD /box/big", b"", 0, {}),
        (ROOT, "GET /box/big", b"", 0, {"range": "bytes=5-14"}),
        (ROOT, "GET /box/none", b"", 0, {}),
        (ROOT, "GET /box?list-type=2", b"", 0, {}),
        (ROOT, "PUT /v1/buckets/%62ox/objects/small", b"abc", 0, {}),
        (ROOT, "GET /v1/buckets/box/zip", b"", 0, {}),
        (ROOT, "POST /create/file/", form(file="x" * MIB, bucket="box", name="f"), API_PORT, {}),
        (session, "GET /box/small", b"", 0, {}),
        (NOBODY, f"GET {target.path}?{target.query}", b"", 0, {}),
        (NOBODY, "POST /box", signed_form("root", "posted", content="x" * MIB), 0, {}),
    ):
        answer = store.call(token, line, body, port, **headers)
        expected.add(Counts(1, answer.status >= 400, len(body), len(answer.body)))
    assert expected.errors == 1
    assert read_rows(store) == {"root": expected}
    assert read_rows(store, "bucket") == {"box": expected}


def test_a_website_counts_for_anonymous_clients(store: StsStore) -> None:
    site = Site(store, "site")
    forget(store)
    size = len(site.visit("/").body)
    assert read_rows(store) == {",anonymous": Counts(1, 0, 0, size)}
    assert read_rows(store, "bucket") == {"site": Counts(1, 0, 0, size)}


def test_refusals_count_for_a_key_only_if_its_secret_is_right(store: StsStore) -> None:
    store.call(APP, "GET /box/open")
    store.call(APP, "GET /v1/nonsense")
    store.call("app.wrong-secret", "GET /box/open")
    store.call("app.wrong-secret", "GET /v1/nonsense")
    for path in ("/", "/healthz", "/readyz", "/console/style.css"):
        store.call(NOBODY, f"GET {path}", port=API_PORT)
    store.call(NOBODY, "GET /minio/health/live")
    counts = {key: (row.requests, row.errors) for key, row in read_rows(store).items()}
    assert counts == {"app": (2, 2), ",anonymous": (2, 2)}
    assert read_totals(store)[",admin"].requests > 0


def test_a_request_that_returns_to_the_balancer_is_not_counted(
    store: StsStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as busy:
        busy.setattr(AdmissionQueue, "check_must_queue", lambda _: True)
        busy.setattr(AdmissionQueue, "_find_wait_s", lambda *_: 5.0)
        assert store.call(APP, "GET /box/open", x_backlog="return").status == 425
        refusal = store.call(APP, "GET /box/open", x_backlog="full")
    assert read_rows(store) == {"app": Counts(1, 1, 0, len(refusal.body))}


def test_transfers_count_while_they_run_and_once_when_they_are_aborted(store: StsStore) -> None:
    store.call(ROOT, "PUT /box/big", bytes(MIB))
    forget(store)
    upload, download = store.connect(), store.connect()
    upload.send(request(ROOT, "PUT /box/aborted", bytes(MIB))[:-MIB])
    upload.send(bytes(300_000))
    download.wire.always_full = True
    download.send(request(ROOT, "GET /box/big"))
    sent_bytes = len(download.wire.value().partition(b"\r\n\r\n")[2])
    assert 0 < sent_bytes < MIB
    assert read_rows(store) == {"root": Counts(2, 0, 300_000, sent_bytes)}
    upload.vanish()
    download.vanish()
    assert read_rows(store, "bucket") == {"box": Counts(2, 1, 300_000, sent_bytes)}


def test_a_download_that_the_node_breaks_off_is_an_error(store: StsStore) -> None:
    store.call(ROOT, "PUT /box/big", bytes(MIB))
    forget(store)
    download = store.connect()
    download.wire.always_full = True
    download.send(request(ROOT, "GET /box/big"))
    (running,) = store.cluster.nodes["n1"].kernel.limits.running
    running.abort()
    download.vanish()
    assert (read_rows(store)["root"].requests, read_rows(store)["root"].errors) == (1, 1)


def test_invented_keys_and_buckets_add_no_label_and_no_memory(store: StsStore) -> None:
    def invent(numbers: range) -> None:
        for number in numbers:
            store.call(f"key{number}.{SECRET}", f"GET /bucket{number}/a")
            store.call(ROOT, f"GET /v1/buckets/bucket{number}/objects/a")

    labels = read_totals(store).keys(), read_totals(store, "bucket").keys()
    invent(range(5))
    tracemalloc.start()
    try:
        invent(range(5, 55))
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()
    kept = snapshot.filter_traces([tracemalloc.Filter(True, "*/dynamo/features/usage/*")])
    assert len(kept.traces) < 25
    assert (read_totals(store).keys(), read_totals(store, "bucket").keys()) == labels
    assert {name: row.requests for name, row in read_rows(store, "bucket").items()} == {
        "/other": 110
    }


def test_a_deleted_key_and_bucket_keep_their_labels_for_the_window(store: StsStore) -> None:
    store.make_key("Brief", id="brief", secret=SECRET)
    assert store.call(f"brief.{SECRET}", "PUT /brief").status == 200
    read_totals(store)
    assert store.call(f"brief.{SECRET}", "DELETE /brief").status == 204
    assert store.call(ADMIN, "DELETE /v1/keys/brief").status < 300
    page = store.call(ADMIN, "GET /metrics", port=API_PORT).body.decode()
    assert 'dynamo_key_requests_total{key="brief",name="Brief"} 2.0' in page
    assert 'dynamo_bucket_requests_total{bucket="brief"}' in page
    forget(store)
    assert "brief" not in {*read_totals(store), *read_totals(store, "bucket")}


def test_the_clients_of_an_open_cluster_are_anonymous() -> None:
    store = S3Cluster(1)
    store.make_bucket()
    forget(store)
    store.send(request_of("PUT", "/box/a", b"abc", {"Authorization": "Bearer invented.secret"}))
    assert read_rows(store) == {",anonymous": Counts(1, 0, 3, 0)}
