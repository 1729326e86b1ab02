"""Tests of nodes with several processes: they are killed, frozen, stopped, grown and shrunk."""

import contextlib
import itertools
import math
import os
import re
import shutil
import signal
import socket
from collections.abc import AsyncIterator
from http.client import HTTPConnection
from pathlib import Path
from random import Random

import pytest
import pytest_twisted

from dynamo.features.multicore.forwarding.sender import OVERDUE_S, RESTART_WAIT_S
from tests.support.processes import (
    ASK_S,
    START_S,
    Client,
    Cluster,
    NoAnswer,
    Process,
    reactor,
    until,
)
from tests.support.running_clients import RunningClients

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]

JSON = {"Content-Type": "application/json"}
SIZES = (10, 4_000, 4_000, 60_000, 4_000, 1_200_000)


class Writers(RunningClients):
    """Clients that write new files through these nodes, and read each one back.

    A broken connection is a fault only at a node in `sound`.
    """

    def __init__(self, cluster: Cluster, nodes: list[str], prefix: str = "") -> None:
        super().__init__(6, background_pause_s=0.2)
        self._prefix = prefix
        self._cluster, self._nodes = cluster, nodes
        self.sound = set(nodes)
        self.files: dict[str, bytes] = {}
        """The acknowledged files, by path."""
        self.strict_from, self.strict_until = 0.0, math.inf
        """Status 503 is a fault for the requests within this period."""
        self.slowest = 0.0

    async def _client(self, number: int) -> None:
        node = self._nodes[number % len(self._nodes)]
        for count in itertools.count(number):
            if self._stopping:
                return
            path = f"/v1/buckets/b/objects/{self._prefix}{number}%20{count}"
            body = os.urandom(SIZES[count % 6])
            began = reactor.seconds()
            try:
                put = await self._cluster.ask(node, "PUT", path, body)
                if put.status == 200:
                    self.files[path] = body
                elif put.status == 503 and len(body) == max(SIZES) and node not in self.sound:
                    continue  # The only owner has died with a part of the chunks.
                got = await self._cluster.ask(node, "GET", path)
                self.slowest = max(self.slowest, reactor.seconds() - began)
                is_strict = self.strict_from <= began and reactor.seconds() < self.strict_until
                if 503 in (put.status, got.status) and not is_strict:
                    continue
                if (put.status, got.status, got.body == body) != (200, 200, True):
                    self.faults.append(f"{node} {path}: {put} {got.status} {got.body[:200]!r}")
                self.requests += 2
            except NoAnswer as error:
                if node in self.sound:
                    self.faults.append(str(error))
            await self._pause()

    async def check(self, node: str) -> None:
        """Stop, and find all acknowledged files through a node."""
        await self.stop()
        assert self.faults == []
        for path, body in self.files.items():
            found = await self._cluster.ask(node, "GET", path)
            assert (path, found.status, found.body == body) == (path, 200, True)


@contextlib.asynccontextmanager
async def running(cluster: Cluster) -> AsyncIterator[Cluster]:
    try:
        await cluster.start()
        await cluster.steady()
        assert (await cluster.ask("n1", "PUT", "/v1/buckets/b")).status == 201
        yield cluster
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


def children(host: Process) -> dict[int, int]:
    """Return the ids of the processes of a host, by their numbers."""
    found = {}
    for pid in Path(f"/proc/{host.pid}/task/{host.pid}/children").read_text().split():
        with contextlib.suppress(OSError, ValueError, IndexError):  # It has just begun or ended.
            name = Path(f"/proc/{pid}/comm").read_text().strip()
            words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
            found[int(name if name.isdigit() else words[-2])] = int(pid)
    return found


async def logs(host: Process, text: str, times: int = 1, seconds: float = START_S) -> None:
    async def look() -> bool:
        return host.log_text().count(text) >= times

    await until(look, f"{host.name} logs {text!r}", seconds)


def set_processes(host: Process, count: int) -> None:
    host.conf.write_text(re.sub(r"processes: \d+", f"processes: {count}", host.conf.read_text()))


async def start_with(cluster: Cluster, processes: int) -> None:
    """Stop n1 in order, and start it with another number of processes."""
    host = cluster["n1"]
    host.send(signal.SIGTERM)
    await host.ended()
    set_processes(host, processes)
    host.start()
    await cluster.ready("n1")


@pytest_twisted.ensureDeferred
async def test_clients_of_a_lone_host_only_lose_connections_if_a_process_is_killed(
    tmp_path: Path,
) -> None:
    """Requests for its files wait until it is back. A killed supervisor leaves no process."""
    cluster = Cluster(tmp_path, ["n1"], {"node": {"processes": 2}}, seeds=[])
    cluster["n1"].fork_options.forks_workers = False  # They are spawned as in production.
    async with running(cluster):
        host, load = cluster["n1"], Writers(cluster, ["n1"])
        load.start()
        await load.more(40)
        await load.stop()
        earlier = load.files
        page = (await cluster.ask("n1", "GET", "/metrics")).body.decode()
        assert re.findall(r'^dynamo_objects{process="(.)"} [1-9]', page, re.M) == ["1", "2"]
        assert load.faults == []
        cores = sorted(os.sched_getaffinity(0))
        own = [sorted(os.sched_getaffinity(children(host)[number])) for number in (1, 2)]
        assert own == ([cores[:1], cores[1:]] if len(cores) == 2 else [cores, cores])
        # The owners have served all reads themselves, unless one was late.
        of_reads = set(re.findall(r'^(\w+){.*operation="read"', page, re.M))
        assert of_reads == {"dynamo_redundancy_unavailable_buckets"} or load.slowest >= OVERDUE_S
        load = Writers(cluster, ["n1"], "later")
        load.files |= earlier
        load.start()
        await load.more(12)
        load.sound.clear()
        # Requests that the process has begun may fail. Later ones wait up to `RESTART_WAIT_S`.
        load.strict_from, load.strict_until = math.inf, reactor.seconds() + RESTART_WAIT_S
        os.kill(children(host)[2], signal.SIGKILL)
        await logs(host, "Process 2 exited by signal 9")
        load.strict_from = reactor.seconds()
        listing = await Client().ask(
            "GET", f"{host.url}/v1/buckets/b/objects", None, {"Connection": "close"}
        )
        assert listing.status == 200 or reactor.seconds() >= load.strict_until, listing
        await load.more(40)
        await load.stop()
        host.kill()
        host.start()  # It would be refused if a process still had a port or a directory.
        await logs(host, "n1 runs 2 processes", times=2)
        await cluster.ready("n1")
        await load.check("n1")
        assert host.log_text().count("serves clients on") == 2


@pytest_twisted.ensureDeferred
async def test_long_responses_of_another_process_arrive_whole_and_in_order(tmp_path: Path) -> None:
    """A client with a small buffer asks for all files at once. Others leave in the middle."""
    async with running(Cluster(tmp_path, ["n1"], {"node": {"processes": 2}}, seeds=[])) as cluster:
        host, rng = cluster["n1"], Random(1)
        files = [rng.randbytes(rng.randint(1, 3_000_000)) for _ in range(12)]
        asks = []
        for number, data in enumerate(files):
            path = f"/v1/buckets/b/objects/{number}"
            assert (await cluster.ask("n1", "PUT", path, data)).status == 200
            asks.append(f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())

        def connect(buffer_bytes: int) -> socket.socket:
            client = socket.socket()
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
            client.settimeout(ASK_S)
            client.connect(("127.0.0.1", host.api))
            return client

        for ask, data in zip(asks, files, strict=True):
            with connect(65536) as client, client.makefile("rb") as stream:
                client.sendall(ask)
                stream.read(len(data) // 2)
        for buffer_bytes in (65536, 1 << 20):
            with connect(buffer_bytes) as client, client.makefile("rb") as stream:
                client.sendall(b"".join(asks))
                for data in files:
                    assert b" 200 " in stream.readline()
                    while stream.readline() != b"\r\n":
                        pass
                    assert stream.read(len(data)) == data


@pytest_twisted.ensureDeferred
async def test_a_host_that_cannot_start_reports_why_once(tmp_path: Path) -> None:
    """Its further processes have not touched the data directory of another node."""
    async with running(Cluster(tmp_path, ["n1"], seeds=[])) as cluster:
        settings = {"node": {"processes": 2, "data_dir": str(cluster["n1"].data_dir)}}
        other = Process("other", tmp_path, settings)
        other.configure([])
        other.start()
        assert await other.ended() == 1
        (why,) = [line for line in other.log_text().splitlines() if " info " not in line]
        assert "other cannot start" in why
        assert not (cluster["n1"].data_dir / "process-2").exists()


@pytest_twisted.ensureDeferred
async def test_a_node_grows_and_shrinks_with_all_its_files(tmp_path: Path) -> None:
    """A shrinking that is interrupted goes on at the next start. Then it needs no supervisor."""
    async with running(Cluster(tmp_path, ["n1"], {"node": {"processes": 1}}, seeds=[])) as cluster:
        host, load = cluster["n1"], Writers(cluster, ["n1"])
        load.start()
        await load.more(200)
        await load.stop()
        with socket.socket() as stranger:
            with contextlib.suppress(OSError):
                stranger.bind(("127.0.0.1", host.cluster + 10))
            await start_with(cluster, 3)
            await logs(host, f"Port {host.cluster + 10} is in use")

        async def has_grown() -> bool:
            processes = (await cluster.members("n1"))["n1"].get("processes", ())
            return sum(each["partitions"] > 0 for each in processes) == 3

        for round_ in (1, 2):
            await until(has_grown, "n1 has three members")
            await cluster.steady()
            await load.check("n1")
            await start_with(cluster, 1)
            host.kill()
            host.start()

            async def has_shrunk() -> bool:
                return not list(host.data_dir.glob("process-*"))

            await until(has_shrunk, "the further directories are gone")
            await cluster.ready("n1")  # If the handover had ended, the start has deleted them.
            await load.check("n1")
            await start_with(cluster, 3 if round_ == 1 else 1)
        assert children(host) == {}
        await load.check("n1")


@pytest_twisted.ensureDeferred
async def test_other_hosts_reject_nothing_while_a_process_or_a_host_is_down(tmp_path: Path) -> None:
    """A host gets a new disk and fewer processes. Another one leaves, and all its processes end."""
    settings = {"node": {"processes": 2}, "cluster": {"secret": os.urandom(32).hex()}}
    async with running(Cluster(tmp_path, settings=settings)) as cluster:
        host, load = cluster["n3"], Writers(cluster, ["n1", "n2"])
        load.start()
        await load.more(60)
        frozen = children(host)[2]
        os.kill(frozen, signal.SIGSTOP)
        await load.more(30)
        os.kill(frozen, signal.SIGCONT)
        os.kill(children(host)[1], signal.SIGKILL)
        await load.more(100)
        host.kill()
        await load.more(100)
        host.start()
        await cluster.together()
        await load.check("n3")
        await cluster.no_hints()
        cluster["n2"].kill()
        shutil.rmtree(cluster["n2"].data_dir)
        set_processes(cluster["n2"], 1)
        cluster["n2"].start()
        await logs(cluster["n2"], "Process 2 has handed over its data")
        await cluster.steady()
        left = await cluster.ask("n3", "POST", "/v1/cluster/leave", b'{"force": true}', JSON)
        assert left.status in (200, 202), left
        assert await host.ended() == 0
        await load.check("n1")


@pytest_twisted.ensureDeferred
async def test_new_clients_are_served_once_while_a_process_stalls(tmp_path: Path) -> None:
    """Some connections wait in its lane, and some writes have been passed to it."""
    async with running(Cluster(tmp_path, settings={"node": {"processes": 2}})) as cluster:
        address, paths = cluster["n1"].url.removeprefix("http://"), "/v1/buckets/b/objects/{}"
        clients = [HTTPConnection(address, timeout=ASK_S) for _ in range(40)]
        frozen = children(cluster["n1"])[2]
        os.kill(frozen, signal.SIGSTOP)
        try:
            for number, client in enumerate(clients):
                client.request("PUT", paths.format(number), b"x")
            assert {client.getresponse().status for client in clients} == {200}
        finally:
            for client in clients:
                client.close()
        for number in range(40):
            assert (await cluster.ask("n2", "DELETE", paths.format(number))).status == 204
        os.kill(frozen, signal.SIGCONT)
        await cluster.together()
        for number in range(40):
            assert (await cluster.ask("n1", "GET", paths.format(number))).status == 404


@pytest_twisted.ensureDeferred
async def test_a_lone_host_does_not_start_without_the_disk_of_a_process(tmp_path: Path) -> None:
    async with running(Cluster(tmp_path, ["n1"], {"node": {"processes": 2}}, seeds=[])) as cluster:
        host = cluster["n1"]
        host.kill()
        folder = (host.data_dir / "process-2").rename(tmp_path / "unmounted")
        host.start()
        assert await host.ended() == 1
        assert "process-2 has no store" in host.log_text()
        folder.replace(host.data_dir / "process-2")
        host.start()
        await cluster.ready("n1")
