"""A node's Prometheus metrics, served by `GET /metrics`.

Rare events use prometheus-client counters in a per-node registry. Per-request events use plain
dictionaries, because prometheus-client takes a lock for each increment. Gauges are read at scrape
time (`Metrics.add_gauges`).
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import accumulate, groupby
from math import inf
from operator import itemgetter
from typing import Any

import attrs
from prometheus_client import CollectorRegistry, Counter, Histogram, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from dynamo.kernel.wire.traffic import RequestCounts, TrafficMeter, TrafficReport
from dynamo.runtime.checks import CheckRunner

LATENCY_BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Bucket bounds of the latency histograms."""
CORRUPTION_KINDS = ("chunk", "record", "hint")
"""Values of the `kind` label of the corruption counter."""
BATCH_BOUNDS = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024)
"""Bucket bounds of the histogram of group commit sizes."""
FILE_ROUTES = (
    "/v1/buckets",
    "/<rest:path>",
    "/file/",
    "/create/",
    "/read/",
    "/update/",
    "/delete/",
)
"""Route prefixes that count as client data traffic. `/<rest:path>` is the S3 route."""

_LABELS_OF = itemgetter(0)


@attrs.frozen
class Gauge:
    """A metric whose value is read at scrape time."""

    name: str
    """The name without the prefix `dynamo_`."""

    values: Mapping[Any, float]
    """Numbers by label values, as a tuple in the order of `labels`: `{("n2",): 17}`."""

    labels: tuple[str, ...] = ()

    counter: bool = False
    """True if the value is monotonic and is exported as a counter."""


Readings = Callable[[], Iterable[Gauge]]


class Metrics:
    """The metrics registry of one node."""

    def __init__(self) -> None:
        self.checks = CheckRunner()
        """Isolates the sources of gauges, and all other checks of the node."""
        self._registry = CollectorRegistry()
        self._repairs = Counter(
            "dynamo_read_repairs", "Stale replicas updated after a read", registry=self._registry
        )
        self._verified = Counter(
            "dynamo_scrub_verified",
            "Rows and chunks that the scrub found intact",
            registry=self._registry,
        )
        self._corrupt = Counter(
            "dynamo_corrupt", "Corrupt replicas found", ("kind",), registry=self._registry
        )
        for kind in CORRUPTION_KINDS:
            self._corrupt.labels(kind)
        self._commits = Counter("dynamo_commits", "Group commits", registry=self._registry)
        self._batch_sizes = Histogram(
            "dynamo_commit_batch_size",
            "Writes in one group commit",
            buckets=BATCH_BOUNDS,
            registry=self._registry,
        )
        self._requests: dict[tuple[str, str, str, int], int] = {}
        self._response_times: dict[tuple[str, str, str], _LatencyHistogram] = {}
        self._outcomes: dict[tuple[str, str], int] = {}
        self._traffic = TrafficMeter(LATENCY_BOUNDS_S)
        self._registry.register(_FunctionCollector(self._collect_counters))

    def count_corrupt(self, kind: str) -> int:
        """Return how much corrupt data of this kind was found."""
        return int(
            next(
                s.value
                for m in self._corrupt.collect()
                for s in m.samples
                if s.labels["kind"] == kind
            )
        )

    def count_operations(self, operation: str, outcome: str) -> int:
        """Return how many operations have ended with this outcome."""
        return self._outcomes.get((operation, outcome), 0)

    def add_gauges(self, readings: Readings) -> None:
        """Register a function that returns gauges at scrape time. Its errors affect no others."""
        function = readings.func if isinstance(readings, partial) else readings
        name = f"metrics of {function.__qualname__}"
        collect = partial(self.checks.collect, name, lambda: map(_make_family, readings()))
        self._registry.register(_FunctionCollector(collect))

    def record_response(
        self, route: str, method: str, status: int, seconds: float, operation: str = ""
    ) -> None:
        """Count a response. `seconds` is measured from the end of the request headers.

        `operation` is the S3 operation name, or "" on other ports.
        """
        label_values = (route, method, operation, status)
        self._requests[label_values] = self._requests.get(label_values, 0) + 1
        histogram = self._response_times.get((route, method, operation))
        if histogram is None:
            histogram = self._response_times[route, method, operation] = _LatencyHistogram()
        histogram.counts[bisect_left(LATENCY_BOUNDS_S, seconds)] += 1
        histogram.sum += seconds

    def traffic(self, now: float) -> TrafficReport:
        """Return recent client traffic statistics. Call every few seconds (`TrafficMeter.read`)."""
        return self._traffic.read(now, self._count_file_requests)

    def _count_file_requests(self) -> RequestCounts:
        requests = failures = 0
        for (route, _, _, status), count in self._requests.items():
            # Requests shed under overload have no route.
            if route.startswith(FILE_ROUTES) or (route == "none" and status >= 500):
                requests += count
                failures += count if status >= 500 else 0
        histograms = [
            times.counts
            for (route, _, _), times in self._response_times.items()
            if route.startswith(FILE_ROUTES)
        ]
        zeros = [0] * (len(LATENCY_BOUNDS_S) + 1)
        histogram = tuple(map(sum, zip(zeros, *histograms, strict=True)))
        return RequestCounts(requests, failures, histogram)

    def operation_ended(self, operation: str, outcome: str) -> None:
        """Count a request to another replica.

        `outcome` is "ok", "failed", "late", or "skipped" for a read repair that was not sent.
        """
        label_values = (operation, outcome)
        self._outcomes[label_values] = self._outcomes.get(label_values, 0) + 1
        if (operation, outcome) == ("repair", "ok"):
            self._repairs.inc()

    def corruption_found(self, kind: str) -> None:
        """Count corrupt data found on this node's disk. `kind` is one of `CORRUPTION_KINDS`."""
        self._corrupt.labels(kind).inc()

    def items_verified(self, count: int) -> None:
        """Count rows and chunks that the scrub found intact."""
        self._verified.inc(count)

    def commit_ended(self, jobs: int) -> None:
        """Count a group commit that wrote `jobs` writes to disk."""
        self._commits.inc()
        self._batch_sizes.observe(jobs)

    def iter_text(self) -> Iterable[bytes]:
        """Yield Prometheus' text format by metric, so that the reactor can work in between."""
        for metric in self._registry.collect():
            yield generate_latest(_FunctionCollector(partial(list, [metric])))

    def _collect_counters(self) -> Iterable[Metric]:
        """Convert the dictionary-based counters to Prometheus metric families."""
        counts = self._requests.items()
        histograms = self._response_times.items()
        yield from _request_metrics(
            "dynamo",
            ("route", "method"),
            (((route, method, str(status)), n) for (route, method, _, status), n in counts),
            (((route, method), histogram) for (route, method, _), histogram in histograms),
        )
        yield from _request_metrics(
            "dynamo_s3",
            ("operation",),
            (((name, str(status)), n) for (_, _, name, status), n in counts if name),
            (((name,), histogram) for (_, _, name), histogram in histograms if name),
        )
        operations = CounterMetricFamily(
            "dynamo_replica_operations",
            "Requests sent to other replicas",
            labels=("operation", "outcome"),
        )
        for pair, count in sorted(self._outcomes.items()):
            operations.add_metric(pair, count)
        yield operations


@attrs.define
class _LatencyHistogram:
    """A latency histogram with the bounds `LATENCY_BOUNDS_S`."""

    counts: list[int] = attrs.field(factory=lambda: [0] * (len(LATENCY_BOUNDS_S) + 1))
    sum: float = 0.0


Labels = tuple[str, ...]


def _request_metrics(
    prefix: str,
    labels: Labels,
    counts: Iterable[tuple[Labels, int]],
    histograms: Iterable[tuple[Labels, _LatencyHistogram]],
) -> Iterable[Metric]:
    """Yield the counter and the histogram of requests. Those with equal labels are added up."""
    counter = CounterMetricFamily(
        f"{prefix}_requests", "Requests answered", labels=(*labels, "status")
    )
    for label_values, count_group in groupby(sorted(counts), _LABELS_OF):
        counter.add_metric(label_values, sum(count for _, count in count_group))
    yield counter
    latencies = HistogramMetricFamily(
        f"{prefix}_request_seconds",
        "Latency from the end of the request headers to the end of the response",
        labels=labels,
    )
    bounds = [floatToGoString(bound) for bound in (*LATENCY_BOUNDS_S, inf)]
    for label_values, histogram_group in groupby(sorted(histograms, key=_LABELS_OF), _LABELS_OF):
        parts = [histogram for _, histogram in histogram_group]
        totals = map(sum, zip(*(part.counts for part in parts), strict=True))
        buckets = list(zip(bounds, accumulate(totals), strict=True))
        latencies.add_metric(label_values, buckets, sum(part.sum for part in parts))
    yield latencies


@attrs.define(eq=False, repr=False)
class _FunctionCollector(Collector):
    """A collector that calls a function at scrape time."""

    _collect_metrics: Callable[[], Iterable[Metric]]

    def collect(self) -> Iterable[Metric]:
        return self._collect_metrics()


def _make_family(gauge: Gauge) -> Metric:
    family_type = CounterMetricFamily if gauge.counter else GaugeMetricFamily
    description = gauge.name.replace("_", " ")
    family = family_type(f"dynamo_{gauge.name}", description, labels=list(gauge.labels))
    for label_values, number in sorted(gauge.values.items()):
        family.add_metric(list(label_values), number)
    return family
