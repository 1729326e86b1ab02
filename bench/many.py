"""Measures in the simulator what it costs when a node joins a large cluster.

The simulated nodes run the same code as real ones. They form a cluster with one bucket and a few
objects, and then another node joins. In a cluster of more than --founded members, the members start
with disks on which the cluster exists already. Their first requests to each other (N² of them) then
skip HTTP. Everything else is as in production, including the background tasks.

The results are:

- the simulated seconds until all members have the new ring;
- the CPU time of this machine per member and simulated minute, including the simulator's own;
- the traffic of gossip.

All nodes share the memory of one process, so each ring is built only once. Real nodes must each
build it, and the script prints how long that takes. There are few partitions, because this is about
the number of members. docs/reference/limits.md says how many partitions a real cluster should have.
"""

import argparse
import gc
import json
import math
import resource
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import Deferred, succeed

from bench.harness.report import add_quick
from dynamo.config import Config
from dynamo.kernel.gossip.swim.member import MemberId
from dynamo.kernel.gossip.swim.messages import State
from dynamo.kernel.membership.layout import ring_cache
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.row_codec import LAYOUT
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.ops.problems.examiner import not_ready_reason
from sim.clients import requests
from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.node_logs import silence_logs
from sim.world.disk import DriveSnapshot
from sim.world.memory_engine import MemoryEngine
from sim.world.message_text import CLUSTER
from sim.world.reactor import Reactor, current_machine
from sim.world.udp import DatagramPort
from sim.world.world import API_PORT, World

OBJECTS = 20
SEEDS = 3
"""Number of seeds in each node's configuration."""
FOUND_S, JOIN_S, CALM_S, REST_S = 900.0, 900.0, 20.0, 20.0
PLAIN_WRITE = DatagramPort.write
HEADER_BYTES = 28
"""Bytes of the IP and UDP headers of a packet."""


Row = dict[str, float]
"""The results for one cluster size, by the name of the measurement."""


class OutOfTime(Exception):
    """The end of a measurement that took more CPU time or simulated time than allowed."""


@attrs.define
class Meter:
    """A meter of packets and CPU time since the last `reset`."""

    world: World
    sent: Counter[str] = attrs.field(factory=Counter)
    _cpu: float = 0.0
    _at: float = 0.0

    def reset(self) -> None:
        self.sent.clear()
        self._cpu, self._at = time.process_time(), self.world.schedule.now

    @property
    def cpu(self) -> float:
        return time.process_time() - self._cpu

    @property
    def seconds(self) -> float:
        return self.world.schedule.now - self._at

    def note(self, row: Row, when: str, members: int) -> None:
        """Put the results into the row, and print them."""
        each = members * max(self.seconds, 0.001)
        row[f"CPU {when}, ms a member and minute"] = round(self.cpu / each * 60000, 1)
        row[f"gossip {when}, B a member and s"] = round(self.sent["bytes"] / each, 1)
        row[f"packets {when}, a member and s"] = round(self.sent["packets"] / each, 2)
        print(self.line("at rest" if when == "at rest" else "one joins, until all", members))

    def line(self, what: str, members: int) -> str:
        """Return the results as a line, per member and simulated second or minute."""
        each = members * max(self.seconds, 0.001)
        return (
            f"  {what:<22}{self.seconds:9.1f} s   CPU {self.cpu:8.1f} s, "
            f"{self.cpu / each * 60000:8.1f} ms a member and minute   gossip "
            f"{self.sent['bytes'] / each:8.0f} B, {self.sent['packets'] / each:5.2f} packets "
            "a member and second"
        )


class Many:
    """A simulated cluster of `members` nodes, and one more node that can join it."""

    def __init__(
        self, members: int, partitions: int, cpu_max: float, founded_max: int = 100
    ) -> None:
        self.members = members
        self.founded_max = founded_max
        settings: dict[str, Any] = {
            "cluster": {"partitions": partitions},
            "gossip": {"profile": "lan"},
        }
        self.world = World(1, members + 1, founders=members, settings=settings)
        self.world.members = self.world.members[:SEEDS]
        self.meter = Meter(self.world)
        self._until = time.process_time() + cpu_max
        self._caller = HttpClient(Reactor(self.world.client_machine("operator", 200)))

    def begin(self) -> None:
        """Start all members with disks on which they form a cluster already.

        At its start, each member asks every other who it is. In a large cluster these are a million
        requests, so they are answered in memory and not over the simulated network.
        """
        world = self.world
        names = world.present_nodes()
        nodes = [world.hosts[name].config.node for name in sorted(names)]
        layout = Layout(
            1, 1, tuple(RingMember(node.name, node.zone, node.weight) for node in nodes)
        )
        for number, name in enumerate(names, 1):
            host = world.hosts[name]
            cluster = msgspec.structs.replace(host.config.cluster, seeds=())
            host.config = msgspec.structs.replace(host.config, cluster=cluster)
            host.drive.roll_back(DriveSnapshot(tables_of(host.config, number, layout), {}, 1))
            world.start(name)
        self.rest(0.1)
        asked = RemoteReplica.hello
        RemoteReplica.hello = said_in_memory(world)  # type: ignore[method-assign]
        swims = [world.node(name).view for name in names]
        records = tuple(view._swim.me for view in swims)
        for view, me in zip(swims, records, strict=True):
            other = records[0] if me is not records[0] else records[-1]
            origin = MemberId(other.name, other.identity, other.incarnation)
            current_machine[0] = view.name
            view.gossip.receive_state(State(CLUSTER, origin, records), None)
            view.gossip.swim.disseminator.rumours.clear()
        current_machine[0] = ""
        self.rest(0.1)
        RemoteReplica.hello = asked  # type: ignore[method-assign]
        self.wait(lambda: self._steady(self.members), FOUND_S)

    def found(self) -> None:
        for name in self.world.present_nodes():
            self.world.start(name)
        self.wait(lambda: self._steady(self.members), FOUND_S)

    def fill(self) -> None:
        """Create a bucket and store a few objects."""
        body = b"x" * 200
        self._ask(self._put_bucket())
        for number in range(OBJECTS):
            self._ask(requests.object_request(b"PUT", "b", f"k{number}", {}, [], body))

    def join(self) -> None:
        joiner = self.world.names[-1]
        self.world.absent.clear()
        self.world.start(joiner)
        self.wait(lambda: self._steady(self.members + 1), JOIN_S)

    def state_bytes(self) -> tuple[int, int]:
        """Return the encoded size of a layout during a change of the ring, and without a change."""
        layout = self.world.node("n1").view.layout
        coming = Layout(layout.version, layout.birth, layout.members, layout.members, True)
        return len(LAYOUT.encode(coming)), len(LAYOUT.encode(layout))

    def wait(self, until: Callable[[], bool], seconds: float) -> None:
        """Run until `until()` is true. Raise `OutOfTime` after so many simulated seconds."""
        end = self.world.schedule.now + seconds
        while not until():
            if self.world.schedule.now >= end:
                raise OutOfTime(f"not after {seconds:g} simulated seconds")
            self.rest(0.25)

    def rest(self, seconds: float) -> None:
        """Run for so many simulated seconds. Raise `OutOfTime` if the CPU time is used up."""
        schedule = self.world.schedule
        end = schedule.now + seconds
        while schedule.now < end:
            schedule.run_until(min(end, schedule.now + 0.01))
            if time.process_time() > self._until:
                at = self.meter.seconds
                raise OutOfTime(f"out of CPU {at:.1f} simulated seconds after its begin")

    def _steady(self, members: int) -> bool:
        layouts = [self.world.node(name).view for name in self.world.present_nodes()]
        first = layouts[0].layout
        return (
            first.stage == "steady"
            and len(first.members) == members
            and all(view.layout == first and view.joined for view in layouts)
        )

    def _put_bucket(self) -> bytes:
        return requests.put_bucket("b", BucketProperties())

    def _ask(self, request: bytes) -> Response:
        got: list[Any] = []
        place = (self.world.hosts["n1"].machine.ip, API_PORT)
        self._caller.send(place, request, timeout_s=30.0).addCallback(got.append)
        schedule = self.world.schedule
        schedule.run_while(lambda: not got, schedule.now + 40.0)
        answer: Response = got[0]
        if answer.status not in (200, 201, 204):
            raise OutOfTime(f"a request is answered {answer.status} {answer.failed}")
        return answer

    def status_bytes(self) -> int:
        """Return the size of the answer to `GET /v1/cluster`."""
        return len(self._ask(request_bytes(b"GET", b"/v1/cluster", [])).body)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--members", type=int, action="append", help="cluster size; may be repeated"
    )
    parser.add_argument("--partitions", type=int, default=1024)
    parser.add_argument("--founded", type=int, default=100, help="start larger clusters from disks")
    parser.add_argument("--cpu", type=float, default=1800.0, help="seconds for each size")
    parser.add_argument("--row", action="store_true", help="also print the results as JSON")
    add_quick(parser, members=[5])
    asked = parser.parse_args()
    sizes = asked.members or [10, 30, 100]
    if len(sizes) == 1:
        row = measure(sizes[0], asked)
        if asked.row:
            print(json.dumps(row))
        return 0 if "settled, s" in row else 1
    print(table([(members, in_its_own_process(members, asked)) for members in sizes]))
    return 0


def in_its_own_process(members: int, asked: argparse.Namespace) -> Row:
    """Measure one size in a new process, so that sizes do not affect each other's memory."""
    arguments = [f"--partitions={asked.partitions}", f"--founded={asked.founded}"]
    arguments += [f"--cpu={asked.cpu}", f"--members={members}", "--row"]
    with subprocess.Popen(
        [sys.executable, "-m", "bench.many", *arguments], stdout=subprocess.PIPE, text=True
    ) as process:
        last = "{}"
        for line in process.stdout or ():
            last = line
            if not line.startswith("{"):
                print(line, end="", flush=True)
    row: Row = json.loads(last)
    return row


def table(rows: list[tuple[int, Row]]) -> str:
    """Return a table with a column for each size.

    The last column has the exponent with which each value grows with the number of members. It is
    the slope of a line through the logarithms (least squares).
    """
    lines = [["", *(str(members) for members, _ in rows), "grows as"]]
    lines.append(["---", *("---:" for _ in rows), "---:"])
    for what in rows[0][1]:
        given = [(members, row[what]) for members, row in rows if what in row]
        told = [f"{row[what]:,.6g}" if what in row else "" for _, row in rows]
        lines.append([what, *told, f"n^{slope(given):.2f}"])
    return "\n".join("| " + " | ".join(line) + " |" for line in lines)


def slope(points: list[tuple[int, float]]) -> float:
    xs = [math.log(x) for x, y in points if y > 0]
    ys = [math.log(y) for x, y in points if y > 0]
    if len(xs) < 2:
        return math.nan
    return statistics.linear_regression(xs, ys).slope


def measure(members: int, asked: argparse.Namespace) -> Row:
    """Measure one size. If the time runs out, return the results until then."""
    silence_logs()
    rings = share_rings()
    gc.collect()
    before, row = memory(), Row()
    print(f"{members} members, {asked.partitions} partitions", flush=True)
    many = Many(members, asked.partitions, asked.cpu, asked.founded)
    count_datagrams(many.meter)
    try:
        run(many, before, row)
    except OutOfTime as why:
        print(f"  given up: {why}; memory {(memory() - before) / members:.2f} MiB a member")
    built = max(rings["built"], 1)
    row["a ring is built in, ms"] = rings["ms"] / built
    print(f"  {rings['built']} rings built, {rings['ms'] / built:.0f} ms each", flush=True)
    return row


def run(many: Many, before: float, row: Row) -> None:
    """Run all measurements for one size. Raise `OutOfTime` if the time runs out."""
    members, meter = many.members, many.meter
    founds = members <= many.founded_max
    first = ("founding", many.found) if founds else ("beginning from disks", many.begin)
    for what, act in (first, ("objects", many.fill)):
        meter.reset()
        act()
        print(meter.line(what, members), flush=True)
    why = not_ready_reason(many.world.node("n1").view, many.world.node("n1").defaults)
    assert not why, why
    many.rest(CALM_S)
    meter.reset()
    many.rest(REST_S)
    meter.note(row, "at rest", members)
    meter.reset()
    many.join()
    meter.note(row, "joining", members)
    row["settled, s"] = meter.seconds
    row["CPU of the join, ms a member"] = round(meter.cpu / members * 1000, 1)
    row["gossip of the join, B a member"] = meter.sent["bytes"] // members
    row["layout while changing, B"], row["layout, B"] = many.state_bytes()
    gc.collect()
    row["/v1/cluster, B"] = many.status_bytes()
    row["memory, MiB a member"] = round((memory() - before) / members, 2)
    for what in ("layout, B", "layout while changing, B", "/v1/cluster, B", "memory, MiB a member"):
        print(f"  {what:<30}{row[what]:12,.6g}", flush=True)


def tables_of(config: Config, number: int, layout: Layout) -> dict[str, Any]:
    """Return the contents of the disk of a member that belongs to the cluster already."""

    def at_once(call: Callable[[], Any]) -> Deferred[Any]:
        return succeed(call())

    engine = MemoryEngine()
    node_state = NodeState(engine, GroupCommitter(engine, at_once))
    layout_store = LayoutStore(engine, node_state.committer, node_state)
    cluster = f"{config.cluster.name}/{config.cluster.partitions}"
    node_state.save(config.node.name, cluster)
    node_state.save_incarnation(number, 1)
    layout_store.adopt(layout)
    return dict(engine.tables)


def said_in_memory(world: World) -> Any:
    """Return a replacement for `RemoteReplica.hello` that needs no network."""

    async def hello(self: RemoteReplica, timeout: float, *, requester: str = "") -> NodeInfo:
        return world.node(self.name).identity.info(requester)

    return hello


def memory() -> float:
    """Return the resident memory of this process in MiB."""
    with open("/proc/self/statm") as statm:
        return int(statm.read().split()[1]) * resource.getpagesize() / 2**20


def count_datagrams(meter: Meter) -> None:
    """Make `meter` count every UDP packet that any node sends, including its headers."""

    def counted(port: DatagramPort, packet: bytes, addr: tuple[str, int] | None = None) -> None:
        meter.sent["packets"] += 1
        meter.sent["bytes"] += len(packet) + HEADER_BYTES
        PLAIN_WRITE(port, packet, addr)

    patched: Any = DatagramPort
    patched.write = counted


def share_rings() -> Counter[str]:
    """Make all nodes share equal rings. Return a counter of the rings built and the
    milliseconds."""
    counts: Counter[str] = Counter()
    known: dict[Any, Ring] = {}

    def shared(members: Any, partitions: int, copies: int) -> Ring:
        place = (tuple(members), partitions, copies)
        if place not in known:
            began = time.process_time()
            known[place] = Ring(*place)
            counts["built"] += 1
            counts["ms"] += int((time.process_time() - began) * 1000)
        return known[place]

    patched: Any = ring_cache
    patched.Ring = shared
    return counts


if __name__ == "__main__":
    sys.exit(main())
