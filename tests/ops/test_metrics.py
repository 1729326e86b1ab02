"""Metrics of requests and replica operations, as a Prometheus scraper reads them."""

import pytest
from prometheus_client.parser import text_string_to_metric_families

from dynamo.kernel.metrics import LATENCY_BOUNDS_S, Gauge, Metrics
from dynamo.kernel.wire.traffic import TrafficReport


def scraped(metrics: Metrics) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(b"".join(metrics.iter_text()).decode())
        for sample in family.samples
    }


def test_requests_are_counted_by_route_and_duration() -> None:
    """A histogram bucket counts all requests that took as long as its bound or less."""
    metrics = Metrics()
    metrics.add_gauges(lambda: [Gauge("hints", {("n2",): 3}, ("target",))])
    for status, seconds in ((200, LATENCY_BOUNDS_S[0]), (200, 0.3), (404, 99.0)):
        metrics.record_response("/a", "GET", status, seconds)
    metrics.record_response("/b", "PUT", 200, 0.0)
    found = scraped(metrics)
    route = (("method", "GET"), ("route", "/a"))
    assert found["dynamo_requests_total", (*route, ("status", "200"))] == 2
    assert found["dynamo_requests_total", (*route, ("status", "404"))] == 1
    upto = [
        found["dynamo_request_seconds_bucket", (("le", str(s)), *route)] for s in LATENCY_BOUNDS_S
    ]
    assert upto == [1.0] * 8 + [2.0] * 5
    assert found["dynamo_request_seconds_bucket", (("le", "+Inf"), *route)] == 3
    assert found["dynamo_request_seconds_count", route] == 3
    assert found["dynamo_request_seconds_sum", route] == LATENCY_BOUNDS_S[0] + 0.3 + 99.0
    assert found["dynamo_hints", (("target", "n2"),)] == 3


def test_operations_are_counted_by_outcome() -> None:
    metrics = Metrics()
    for outcome in ("ok", "ok", "failed"):
        metrics.operation_ended("read", outcome)
    metrics.operation_ended("repair", "ok")
    found = scraped(metrics)
    name = "dynamo_replica_operations_total"
    assert found[name, (("operation", "read"), ("outcome", "ok"))] == 2
    assert found[name, (("operation", "read"), ("outcome", "failed"))] == 1
    assert found["dynamo_read_repairs_total", ()] == 1


def test_the_traffic_is_that_of_buckets_and_files() -> None:
    """Requests of operators and peers do not count. Those that an overloaded node refuses have no
    route, and count as failures."""
    metrics = Metrics()
    assert metrics.traffic(0.0) == TrafficReport(0.0, None, 0)
    for route in ("/v1/buckets/<bucket>/objects/<rest:key>", "/create/file/"):
        metrics.record_response(route, "PUT", 200, 0.004)
    metrics.record_response("/file/<bucket>/<rest:name>", "GET", 500, 0.004)
    for route in ("/metrics", "/v1/cluster", "/peer/call"):
        metrics.record_response(route, "GET", 503, 9.0)
    metrics.record_response("none", "GET", 404, 9.0)
    metrics.record_response("none", "PUT", 503, 0.0)
    told = metrics.traffic(2.0)
    assert (told.requests_per_second, told.failed_last_hour) == (2.0, 2)
    assert told.p99 == pytest.approx(0.005, abs=0.0001)
