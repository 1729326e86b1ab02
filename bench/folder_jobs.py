"""Times `cp -r`, `cat`, `mv -r` and `rm -r` of small files beside mc, rclone and another commit.

The tools take turns with their default settings, each against three new nodes. Those of another
commit run its code too. mc and rclone must be on the PATH.
"""

from __future__ import annotations

import compileall
import os
import random
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import nullcontext
from operator import truediv
from pathlib import Path
from statistics import median

from bench.harness.clusters import exported, scratch_folder
from bench.harness.nodes import ROOT, require_programs
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.stores import Store, running_store

FILE_BYTES = 4096
FOLDERS = 4
CAT_REPEATS = 15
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
    "cat": ("cat bench/a/0/0.bin", "cat s/bench/a/0/0.bin", "cat s:bench/a/0/0.bin"),
    "move": ("mv -r bench/a bench/b", "mv -r s/bench/a/ s/bench/b/", "move s:bench/a s:bench/b"),
    "delete": ("rm -r -y bench/{last}", "rm -r --force s/bench/{last}/", "delete s:bench/{last}"),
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

    last = "b" if "move" in jobs else "a"

    def run(name: str, arguments: str) -> str:
        command = [*PROGRAMS[name], *arguments.format(out=out, last=last).split()]
        result = subprocess.run(
            command, cwd=folder, env=environment, input=b"", capture_output=True
        )
        if result.returncode:
            raise SystemExit(f"{name} {arguments} failed: {result.stderr[-1000:]!r}")
        return result.stdout.decode(errors="replace")

    def time_job(job: str) -> float:
        started_at = time.monotonic()
        run(program, COMMANDS[job][list(PROGRAMS).index(program)])
        return time.monotonic() - started_at

    for job in jobs:
        yield job, median(time_job(job) for _ in range(CAT_REPEATS if job == "cat" else 1))
        if job in FOLDER_AFTER:
            keys = [word for word in run("dynamo", "ls -r bench/").split() if ".bin" in word]
            prefix = FOLDER_AFTER[job]
            assert keys == [f"{prefix}/{name}" for name in names if prefix], (program, job)
        elif job == "download":
            assert len(list(out.rglob("*.bin"))) == len(names), program


def format_results(
    seconds: dict[tuple[str, str], list[float]], jobs: list[str], tools: list[str], files: int
) -> str:
    """Return a table of the times, and of the first tool's ratios to the others in each round."""
    first, *others = tools
    rows = []
    for job in jobs:
        ratios = [list(map(truediv, seconds[job, first], seconds[job, tool])) for tool in others]
        rows.append([job, *map(format_range, [*(seconds[job, tool] for tool in tools), *ratios])])
    head = [f"Seconds for {files:,} files", *tools, *(f"ratio to {tool}" for tool in others)]
    return format_table(head, rows)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, default=2000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tools", nargs="+", choices=PROGRAMS, default=list(PROGRAMS))
    parser.add_argument("--against", metavar="COMMIT", help="also run `dynamo` of this commit")
    parser.add_argument(
        "--jobs", nargs="+", choices=COMMANDS, default=list(FOLDER_AFTER), help="after the upload"
    )
    parser.add_argument("--tls", action="store_true")
    add_quick(parser, files=40, rounds=1, tools=["dynamo"])
    options = parser.parse_args()
    require_programs([tool for tool in options.tools if tool != "dynamo"])
    jobs = [job for job in COMMANDS if job in ("upload", *options.jobs)]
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
        for _, tree in tools.values():
            compileall.compile_dir(tree / "dynamo", quiet=1)  # As an installation does.
        for number in range(options.rounds):
            for label in reversed(tools) if number % 2 else tools:
                program, tree = tools[label]
                with running_store("ours-tls" if options.tls else "ours", tree=tree) as store:
                    for job, duration_s in time_jobs(store, program, tree, folder, jobs):
                        say(f"{label}, {job}: {duration_s:.2f} s")
                        seconds[job, label].append(duration_s)
    publish(format_results(seconds, jobs, list(tools), options.files), options.page, "folder_jobs")


if __name__ == "__main__":
    main()
