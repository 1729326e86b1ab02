"""A bucket near its quota is named, and the cluster stays healthy."""

from typing import Any

import pytest

from dynamo.api.problems import BaseProblemJson
from dynamo.cli.health import exit_status
from dynamo.features.bucket_settings import quotas
from dynamo.features.bucket_settings.usage import BucketUsageMeter
from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S
from dynamo.ops.capacity import watch
from dynamo.ops.problems import quota_watch
from dynamo.text.quotas import percent_used, warning_bytes
from tests.support.replies import build
from tests.support.s3 import API_PORT
from tests.support.sites import VERSIONING, Site


def fill(site: Site, name: str, size: int, max_bytes: int | None = 1000) -> None:
    site.make_bucket(name)
    site.put("file", bytes(size), name)
    site.call("PATCH", f"/v1/buckets/{name}", {"max_bytes": max_bytes})


def select_notes(report: dict[str, Any]) -> list[dict[str, Any]]:
    return [problem for problem in report["problems"] if problem["code"] == "bucket_near_quota"]


def list_problems(site: Site) -> list[dict[str, Any]]:
    site.cluster.pass_time(CACHE_S)
    return select_notes(site.call("GET", "/v1/cluster/health"))


def list_notes(site: Site) -> list[str]:
    return [p["says"] for p in list_problems(site)]


def test_the_warning_begins_where_the_share_reads_90() -> None:
    for max_bytes in (*range(1, 300), 10**18 + 1):
        size = warning_bytes(max_bytes)
        assert percent_used(size - 1, max_bytes) < 90 <= percent_used(size, max_bytes)
    assert (warning_bytes(0), percent_used(0, 0)) == (0, 100)


def test_the_note_begins_at_90_percent_and_leaves_the_cluster_healthy() -> None:
    site = Site(size=3)
    fill(site, "team", 899)
    assert list_problems(site) == []
    site.put("more", b"x", "team")
    (note,) = list_problems(site)
    assert note["says"] == "Bucket 'team' uses 90 % of its quota of 1.0 kB."
    assert len(select_notes(site.call("GET", "/v1/problems"))) == 1
    site.put("rest", bytes(100), "team")
    (note,) = list_problems(site)
    assert note["says"] == "Bucket 'team' is full: it uses 100 % of its quota of 1.0 kB."
    assert exit_status([build(BaseProblemJson, note)]) == 0
    assert "problem" not in site.call("GET", "/readyz")
    assert b"bucket_near_quota" not in site.ask("GET", "/metrics", port=API_PORT).body
    site.call("PATCH", "/v1/buckets/team", {"max_bytes": 2000})
    assert list_problems(site) == []


def test_the_note_counts_what_the_refusal_counts() -> None:
    site = Site()
    fill(site, "team", 300)
    site.ask("PUT", "/team?versioning", VERSIONING)
    site.put("file", bytes(300), "team")
    site.begin("unfinished", "team").put(1, bytes(350))
    assert list_notes(site) == ["Bucket 'team' uses 95 % of its quota of 1.0 kB."]
    assert site.ask("PUT", "/team/more", bytes(51)).status == 403
    assert site.ask("PUT", "/team/more", bytes(50)).status == 200


def test_former_replicas_raise_no_note() -> None:
    site = Site(size=3)
    fill(site, "team", 400)
    site.call("PATCH", "/v1/buckets/team", {"n": 1})
    assert site.call("GET", "/v1/buckets/team")["bytes"] == 1200
    assert select_notes(site.call("GET", "/v1/cluster/health")) == []


def test_a_large_bucket_is_estimated_without_a_scan_while_a_node_is_down(monkeypatch) -> None:
    monkeypatch.setattr(quotas, "SMALL_BUCKET_FILES", 0)
    site = Site(size=4)
    fill(site, "team", 95)
    for number in range(9):
        site.put(f"{number}", bytes(95), "team")
    monkeypatch.delattr(BucketUsageMeter, "measure")
    assert list_notes(site) == ["Bucket 'team' uses 95 % of its quota of 1.0 kB."]
    site.cluster.nodes["n14"].kill()
    assert list_notes(site) == ["Bucket 'team' uses about 95 % of its quota of 1.0 kB."]


def test_only_the_fullest_buckets_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quota_watch, "NAMED_MAX", 1)
    site = Site()
    for name, size in (("low", 100), ("mid", 910), ("top", 990)):
        fill(site, name, size)
    assert list_notes(site) == [
        "Bucket 'top' uses 99 % of its quota of 1.0 kB.",
        "1 more bucket uses at least 90 % of the quota.",
    ]


def test_a_small_bucket_near_its_quota_has_both_metrics(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "METERED_BUCKETS_MAX", 1)
    site = Site()
    fill(site, "large", 5000, None)
    fill(site, "roomy", 100)
    fill(site, "small", 9, 10)
    site.cluster.pass_time(CACHE_S)
    lines = site.ask("GET", "/metrics", port=API_PORT).body.decode().splitlines()
    assert [line for line in lines if line.startswith("dynamo_bucket_") and "_bytes{" in line] == [
        'dynamo_bucket_bytes{bucket="large"} 5000.0',
        'dynamo_bucket_bytes{bucket="small"} 9.0',
        'dynamo_bucket_quota_bytes{bucket="small"} 10.0',
    ]
