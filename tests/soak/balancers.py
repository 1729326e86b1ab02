"""Checks that no request fails behind nginx and HAProxy while one node at a time has a fault.

Clients that never retry use shared files of up to 3 MB, with TLS and access keys. Each of three
nodes has its own network namespace and tmpfs, and the default timeouts. No request may fail or take
over 20 s, except for a body that was streaming when the fault began. Those are counted.

It requires root, iproute2, nginx and HAProxy.
"""

import argparse
import io
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from pathlib import Path

from twisted.internet.task import deferLater, react

from dynamo.cli.commands.connect import BALANCERS
from tests.support.balancer_load import Load
from tests.support.balancers import BalancedCluster, find_program
from tests.support.processes import TWISTD, Process, reactor

FAULTS = ("kill", "freeze", "cut", "fill", "stop")
HOSTS = {"n1": "192.0.2.1", "n2": "192.0.2.2", "n3": "192.0.2.3"}
BALANCER_HOST = "192.0.2.100"
SLOWEST_S = 20.0


def run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def build_network() -> None:
    """Connect a network namespace for each node to a bridge in this one."""
    run("mount -t tmpfs tmpfs /run")  # Keeps the names of the namespaces private.
    run("ip link set lo up")
    run("ip link add name switch address 02:00:00:00:00:01 up type bridge")
    run(f"ip address add {BALANCER_HOST}/24 dev switch")
    for name, host in HOSTS.items():
        run(f"ip netns add {name}")
        run(f"ip link add name {name} up master switch type veth peer name eth0 netns {name}")
        run(f"ip -n {name} address add {host}/24 dev eth0")
        run(f"ip -n {name} link set eth0 up")
        run(f"ip -n {name} link set lo up")


def build_cluster(program: str, folder: Path, closing: ExitStack) -> BalancedCluster:
    settings = {
        "cluster": {"seeds": [f"{host}:7001" for host in HOSTS.values()]},
        "gossip": {"profile": "lan"},
        "http": {"trusted_proxies": [BALANCER_HOST]},
        "tls": {"cert": None, "key": None},
    }
    own = {
        name: {
            "listen": {"api": f"{host}:8001", "cluster": f"{host}:7001", "s3": f"{host}:9001"},
            "node": {"data_dir": str(folder / name / "data")},
        }
        for name, host in HOSTS.items()
    }
    cluster = BalancedCluster(program, folder, HOSTS, settings, own)
    for name, node in cluster.nodes.items():
        node.url = f"https://{HOSTS[name]}:8001"
        node.command = ["nsenter", f"--net=/run/netns/{name}", *TWISTD]
        (folder / name).mkdir()
        run(f"mount -t tmpfs -o size=2G tmpfs {folder / name}")
        closing.callback(run, f"umount -l {folder / name}")
    return cluster


@contextmanager
def inject(fault: str, node: Process) -> Iterator[None]:
    if fault == "freeze":
        node.send(signal.SIGSTOP)
        yield
        node.send(signal.SIGCONT)
    elif fault == "cut":
        run(f"ip link set {node.name} nomaster")  # The link stays up, and its packets are dropped.
        yield
        run(f"ip link set {node.name} master switch")
    elif fault == "fill":
        disk = node.data_dir.parent
        run(f"mount -o remount,size={shutil.disk_usage(disk).used + (32 << 20)} {disk}")
        with suppress(OSError):
            (disk / "ballast").write_bytes(bytes(64 << 20))
        yield
        (disk / "ballast").unlink()
        run(f"mount -o remount,size=2G {disk}")
    else:
        node.send(signal.SIGKILL if fault == "kill" else signal.SIGTERM)
        yield
        node.kill()
        node.start()


async def measure(cluster: BalancedCluster, arguments: argparse.Namespace) -> bool:
    """Run the faults in turn, print the result, and return True if it is acceptable."""
    program = cluster.balancer.program
    faults = arguments.faults * arguments.rounds
    load = Load(cluster, arguments.clients, 3_000_000)
    outages = []
    async with load.running():
        for number, fault in enumerate(faults):
            node = cluster[f"n{number % 3 + 1}"]
            await load.wait_for(50)
            with inject(fault, node):
                print(f"{program}: {fault} {node.name} at {reactor.seconds():.1f}", flush=True)
                if fault not in ("fill", "stop"):
                    outages.append((reactor.seconds(), reactor.seconds()))
                duration = deferLater(reactor, arguments.seconds)
                await load.wait_for(arguments.requests // len(faults), 600)
                await duration
            await cluster.together()
    counted = [each for each in load.exchanges if not each.was_streaming(program, outages)]
    failed = [each for each in counted if each.failure or each.seconds > SLOWEST_S]
    summary = (
        f"{program}: {len(failed)} of {len(load.exchanges)} requests failed or took over "
        f"{SLOWEST_S:g} s. The slowest took {max(each.seconds for each in counted):.1f} s. "
        f"Streaming bodies that a fault interrupted: {len(load.exchanges) - len(counted)}."
    )
    print(summary, *failed[:20], cluster.tracebacks(), sep="\n  ", flush=True)
    return not failed and not cluster.tracebacks()


async def check(_: object, arguments: argparse.Namespace) -> None:
    results = []
    for program in arguments.balancers:
        with tempfile.TemporaryDirectory() as folder, ExitStack() as closing:
            cluster = build_cluster(program, Path(folder), closing)
            try:
                await cluster.start()
                await cluster.steady()
                results.append(await measure(cluster, arguments))
            finally:
                with redirect_stdout(io.StringIO()):  # It prints the logs.
                    await cluster.close()
                if arguments.logs:
                    ignore = shutil.ignore_patterns(*HOSTS)
                    shutil.copytree(
                        folder, arguments.logs / program, ignore=ignore, dirs_exist_ok=True
                    )
    if not all(results):
        raise SystemExit(1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--balancers", nargs="+", choices=BALANCERS, default=list(BALANCERS))
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--rounds", type=int, default=1, help="repetitions of each fault")
    parser.add_argument("--seconds", type=float, default=30, help="minimum for each fault")
    parser.add_argument("--requests", type=int, default=5000, help="minimum for each balancer")
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--logs", type=Path, help="keep the logs in this directory")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if missing := [name for name in (*arguments.balancers, "ip") if not find_program(name)]:
        raise SystemExit(f"Install {' and '.join(missing)} first.")
    if os.geteuid():
        raise SystemExit("Run this as root. It creates network namespaces and mounts.")
    if not arguments.inside:
        os.execvp("unshare", ["unshare", "--net", "--mount", *sys.orig_argv, "--inside"])
    build_network()
    react(check, [arguments])


if __name__ == "__main__":
    main()
