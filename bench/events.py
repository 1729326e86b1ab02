"""Measures what listeners cost a PUT, and whether a webhook learns everything while nodes die.

    python -m bench.events [--only cost|kills] [--rounds 5] [--seconds 4] [--writes 10000]
                           [--against COMMIT]

`cost`: the CPU time of three nodes for each PUT of 4 KiB, until the listener has got it. Each round
takes all kinds of listeners in turn. Look at the ratio of the medians. With `--against`, nodes of
that commit take turns too, without a listener.

`kills`: clients write and delete through S3 while the nodes are killed in turn. The receiver
refuses every third request. The time counts from the last write until it has the store's state.
"""

from __future__ import annotations

import argparse
import http.client
import json
import random
import re
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext, suppress
from itertools import cycle
from pathlib import Path
from threading import Event

from bench.against import export
from bench.harness.clients import Spec
from bench.harness.nodes import ROOT, Process, free_port, start_nodes, stop_all
from bench.load import KIB, load, say

CLIENTS, WRITERS = 32, 8
WARM_S, DOWN_S, UP_S = 2.0, 3.0, 1.0
CATCH_UP_S = 30.0
LISTENERS = {
    "nobody": "nobody",
    "reader": "a reader of the feed",
    "single": "a webhook",
    "batched": "a webhook with `records_per_request: 100`",
}
"""The listener of each bucket. A webhook has the name of its bucket."""

WEBHOOKS = ("single", "batched")


def ask(port: int, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
    """Return the status and the body of an answer, or status 0 without one."""
    with (
        closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection,
        suppress(OSError, http.client.HTTPException),
    ):
        connection.request(method, path, body)
        answer = connection.getresponse()
        return answer.status, answer.read()
    return 0, b""


def require(port: int, method: str, path: str, body: bytes | None = None) -> bytes:
    status, answer = ask(port, method, path, body)
    if not 200 <= status < 300:
        raise SystemExit(f"{method} {path} has failed: {status} {answer!r}")
    return answer


def add_webhook(s3_port: int, bucket: str) -> None:
    """Let a bucket send all its events to the webhook of the same name."""
    rule = (
        f"<QueueConfiguration><Queue>arn:dynamo:sqs::{bucket}:webhook</Queue>"
        "<Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:*</Event></QueueConfiguration>"
    )
    body = f"<NotificationConfiguration>{rule}</NotificationConfiguration>"
    require(s3_port, "PUT", f"/{bucket}?notification", body.encode())


def time_until(is_done: Callable[[], bool], began: float, what: str) -> float:
    """Return the seconds from `began` until something is done."""
    while not is_done():
        if time.monotonic() - began > 10 * CATCH_UP_S:
            raise SystemExit(f"MISSED: {what} has not caught up in {10 * CATCH_UP_S:g} s.")
        time.sleep(0.25)
    return time.monotonic() - began


@contextmanager
def read_feed(port: int, bucket: str) -> Iterator[None]:
    """Read the feed of a bucket during the block, and then up to its end."""
    path, is_over = f"/v1/buckets/{bucket}/changes", Event()

    def read(position: str) -> None:
        while True:
            was_over = is_over.is_set()
            page = json.loads(require(port, "GET", f"{path}?wait=1&after={position}"))
            position = page["next"]
            if was_over and not page["changes"]:
                return

    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(read, json.loads(require(port, "GET", path))["next"])
        try:
            yield
        finally:
            is_over.set()
        reading.result()


def cost_of_put(nodes: Sequence[Process], bucket: str, prefix: str, seconds: float) -> float:
    """Return the microseconds of CPU for each PUT, including all that follows it."""

    def is_current() -> bool:
        if bucket not in WEBHOOKS:
            return True
        told = json.loads(require(nodes[0].port, "GET", f"/v1/buckets/{bucket}/deliveries"))
        return all(each["state"] == "current" for each in told["deliveries"])

    ports, path = [node.port for node in nodes], f"/v1/buckets/{bucket}/objects/"
    before = sum(node.cpu() for node in nodes)
    with read_feed(ports[0], bucket) if bucket == "reader" else nullcontext():
        spec = Spec(ports, "PUT", path, CLIENTS, 4 * KIB, seconds, prefix)
        row = load(spec, nodes, name=f"PUT for {LISTENERS[bucket]}", count=False)
        time.sleep(1)
        time_until(is_current, time.monotonic(), LISTENERS[bucket])
    return (sum(node.cpu() for node in nodes) - before) / row.result.operations * 1e6


def measure_cost(
    nodes: Sequence[Process], s3_port: int, earlier: Sequence[Process], asked: argparse.Namespace
) -> None:
    """Print the costs. `earlier` are the nodes of another commit, if there is one."""
    costs: dict[str, list[float]] = {bucket: [] for bucket in LISTENERS}
    before: list[float] = []
    for bucket in LISTENERS:
        require(s3_port, "PUT", f"/{bucket}")
        if bucket in WEBHOOKS:
            add_webhook(s3_port, bucket)
    cost_of_put(nodes, "single", "warm", WARM_S)
    if earlier:
        cost_of_put(earlier, "nobody", "warm", WARM_S)
    for number in range(asked.rounds):
        for bucket in sorted(LISTENERS, reverse=bool(number % 2)):
            costs[bucket].append(cost_of_put(nodes, bucket, str(number), asked.seconds))
        if earlier:
            before.append(cost_of_put(earlier, "nobody", str(number), asked.seconds))
    against = asked.against or "a commit"
    say("")
    print(f"| PUT of 4 KiB, {CLIENTS} clients, for | µs | times nobody's | times {against}'s |")
    print("| --- | ---: | ---: | ---: |")
    for bucket, listener in LISTENERS.items():
        cost = statistics.median(costs[bucket])
        ratio = cost / statistics.median(costs["nobody"])
        to_earlier = f"{cost / statistics.median(before):.2f}" if before else "-"
        print(f"| {listener} | {cost:.0f} | {ratio:.2f} | {to_earlier} |")


def write(s3_ports: Sequence[int], bucket: str, writer: int, count: int) -> None:
    """Write and delete files. A request that fails is sent again to another node."""
    rng = random.Random(writer)
    for _ in range(count):
        path = f"/{bucket}/{writer}/{rng.randrange(max(1, count // 2))}"
        body = rng.randbytes(KIB) if rng.random() < 0.75 else None
        deadline = time.monotonic() + CATCH_UP_S
        while (
            not 200 <= ask(rng.choice(s3_ports), "PUT" if body else "DELETE", path, body)[0] < 300
        ):
            if time.monotonic() > deadline:
                raise SystemExit(f"No node has taken {path} in {CATCH_UP_S:g} s.")


def write_under_kills(
    nodes: Sequence[Process], s3_ports: Sequence[int], bucket: str, writes: int
) -> tuple[int, float]:
    """Return the number of kills, and the time of the last write. All nodes run in the end."""
    kills, victims, ends = 0, cycle(nodes), []
    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [
            pool.submit(write, s3_ports, bucket, n, writes // WRITERS) for n in range(WRITERS)
        ]
        for each in writers:
            each.add_done_callback(lambda _: ends.append(time.monotonic()))
        while time.sleep(UP_S) or len(ends) < WRITERS:
            victim, kills = next(victims), kills + 1
            victim.kill()
            time.sleep(DOWN_S)
            victim.restart()
    for each in writers:
        each.result()
    return kills, max(ends)


def list_files(s3_port: int, bucket: str) -> dict[str, str]:
    """Return the ETag of each file in a bucket, by key."""
    files: dict[str, str] = {}
    while True:
        path = f"/{bucket}?list-type=2&start-after={max(files, default='')}"
        page = require(s3_port, "GET", path).decode()
        files.update(re.findall(r"<Key>(.*?)</Key>.*?<ETag>(?:\"|&quot;)([\w-]+)", page))
        if "<IsTruncated>true" not in page:
            return files


def measure_kills(
    nodes: Sequence[Process], s3_ports: Sequence[int], receiver: Process, writes: int
) -> None:
    require(s3_ports[0], "PUT", "/flaky")
    add_webhook(s3_ports[0], "flaky")
    kills, ended = write_under_kills(nodes, s3_ports, "flaky", writes)

    def is_equal() -> bool:
        told = json.loads(require(receiver.port, "GET", "/"))
        return bool(told["files"] == list_files(s3_ports[0], "flaky"))

    seconds = time_until(is_equal, ended, "the receiver")
    told = json.loads(require(receiver.port, "GET", "/"))
    print(
        f"{writes} writes and deletes, {kills} kills: the receiver accepted "
        f"{told['counts']['events']} events, and had all {len(told['files'])} files at most "
        f"{seconds:.1f} s after the last write ({'ok' if seconds <= CATCH_UP_S else 'MISSED'})."
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--only", choices=("cost", "kills"))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4.0, help="how long each load runs")
    parser.add_argument("--writes", type=int, default=10_000)
    parser.add_argument("--against", metavar="COMMIT", help="also measure this commit")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    port, s3_ports = free_port(), [free_port() for _ in range(3)]
    url = f"http://127.0.0.1:{port}/"
    webhooks = {
        "single": {"url": url},
        "batched": {"url": url, "records_per_request": 100},
        "flaky": {"url": f"{url}flaky"},
    }
    with tempfile.TemporaryDirectory(prefix="dynamo-events-") as name:
        command = [sys.executable, str(ROOT / "bench" / "harness" / "receiver.py"), str(port)]
        receiver, nodes = Process("receiver", command, port, Path(name)), []
        earlier: list[Process] = []
        try:
            more = f"events: {json.dumps({'webhooks': webhooks})}\n"
            nodes = start_nodes(Path(name), more=more, s3_ports=s3_ports)
            if arguments.only != "cost":
                measure_kills(nodes, s3_ports, receiver, arguments.writes)
            if arguments.only != "kills":
                if arguments.against:
                    (folder := Path(name, "earlier")).mkdir()
                    tree, ports = export(arguments.against, folder), [free_port() for _ in range(3)]
                    earlier = start_nodes(folder, tree=tree, s3_ports=ports)
                    require(ports[0], "PUT", "/nobody")
                measure_cost(nodes, s3_ports[0], earlier, arguments)
        finally:
            stop_all([*nodes, *earlier, receiver])


if __name__ == "__main__":
    main()
