"""Checks that memory and disk use stop growing while the live data stays the same.

Three nodes with TLS and access keys run for two hours. A client overwrites, creates and deletes
files, and aborts uploads and downloads. Every five minutes n3 is killed or stopped during an
upload, and started again. The load is light, so other work can share the machine.

Each minute a line gives the megabytes of each node. Memory is the peak of that minute, and resident
memory is anonymous plus mapped files. From the last ten minutes of the first hour to those of the
second, the medians must grow by less than 3 %. Logs are not judged, nor is the memory of n3.
"""

import argparse
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median

from bench.harness.clusters import S3_PROPERTIES, Cluster, running_cluster
from bench.harness.nodes import Process
from bench.harness.report import format_table, verdict
from tests.soak.harness.churn import BUCKET, Churn
from tests.support.processes import free_ports

GROWTH_MAX = 0.03
SAMPLES = 120
WINDOW = 10
"""The samples at the end of each half whose median counts."""

RESTART_ROUNDS = 300
DOWN_ROUNDS = 20
SUCCESS_MIN = 0.9
"""With a lower share of successful requests, or half of the rounds, the run proves nothing."""

MEMORY = {"anonymous": "RssAnon", "mapped": "RssFile", "resident": "VmRSS"}
JUDGED = ("anonymous", "resident", "data.mdb", "disk")
"""Mapped pages count only in the sum, because they come and go with the page cache."""

Sample = dict[tuple[str, str], int]
"""Bytes by node and kind. `disk` includes `data.mdb`, but not `audit`."""


def measure_folder(folder: Path) -> int:
    """Return the length of all files. Preallocated space, which would hide growth, is omitted."""
    size = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                size += Path(parent, name).stat().st_size
    return size


def note_peaks(nodes: Sequence[Process], peaks: Sample) -> None:
    for node in nodes:
        memory = node.memory()
        if not memory:
            raise SystemExit(f"{node.name} has ended:\n{node.log.read_text()[-3000:]}")
        for kind, field in MEMORY.items():
            peaks[node.name, kind] = max(peaks.get((node.name, kind), 0), memory[field])


def measure_disks(nodes: Sequence[Process]) -> Sample:
    sample: Sample = {}
    for node in nodes:
        folder = node.log.with_suffix("")
        audit = measure_folder(folder / "audit")
        sample[node.name, "data.mdb"] = (folder / "store" / "data.mdb").stat().st_size
        sample[node.name, "disk"] = measure_folder(folder) - audit
        sample[node.name, "audit"] = audit
    return sample


def format_sample(sample: Sample) -> str:
    sizes: dict[str, list[str]] = {}
    for (_, kind), size in sample.items():
        sizes.setdefault(kind, []).append(f"{size / 1e6:.2f}")
    return "  ".join(f"{kind} {'/'.join(figures)}" for kind, figures in sizes.items())


def disturb(peer: Process, churn: Churn, number: int) -> None:
    """Kill, stop or start the peer if that is due in this round."""
    cycle, phase = divmod(number, RESTART_ROUNDS)
    if phase == RESTART_ROUNDS // 3:
        with churn.unfinished_upload():
            time.sleep(0.5)  # So that its chunks reach the peer.
            (peer.stop if cycle % 2 else peer.kill)()
    elif phase == RESTART_ROUNDS // 3 + DOWN_ROUNDS:
        peer.restart()


def run_load(
    cluster: Cluster, churn: Churn, seconds: float, rate: float
) -> tuple[list[Sample], int]:
    """Return the samples and the number of rounds. Rounds that are late are not made up for."""
    samples: list[Sample] = []
    peaks: Sample = {}
    *steady, peer = cluster.nodes
    began = time.monotonic()
    rounds = 0
    while len(samples) < SAMPLES:
        next_at = time.monotonic() + 1 / rate
        disturb(peer, churn, rounds)
        churn.run_round(rounds)
        note_peaks(steady, peaks)
        rounds += 1
        time.sleep(max(0.0, next_at - time.monotonic()))
        elapsed_s = time.monotonic() - began
        if elapsed_s >= seconds * (len(samples) + 1) / SAMPLES:
            samples.append(peaks | measure_disks(cluster.nodes))
            peaks.clear()
            for node in steady:
                node.ask("GET", "/metrics")
            figures = format_sample(samples[-1])
            print(f"{elapsed_s / 60:5.1f} min  {figures}  {dict(churn.statuses)}", flush=True)
    return samples, rounds


def judge(samples: Sequence[Sample]) -> bool:
    """Print the growth in the second half, and return True if all of it is within the limit."""
    rows = []
    results = []
    for name, kind in samples[0]:
        if kind in JUDGED:
            sizes = [sample[name, kind] / 1e6 for sample in samples]
            before = median(sizes[: len(sizes) // 2][-WINDOW:])
            after = median(sizes[-WINDOW:])
            growth = after / before - 1
            results.append(growth < GROWTH_MAX)
            figures = f"{before:.2f}", f"{after:.2f}", f"{growth:+.1%}"
            rows.append([name, kind, *figures, verdict(results[-1])])
    print(format_table(["node", "MB", "first half", "second half", "growth", ""], rows, labels=2))
    return all(results)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=120, help="the length of the run")
    parser.add_argument("--rate", type=float, default=1, help="rounds of requests in a second")
    arguments = parser.parse_args()
    seconds = 60 * arguments.minutes
    # These ports stay reserved while n3 is down, so tests that run meanwhile do not take them.
    ports = iter(free_ports(9))
    with running_cluster(3, s3=True, keys=True, tls=True, find_port=ports.__next__) as cluster:
        assert cluster.access_key is not None
        cluster.add_bucket(BUCKET, S3_PROPERTIES)
        churn = Churn(cluster.s3_ports[:-1], cluster.access_key)
        churn.fill()
        churn.statuses.clear()
        samples, rounds = run_load(cluster, churn, seconds, arguments.rate)
        is_level = judge(samples)
        for node in cluster.nodes:
            _, mark, rest = node.log.read_text("utf-8", "replace").partition("Traceback (most")
            if mark:
                raise SystemExit(f"{node.name} has logged an error:\n{mark}{rest[:3000]}")
    successes = sum(number for status, number in churn.statuses.items() if 200 <= status < 300)
    print(f"{rounds} rounds. {successes} of {churn.statuses.total()} requests succeeded.")
    if rounds < seconds * arguments.rate / 2 or successes < SUCCESS_MIN * churn.statuses.total():
        raise SystemExit("Too few requests succeeded to tell. Run it on a less busy machine.")
    if not is_level:
        raise SystemExit(f"Memory or disk use grew by {GROWTH_MAX:.0%} or more in the second half.")
    print("Memory and disk use are level.")


if __name__ == "__main__":
    main()
