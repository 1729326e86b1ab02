"""Starts and stops the processes that are measured, and reads their CPU time and memory.

They run on free ports of the loopback interface, and keep their data in a folder that the caller
chooses. With the variable BENCH_PROCESSES=2, each node of any benchmark is a host with 2 processes.
"""

from __future__ import annotations

import http.client
import json
import os
import random
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
TWISTD = [sys.executable, "-c", "from twisted.scripts.twistd import run; run()"]
TICK = os.sysconf("SC_CLK_TCK")
PORTS = range(20000, 32000)
START_S = 60.0
STOP_S = 15.0
PROCESSES = int(os.environ.get("BENCH_PROCESSES") or 1)
_given: set[int] = set()


def free_port() -> int:
    """Return a port that is free. It is never returned again, and the kernel gives it to nobody."""
    for port in random.sample(sorted(set(PORTS) - _given), 1000):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            _given.add(port)
            return port
    raise SystemExit("There is no free port on 127.0.0.1.")


class Process:
    """A running process that is measured and that serves HTTP on `port`.

    `folder` gets its data and its log. It runs the code in the folder `tree`. `enter` is called in
    the new process before the command runs.
    """

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        port: int,
        folder: Path,
        tree: Path = ROOT,
        enter: Callable[[], object] | None = None,
    ) -> None:
        self.name, self.port = name, port
        self._tree, self._enter = tree, enter
        self.headers: dict[str, str] = {}
        """Headers of the requests that `ask` sends by default."""
        self.log = folder / f"{name}.log"
        self._command, self._folder = command, folder
        self._start()

    def _start(self) -> None:
        with open(self.log, "ab") as out:
            self._popen = subprocess.Popen(
                self._command,
                cwd=self._folder,
                env={**os.environ, "PYTHONPATH": str(self._tree)},
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
                preexec_fn=self._enter,
                start_new_session=True,
            )
        self.pid = self._popen.pid

    def ask(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> tuple[int, bytes]:
        """Send a small request. Return the status and the body, or status 0 without an answer."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=10)
        try:
            connection.request(method, path, body, headers or self.headers)
            response = connection.getresponse()
            return response.status, response.read()
        except OSError:
            return 0, b""
        finally:
            connection.close()

    def wait(self, path: str, statuses: Sequence[int], found: bytes = b"") -> None:
        """Wait until a GET of `path` returns one of these statuses and a body that has `found`."""
        deadline = time.monotonic() + START_S
        while time.monotonic() < deadline:
            status, body = self.ask("GET", path)
            if status in statuses and found in body:
                return
            if self._popen.poll() is not None:
                break
            time.sleep(0.1)
        tail = self.log.read_text("utf-8", "replace")[-2000:]
        raise SystemExit(f"{self.name} did not start:\n{tail}")

    def family(self) -> list[int]:
        """Return the ids of the process and of its children."""
        children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text()
        return [self.pid, *map(int, children.split())]

    def freeze(self, pids: Sequence[int] = ()) -> None:
        """Stop the process and its children with SIGSTOP, or only those with the ids `pids`."""
        for pid in pids or self.family():
            os.kill(pid, signal.SIGSTOP)

    def thaw(self) -> None:
        """Let the process and its children go on."""
        for pid in self.family():
            os.kill(pid, signal.SIGCONT)

    def _read(self, name: str) -> list[str]:
        return [Path(f"/proc/{pid}/{name}").read_text() for pid in self.family()]

    def cpu(self) -> float:
        """Return the CPU seconds that the process and its children have used, user and system time
        together."""
        fields = [text[text.rindex(")") + 2 :].split() for text in self._read("stat")]
        return sum(int(each[11]) + int(each[12]) for each in fields) / TICK

    def unshared_bytes(self) -> list[int]:
        """Return the memory that no other process uses, for the process and for each child."""
        found = [
            re.findall(r"Private_\w+:\s+(\d+) kB", text) for text in self._read("smaps_rollup")
        ]
        return [sum(map(int, kib)) * 1024 for kib in found]

    def memory(self) -> dict[str, int]:
        """Return the resident bytes by kind: VmRSS (all), RssAnon, RssFile, VmHWM (the most)."""
        text = "".join(self._read("status"))
        found = re.findall(r"^(VmHWM|VmRSS|RssAnon|RssFile):\s+(\d+) kB", text, re.M)
        return {name: sum(int(n) for k, n in found if k == name) * 1024 for name, _ in found}

    def kill(self) -> None:
        """Kill the process with SIGKILL. Its data stays."""
        self._popen.kill()
        self._popen.wait()

    def start(self) -> None:
        """Start the process again with the same data."""
        self._start()

    def restart(self) -> None:
        """Start the process again with the same data, and wait until it is ready."""
        self._start()
        self.wait("/readyz", [200])

    def stop(self) -> None:
        """Stop the process with SIGTERM, or with SIGKILL if that takes too long."""
        self._popen.terminate()
        try:
            self._popen.wait(STOP_S)
        except subprocess.TimeoutExpired:
            self._popen.kill()
            self._popen.wait()


def start_nodes(
    folder: Path,
    count: int = 3,
    more: str = "",
    tree: Path = ROOT,
    s3_ports: Sequence[int] = (),
    headers: Mapping[str, str] | None = None,
    enter: Sequence[Callable[[], object] | None] = (),
    processes: int = PROCESSES,
) -> list[Process]:
    """Start nodes that run the code in `tree`, and wait until they form a cluster and are ready.

    `more` is added to their configuration files. Otherwise they use the defaults, but log only
    warnings. `s3_ports` are the ports for S3, one for each node. `headers` go with all requests of
    `Process.ask`. `enter` has a function for each node, which is called in its process first. Each
    node is a host with so many `processes`.
    """
    enters = enter or [None] * count
    ports = [(free_port(), free_port()) for _ in range(count)]
    seeds = [cluster for _, cluster in ports]
    nodes: list[Process] = []
    try:
        for number, pair in enumerate(ports, 1):
            name, zone = f"n{number}", f"z{number}"
            s3 = s3_ports[number - 1] if s3_ports else None
            first = enters[number - 1]
            nodes.append(launch(folder, name, pair, seeds, more, zone, tree, s3, first, processes))
            nodes[-1].headers.update(headers or {})
        for node in nodes:
            node.wait("/readyz", [200])
            for _ in range(int(START_S / 0.1)):
                members = json.loads(node.ask("GET", "/v1/cluster")[1] or b"{}").get("members", [])
                is_whole = processes == 1 or _has_spread(node, count * processes)
                if [m["liveness"] for m in members] == ["alive"] * count and is_whole:
                    break
                time.sleep(0.1)
            else:
                raise SystemExit(f"{node.name} does not see {count} members.")
    except BaseException:
        stop_all(nodes)
        raise
    return nodes


def _has_spread(node: Process, members: int) -> bool:
    """Return True if the ring has so many members, and its last change is over."""
    told = json.loads(node.ask("GET", "/v1/cluster")[1] or b"{}")
    each = [p for member in told.get("members", []) for p in member.get("processes", ())]
    return not told.get("change") and [p["liveness"] for p in each] == ["alive"] * members


def launch(
    folder: Path,
    name: str,
    ports: tuple[int, int],
    seeds: Sequence[int],
    more: str = "",
    zone: str = "z1",
    tree: Path = ROOT,
    s3_port: int | None = None,
    enter: Callable[[], object] | None = None,
    processes: int = PROCESSES,
) -> Process:
    """Start one node and return at once.

    `ports` are its API port and its cluster port. It serves S3 if it has an `s3_port`. `seeds` are
    the cluster ports of members. Its data goes to the folder `name` in `folder`.
    """
    api, cluster = ports
    conf = folder / f"{name}.yaml"
    told = ", ".join(f"127.0.0.1:{port}" for port in seeds)
    s3 = "" if s3_port is None else f", s3: 127.0.0.1:{s3_port}"
    # Earlier releases do not know this key.
    several = f", processes: {processes}" if processes > 1 else ""
    conf.write_text(
        f"node: {{name: {name}, data_dir: {name}, zone: {zone}{several}}}\n"
        f"listen: {{api: 127.0.0.1:{api}, cluster: 127.0.0.1:{cluster}{s3}}}\n"
        f"cluster: {{name: bench, seeds: [{told}]}}\n"
        f"log: {{level: warn}}\n{more}"
    )
    command = [*TWISTD, "-n", "--pidfile=", "dynamo", "--conf", str(conf)]
    return Process(name, command, api, folder, tree, enter)


def start_unit(folder: Path) -> Process:
    """Start the minimal Klein server (`bench/harness/unit.py`)."""
    port = free_port()
    command = [sys.executable, str(ROOT / "bench" / "harness" / "unit.py"), str(port)]
    unit = Process("unit", command, port, folder)
    unit.wait("/", [405])
    return unit


def stop_all(processes: Sequence[Process]) -> None:
    """Stop all of these processes."""
    for process in processes:
        process.stop()


def metric(nodes: Sequence[Process], name: str) -> float:
    """Return the sum of a metric over the nodes. The metric must have no labels of its own."""
    total = 0.0
    for node in nodes:
        text = node.ask("GET", "/metrics")[1].decode()
        total += sum(
            float(value) for value in re.findall(rf"^{name}(?:{{process=\S+}})? (\S+)$", text, re.M)
        )
    return total


def machine() -> dict[str, Any]:
    """Return the number of cores, the CPU, the memory and the Python version of this machine."""
    try:
        info = Path("/proc/cpuinfo").read_text()
    except OSError:
        info = ""
    model = re.search(r"model name\s*:\s*(.*)", info)
    memory = re.search(r"MemTotal:\s+(\d+)", Path("/proc/meminfo").read_text())
    return {
        "cores": os.cpu_count(),
        "cpu": model[1].strip() if model else "unknown",
        "memory_gib": round(int(memory[1]) / (1 << 20)) if memory else 0,
        "python": ".".join(map(str, sys.version_info[:3])),
    }


def busy_seconds() -> float:
    """Return the CPU seconds that all programs together have used since the machine started."""
    ticks = [int(n) for n in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:]]
    return (ticks[0] + ticks[1] + ticks[2] + ticks[5] + ticks[6]) / TICK
