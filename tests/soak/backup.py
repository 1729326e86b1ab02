"""Checks that a backup of five nodes, restored to three, returns the same responses.

The backup runs during writes, deletes and a node crash, and the first run of each command is
killed. Every old access key is then tested against the new cluster, which has a different secret.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from random import Random
from threading import Event, Thread

from bench.harness.clusters import Cluster, running_cluster, scratch_folder
from bench.harness.nodes import ADMIN_TOKEN, wait_until
from tests.support.s3 import MIB, Answer
from tests.support.varied_store import Send, VariedStore

BUSY = "/busy"
NAMES = 300


def sender(cluster: Cluster, number: int = 0) -> Send:
    """Return a function that sends a request to a node."""

    def send(method: str, path: str, body: bytes, headers: dict[str, str]) -> Answer:
        is_s3 = not path.startswith("/v1")
        port = cluster.s3_ports[number] if is_s3 else cluster.nodes[number].port
        connection = HTTPConnection("127.0.0.1", port, timeout=60)
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            told = {name.lower(): value for name, value in response.getheaders()}
            return Answer(response.status, told, response.read())
        finally:
            connection.close()

    return send


@contextmanager
def cluster_with(size: int, secret: str) -> Iterator[Cluster]:
    os.environ["DYNAMO_CLUSTER_SECRET"] = secret
    with running_cluster(size, s3=True, keys=True) as cluster:
        yield cluster


def begin(cluster: Cluster, verb: str, folder: Path) -> subprocess.Popen[bytes]:
    """Start `dynamo backup`, which asks the last node first."""
    variables = {
        "DYNAMO_NODE": f"127.0.0.1:{cluster.nodes[-1].port}",
        "DYNAMO_ADMIN_TOKEN": ADMIN_TOKEN,
        "DYNAMO_BACKUP_PASSPHRASE": "only for this check",
        "XDG_STATE_HOME": str(folder.parent),
    }
    command = [sys.executable, "-m", "dynamo.cli", "backup", verb, str(folder)]
    return subprocess.Popen(command, env=os.environ | variables)


def require_done(command: subprocess.Popen[bytes]) -> None:
    if command.wait():
        raise SystemExit(f"{command.args[3:]} has ended with status {command.returncode}.")


def content_of(name: str, serial: int) -> bytes:
    """Return a content that tells its name and its number."""
    rng = Random(serial)
    return f"{name} {serial} ".encode() + rng.randbytes(rng.choice([10] * 8 + [100_000, 2 * MIB]))


class Writer(Thread):
    """Replaces files, and deletes others. It knows the last number that each file has for sure."""

    def __init__(self, store: VariedStore) -> None:
        super().__init__(daemon=True)
        self.store, self.stopped, self.serial, self.least = store, Event(), 0, dict[str, int]()

    def write(self, name: str) -> None:
        self.serial += 1
        with suppress(OSError, HTTPException):
            body = content_of(name, self.serial)
            if self.store.ask("main", "PUT", f"{BUSY}/{name}", body).status == 200:
                self.least[name] = self.serial

    def run(self) -> None:
        rng = Random(1)
        while not self.stopped.is_set():
            self.write(f"kept-{rng.randrange(NAMES)}")
            self.write(f"brief-{rng.randrange(9)}")
            self.store.ask("main", "DELETE", f"{BUSY}/brief-{rng.randrange(9)}")


def count_pieces(folder: Path) -> int:
    return sum(1 for _ in folder.glob("pieces/*/*"))


def back_up(old: Cluster, store: VariedStore, folder: Path) -> dict[str, int]:
    """Make a backup under load. Return the number that each busy file has in it at least."""
    store.do("main", "PUT", BUSY)
    writer = Writer(store)
    for number in range(NAMES):
        writer.write(f"kept-{number}")
    least = dict(writer.least)
    writer.start()
    killed = begin(old, "make", folder)
    wait_until("the backup has begun", lambda: count_pieces(folder) > 10, 60, 0.01)
    killed.kill()
    killed.wait()
    command, before = begin(old, "make", folder), count_pieces(folder)
    wait_until("the backup goes on", lambda: count_pieces(folder) > before + 10, 60, 0.01)
    old.nodes[-1].kill()
    require_done(command)
    writer.stopped.set()
    writer.join()
    print(f"{writer.serial - NAMES} writes during the backup.")
    return least


def check(folder: Path, part_bytes: int) -> None:
    with cluster_with(5, "the secret of the old cluster: 7f3a9c1e5b8d2046") as old:
        store = VariedStore(sender(old), ADMIN_TOKEN)
        store.fill(part_bytes)
        least = back_up(old, store, folder)
        before = store.answers()
    with cluster_with(3, "quite another one for the new: c4e81b6f0a9d7352") as new:
        require_done(begin(new, "check", folder))
        store.send = sender(new)
        killed = begin(new, "restore", folder)
        while killed.poll() is None and store.ask("main", "HEAD", f"{BUSY}/kept-1").status != 200:
            time.sleep(0.05)
        killed.kill()
        killed.wait()
        require_done(begin(new, "restore", folder))
        after = store.answers()
        if differing := [
            asked for asked in before | after if before.get(asked) != after.get(asked)
        ]:
            raise SystemExit(f"These get other answers: {differing}")
        for name, serial in least.items():
            body = store.do("main", "GET", f"{BUSY}/{name}").body
            saved = int(body.split(b" ", 2)[1])
            if saved < serial or body != content_of(name, saved):
                raise SystemExit(f"{name} is older than the backup, or has a wrong content.")
    print(f"{len(before)} answers are the same, and {len(least)} busy files are whole.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part-mib", type=int, default=5, help="size of multipart uploads")
    arguments = parser.parse_args()
    with scratch_folder() as folder:
        check(folder / "backup", arguments.part_mib * MIB + 1)


if __name__ == "__main__":
    main()
