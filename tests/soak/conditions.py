"""Checks conditional writes on real nodes that are killed.

Three nodes serve S3. The run has three parts:

1. 50 clients create one file at once, 20 times.
2. 24 clients create one file in each round, while one node after the other is killed and started.
3. 8 clients raise a counter by a read and a conditional write, under the same faults.

A client repeats a request through the next node until it has an answer, as the AWS SDKs do. The
exit status is 1 if an answer was wrong.
"""

import argparse
import base64
import hashlib
import http.client
import itertools
import sys
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import NamedTuple

from bench.harness.clusters import running_cluster
from bench.harness.nodes import Process
from bench.harness.report import say

BUCKET = "/bench"
ABSENT = {"If-None-Match": "*"}
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
TRIES = 30
KILL_EVERY_S = 2.0


class Reply(NamedTuple):
    """The last answer to a request. The status is 0 if there was none."""

    status: int
    etag: str = ""
    body: bytes = b""


def ask(
    ports: Sequence[int],
    first: int,
    method: str,
    path: str,
    body: bytes = b"",
    headers: Mapping[str, str] | None = None,
    tries: int = TRIES,
) -> Reply:
    """Send a request to the node `first`, and to the next ones until one knows the answer."""
    fields, reply = {**(headers or {}), "amz-sdk-invocation-id": str(uuid.uuid4())}, Reply(0)
    for number in range(tries):
        connection = http.client.HTTPConnection("127.0.0.1", ports[(first + number) % 3], 20)
        fields["amz-sdk-request"] = f"attempt={number + 1}"
        try:
            connection.request(method, BUCKET + path, body, fields)
            got = connection.getresponse()
            reply = Reply(got.status, got.getheader("ETag", ""), got.read())
        except OSError, http.client.HTTPException:
            reply = Reply(0)
        finally:
            connection.close()
        if 0 < reply.status < 500:
            break
        time.sleep(0.01 * number)
    return reply


@contextmanager
def killing(nodes: Sequence[Process]) -> Iterator[list[str]]:
    """Kill and start one node after the other. Yield the list of those that were killed."""
    ended, killed = threading.Event(), list[str]()

    def run() -> None:
        for node in itertools.cycle(nodes):
            if ended.wait(KILL_EVERY_S):
                return
            node.kill()
            killed.append(node.name)
            node.restart()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield killed
    finally:
        ended.set()
        thread.join()


def together(count: int, work: Callable[[int], object]) -> list:
    """Call `work` with the number of each client, all at the same moment."""
    gate = threading.Barrier(count)
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(lambda number: (gate.wait(), work(number))[1], range(count)))


def race(ports: Sequence[int], path: str, clients: int, tries: int, seen: Counter[object]) -> None:
    """Let clients create one file, and count their statuses and a wrong outcome in `seen`."""
    replies = together(clients, lambda n: ask(ports, n, "PUT", path, b"%d" % n, ABSENT, tries))
    statuses = [reply.status for reply in replies]
    seen.update([*statuses, "rounds"])
    stored = ask(ports, 0, "GET", path)
    winners = [number for number, status in enumerate(statuses) if status == 200]
    is_refused = stored.status == 200 and statuses[int(stored.body)] == 412
    seen["wrong"] += is_refused or any(stored.body != b"%d" % number for number in winners)


def count_up(ports: Sequence[int], client: int, until: float) -> Counter[int]:
    """Raise the counter until the time is over. Return how often each status came."""
    seen = Counter[int]()
    while time.monotonic() < until:
        read = ask(ports, client, "GET", "/counter")
        if read.status == 200:
            body = b"%d" % (int(read.body) + 1)
            seen[ask(ports, client, "PUT", "/counter", body, {"If-Match": read.etag}).status] += 1
    return seen


def check(nodes: Sequence[Process], ports: Sequence[int], seconds: float) -> bool:
    """Run all parts. Return True if all answers were right."""
    calm, rough = Counter[object](), Counter[object]()
    for number in range(20):
        race(ports, f"/calm-{number}", 50, 1, calm)
    print(f"50 clients, no faults, no retries: {dict(calm)}")
    with killing(nodes) as killed:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            race(ports, f"/rough-{rough['rounds']}", 24, TRIES, rough)
    print(f"24 clients, {len(killed)} kills: {dict(rough)}")
    ask(ports, 0, "PUT", "/counter", b"0")
    with killing(nodes) as killed:
        until = time.monotonic() + seconds
        steps = sum(together(8, lambda n: count_up(ports, n, until)), Counter[int]())
    final, unknown = int(ask(ports, 0, "GET", "/counter").body), steps[0] + steps[503]
    print(f"8 clients, {len(killed)} kills: the counter is at {final} after {dict(steps)}")
    is_calm = (calm[200], calm[412]) == (20, 20 * 49)
    return is_calm and not calm["wrong"] + rough["wrong"] and 0 <= final - steps[200] <= unknown


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=60.0, help="length of parts 2 and 3")
    parser.add_argument("--versioning", action="store_true", help="keep all versions")
    # Earlier releases also measured the cost here. `bench/s3.py` does that.
    parser.add_argument("--turns", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    with running_cluster(s3=True) as cluster:
        ports = cluster.s3_ports
        ask(ports, 0, "PUT", "")
        if arguments.versioning:
            md5 = base64.b64encode(hashlib.md5(VERSIONING).digest()).decode()
            ask(ports, 0, "PUT", "?versioning", VERSIONING, {"Content-MD5": md5})
        is_right = check(cluster.nodes, ports, arguments.seconds)
        for node in () if is_right else cluster.nodes:
            say(node.log.read_text()[-1000:])
    sys.exit(0 if is_right else "Some answers were wrong.")


if __name__ == "__main__":
    main()
