"""Times `cp -r`, `mv -r` and `rm -r` of small files beside mc, rclone and another commit.

The tools take turns with their default settings, each against three new nodes. Those of another
commit run its code too. mc and rclone must be on the PATH.
"""

from __future__ import annotations

import os
import random
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

from bench.harness.clusters import exported, scratch_folder
from bench.harness.nodes import ROOT, require_programs
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.stores import Store, running_store

FILE_BYTES = 4096
FOLDERS = 4
PROGRAMS = {
    "dynamo": [sys.executable, "-m", "dynamo.cli"],
    "mc": ["mc", "--quiet"],
    "rclone": ["rclone"],
}
COMMANDS = {
    "upload": ("cp -r ./in bench/a", "cp -r in/ s/bench/a/", "copy in s:bench/a"),
    "list": ("ls -r bench/a/", "ls -r s/bench/a/", "ls s:bench/a"),
    "du": ("du bench/a/", "du s/bench/a/", "size s:bench/a"),
    "download": ("cp -r bench/a {out}", "cp -r s/bench/a/ {out}/", "copy s:bench/a {out}"),
    "move": ("mv -r bench/a bench/b", "mv -r s/bench/a/ s/bench/b/", "move s:bench/a s:bench/b"),
    "delete": ("rm -r -y bench/b", "rm -r --force s/bench/b/", "delete s:bench/b"),
}
"""The arguments for each of `PROGRAMS`."""

FOLDER_AFTER = {"upload": "a", "move": "b", "delete": None}
"""The folder that has the files after each job that writes."""


def make_environment(store: Store, tree: Path) -> dict[str, str]:
    key = ":".join(store.key)
    node = store.servers[0]
    remote = {"TYPE": "s3", "PROVIDER": "Minio", "ENDPOINT": store.url}
    remote |= {"ACCESS_KEY_ID": store.key[0], "SECRET_ACCESS_KEY": store.key[1]}
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(store.folder),
        "PYTHONPATH": str(tree),
        "AWS_EC2_METADATA_DISABLED": "true",
        "DYNAMO_NODE": f"{store.url.rpartition(':')[0]}:{node.port}",
        "DYNAMO_KEY": key,
        "MC_HOST_s": store.url.replace("//", f"//{key}@"),
        **{f"RCLONE_CONFIG_S_{name}": value for name, value in remote.items()},
    }
    if store.tls:
        certificate = str(node.log.with_name("cert.pem"))
        environment |= {"DYNAMO_CA": certificate, "SSL_CERT_FILE": certificate}
    return environment


def time_jobs(
    store: Store, program: str, tree: Path, folder: Path, jobs: list[str]
) -> Iterator[tuple[str, float]]:
    """Yield the seconds of each job, and check its result."""
    environment = make_environment(store, tree)
    names = sorted(str(path.relative_to(folder / "in")) for path in folder.glob("in/*/*"))
    out = store.folder / "out"

    def run(name: str, arguments: str) -> str:
        command = [*PROGRAMS[name], *arguments.format(out=out).split()]
        result = subprocess.run(
            command, cwd=folder, env=environment, input="", capture_output=True, text=True
        )
        if result.returncode:
            raise SystemExit(f"{name} {arguments} failed: {result.stderr[-1000:]}")
        return result.stdout

    for job in jobs:
        started_at = time.monotonic()
        run(program, COMMANDS[job][list(PROGRAMS).index(program)])
        yield job, time.monotonic() - started_at
        if job in FOLDER_AFTER:
            keys = [word for word in run("dynamo", "ls -r bench/").split() if ".bin" in word]
            prefix = FOLDER_AFTER[job]
            assert keys == [f"{prefix}/{name}" for name in names if prefix], (program, job)
        elif job == "download":
            assert len(list(out.rglob("*.bin"))) == len(names), program


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, default=2000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tools", nargs="+", choices=PROGRAMS, default=list(PROGRAMS))
    parser.add_argument("--against", metavar="COMMIT", help="also run `dynamo` of this commit")
    parser.add_argument("--reads", action="store_true", help="also list and download the files")
    parser.add_argument("--tls", action="store_true")
    add_quick(parser, files=40, rounds=1, tools=["dynamo"])
    options = parser.parse_args()
    require_programs([tool for tool in options.tools if tool != "dynamo"])
    jobs = list(COMMANDS if options.reads else FOLDER_AFTER)
    seconds = defaultdict[tuple[str, str], list[float]](list)
    other_commit = exported(options.against) if options.against else nullcontext()
    with scratch_folder() as folder, other_commit as other_tree:
        for number in range(options.files):
            path = folder / "in" / str(number % FOLDERS) / f"{number}.bin"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(random.randbytes(FILE_BYTES))
        tools = {tool: (tool, ROOT) for tool in options.tools}
        if other_tree is not None:
            tools[options.against] = ("dynamo", other_tree)
        for number in range(options.rounds):
            for label in reversed(tools) if number % 2 else tools:
                program, tree = tools[label]
                with running_store("ours-tls" if options.tls else "ours", tree=tree) as store:
                    for job, duration_s in time_jobs(store, program, tree, folder, jobs):
                        say(f"{label}, {job}: {duration_s:.2f} s")
                        seconds[job, label].append(duration_s)
    rows = [[job, *(format_range(seconds[job, label]) for label in tools)] for job in jobs]
    head = [f"Seconds for {options.files:,} files", *tools]
    publish(format_table(head, rows), options.page, "folder_jobs")


if __name__ == "__main__":
    main()
