"""Checks that bucket and access key changes stay fast while one of three members is faulty.

Requires root and nftables, and runs in its own network and mount namespace, with the profile lan.
Right after each fault starts, and five seconds later, the healthy nodes create, change and delete a
bucket, and create and revoke a key.

A bucket and a key that the faulty member already knew are also deleted. The exit status is 1 if it
still serves them, or if a change takes over 2 s.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import yaml

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import ADMIN_TOKEN, Process, start_nodes, stop_all
from bench.harness.report import make_parser, publish

LIMIT_S = 2.0
LATER_S = 5.0
GROUP = 4242
"""The group of the bad member's process, by which the firewall knows its packets."""

INCOMING = "tcp dport {port}"
OUTGOING = f"meta skgid {GROUP} tcp dport {{{{ {{others}} }}}}"
RULES = {
    "dropped": [f"{INCOMING} drop"],
    "refused": [f"{INCOMING} reject with tcp reset"],
    "outgoing": [f"{OUTGOING} drop"],
    "both": [f"{INCOMING} drop", f"{OUTGOING} drop"],
    "udp": ["udp dport {port} drop"],
}
FAULTS = {
    "dropped": "TCP to it is dropped",
    "refused": "TCP to it is refused",
    "outgoing": "TCP from it is dropped",
    "both": "TCP is dropped both ways",
    "udp": "UDP to it is dropped",
    "full": "its disk is full",
    "frozen": "its process is frozen",
}

_numbers = count()


def run(*command: str) -> None:
    subprocess.run(command, check=True)


def cluster_port(node: Process) -> str:
    conf = yaml.safe_load(node.log.with_suffix(".yaml").read_text())
    return str(conf["listen"]["cluster"].rpartition(":")[2])


@contextmanager
def inject(fault: str, nodes: list[Process], disk: Path) -> Iterator[None]:
    """Let the last node have a fault meanwhile."""
    *others, bad = nodes
    ports = {"port": cluster_port(bad), "others": ", ".join(map(cluster_port, others))}
    for rule in RULES.get(fault, ()):
        run("nft", f"add rule ip bench out {rule.format(**ports)}")
    if fault == "full":
        with suppress(OSError), open(disk / "dump", "wb", buffering=0) as dump:
            while dump.write(bytes(1 << 20)):
                pass
    if fault == "frozen":
        bad.freeze()
    try:
        yield
    finally:
        bad.thaw()
        (disk / "dump").unlink(missing_ok=True)
        run("nft", "flush chain ip bench out")


class Changes:
    """Changes through the good nodes in turn. `slowest_s` is the longest that one of them took."""

    def __init__(self, nodes: list[Process]) -> None:
        self._nodes, self.slowest_s = nodes, 0.0

    def ask(self, method: str, path: str, content: object = None) -> Any:
        node = self._nodes[next(_numbers) % len(self._nodes)]
        began = time.monotonic()
        status, body = node.ask(method, path, json.dumps(content).encode() if content else None)
        self.slowest_s = max(self.slowest_s, time.monotonic() - began)
        if not 200 <= status < 300:
            raise SystemExit(f"{method} {path} through {node.name}: {status} {body!r}")
        return json.loads(body or b"null")

    def make(self) -> tuple[str, dict[str, str]]:
        """Make and change a bucket, and make a key. Return the bucket's path and the key."""
        path = f"/v1/buckets/b{next(_numbers)}"
        self.ask("PUT", path)
        self.ask("PATCH", path, {"conflicts": "latest"})
        return path, self.ask("POST", "/v1/keys", {"name": "bench"})

    def end(self, path: str, key: dict[str, str]) -> None:
        self.ask("DELETE", f"{path}?recursive=true")
        self.ask("DELETE", f"/v1/keys/{key['id']}")


def statuses(bad: Process, path: str, key: dict[str, str]) -> tuple[int, int]:
    """Return what the bad member answers for a bucket, and to a client with a key."""
    client = {"Authorization": f"Bearer {key['id']}.{key['secret']}"}
    return bad.ask("GET", path)[0], bad.ask("GET", "/v1/buckets", headers=client)[0]


def measure(fault: str, nodes: list[Process], disk: Path, *, doctor: bool) -> tuple[str, bool]:
    """Return the row of the table for one fault, and True if all was as it should be."""
    *others, bad = nodes
    for node in nodes:
        node.wait("/v1/problems", [200], b'"problems":[]')
    known = [Changes(others).make() for _ in range(2)]
    assert [statuses(bad, *each) for each in known] == [(200, 200)] * 2
    seconds, answers = [], []
    with inject(fault, nodes, disk):
        for pause_s, each in zip((0.0, LATER_S), known, strict=True):
            time.sleep(pause_s)
            changes = Changes(others)
            changes.end(*changes.make())
            changes.end(*each)
            seconds.append(changes.slowest_s)
            answers += statuses(bad, *each) if fault != "frozen" else ()
        if doctor:
            command = [sys.executable, "-m", "dynamo.cli", "doctor"]
            told = {"DYNAMO_ADMIN_TOKEN": ADMIN_TOKEN, "DYNAMO_NODE": f"127.0.0.1:{others[0].port}"}
            print(f"{FAULTS[fault]}:", flush=True)
            subprocess.run(command, env={**os.environ, **told}, check=False)
    answers += statuses(bad, *known[-1]) if fault == "frozen" else ()
    said = ", ".join(map(str, sorted(set(answers))))
    row = f"| {FAULTS[fault]} | {seconds[0]:.2f} s | {seconds[1]:.2f} s | {said} |"
    return row, max(seconds) <= LIMIT_S and 200 not in answers


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    parser.add_argument("--doctor", action="store_true", help="show what `dynamo doctor` says")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if os.geteuid():
        raise SystemExit("This test needs root, because it closes ports and fills a disk.")
    if not options.inside:
        command = ["unshare", "--net", "--mount", *sys.orig_argv, "--inside"]
        os.execvp(command[0], command)
    run("ip", "link", "set", "lo", "up")
    run("nft", "add table ip bench; add chain ip bench out { type filter hook output priority 0; }")
    with scratch_folder() as folder:
        disk = folder / "n3"
        disk.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=200M", "tmpfs", str(disk))
        enter = [None, None, partial(os.setgid, GROUP)]
        nodes = start_nodes(folder, keys=True, enter=enter)
        try:
            found = [measure(fault, nodes, disk, doctor=options.doctor) for fault in options.faults]
        finally:
            stop_all(nodes)
            run("umount", str(disk))
    head = "| The bad member | Slowest change, at once | 5 s later | Its answers for what is gone |"
    table = [head, "| --- | ---: | ---: | --- |", *(row for row, _ in found)]
    publish("\n".join(table), options.page, "bad member")
    raise SystemExit(0 if all(is_right for _, is_right in found) else 1)


if __name__ == "__main__":
    main()
