"""Checks that seven nodes with two disks each heal themselves, while disks and nodes die in turn.

The buckets use 4+2, and clients that never retry verify every response, through a balancer with
TLS. In each round a disk dies, is rebuilt and returns, and then a node does. No operator acts. No
request may fail, the space of deleted files must come back during each outage, and the cluster must
end healthy. Faults begin between two requests; `balancers` covers those that a fault interrupts.

It requires root, for ext4 in sparse files, and nginx or HAProxy.
"""

import argparse
import json
import os
import random
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.task import deferLater, react

from bench.harness.clusters import scratch_folder
from bench.harness.report import format_table, make_parser, publish, say
from dynamo.cli.commands.connect import BALANCERS
from tests.soak.disks import mount_image, mount_new, pull
from tests.support.balancers import BalancedCluster, find_program
from tests.support.checked_load import SIZES, CheckedLoad
from tests.support.processes import TWISTD, Answer, reactor, until

NODES = tuple(f"n{number}" for number in range(1, 8))
WITNESS, *VICTIMS = NODES
BUCKETS = ("strict", "sloppy")
"""Each is named after its quorum."""
LARGE_BYTES = 4 << 20
STORED_BYTES = LARGE_BYTES * 6 // 4
WAIT_S = 600.0
POLL_S = 2.0


class PacedLoad(CheckedLoad):
    """Sends one request at a time, and none while another task holds `turn`."""

    def __init__(self, cluster: BalancedCluster, rate: float) -> None:
        super().__init__(cluster, BUCKETS)
        self.turn = DeferredLock()
        self._pause_s = len(BUCKETS) / rate

    async def _ask(self, *arguments: Any, **named: Any) -> Answer | None:
        await deferLater(reactor, self._pause_s)
        async with self.turn:
            return await super()._ask(*arguments, **named)


class UnattendedRun:
    """A cluster with a load of small files, and large files whose fragments are counted."""

    def __init__(self, folder: Path, options: argparse.Namespace) -> None:
        self.disks = {name: [folder / f"{name}-{disk}" for disk in "ab"] for name in NODES}
        settings = {"gossip": {"profile": "lan"}, "repair": {"rebuild_after": options.after}}
        own = {name: {"node": {"disks": list(map(str, self.disks[name]))}} for name in NODES}
        self.cluster = BalancedCluster(options.balancer, folder, NODES, settings, own)
        self.load = PacedLoad(self.cluster, options.rate)
        self.rows: list[tuple[str, ...]] = []
        self._ask = partial(self.cluster.ask, WITNESS)
        self._working = set(chain(*self.disks.values()))
        self._large: dict[str, bytes | None] = {}
        """The content of each large file by its path, or None if it was deleted."""
        self._random = random.Random(1)

    async def play(self, rounds: int) -> None:
        await self._start()
        self.load.start()
        for number in range(rounds):
            disk = self.disks[VICTIMS[2 * number % len(VICTIMS)]][number % 2]
            await self._outage(
                f"Disk {disk.name}", [disk], partial(_unplug, disk), partial(mount_image, disk)
            )
            name = VICTIMS[(2 * number + 1) % len(VICTIMS)]
            await self._outage(
                f"Node {name}",
                self.disks[name],
                partial(self._kill, name),
                self.cluster[name].start,
            )
        await self.load.stop()
        await self._delete(self._live_paths())
        await self._wait_for_fragments("no fragment is left")
        await self._wait_until_healthy()
        assert not self.cluster.tracebacks(), self.cluster.tracebacks()

    async def _start(self) -> None:
        for disk in self._working:
            mount_new(disk, 1)
        for node in self.cluster.nodes.values():
            node.command = TWISTD
        await self.cluster.start(WAIT_S)
        await self._wait_until_healthy()
        for bucket in BUCKETS:
            await self._put_json(f"/v1/buckets/{bucket}", quorum=bucket, conflicts="latest")
            await self._put_json(f"/v1/buckets/{bucket}/code", code="4+2", after_s=0)

    async def _outage(
        self, name: str, disks: list[Path], fail: Callable[[], None], revive: Callable[[], None]
    ) -> None:
        """Write four large files, and delete two of them while these disks are evicted."""
        paths = [await self._write(bucket) for bucket in BUCKETS * 2]
        await self._wait_for_fragments("all large files are coded")
        await self._wait_until_healthy()
        say(f"{name} dies")
        await self.load.turn.run(fail)
        self._working.difference_update(disks)
        rebuild_s = await self._wait_until_healthy()
        rebuild_s += await self._wait_for_fragments("all fragments are rebuilt")
        await self._delete(paths[:2])
        freeing_s = await self._wait_for_fragments("the space of deleted files is free")
        await self._verify()
        say(f"{name} returns")
        revive()
        self._working.update(disks)
        return_s = await self._wait_until_healthy()
        return_s += await self._wait_for_fragments("no stale fragment is left")
        await self._verify()
        self.rows.append((name, *(f"{each:.0f} s" for each in (rebuild_s, freeing_s, return_s))))

    def _kill(self, name: str) -> None:
        """Kill all processes of a node at once."""
        os.killpg(self.cluster[name].pid, signal.SIGKILL)
        self.cluster[name].kill()

    async def _put_json(self, path: str, **body: Any) -> None:
        answer = await self._ask("PUT", path, json.dumps(body).encode())
        assert answer.status in (200, 201), answer

    async def _write(self, bucket: str) -> str:
        path = f"/v1/buckets/{bucket}/objects/large/{len(self._large)}"
        self._large[path] = self._random.randbytes(LARGE_BYTES)
        answer = await self._ask("PUT", path, self._large[path])
        assert answer.status == 200, answer
        return path

    async def _delete(self, paths: list[str]) -> None:
        for path in paths:
            answer = await self._ask("DELETE", path)
            assert answer.status == 204, answer
            self._large[path] = None

    async def _verify(self) -> None:
        for path, body in self._large.items():
            answer = await self._ask("GET", path)
            assert answer.status == (404 if body is None else 200), (path, answer.status)
            assert body in (None, answer.body), f"{path} has the wrong content"

    def _live_paths(self) -> list[str]:
        return [path for path, body in self._large.items() if body is not None]

    def _large_chunk_bytes(self) -> int:
        """Return the size of the chunks on the working disks that are too large for the load."""
        sizes = []
        for disk in self._working:
            for file in disk.glob("chunks/??/*"):
                with suppress(FileNotFoundError):
                    sizes.append(file.stat().st_size)
        return sum(size for size in sizes if size > 2 * max(SIZES))

    async def _wait_for_fragments(self, what: str) -> float:
        """Wait until the working disks hold six fragments of each large file, and no more."""
        goal = len(self._live_paths()) * STORED_BYTES

        async def find_obstacle() -> str:
            stored = self._large_chunk_bytes()
            is_met = goal <= stored < goal + LARGE_BYTES // 8
            return "" if is_met else f"{stored} bytes are stored instead of {goal}"

        return await self._wait(what, find_obstacle)

    async def _wait_until_healthy(self) -> float:
        """Wait until the working disks, and only they, hold all data with full redundancy."""

        async def find_obstacle() -> str:
            status = (await self._ask("GET", "/v1/cluster")).json()
            disks = chain(*(member.get("disks", ()) for member in status["members"]))
            in_use = {Path(disk["folder"]) for disk in disks if disk["state"] == "well"}
            if status["change"] or in_use != self._working:
                return f"{len(in_use)} disks are well, and the ring change is {status['change']}"
            redundancy = (await self._ask("GET", "/v1/redundancy")).json()
            return "" if redundancy["settled"] else str(redundancy)

        return await self._wait(f"{len(self._working)} disks are healthy", find_obstacle)

    async def _wait(self, what: str, find_obstacle: Callable[[], Any]) -> float:
        """Return the seconds until there is no obstacle. A failed request ends the run."""
        began = reactor.seconds()

        async def look() -> bool:
            assert not self.load.faults, self.load.faults
            obstacle = await find_obstacle()
            assert not obstacle or reactor.seconds() < began + WAIT_S, f"Not {what}: {obstacle}"
            return not obstacle

        await until(look, what, 2 * WAIT_S, POLL_S)
        seconds = float(reactor.seconds() - began)
        say(f"  {what} after {seconds:.0f} s")
        return seconds


def _unplug(disk: Path) -> None:
    pull(disk)
    subprocess.run(["umount", "--lazy", disk], check=True)


async def check(folder: Path, options: argparse.Namespace) -> None:
    """Run the cluster in a folder. Whatever goes wrong raises `AssertionError`."""
    run = UnattendedRun(folder, options)
    try:
        await run.play(options.rounds)
    finally:
        with redirect_stdout(sys.stderr):
            await run.cluster.close()
        subprocess.run(["umount", "--lazy", *chain(*run.disks.values())], check=False)
    table = format_table(("Outage", "Rebuilt", "Space freed", "Rejoined"), run.rows)
    publish(f"{table}\n\nNone of {run.load.requests} requests failed.", options.page, "unattended")


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=1, help="about five minutes each")
    parser.add_argument("--rate", type=float, default=2, help="requests a second: %(default)s")
    parser.add_argument("--after", default="30s", help="repair.rebuild_after: %(default)s")
    parser.add_argument("--balancer", choices=BALANCERS, default="haproxy")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not find_program(options.balancer):
        raise SystemExit(f"Install {options.balancer} first.")
    if os.geteuid():
        raise SystemExit("This test needs root, because it mounts disks.")
    if not options.inside:
        os.execvp("unshare", ["unshare", "--net", "--mount", *sys.orig_argv, "--inside"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with scratch_folder() as folder:
        react(lambda _: Deferred.fromCoroutine(check(folder, options)))


if __name__ == "__main__":
    main()
