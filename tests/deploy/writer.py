"""A client that writes to a cluster without a pause, and then checks that nothing is lost.

`python -m tests.deploy.writer FOLDER ADDRESS...` appends a line to FOLDER/written for each
acknowledged file. Once FOLDER/stop exists, it reads them all. Any failed request ends it.
"""

import sys
from itertools import count
from pathlib import Path
from random import Random
from shlex import quote

from dynamo.client import Client
from tests.deploy.machine import DEADLINE_S, Machine, poll
from tests.support.launcher import ROOT

BUCKET = "written"


def make_body(number: int) -> bytes:
    """Return a small body, or at times one that is stored as chunks."""
    return Random(number).randbytes(100 if number % 50 else 1_500_000)


def write_and_verify(folder: Path, addresses: list[str]) -> None:
    with Client(addresses, timeout=60) as client, (folder / "written").open("a", 1) as written:
        client.create_bucket(BUCKET, conflicts="latest")
        for number in count():
            client.put(BUCKET, str(number), make_body(number))
            print(number, file=written)
            if (folder / "stop").exists():
                break
        keys = {entry.key for entry in client.list(BUCKET)}
        assert keys == set(map(str, range(number + 1)))
        for key in keys:
            assert client.get(BUCKET, key).data == make_body(int(key)), key


class Writer:
    """Runs that client on a machine, while the context lasts. `variables` are its credentials."""

    def __init__(self, machine: Machine, addresses: str, variables: str = "") -> None:
        self._folder = machine.folder / "writer"
        self._folder.mkdir()
        (self._folder / "written").touch()
        program = f"{quote(sys.executable)} -m tests.deploy.writer {quote(str(self._folder))}"
        self._process = machine.start(f"{variables} {program} {addresses}", ROOT, "writer/log")

    def __enter__(self) -> Writer:
        self.wait_for_writes()
        return self

    def __exit__(self, error_type, *_) -> None:
        (self._folder / "stop").touch()
        if error_type is None:
            assert self._process.wait(DEADLINE_S) == 0, self._read_log()

    def wait_for_writes(self, more: int = 60) -> None:
        target = self._count_files() + more

        def has_written() -> bool:
            assert self._process.poll() is None, self._read_log()
            return self._count_files() >= target

        poll(has_written, self._read_log)

    def _count_files(self) -> int:
        return (self._folder / "written").read_text().count("\n")

    def _read_log(self) -> str:
        return (self._folder / "log").read_text()


if __name__ == "__main__":
    write_and_verify(Path(sys.argv[1]), sys.argv[2:])
