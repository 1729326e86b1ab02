"""Starts and stops the processes that are measured, and reads their CPU time and memory.

They run on free ports of the loopback interface, and keep their data in a folder that the caller
chooses. With the variable BENCH_PROCESSES=2, each node of any benchmark is a host with 2 processes.
"""

import http.client
import json
import os
import platform
import re
import shutil
import signal
import ssl
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from dynamo.text.manage_header import manage_headers
from tests.support.launcher import ROOT, TWISTD, LaunchedProcess, free_ports, node_arguments

TICK = os.sysconf("SC_CLK_TCK")
START_S = 180.0
STOP_S = 15.0
PROCESSES = int(os.environ.get("BENCH_PROCESSES") or 1)
KIB, MIB = 1 << 10, 1 << 20
ADMIN_TOKEN = "the-admin-token-of-this-benchmark"
ADMIN = {"Authorization": f"Bearer {ADMIN_TOKEN}", "Content-Type": "application/json"}
SECRET = "k3Jd9sQ0vXb7Lm2Pz8Rt5Yw1Nc4Hf6Ga"
CERTIFICATE = "cert.pem"
"""The self-signed certificate of nodes with TLS, in their folder."""

TRUSTING = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
"""TLS for clients that accept any certificate. Their servers were started here."""
TRUSTING.check_hostname, TRUSTING.verify_mode = False, ssl.CERT_NONE


def free_port(processes: int = 1) -> int:
    """Return a port that is free. It is never returned again, and the kernel gives it to nobody.

    The same holds for the ports that further `processes` of a node derive from it.
    """
    return free_ports(1, processes)[0]


def ask(
    port: int,
    method: str,
    path: str,
    body: bytes | None = None,
    headers: Mapping[str, str] = {},
    *,
    tls: bool = False,
    timeout_s: float = 30.0,
) -> tuple[int, bytes]:
    """Send a small request. Return the status and the body, or status 0 without an answer."""
    connection = (
        http.client.HTTPSConnection("127.0.0.1", port, timeout=timeout_s, context=TRUSTING)
        if tls
        else http.client.HTTPConnection("127.0.0.1", port, timeout=timeout_s)
    )
    try:
        connection.request(method, path, body, {**manage_headers(method, path), **headers})
        response = connection.getresponse()
        return response.status, response.read()
    except OSError, http.client.HTTPException:
        return 0, b""
    finally:
        connection.close()


def require(port: int, method: str, path: str, *more: Any, **options: Any) -> bytes:
    """Do what `ask` does, and return the body. End the program if the answer is no success."""
    status, answer = ask(port, method, path, *more, **options)
    if not 200 <= status < 300:
        raise SystemExit(f"{method} {path} has failed: {status} {answer!r}")
    return answer


def wait_until(what: str, holds: Callable[[], bool], seconds: float, step_s: float = 0.25) -> float:
    """Wait until `holds()` is true, and return the seconds. Exit if it takes too long."""
    began = time.monotonic()
    while not holds():
        if time.monotonic() > began + seconds:
            raise SystemExit(f"Not within {seconds:.0f} s: {what}.")
        time.sleep(step_s)
    return time.monotonic() - began


class Process(LaunchedProcess):
    """A running process that is measured and that serves HTTP on `port`.

    `folder` gets its data and its log. It runs the code in the folder `tree`. `enter` is called in
    the new process before the command runs. `variables` are added to its environment.
    """

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        port: int,
        folder: Path,
        tree: Path = ROOT,
        enter: Callable[[], object] | None = None,
        variables: Mapping[str, str] = {},
    ) -> None:
        super().__init__(name, folder, tree)
        self.port = port
        self._command = command
        self._enter = enter
        self._variables = variables
        self.headers: dict[str, str] = {}
        """Headers of the requests that `ask` sends by default."""
        self.tls = False
        """True if it serves HTTPS."""
        self.start()

    def start(self) -> None:
        """Start the process, with the data that it has had."""
        self.execute(self._command, self._variables, self._enter)

    def ask(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> tuple[int, bytes]:
        """Send a small request. Return the status and the body, or status 0 without an answer."""
        return ask(
            self.port, method, path, body, headers or self.headers, tls=self.tls, timeout_s=10
        )

    def require(
        self, method: str, path: str, content: object = None, headers: Mapping[str, str] = {}
    ) -> bytes:
        """Send `content` as JSON. Return the answer's body, or exit if it is an error."""
        body = None if content is None else json.dumps(content).encode()
        headers = {**self.headers, "Content-Type": "application/json", **headers}
        return require(self.port, method, path, body, headers, tls=self.tls)

    def wait(self, path: str, statuses: Sequence[int], found: bytes = b"") -> None:
        """Wait until a GET of `path` returns one of these statuses and a body that has `found`."""
        deadline = time.monotonic() + START_S
        while time.monotonic() < deadline:
            status, body = self.ask("GET", path)
            if status in statuses and found in body:
                return
            if not self.running:
                break
            time.sleep(0.1)
        tail = self.log_text()[-2000:]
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

    def restart(self) -> None:
        """Start the process again with the same data, and wait until it is ready."""
        self.start()
        self.wait("/readyz", [200])

    def stop(self) -> None:
        """Stop the process with SIGTERM, or with SIGKILL if that takes too long."""
        self.send(signal.SIGTERM)
        try:
            self.wait_for_exit(STOP_S)
        except subprocess.TimeoutExpired:
            self.kill()


def start_nodes(
    folder: Path,
    count: int = 3,
    more: str = "",
    *,
    tree: Path = ROOT,
    s3_ports: Sequence[int] = (),
    keys: bool = False,
    tls: bool = False,
    enter: Sequence[Callable[[], object] | None] = (),
    processes: int = PROCESSES,
    zones: int = 0,
    node_settings: Sequence[str] = (),
    find_port: Callable[[], int] = free_port,
) -> list[Process]:
    """Start nodes that run the code in `tree`, and wait until they form a cluster and are ready.

    `more` is added to their configuration files. Otherwise they use the defaults.
    `s3_ports` are the ports for S3, one for each node. With `keys` clients need an access
    key, and `Process.ask` sends the administrator's token. `tls` is for clients and between the
    nodes. `enter` has a function for each node, which is called in its process first. The nodes
    are spread over `zones`, or else each has its own. `node_settings` has each one's for `launch`.
    """
    variables = {"DYNAMO_CLUSTER_ADMIN_TOKEN": ADMIN_TOKEN} if keys else {}
    if keys:
        more += "access: keys\n"
    if tls:
        cert, key = folder / CERTIFICATE, folder / "key.pem"
        write_certificate(cert, key)
        more += f"tls: {{cert: {cert}, key: {key}}}\n"
        variables["DYNAMO_CLUSTER_SECRET"] = SECRET
    ports = [(find_port(), find_port()) for _ in range(count)]
    seeds = [cluster for _, cluster in ports]
    nodes: list[Process] = []
    try:
        for index, pair in enumerate(ports):
            node = launch(
                folder,
                f"n{index + 1}",
                pair,
                seeds,
                more,
                zone=f"z{index % (zones or count) + 1}",
                s3_port=s3_ports[index] if s3_ports else None,
                processes=processes,
                node_settings=node_settings[index] if node_settings else "",
                tree=tree,
                enter=enter[index] if enter else None,
                variables=variables,
            )
            node.tls, node.headers = tls, dict(ADMIN) if keys else {}
            nodes.append(node)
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


def write_certificate(cert: Path, key: Path, *addresses: str) -> None:
    """Let `openssl` make a certificate for loopback and for further addresses."""
    names = ",".join(f"IP:{address}" for address in ("127.0.0.1", *addresses))
    command = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=bench"
    more = [
        "-addext",
        f"subjectAltName=DNS:localhost,{names}",
        "-out",
        str(cert),
        "-keyout",
        str(key),
    ]
    subprocess.run([*command.split(), *more], check=True, capture_output=True)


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
    s3_port: int | None = None,
    processes: int = PROCESSES,
    twistd: Sequence[str] = TWISTD,
    node_settings: str = "",
    **of_process: Any,
) -> Process:
    """Start one node and return at once.

    `ports` are its API port and its cluster port. It serves S3 if it has an `s3_port`. `seeds` are
    the cluster ports of members. Its data goes to the folder `name` in `folder`. `twistd` is the
    command that runs it. `of_process` has further arguments of `Process`. `node_settings` is
    added to the section `node`.
    """
    api, cluster = ports
    conf = folder / f"{name}.yaml"
    told = ", ".join(f"127.0.0.1:{port}" for port in seeds)
    s3 = "" if s3_port is None else f", s3: 127.0.0.1:{s3_port}"
    # Earlier releases do not know this key.
    several = f", processes: {processes}" if processes > 1 else ""
    several += node_settings and f", {node_settings}"
    # Unlike `local`, every release knows this value.
    access = "" if "access:" in more else "access: open\n"
    conf.write_text(
        f"node: {{name: {name}, data_dir: {name}, zone: {zone}{several}}}\n"
        f"listen: {{api: 127.0.0.1:{api}, cluster: 127.0.0.1:{cluster}{s3}}}\n"
        f"cluster: {{name: bench, seeds: [{told}]}}\n"
        f"{access}{more}"
    )
    command = [*twistd, *node_arguments(conf)]
    return Process(name, command, api, folder, **of_process)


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


def wait_for_ring(nodes: Sequence[Process]) -> None:
    """Wait until all nodes own partitions, and no ring change is in progress."""

    def is_steady() -> bool:
        cluster = json.loads(nodes[0].ask("GET", "/v1/cluster")[1] or b"{}")
        owners = [each for each in cluster.get("members", ()) if each["partitions"]]
        return len(owners) == len(nodes) and not cluster["change"]

    wait_until("all nodes are in the ring", is_steady, 3 * START_S, step_s=1.0)


def list_down_reports(nodes: Sequence[Process]) -> list[str]:
    """Return a node's name for each time that one of `nodes` has logged it as down."""
    logs = "".join(node.log_text() for node in nodes)
    return re.findall(r"(\w+) is down: it does not respond", logs)


def require_programs(programs: Sequence[str]) -> None:
    if missing := [program for program in programs if shutil.which(program) is None]:
        raise SystemExit(f"Install these programs, or add them to the PATH: {', '.join(missing)}.")


def describe_machine() -> str:
    """Return the number of cores, the CPU and the Python version of this machine, in words."""
    model = re.search(r"model name\s*:\s*(.*)", Path("/proc/cpuinfo").read_text())
    cpu = model[1].strip() if model else platform.machine()
    return f"{os.cpu_count()} cores ({cpu}), Python {platform.python_version()}"


def busy_seconds() -> float:
    """Return the CPU seconds that all programs together have used since the machine started."""
    ticks = [int(n) for n in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:]]
    return (ticks[0] + ticks[1] + ticks[2] + ticks[5] + ticks[6]) / TICK
