"""The availability of S3 requests, which need a strict quorum even in a sloppy bucket."""

import json
from typing import Any

import pytest

from dynamo.api.redundancy import FailureTolerance
from dynamo.cli.diagnosis import describe_tolerance
from tests.support.cluster import API_PORT
from tests.support.replies import build
from tests.support.s3 import ADMIN, WITH_KEYS, Answer, S3Cluster

pytestmark = pytest.mark.long

KEYS = [f"k{number}" for number in range(12)]
NONE: dict[str, list[str]] = {"read": [], "write": [], "list": []}
PHOTOS = {kind: ["photos"] for kind in NONE}


class Store:
    """Nodes with the sloppy buckets `photos` and `other`, as `dynamo bucket make` creates them."""

    def __init__(self, size: int = 4, **settings: Any) -> None:
        self.s3 = S3Cluster(size, **settings)
        self._headers = {"Authorization": f"Bearer {ADMIN}"} if settings else {}
        for bucket in ("photos", "other"):
            assert self.rest("PUT", f"/v1/buckets/{bucket}").status == 201
        for key in () if settings else KEYS:  # The admin token cannot write files.
            assert self.rest("PUT", f"/v1/buckets/photos/objects/{key}?w=3", b"x").status < 300

    def rest(self, method: str, path: str, body: bytes = b"") -> Answer:
        return self.s3.ask(method, path, body, self._headers, port=API_PORT)

    def ask(self, path: str) -> Any:
        return json.loads(self.rest("GET", path).body)

    def kill(self, *names: str) -> None:
        for name in names:
            self.s3.cluster.nodes[name].kill()
        self.s3.cluster.pass_time(30)

    def critical_problems(self) -> list[Any]:
        return [p for p in self.ask("/v1/problems")["problems"] if p["severity"] == "bad"]

    def count_failing_s3_reads(self) -> int:
        return sum(self.s3.get(key, "photos").status == 503 for key in KEYS)


def test_a_bucket_that_s3_clients_use_is_judged_by_a_strict_quorum() -> None:
    store = Store()
    assert store.s3.ask("GET", "/photos/k0", at="n4").status == 200
    tolerance = store.ask("/v1/problems")["tolerance"]
    assert (tolerance["availability"], tolerance["s3_availability"]) == (1, 1)

    store.kill("n4")  # The other nodes remember the request that it served.
    assert store.ask("/v1/problems")["tolerance"]["availability"] == 0
    assert store.critical_problems() == []

    store.kill("n3")
    report = store.ask("/v1/redundancy")
    assert (report["tolerance"]["availability"], report["unavailable_buckets"]) == (-1, PHOTOS)
    assert report["apis"]["rest"] == {"availability": 0, "unavailable_buckets": NONE}
    (problem,) = store.critical_problems()
    assert problem["says"].startswith("In bucket 'photos', about ")
    assert problem["says"].endswith(" % of S3 reads and writes fail, and S3 listings fail.")
    assert "?r=" not in str(problem["do"]), "S3 clients cannot follow that advice"
    assert store.ask("/readyz")["unavailable_buckets"] == PHOTOS
    assert b'unavailable_buckets{operation="read"} 1' in store.rest("GET", "/metrics").body
    assert store.count_failing_s3_reads()
    assert {store.rest("GET", f"/v1/buckets/photos/objects/{key}").status for key in KEYS} == {200}


def test_a_rest_cluster_gets_no_critical_alert_until_an_s3_request_fails() -> None:
    store = Store()
    for path in ("/", "/photos?versioning", "/photos?location", "/minio/health/cluster"):
        assert store.s3.ask("GET", path).status == 200
    assert store.s3.ask("OPTIONS", "/photos/k0").status < 500
    line = describe_tolerance(build(FailureTolerance, store.ask("/v1/problems")["tolerance"]))
    assert line.startswith("2 nodes may stop without failing requests, or 1 with S3 clients.")

    store.kill("n3", "n4")
    report = store.ask("/v1/redundancy")
    assert (store.critical_problems(), report["unavailable_buckets"]) == ([], NONE)
    assert report["apis"]["s3"]["unavailable_buckets"]["list"] == ["other", "photos"]
    line = describe_tolerance(build(FailureTolerance, report["tolerance"]))
    assert line.startswith("Requests may fail if a node stops. S3 requests would already fail.")
    metrics = store.rest("GET", "/metrics").body
    assert b"dynamo_redundancy_availability_spare 0" in metrics
    assert b"dynamo_redundancy_s3_availability_spare -1" in metrics

    assert store.s3.ask("GET", "/photos", at="n2").status == 503
    assert store.ask("/v1/redundancy")["unavailable_buckets"] == PHOTOS


def test_strangers_on_the_s3_port_raise_no_alert() -> None:
    store = Store(**WITH_KEYS)
    assert store.s3.get("k0", "photos").status == 403
    store.kill("n3", "n4")
    assert store.count_failing_s3_reads()
    assert store.critical_problems() == []


def test_the_advice_restores_s3_reads() -> None:
    store = Store(5)
    store.s3.get("k0", "photos")
    store.kill("n4", "n5")
    assert store.count_failing_s3_reads()
    (problem,) = store.critical_problems()
    assert any(way["command"].startswith("dynamo bucket set photos --r 1") for way in problem["do"])
    headers = {"Content-Type": "application/json"}
    answer = store.s3.ask("PATCH", "/v1/buckets/photos", b'{"r": 1}', headers, port=API_PORT)
    assert (answer.status, store.count_failing_s3_reads()) == (200, 0)
    assert store.ask("/v1/redundancy")["unavailable_buckets"] == {**NONE, "write": ["photos"]}
