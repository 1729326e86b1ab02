"""Checks 4+2 erasure coding on six real nodes. By default, both parts run.

- figures: compares replication and erasure coding in storage use, read CPU time and disk recovery
  speed, then replaces two disks at once. Reads and writes must succeed with two other nodes down.
- kills: clients write and verify large files while nodes are killed in turn, a disk is replaced,
  and a node joins and leaves. No data may be lost, and no chunk may remain after deleting all
  files.
"""

import json
import os
import random
import shutil
import sys
from collections.abc import Callable, Iterable
from contextlib import redirect_stdout, suppress
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater, react

from bench.harness.clusters import scratch_folder
from bench.harness.report import format_table, make_parser, publish, say, verdict
from tests.support.processes import Cluster, NoAnswer, gather, reactor, until

NODES, JOINER = ("n1", "n2", "n3", "n4", "n5", "n6"), "n7"
BUCKET = "/v1/buckets/b"
MIB = 1024 * 1024
WAIT_S = 300.0
ROOM_MAX, HEALTHY_MAX, DEGRADED_MAX, SPEED_MIN = 1.6, 1.5, 2.5, 0.5
CLIENTS, KEYS, PAUSE_S = 3, 6, 0.7

Finding = tuple[str, str, bool]
"""A thing that was checked, its result, and whether that is right."""


class Trial:
    """A cluster with one bucket."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.cluster, self.rng = Cluster(folder, (*NODES, JOINER)), random.Random(seed)
        self.joiner = self.cluster.nodes.pop(JOINER)
        for node in (*self.cluster.nodes.values(), self.joiner):
            node.configure([each.cluster for each in self.cluster.nodes.values()])

    async def put_json(self, path: str, **body: Any) -> None:
        answer = await self.cluster.ask("n1", "PUT", path, json.dumps(body).encode())
        assert answer.status in (200, 201), answer

    def stored(self, names: Iterable[str] = ()) -> int:
        """Return the bytes that the chunks of these nodes, or of all, take on disk."""
        total = 0
        for name in names or self.cluster.nodes:
            for file in (self.cluster[name].data_dir / "chunks").glob("??/*"):
                with suppress(FileNotFoundError):
                    total += file.stat().st_blocks * 512
        return total

    def cpu(self) -> float:
        """Return the CPU seconds of all running nodes."""
        running = [node for node in self.cluster.nodes.values() if node.running]
        stats = [
            Path(f"/proc/{n.pid}/stat").read_text().rpartition(")")[2].split() for n in running
        ]
        return sum(int(each[11]) + int(each[12]) for each in stats) / os.sysconf("SC_CLK_TCK")

    async def wait(self, what: str, holds: Callable[[], bool]) -> None:
        async def look() -> bool:
            return holds()

        await until(look, what, WAIT_S, 0.1)

    async def wait_until_coded(self) -> None:
        async def look() -> bool:
            code = (await self.cluster.ask("n1", "GET", f"{BUCKET}/code")).json()
            return bool(code.get("exact") and not code["busy"] and not code["waiting_bytes"])

        await until(look, "all files are coded", WAIT_S, 0.5)
        before = None
        while before != (before := self.stored()):  # Freed chunks are deleted a few at a time.
            await deferLater(reactor, 2.0)

    async def kill(self, *names: str) -> None:
        """Kill nodes, and wait until n1 knows."""
        for name in names:
            self.cluster[name].kill()
        for name in names:
            await self.cluster.sees("n1", name, "dead")

    async def revive(self) -> None:
        for node in self.cluster.nodes.values():
            if not node.running:
                node.start()
        await self.cluster.together(seconds=WAIT_S)


class Figures(Trial):
    """The part `figures`."""

    files: dict[str, bytes]

    async def play(self, count: int) -> list[Finding]:
        sizes = [self.rng.randint(8 * MIB, 24 * MIB) for _ in range(count)]
        self.files = {f"{BUCKET}/objects/{size}": self.rng.randbytes(size) for size in sizes}
        await self.put_json(BUCKET)
        for path, body in self.files.items():
            assert (await self.cluster.ask("n1", "PUT", f"{path}?w=3", body)).status == 200
        # Slow reads make background work pause for a while, so disks are replaced before them.
        plain_speed, plain_s = await self._replace("n6"), await self._cpu_of_reads()
        await self.put_json(f"{BUCKET}/code", code="4+2", after_s=0)
        await self.wait_until_coded()
        speed = await self._replace("n6")
        await self._replace("n5", "n6")
        room, healthy = self.stored() / sum(sizes), await self._cpu_of_reads() / plain_s
        await self.kill("n3")
        degraded = await self._cpu_of_reads() / plain_s
        await self.kill("n4")
        await self._use_degraded()
        speeds = f"{speed / MIB:.0f} MiB/s, with copies {plain_speed / MIB:.0f}"
        return [
            ("Bytes on disk for each byte", f"{room:.2f}", room <= ROOM_MAX),
            ("CPU of a GET, times that with copies", f"{healthy:.2f}", healthy <= HEALTHY_MAX),
            ("The same with a dead holder", f"{degraded:.2f}", degraded <= DEGRADED_MAX),
            ("Failed requests with two dead nodes", "0", True),
            ("A replaced disk fills at", speeds, speed >= SPEED_MIN * plain_speed),
        ]

    async def _cpu_of_reads(self) -> float:
        """Return the CPU seconds of all nodes for reading each file through two of them."""
        before = self.cpu()
        for name in ("n1", "n2"):
            for path, body in self.files.items():
                assert (await self.cluster.ask(name, "GET", path)).body == body, path
        return self.cpu() - before

    async def _use_degraded(self) -> None:
        """Read each file whole and in part, and write beside it."""
        ask = partial(self.cluster.ask, "n1")
        for path, body in self.files.items():
            first = self.rng.randrange(len(body) - MIB)
            assert (await ask("GET", path)).body == body, path
            part = await ask("GET", path, None, {"Range": f"bytes={first}-{first + MIB - 1}"})
            assert part.body == body[first : first + MIB], path
            assert (await ask("PUT", f"{path}-beside", b"small")).status == 200

    async def _replace(self, *names: str) -> float:
        """Give nodes empty disks. Return the bytes a second after the first tenth."""
        had = self.stored(names)
        for name in names:
            self.cluster[name].kill()
            shutil.rmtree(self.cluster[name].data_dir)
            self.cluster[name].start()
        await self.wait("a tenth is back", lambda: self.stored(names) > had // 10)
        began, before = reactor.seconds(), self.stored(names)
        await self.wait("all chunks are back", lambda: self.stored(names) >= had)
        speed = (had - before) / float(reactor.seconds() - began)
        await self.cluster.together(seconds=WAIT_S)
        await self.cluster.no_hints(WAIT_S)
        await self.wait_until_coded()
        return speed


class Kills(Trial):
    """The part `kills`."""

    def __init__(self, folder: Path, seed: int) -> None:
        super().__init__(folder, seed)
        self.possible: dict[str, list[bytes]] = {}
        """For each path the last acknowledged body, and those of later writes that failed."""

        self.reads = self.kills = 0
        self._is_over = False

    async def play(self, count: int) -> list[Finding]:
        await self.put_json(BUCKET, quorum="strict", conflicts="latest")
        await self.put_json(f"{BUCKET}/code", code="4+2", after_s=0)
        await gather([self._change(count // 4), *map(self._client, range(CLIENTS))])
        await self.wait_until_coded()
        await self.kill("n2", "n3")
        for path in self.possible:
            assert await self._read("n1", path, "?r=1"), path
        await self.revive()
        for path in self.possible:
            answer = await self.cluster.ask("n1", "DELETE", f"{path}?w=3")
            assert answer.status in (204, 404), answer
        await self.wait("no chunk is left", lambda: not self.stored())
        return [
            (f"Wrong reads of {self.reads}, under {self.kills} kills", "0", True),
            ("Bytes left after all was deleted", "0", True),
        ]

    async def _change(self, kills: int) -> None:
        """Kill nodes beside coding, a repair, a join and a leave."""
        cluster = self.cluster
        await self._kill_some(kills)
        say("A disk is replaced")
        cluster["n6"].kill()
        shutil.rmtree(cluster["n6"].data_dir)
        await self.revive()
        await self._kill_some(kills)
        say("A node joins")
        cluster.nodes[JOINER] = self.joiner
        self.joiner.start()
        await self._kill_some(kills, JOINER)
        await cluster.together(seconds=WAIT_S)
        await cluster.steady(WAIT_S)
        say("A node leaves")
        assert (await cluster.ask("n6", "POST", "/v1/cluster/leave", b"{}")).status < 300
        leaving = cluster.nodes.pop("n6")
        await self._kill_some(kills)
        await leaving.ended(WAIT_S)
        self._is_over = True

    async def _kill_some(self, count: int, *more: str) -> None:
        for _ in range(count):
            await deferLater(reactor, self.rng.uniform(0.5, 4.0))
            name = self.rng.choice([*self.cluster.nodes, *more])
            self.cluster[name].kill()
            self.cluster[name].start()
            self.kills += 1

    async def _client(self, number: int) -> None:
        while not self._is_over:
            path = f"{BUCKET}/objects/{number}/{self.rng.randrange(KEYS)}"
            name, body = (
                self.rng.choice(NODES[:5]),
                self.rng.randbytes(self.rng.randint(1, 5) * MIB + 9),
            )
            with suppress(NoAnswer):
                if path not in self.possible or await self._read(name, path):
                    self.possible.setdefault(path, [b""]).append(body)
                    if (await self.cluster.ask(name, "PUT", path, body)).status == 200:
                        self.possible[path] = [body]
            await deferLater(reactor, PAUSE_S)

    async def _read(self, name: str, path: str, query: str = "") -> bool:
        """Check a file. Return False if the node could not answer."""
        answer = await self.cluster.ask(name, "GET", path + query)
        if answer.status >= 500:
            return False
        assert (answer.body if answer.status == 200 else b"") in self.possible[path], path
        self.reads += 1
        return True


async def check(
    parts: list[type[Figures | Kills]], count: int, seed: int, page: Path | None
) -> None:
    found: list[Finding] = []
    for part in parts:
        with scratch_folder() as folder:
            trial = part(folder, seed)
            try:
                await trial.cluster.start()
                found += await trial.play(count)
                assert not trial.cluster.tracebacks(), trial.cluster.tracebacks()
            finally:
                with redirect_stdout(sys.stderr):
                    await trial.cluster.close()
    rows = [(what, result, verdict(is_right)) for what, result, is_right in found]
    publish(format_table(("Six nodes, 4+2", "Result", ""), rows), page, "codes")
    raise SystemExit(0 if all(is_right for _, _, is_right in found) else 1)


def main() -> None:
    parser = make_parser(__doc__)
    parts: dict[str, type[Figures | Kills]] = {"figures": Figures, "kills": Kills}
    parser.add_argument("parts", nargs="*", choices=[*parts, []], help="both, if none is named")
    parser.add_argument("--count", type=int, default=24, help="files, or kills: %(default)s")
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    chosen = [parts[name] for name in given.parts or parts]
    react(lambda _: Deferred.fromCoroutine(check(chosen, given.count, given.seed, given.page)))


if __name__ == "__main__":
    main()
