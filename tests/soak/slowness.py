"""Checks that a slow node is reported within a minute, without false positives under load.

Clients continuously write and read through three nodes. After a healthy phase, one node is paused
for three quarters of each period. The exit status is 1 if a healthy node is reported, the slow one
is not reported in time, or a firewall is blamed.
"""

import json
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import KIB, MIB, Process, start_nodes, stop_all, wait_until
from bench.harness.report import make_parser
from dynamo.ops.problems.rules.speed_rules import SLOWNESS_CODES

LIMIT_S = 60.0
PAUSED_SHARE = 0.75
FILES = 200


@contextmanager
def repeating(steps: Sequence[Callable[[], object]]) -> Iterator[None]:
    """Call each function again and again in a thread of its own meanwhile."""
    is_over = threading.Event()

    def repeat(step: Callable[[], object]) -> None:
        while not is_over.is_set():
            step()

    threads = [threading.Thread(target=repeat, args=(step,)) for step in steps]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()


def use(nodes: Sequence[Process], rng: random.Random) -> None:
    """Write a file, and read it through another node."""
    path = f"/v1/buckets/b/objects/{rng.randrange(FILES)}"
    rng.choice(nodes).ask("PUT", path, rng.randbytes(4 * MIB if rng.random() < 0.01 else KIB))
    rng.choice(nodes).ask("GET", path)


def pause(node: Process, period_s: float) -> None:
    node.freeze()
    time.sleep(period_s * PAUSED_SHARE)
    node.thaw()
    time.sleep(period_s * (1 - PAUSED_SHARE))


def named_slow(node: Process, allowed: str = "") -> list[str]:
    """Return what a node says about slow ones, as `dynamo status` asks. Exit if that is wrong."""
    node.require("GET", "/v1/cluster")
    answer = node.require("GET", "/v1/problems")
    slow = [each for each in json.loads(answer)["problems"] if each["code"] in SLOWNESS_CODES]
    if b"firewall" in answer or any(each["about"] != allowed for each in slow):
        raise SystemExit(f"{node.name} is wrong: {answer.decode()}")
    return [f"{each['says']} {each['means']}" for each in slow]


def check_paused(nodes: Sequence[Process], period_s: float) -> None:
    ask = partial(named_slow, nodes[0], nodes[-1].name)
    with repeating([partial(pause, nodes[-1], period_s)]):
        named_s = wait_until("the paused node is named", lambda: bool(ask()), LIMIT_S, 1.0)
        said = " ".join(ask())
    over_s = wait_until("it is well again", lambda: not ask(), LIMIT_S, 1.0)
    print(f"Period {period_s:g} s: named after {named_s:.0f} s, over after {over_s:.0f} s. {said}")


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--minutes", type=float, default=15.0, help="length of the healthy phase")
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--periods", type=float, nargs="*", default=[0.1, 0.4, 4.0], help="seconds")
    options = parser.parse_args()
    with scratch_folder() as folder:
        nodes = start_nodes(folder)
        try:
            nodes[0].require("PUT", "/v1/buckets/b", {"conflicts": "latest"})
            with repeating([partial(use, nodes, random.Random(n)) for n in range(options.clients)]):
                end = time.monotonic() + options.minutes * 60
                while time.sleep(1) or time.monotonic() < end:
                    for node in nodes:
                        named_slow(node)
                print(f"No node was named in {options.minutes:g} minutes.", flush=True)
                for period_s in options.periods:
                    check_paused(nodes, period_s)
        finally:
            stop_all(nodes)


if __name__ == "__main__":
    main()
