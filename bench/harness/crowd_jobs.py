"""Crowds and overloads for any S3 store.

Each group of clients has a process. A crowd therefore cannot delay the light key inside the
generator, and an overload is not bound by the open files of one process.
"""

import asyncio
import gc
import multiprocessing
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import NamedTuple

from bench.harness.fixed_rate import (
    NORMAL_SHARE,
    LoadGenerator,
    Result,
    count_failures,
    goodput,
    percentile_s,
    recovery_s,
)
from bench.harness.nodes import MIB, Process
from bench.harness.report import say
from bench.harness.small_requests import Request, encode_mix, encode_reads, repeat_with_bodies
from bench.harness.stores import Store

FILES = 300
LARGE_BYTES = 48 * MIB
LIGHT_PER_S = 10
LIGHT_DELAY_S = 0.5
PATIENT_S = 70.0
IMPATIENT_S = 5.0
CAPACITY_CLIENTS = 120
WARM_UP_S = 1
CAPACITY_S = 4
AFTERWARDS_S = 10
NORMAL_S = 0.3
FORK_S = 0.5
"""The time that all processes get to start, so that they begin together."""

IDLE_CORES = 0.3
SETTLE_MAX_S = 30

Figures = dict[str, float]
"""The figures of a job, by their labels in its table."""

Phase = Callable[[LoadGenerator], Awaitable[list[Result]]]


class Group(NamedTuple):
    """Clients of one port. Their phases begin together, and share the connections."""

    port: int
    requests: Sequence[Request]
    phases: Sequence[Phase]
    timeout_s: float = PATIENT_S


class Outcome(NamedTuple):
    """What a `Group` saw."""

    phases: list[list[Result]]
    received_bytes: int
    own_errors: Counter[str]
    cpu_s: float


def _run_group(group: Group, tls: bool, start: float) -> Outcome:
    requests = repeat_with_bodies(group.requests)
    load = LoadGenerator(group.port, requests, tls=tls, timeout_s=group.timeout_s)

    async def run() -> list[list[Result]]:
        await asyncio.sleep(start - time.monotonic())
        phases = await asyncio.gather(*(phase(load) for phase in group.phases))
        load.close_idle()
        return phases

    gc.disable()  # Its pauses would count as latency.
    cpu_s = time.process_time()
    phases = asyncio.run(run())
    return Outcome(phases, load.received_bytes, load.own_errors, time.process_time() - cpu_s)


def _merge_phase(outcomes: Sequence[Outcome], index: int) -> list[Result]:
    return [*chain.from_iterable(outcome.phases[index] for outcome in outcomes)]


@dataclass
class Trial:
    """One job on a store that has `FILES` small files. Its load lasts `seconds`."""

    store: Store
    light_key: tuple[str, str]
    seconds: int
    balancer: Process | None = None
    own_errors: int = 0

    def run_clients(self, clients: float) -> Figures:
        """Measure the light key beside clients that wait for each response."""
        phase = partial(LoadGenerator.run_closed_loop, clients=int(clients), seconds=self.seconds)
        figures, crowd, cpu = self._run_beside_light_key(encode_mix(self.store, FILES), phase)
        [results] = crowd.phases
        figures["crowd: requests/s"] = goodput(results, self.seconds)
        return figures | self._count_crowd_failures(results) | cpu

    def run_downloads(self, clients: float) -> Figures:
        """Measure the light key beside clients that download at full speed."""
        self.store.ask("PUT", "large", random.randbytes(LARGE_BYTES))
        requests = [Request(self.store.encode_head("GET", "large", 0))]
        phase = partial(
            LoadGenerator.run_closed_loop, clients=int(clients), seconds=self.seconds, drain=False
        )
        figures, crowd, cpu = self._run_beside_light_key(requests, phase)
        figures["crowd: MiB/s"] = crowd.received_bytes / MIB / self.seconds
        return figures | self._count_crowd_failures(crowd.phases[0]) | cpu

    def run_overload(self, factor: float) -> Figures:
        """Send a multiple of the capacity, and then the normal rate."""
        if not (before := self._measure_capacity()):
            raise SystemExit(f"{self.store.url} has served no request before the overload.")
        rate = before / len(self.store.ports)
        afterwards_s = min(AFTERWARDS_S, self.seconds)
        send = LoadGenerator.run_open_loop
        phases = [
            partial(send, rate=factor * rate, seconds=self.seconds),
            partial(send, rate=NORMAL_SHARE * rate, seconds=afterwards_s, delay_s=self.seconds),
        ]
        outcomes, cpu = self._run(self._spread(phases, IMPATIENT_S))
        during, afterwards = _merge_phase(outcomes, 0), _merge_phase(outcomes, 1)
        after = self._measure_capacity()
        say(f"  capacity: {before:.0f} requests/s before, and {after:.0f} after")
        capacity = (before + (after or before)) / 2  # The machine's speed drifts.
        successes = [each for each in during if each.is_ok]
        return {
            "capacity, requests/s": capacity,
            "goodput, % of the capacity": 100 * goodput(during, self.seconds) / capacity,
            "p99 of the successes, ms": 1e3 * percentile_s(successes or during, 0.99),
            "requests": len(during),
            **count_failures(during),
            f"recovery, s ({afterwards_s}: not seen)": recovery_s(afterwards, NORMAL_S),
            **cpu,
        }

    def _measure_capacity(self) -> float:
        seconds = min(CAPACITY_S, self.seconds)
        clients = max(1, CAPACITY_CLIENTS // len(self.store.ports))
        phase = partial(LoadGenerator.run_closed_loop, clients=clients, seconds=WARM_UP_S + seconds)
        outcomes, _ = self._run(self._spread([phase], PATIENT_S))
        return goodput(_merge_phase(outcomes, 0), seconds, WARM_UP_S)

    def _spread(self, phases: Sequence[Phase], timeout_s: float) -> list[Group]:
        """Return a group with these phases for each port."""
        groups = []
        for number, port in enumerate(self.store.ports):
            requests = encode_mix(replace(self.store, ports=[port]), FILES, f"written/{number}/")
            groups.append(Group(port, requests, phases, timeout_s))
        return groups

    def _run_beside_light_key(
        self, requests: Sequence[Request], phase: Phase
    ) -> tuple[Figures, Outcome, Figures]:
        """Return the light key's figures, the crowd's outcome, and the figures of `_run`."""
        reads = encode_reads(replace(self.store, key=self.light_key), FILES)
        steady = partial(
            LoadGenerator.run_open_loop,
            rate=LIGHT_PER_S,
            seconds=self.seconds - LIGHT_DELAY_S,
            delay_s=LIGHT_DELAY_S,
        )
        port = self.store.port
        groups = [Group(port, reads, [steady]), Group(port, requests, [phase])]
        (light, crowd), cpu = self._run(groups)
        [results] = light.phases
        figures = {
            "light key: p50, ms": 1e3 * percentile_s(results, 0.5),
            "light key: p99, ms": 1e3 * percentile_s(results, 0.99),
            "light key: failed": sum(not each.is_ok for each in results),
        }
        return figures, crowd, cpu

    @staticmethod
    def _count_crowd_failures(results: Sequence[Result]) -> Figures:
        return {f"crowd: {label}": count for label, count in count_failures(results).items()}

    def _run(self, groups: Sequence[Group]) -> tuple[list[Outcome], Figures]:
        """Return the groups' outcomes, and the CPU that the generator and the balancer took."""
        self._wait_until_idle()
        balancer_s = self.balancer.cpu() if self.balancer else 0
        start = time.monotonic() + FORK_S
        with ProcessPoolExecutor(len(groups), multiprocessing.get_context("fork")) as pool:
            outcomes = list(pool.map(partial(_run_group, tls=self.store.tls, start=start), groups))
        percent = 100 / (time.monotonic() - start)
        self.own_errors += sum(outcome.own_errors.total() for outcome in outcomes)
        cpu = {"generator: CPU, % of a core": percent * sum(each.cpu_s for each in outcomes)}
        if self.balancer:
            cpu["balancer: CPU, % of a core"] = percent * (self.balancer.cpu() - balancer_s)
        return outcomes, cpu

    def _wait_until_idle(self) -> None:
        """Give the servers time to finish what earlier requests have left."""
        for _ in range(SETTLE_MAX_S):
            cpu_s = self.store.cpu()
            time.sleep(1)
            if self.store.cpu() - cpu_s < IDLE_CORES:
                return
        say(f"  The servers are still busy after {SETTLE_MAX_S} s without a load.")
