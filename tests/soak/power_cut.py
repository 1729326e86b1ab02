"""Cuts the power of nodes on real file systems, and checks every acknowledged request.

Each file system has a single node, so that no peer hides a loss. A cut kills the node and shuts its
file system down, which discards the page cache and the unwritten journal. A drive's own write cache
is not modelled. In the control, the node's syncs do nothing, so it must lose data.

Requires root, a C compiler, and mkfs for each file system.
"""

import argparse
import os
import random
import shutil
import subprocess
import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import MIB, Process, ask, free_port, launch, wait_until
from bench.harness.report import format_table, make_parser, publish, verdict
from tests.soak.disks import pull

BUCKET = "/v1/buckets/power"
WRITERS = 6
KEYS_EACH = 10
SIZES = (0, 100, 3000, 60_000, 70_000, 300_000, MIB, 4 * MIB + 1)


class Load:
    """Writes, overwrites and deletes files, and knows the states that each may have."""

    def __init__(self, node: Process) -> None:
        self.node = node
        self.acknowledged: list[str] = []
        self._allowed: dict[str, set[int]] = {}

    def write_until_failure(self, writer: int) -> None:
        while True:
            path = f"{BUCKET}/objects/{writer}-{random.randrange(KEYS_EACH)}"
            body = None if random.random() < 0.2 else random.randbytes(random.choice(SIZES))
            self._allowed.setdefault(path, {hash(None)}).add(hash(body))
            status, _ = ask(self.node.port, "DELETE" if body is None else "PUT", path, body)
            if status not in (200, 204):
                return
            self._allowed[path] = {hash(body)}
            self.acknowledged.append(path)

    def count_wrong_files(self) -> int:
        wrong = 0
        for path, allowed in self._allowed.items():
            status, body = ask(self.node.port, "GET", path)
            content = body if status == 200 else None
            wrong += status not in (200, 404) or hash(content) not in allowed
        return wrong


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


def cut_power_under_load(load: Load, disk: Path) -> None:
    enough = len(load.acknowledged) + random.randrange(40, 120)
    with ThreadPoolExecutor(WRITERS) as pool:
        pool.map(load.write_until_failure, range(WRITERS))
        try:
            wait_until("writes succeed", lambda: len(load.acknowledged) >= enough, 120, 0.01)
        finally:
            load.node.kill()
            pull(disk)
    run("umount", disk)
    run("mount", "-o", "loop", disk.with_suffix(".image"), disk)


def count_losses(file_system: str, cuts: int, variables: Mapping[str, str]) -> tuple[int, int]:
    """Return the number of acknowledged requests, and of wrong files after the cuts."""
    with scratch_folder() as folder:
        disk = folder / "n1"
        image = disk.with_suffix(".image")
        run("truncate", "-s", "1G", image)
        run(f"mkfs.{file_system}", "-q", image)
        disk.mkdir()
        run("mount", "-o", "loop", image, disk)
        node = launch(folder, "n1", (free_port(), free_port()), [], variables=variables)
        try:
            node.wait("/readyz", [200])
            node.require("PUT", BUCKET, {"conflicts": "latest"})
            run("sync", "--file-system", disk)  # Even the control keeps its bucket.
            load = Load(node)
            wrong = 0
            for _ in range(cuts):
                cut_power_under_load(load, disk)
                try:
                    node.restart()
                except SystemExit as refusal:  # Then all files count as wrong.
                    print(refusal, file=sys.stderr)
                if wrong := load.count_wrong_files():
                    break
            return len(load.acknowledged), wrong
        finally:
            node.kill()
            run("umount", "--lazy", disk)


def disable_syncs(folder: Path) -> dict[str, str]:
    """Return the environment of a process whose syncs do nothing."""
    source = folder / "no_syncs.c"
    calls = ("fsync", "fdatasync", "syncfs")
    source.write_text("".join(f"int {call}(int fd) {{ return 0; }}\n" for call in calls))
    run("cc", "-shared", "-o", source.with_suffix(".so"), source)
    return {"LD_PRELOAD": str(source.with_suffix(".so"))}


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--cuts", type=int, default=6, help="for each file system")
    parser.add_argument(
        "--file-systems", nargs="+", choices=("ext4", "xfs"), default=["ext4", "xfs"]
    )
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    tools = ["cc", *(f"mkfs.{name}" for name in options.file_systems)]
    if os.geteuid() or not all(map(shutil.which, tools)):
        raise SystemExit(f"This test needs root, and these programs: {', '.join(tools)}.")
    if not options.inside:
        os.execvp("unshare", ["unshare", "--net", "--mount", *sys.orig_argv, "--inside"])
    run("ip", "link", "set", "lo", "up")
    rows = []
    with scratch_folder() as folder:
        for label, variables in (("", {}), (", control without syncs", disable_syncs(folder))):
            for name in options.file_systems:
                requests, wrong = count_losses(name, options.cuts, variables)
                rows.append(
                    (
                        name + label,
                        str(requests),
                        str(wrong),
                        verdict(bool(wrong) == bool(variables)),
                    )
                )
    header = (f"{options.cuts} power cuts", "acknowledged", "wrong files", "")
    publish(format_table(header, rows), options.page, "power_cut")
    raise SystemExit(any(row[-1] != verdict(True) for row in rows))


if __name__ == "__main__":
    main()
