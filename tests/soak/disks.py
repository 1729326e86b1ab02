"""Checks three nodes with disks of 1, 2 and 4 GiB each, while disks hang and fail.

Requires root, for ext4 in sparse files. Capacity must be at least 0.9 of the raw size divided by
the replication factor. Clients verify every response and never retry. One disk hangs until all
nodes report it, another fails and is replaced, and a third is removed. The exit status is 1 if a
request fails, or if the failed or removed disk's directory is not empty.
"""

import argparse
import fcntl
import json
import os
import shutil
import struct
import subprocess
import sys
from contextlib import redirect_stdout
from itertools import chain
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import react

from bench.harness.clusters import scratch_folder
from bench.harness.report import format_table, make_parser, publish, say, verdict
from tests.support.checked_load import CheckedLoad
from tests.support.processes import TWISTD, Cluster, until

NODES, PARTS, COPIES = ("n1", "n2", "n3"), (1, 2, 4), 3
BUCKETS = ("a", "b", "c", "d")
ROOM_MIN = 0.9
WAIT_S = 240.0

SHUT_DOWN, WITHOUT_FLUSH = 0x8004587D, 2
"""The `ioctl` after which a file system fails each call, as if its disk were pulled."""


def make_image(folder: Path, parts: int) -> None:
    """Create a file system of so many GiB, in a file beside its mount point."""
    image = folder.with_suffix(".image")
    folder.mkdir(exist_ok=True)
    image.unlink(missing_ok=True)
    subprocess.run(["truncate", "-s", f"{parts}G", image], check=True)
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init=1", image], check=True)


def mount_image(folder: Path) -> None:
    """Mount the file system that was last created for a mount point."""
    image = folder.with_suffix(".image")
    subprocess.run(["mount", "-o", "loop,noinit_itable", image, folder], check=True)


def mount_new(folder: Path, parts: int) -> None:
    """Mount a new file system of so many GiB."""
    make_image(folder, parts)
    mount_image(folder)


def pull(folder: Path) -> None:
    """Let each call to a disk fail from now on."""
    handle = os.open(folder, os.O_RDONLY)
    fcntl.ioctl(handle, SHUT_DOWN, struct.pack("I", WITHOUT_FLUSH))
    os.close(handle)


async def wait_for_disks(cluster: Cluster, count: int) -> None:
    """Wait until the cluster has so many disks, and all of them are well."""

    async def look() -> bool:
        told = (await cluster.ask("n2", "GET", "/v1/cluster")).json()
        states = [disk["state"] for member in told["members"] for disk in member.get("disks", ())]
        return told["change"] is None and states == ["well"] * count

    await until(look, f"{count} disks are well", WAIT_S)


async def wait_until_named(cluster: Cluster, folder: Path) -> None:
    """Wait until each node has a problem that names a disk."""

    async def look() -> bool:
        told = [(await cluster.ask(name, "GET", "/v1/problems")).json() for name in NODES]
        says = [[p["says"] for p in each["problems"] if p["code"] == "disk_away"] for each in told]
        return all(str(folder) in "".join(each) for each in says)

    await until(look, f"all nodes name {folder}", WAIT_S)


async def change(cluster: Cluster, node: str, **asked: Path) -> None:
    """Ask a node to change its disks."""
    body = json.dumps({"node": node, **asked}, default=str).encode()
    answer = await cluster.ask(node, "POST", "/v1/disks", body)
    assert answer.status == 202, answer


async def play(cluster: Cluster, disks: dict[str, list[Path]]) -> list[tuple[str, str, bool]]:
    """Return each thing that was checked, with its result, and whether that is right."""
    for node in cluster.nodes.values():
        node.command = TWISTD
        node.start()
    await cluster.together(seconds=WAIT_S)
    await wait_for_disks(cluster, 9)
    whole = sum(shutil.disk_usage(folder).total for own in disks.values() for folder in own)
    room = (await cluster.ask("n1", "GET", "/v1/room")).json()["fits"] * COPIES / whole
    found = [("Room, of the sum divided by the copies", f"{room:.3f}", room >= ROOM_MIN)]
    for bucket in BUCKETS:
        await cluster.ask("n1", "PUT", f"/v1/buckets/{bucket}")
    load, pulled = CheckedLoad(cluster, BUCKETS), disks["n1"][-1]
    load.start()
    await load.more(200)
    say(f"{(frozen := disks['n2'][-1])} hangs")
    subprocess.run(["fsfreeze", "--freeze", frozen], check=True)
    try:
        await wait_until_named(cluster, frozen)
        await load.more(200)
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", frozen], check=True)
    await wait_for_disks(cluster, 9)
    await cluster.no_hints(WAIT_S)  # Until then, some files would lack two of their copies.
    say(f"{pulled} is pulled")
    pull(pulled)
    await wait_until_named(cluster, pulled)
    await load.more(200)
    subprocess.run(["umount", "--lazy", pulled], check=True)
    await load.more(200)
    left = os.listdir(pulled)
    found.append(("Files on the mount point of the pulled disk", str(len(left)), not left))
    say("It is replaced")
    mount_new(pulled, PARTS[-1])
    await change(cluster, "n1", remove=pulled, add=pulled)
    await load.more(200)
    await wait_for_disks(cluster, 9)
    say("Another disk is removed")
    await change(cluster, "n3", remove=disks["n3"][0])
    await wait_for_disks(cluster, 8)
    left = [name for name in os.listdir(disks["n3"][0]) if name != "lost+found"]
    found.append(("Files on the removed disk", str(len(left)), not left))
    await load.more(200)
    await load.stop()
    return [*found, (f"Failed requests, of {load.requests}", "0", True)]


async def check(folder: Path, page: Path | None) -> None:
    """Run the cluster in a folder. A request that fails raises `AssertionError`."""
    disks = {name: [folder / f"{name}-{parts}" for parts in PARTS] for name in NODES}
    for own in disks.values():
        for disk, parts in zip(own, PARTS, strict=True):
            mount_new(disk, parts)
    settings: dict[str, Any] = {n: {"node": {"disks": list(map(str, disks[n]))}} for n in NODES}
    cluster = Cluster(folder, NODES, {"gossip": {"profile": "lan"}}, settings)
    try:
        found = await play(cluster, disks)
    finally:
        with redirect_stdout(sys.stderr):
            await cluster.close()
        subprocess.run(["umount", "--lazy", *chain(*disks.values())], check=False)
    rows = [(what, result, verdict(is_right)) for what, result, is_right in found]
    publish(format_table(("Nine disks", "Result", ""), rows), page, "disks")
    raise SystemExit(0 if all(is_right for _, _, is_right in found) else 1)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if os.geteuid():
        raise SystemExit("This test needs root, because it mounts disks.")
    if not options.inside:
        command = ["unshare", "--net", "--mount", *sys.orig_argv, "--inside"]
        os.execvp(command[0], command)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with scratch_folder() as folder:
        react(lambda _: Deferred.fromCoroutine(check(folder, options.page)))


if __name__ == "__main__":
    main()
