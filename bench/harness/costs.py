"""Measures and compares CPU cost per request.

The cost is the user and system time of all nodes, including work after the response, such as the
third replica. Machine speed drifts by a quarter within minutes, so compared loads alternate in
short runs, and each pair of runs yields a ratio.
"""

import math
import os
import statistics
import time
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from bench.harness.clients import Result, Spec, finish_clients, start_clients
from bench.harness.nodes import Process, busy_seconds
from bench.harness.report import say

SETTLE_S = 0.25
"""Seconds after the last answer in which the nodes finish their work."""

OTHERS_MAX = 0.1
"""If other programs take a larger part of the machine's CPU time, a load says so."""

RATE_SHARE = 0.5
"""The usual fixed rate, as a part of the rate that 32 waiting clients reach."""


@dataclass(frozen=True)
class Cost:
    """What the clients of a load saw, and the microseconds of CPU time for each request."""

    result: Result
    cpu_us: float


def measure_load(spec: Spec, nodes: Sequence[Process]) -> Cost:
    """Run the clients against the nodes. End the program if a request fails."""
    began, busy, own = time.monotonic(), busy_seconds(), sum(os.times()[:4])
    before = sum(node.cpu() for node in nodes)
    result = finish_clients(start_clients(spec))
    time.sleep(SETTLE_S)
    cpu = sum(node.cpu() for node in nodes) - before
    if result.errors or not result.operations:
        raise SystemExit(f"{result.errors} requests failed, the first: {result.first_error}")
    others = busy_seconds() - busy - cpu - (sum(os.times()[:4]) - own)
    share = others / (time.monotonic() - began) / (os.cpu_count() or 1)
    note = f"; other programs took {share:.0%} of the machine" if share > OTHERS_MAX else ""
    say(f"  {spec.method} {spec.path}: {result.rate:.0f} a second{note}")
    return Cost(result, cpu / result.operations * 1e6)


class Workload:
    """Clients that store new objects and read them again. `spec` has what their loads share."""

    def __init__(self, nodes: Sequence[Process], spec: Spec) -> None:
        self.nodes, self._spec = nodes, spec
        self._stored: list[tuple[str, int, int]] = []

    def run(self, method: str, seconds: float, **changes: Any) -> Cost:
        """PUT new objects, or GET random ones. `changes` are further fields of the `Spec`."""
        spec = replace(self._spec, method=method, seconds=seconds, **changes)
        spec.prefix, spec.stored = f"{spec.prefix}{len(self._stored)}", self._stored
        cost = measure_load(spec, self.nodes)
        if method == "PUT":
            self._stored.append((spec.prefix, spec.clients, cost.result.each))
        return cost


def take_turns[K: Hashable, T](loads: Mapping[K, Callable[[], T]], turns: int) -> dict[K, list[T]]:
    """Run each load so many times, in the order A B B A A B. Return the costs of each."""
    costs: dict[K, list[T]] = {name: [] for name in loads}
    for turn in range(turns):
        for name in reversed(list(loads)) if turn % 2 else loads:
            costs[name].append(loads[name]())
    return costs


def mean_us(costs: Sequence[Cost]) -> float:
    """Return the mean CPU time of a request, in microseconds."""
    return statistics.fmean(cost.cpu_us for cost in costs)


def format_mean_ratio(figures: Sequence[float], base: Sequence[float]) -> str:
    """Return the mean ratio of all pairs of turns, and its standard error.

    The true ratio is most likely within twice that error.
    """
    logs = [math.log(figure / other) for figure, other in zip(figures, base, strict=True)]
    mean = math.exp(statistics.fmean(logs))
    error = mean * statistics.stdev(logs) / math.sqrt(len(logs)) if len(logs) > 1 else math.nan
    return f"{mean:.2f} ± {error:.2f}"


def format_ratio(costs: Sequence[Cost], base: Sequence[Cost]) -> str:
    """Return the mean ratio of the CPU times, for a table."""
    return format_mean_ratio([cost.cpu_us for cost in costs], [cost.cpu_us for cost in base])
