"""Clients that write and delete through S3 while the nodes are killed in turn."""

import random
import re
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle

from bench.harness.nodes import KIB, Process, ask, require, wait_until

WRITERS = 8
DOWN_S, UP_S = 3.0, 1.0
CATCH_UP_S = 30.0
"""The most seconds after the last write until a webhook or a mirror should have all changes."""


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


def await_catching_up(who: str, is_equal: Callable[[], bool], last_write: float) -> None:
    """Print how long after the last write `is_equal()` was true. Fail if that took too long."""
    wait_until(f"{who} has caught up", is_equal, 10 * CATCH_UP_S)
    seconds = time.monotonic() - last_write
    print(f"{who} had the last state of each file at most {seconds:.1f} s after the last write.")
    if seconds > CATCH_UP_S:
        raise SystemExit(f"That is more than {CATCH_UP_S:g} s.")
