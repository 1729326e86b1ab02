"""Measures overload, and tail latency at a fixed rate, through HAProxy.

Clients send S3 PUTs and GETs of 4 KiB in equal numbers. HAProxy runs the configuration that
`dynamo connect` prints. It must be on the PATH. After measuring the capacity, there are two parts:

    overload   twice the capacity, followed at once by the normal rate
    latency    the normal rate: healthy, from the kill of a node, and from the start of a new node
"""

import asyncio
import gc
import json
import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from bench.harness.balancer import TRUST_BALANCER, running_printed_balancer
from bench.harness.clusters import Cluster, exported, running_cluster
from bench.harness.fixed_rate import (
    NORMAL_SHARE,
    LoadGenerator,
    Result,
    count_failures,
    goodput,
    percentile_s,
    recovery_s,
)
from bench.harness.nodes import (
    ADMIN_TOKEN,
    ROOT,
    SECRET,
    Process,
    describe_machine,
    free_port,
    launch,
    list_down_reports,
    require_programs,
    wait_until,
)
from bench.harness.own_errors import raise_file_limit
from bench.harness.report import add_quick, format_table, make_parser, publish, say, verdict
from bench.harness.small_requests import encode_mix, repeat_with_bodies, store_small_files
from bench.harness.stores import Store, patiently

PARTS = ("overload", "latency")
OBJECTS = 1000
CLIENTS = 128
WARM_UP_S = 3
CAPACITY_S = 10
AFTERWARDS_S = 15
SETTLE_S = 300
NICENESS = 10
GOODPUT_MIN = 0.8
RECOVERY_MAX_S = 10


def lower_priority() -> None:
    """Let the generator and HAProxy run before this node, as if they had their own machine."""
    os.nice(NICENESS)
    with suppress(OSError):  # Linux may schedule each session as a group.
        Path("/proc/self/autogroup").write_text(str(NICENESS))


@contextmanager
def balanced_store(cluster: Cluster) -> Iterator[Store]:
    """Start HAProxy, and yield its S3 port. It uses TLS only towards the nodes."""
    assert cluster.access_key is not None
    first = cluster.nodes[0]
    with running_printed_balancer("haproxy", first) as (_, port):
        yield Store(first.log.parent, [port], False, cluster.access_key, cluster.nodes)


def prepare_requests(store: Store) -> Iterator[bytes]:
    """Create the bucket and its objects, and return an endless sequence of PUTs and GETs."""
    patiently(lambda: store.ask("PUT", ""))
    store_small_files(store, OBJECTS)
    return repeat_with_bodies(encode_mix(store, OBJECTS))


def wait_until_settled(nodes: Sequence[Process]) -> None:
    """Wait until all nodes are live members of the ring, without hints or a ring change."""

    def is_settled() -> bool:
        status = json.loads(nodes[0].require("GET", "/v1/cluster"))
        states = [(each["liveness"], each["role"], each["hints"]) for each in status["members"]]
        return not status.get("change") and states == [("alive", "active", 0)] * len(nodes)

    wait_until("the cluster has settled", is_settled, SETTLE_S, step_s=1)


def latency_row(name: str, results: Sequence[Result]) -> list[object]:
    times = [f"{1000 * percentile_s(results, each):.0f}" for each in (0.5, 0.99, 0.999)]
    row = [name, len(results), sum(not each.is_ok for each in results), *times]
    say(" ".join(map(str, row)))
    return row


@dataclass
class Benchmark:
    """The phases of one run. Each lasts `seconds`, and the nodes run the code in `tree`."""

    store: Store
    load: LoadGenerator
    seconds: int
    tree: Path

    async def run(self, parts: Sequence[str], rate: int | None, clients: int) -> str:
        nodes = self.store.servers
        burst = await self.load.run_closed_loop(clients, WARM_UP_S)
        steady = await self.load.run_closed_loop(clients, CAPACITY_S)
        capacity = goodput(steady, CAPACITY_S)
        failed = sum(not each.is_ok for each in burst + steady)
        rate = rate or max(1, round(NORMAL_SHARE * capacity))
        texts = [
            f"{describe_machine()}. {len(nodes)} nodes{' with TLS' * nodes[0].tls} "
            f"serve {capacity:.0f} requests/s to {clients} clients, with {failed} failures."
        ]
        say(texts[0])
        healthy = await self.load.run_open_loop(rate, self.seconds, delay_s=2)
        rows = [latency_row("healthy", healthy)]
        if "overload" in parts:
            texts.append(await self._overload(capacity, rate, 2 * percentile_s(healthy, 0.99)))
            say(texts[-1])
        if "latency" in parts:
            rows.append(latency_row("one node killed", await self._kill_node(rate)))
            rows.append(latency_row("one node joining", await self._add_node(rate)))
        self.load.close_idle()
        head = [f"At {rate} requests/s", "requests", "failed", "p50 ms", "p99 ms", "p99.9 ms"]
        own_errors = f"The generator's own errors: {self.load.own_errors.total()}."
        return "\n\n".join([*texts, format_table(head, rows), own_errors])

    async def _overload(self, capacity: float, rate: int, normal_s: float) -> str:
        during, afterwards = await asyncio.gather(
            self.load.run_open_loop(2 * capacity, self.seconds),
            self.load.run_open_loop(rate, AFTERWARDS_S, delay_s=self.seconds),
        )
        self.load.close_idle()
        share = goodput(during, self.seconds) / capacity
        recovery = recovery_s(afterwards, normal_s)
        late = [each for each in during[-len(during) // 4 :] if each.is_ok]
        say(f"More than {GOODPUT_MIN:.0%} of the capacity: {verdict(share > GOODPUT_MIN)}")
        say(f"Normal latency within {RECOVERY_MAX_S} s: {verdict(recovery <= RECOVERY_MAX_S)}")
        rows = [
            ["successful, of the capacity", f"{share:.0%}"],
            ["their p99 in the last quarter", f"{percentile_s(late, 0.99):.1f} s"],
            *count_failures(during).items(),
            ["reports that a node is down", len(list_down_reports(self.store.servers))],
            ["latency is normal after", f"{recovery} s"],
        ]
        return format_table([f"At twice the capacity for {self.seconds} s", ""], rows)

    async def _kill_node(self, rate: int) -> list[Result]:
        nodes = self.store.servers
        await asyncio.to_thread(wait_until_settled, nodes)
        nodes[-1].kill()
        results = await self.load.run_open_loop(rate, self.seconds)
        await asyncio.to_thread(nodes[-1].restart)
        return results

    async def _add_node(self, rate: int) -> list[Result]:
        nodes = self.store.servers
        await asyncio.to_thread(wait_until_settled, nodes)
        member = json.loads(nodes[0].require("GET", "/v1/cluster"))["members"][0]
        variables = {"DYNAMO_CLUSTER_ADMIN_TOKEN": ADMIN_TOKEN}
        if nodes[0].tls:
            variables["DYNAMO_CLUSTER_SECRET"] = SECRET
        joiner = launch(
            self.store.folder,
            "joiner",
            (free_port(), free_port()),
            [int(member["cluster"].rpartition(":")[2])],
            f"access: keys\n{TRUST_BALANCER}",
            zone="new",
            tree=self.tree,
            enter=lower_priority,
            variables=variables,
        )
        nodes.append(joiner)
        results = await self.load.run_open_loop(rate, self.seconds)
        await asyncio.to_thread(wait_until_settled, nodes)
        return results


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--nodes", type=int, default=12)
    parser.add_argument(
        "--tls", action="store_true", help="from HAProxy to nodes, and between them"
    )
    parser.add_argument("--parts", nargs="*", choices=PARTS, default=PARTS)
    parser.add_argument("--seconds", type=int, default=35, help="the duration of each phase")
    parser.add_argument("--rate", type=int, help="the normal rate; default: 30 %% of the capacity")
    parser.add_argument("--clients", type=int, default=CLIENTS, help="for measuring the capacity")
    parser.add_argument("--commit", help="measure the nodes of this commit")
    add_quick(parser, nodes=3, seconds=3)
    given = parser.parse_args()
    if given.nodes < 3 or min(given.seconds, given.clients, given.rate or 1) < 1:
        parser.error("--nodes must be at least 3, and the other numbers must be positive.")
    require_programs(["haproxy", "openssl"])
    raise_file_limit()
    with ExitStack() as stack:
        tree = stack.enter_context(exported(given.commit)) if given.commit else ROOT
        started = running_cluster(
            given.nodes,
            TRUST_BALANCER,
            s3=True,
            keys=True,
            tls=given.tls,
            tree=tree,
            enter=[lower_priority] * given.nodes,
        )
        store = stack.enter_context(balanced_store(stack.enter_context(started)))
        wait_until_settled(store.servers)
        load = LoadGenerator(store.port, prepare_requests(store))
        gc.disable()  # Its pauses would count as latency.
        benchmark = Benchmark(store, load, given.seconds, tree)
        text = asyncio.run(benchmark.run(given.parts, given.rate, given.clients))
    publish(text, given.page, "overload-tls" if given.tls else "overload")


if __name__ == "__main__":
    main()
