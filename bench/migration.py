"""Times `dynamo migrate` from MinIO beside `rclone sync`, and measures its requests and memory.

The tools take turns with their default settings, each into three new nodes, and then repeat their
run. For the memory, `dynamo migrate` copies each number of files into one new node. minio and
rclone must be on the PATH.
"""

from __future__ import annotations

import compileall
import json
import os
import random
import re
import subprocess
import sys
from argparse import Namespace
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from operator import truediv
from typing import NamedTuple

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import ADMIN_TOKEN, ROOT, free_port, require_programs, write_certificate
from bench.harness.report import (
    add_quick,
    format_range,
    format_table,
    make_parser,
    publish,
    say,
    verdict,
)
from bench.harness.stores import Store, describe_setup, patiently, running_store

MIB = 1024 * 1024
SMALL_BYTES = 4096
CLONED_BYTES = 100
FOLDER_FILES = 500
MEMORY_RATIO_MAX = 1.2
TOOLS = ("dynamo", "rclone")

MEASURER = """
import resource, subprocess, sys, time
started_at = time.monotonic()
subprocess.run(sys.argv[1:], check=True)
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(time.monotonic() - started_at, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)
"""
"""Runs a command from a small process, because a child inherits its parent's peak memory."""


class Run(NamedTuple):
    seconds: float
    cpu_s: float
    peak_mib: float
    requests: Counter[str]
    """The source's S3 requests, by operation."""

    output: str

    def count_file_requests(self) -> int:
        return sum(
            n for name, n in self.requests.items() if re.match("(Get|Head)Object(?!Lock)", name)
        )


@contextmanager
def running_minio(tls: bool) -> Iterator[Store]:
    """Yield a MinIO with one drive, the folder `drive`."""
    with scratch_folder() as folder:
        minio = Store(folder, [free_port()], tls)
        if tls:
            write_certificate(folder / "public.crt", folder / "private.key")
        minio.start(
            *("minio", "server", "--quiet", "--certs-dir", folder),
            *("--address", minio.host, folder / "drive"),
            MINIO_ROOT_USER=minio.key[0],
            MINIO_ROOT_PASSWORD=minio.key[1],
            MINIO_PROMETHEUS_AUTH_TYPE="public",
            MINIO_SCANNER_SPEED="slowest",
            MINIO_BROWSER="off",
            MINIO_UPDATE="off",
        )
        try:
            patiently(lambda: minio.ask("PUT", ""))
            yield minio
        finally:
            minio.kill()


def put(store: Store, path: str, body: bytes = b"") -> None:
    store.send("PUT", path, body, store.sign("PUT", path, {}))


def name_file(number: int) -> str:
    return f"{number // FOLDER_FILES}/{number}.bin"


def upload_files(minio: Store, bucket: str, count: int, size: int) -> None:
    put(minio, f"/{bucket}")
    paths = [f"/{bucket}/{name_file(number)}" for number in range(count)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda path: put(minio, path, random.randbytes(size)), paths))


def clone_files(minio: Store, bucket: str, count: int) -> None:
    """Upload one file, and repeat it on the drive. Its `xl.meta` has the content, but no name."""
    upload_files(minio, bucket, 1, CLONED_BYTES)
    folder = minio.folder / "drive" / bucket
    content = (folder / name_file(0) / "xl.meta").read_bytes()
    for number in range(1, count):
        (folder / name_file(number)).mkdir(parents=True)
        (folder / name_file(number) / "xl.meta").write_bytes(content)


def count_requests(minio: Store) -> Counter[str]:
    text = minio.send("GET", "/minio/metrics/v3/api/requests")[0].decode()
    counts = re.findall(r'^minio_api_requests_total{name="(\w+)".*} (\S+)$', text, re.M)
    return Counter({name: int(float(count)) for name, count in counts})


def make_environment(minio: Store, target: Store) -> dict[str, str]:
    node = target.servers[0]
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(target.folder),
        "PYTHONPATH": str(ROOT),
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": minio.key[0],
        "AWS_SECRET_ACCESS_KEY": minio.key[1],
        "DYNAMO_NODE": f"{target.url.rpartition(':')[0]}:{node.port}",
        "DYNAMO_ADMIN_TOKEN": ADMIN_TOKEN,
    }
    for remote, store in {"OLD": minio, "NEW": target}.items():
        values = {"TYPE": "s3", "PROVIDER": "Minio", "ENDPOINT": store.url}
        values |= {"ACCESS_KEY_ID": store.key[0], "SECRET_ACCESS_KEY": store.key[1]}
        environment |= {f"RCLONE_CONFIG_{remote}_{name}": value for name, value in values.items()}
    if target.tls:
        certificates = minio.folder / "public.crt", node.log.with_name("cert.pem")
        bundle = target.folder / "certificates.pem"
        bundle.write_text("".join(path.read_text() for path in certificates))
        environment |= {"DYNAMO_CA": str(certificates[1]), "SSL_CERT_FILE": str(bundle)}
    return environment


def measure(minio: Store, target: Store, *command: str) -> Run:
    requests_before = count_requests(minio)
    result = subprocess.run(
        [sys.executable, "-S", "-c", MEASURER, *command],
        env=make_environment(minio, target),
        input="",
        capture_output=True,
        text=True,
    )
    if result.returncode:
        raise SystemExit(f"{' '.join(command)} failed: {result.stderr[-2000:]}")
    output, _, figures = result.stdout.rstrip().rpartition("\n")
    seconds, cpu_s, peak_mib = map(float, figures.split())
    return Run(seconds, cpu_s, peak_mib, count_requests(minio) - requests_before, output)


def copy_bucket(tool: str, minio: Store, target: Store, bucket: str) -> Run:
    if tool == "rclone":
        return measure(minio, target, "rclone", "sync", f"old:{bucket}", f"new:{bucket}")
    options = ["--yes", "--json", *["--source-ca", str(minio.folder / "public.crt")] * minio.tls]
    command = sys.executable, "-m", "dynamo.cli", "migrate", minio.url, bucket, *options
    return measure(minio, target, *command)


@contextmanager
def running_target(tls: bool, size: int) -> Iterator[Store]:
    """Yield new nodes, with a key that owns all buckets."""
    with running_store("ours-tls" if tls else "ours", size) as target:
        target.servers[0].require("PUT", f"/v1/keys/{target.key[0]}/rights", {"right": "owner"})
        yield target


def compare_tools(minio: Store, options: Namespace) -> str:
    """Return a table of the first runs and the repeats."""
    sets = {"small": (options.small, SMALL_BYTES), "large": (options.large, options.mib * MIB)}
    for bucket, (count, size) in sets.items():
        upload_files(minio, bucket, count, size)
    runs = defaultdict[tuple[str, str, str], list[Run]](list)
    for number in range(options.rounds):
        for tool in reversed(TOOLS) if number % 2 else TOOLS:
            with running_target(options.tls, 3) as target:
                for bucket in sets:
                    for step in ("first", "repeat"):
                        run = copy_bucket(tool, minio, target, bucket)
                        say(f"{tool}, {bucket}, {step}: {run.seconds:.2f} s, CPU {run.cpu_s:.2f} s")
                        runs[bucket, step, tool].append(run)
                    measure(minio, target, "rclone", "check", f"old:{bucket}", f"new:{bucket}")
    labels = {
        "small": f"{options.small:,} of {SMALL_BYTES // 1024} KiB",
        "large": f"{options.large:,} of {options.mib} MiB",
    }
    rows = []
    for bucket, label in labels.items():
        for step in ("first", "repeat"):
            both = [runs[bucket, step, tool] for tool in TOOLS]
            seconds = [[run.seconds for run in tool_runs] for tool_runs in both]
            ratios = list(map(truediv, *seconds))
            requests = [
                f"{last.requests.total():,} ({last.count_file_requests():,})" for *_, last in both
            ]
            rows.append([label, step, *map(format_range, [*seconds, ratios]), *requests])
        if runs[bucket, "first", "dynamo"][0].count_file_requests() < sets[bucket][0]:
            raise SystemExit("MinIO's metrics do not count the requests.")
        is_quiet = not any(run.count_file_requests() for run in runs[bucket, "repeat", "dynamo"])
        say(f"A repeat sends no request for a {bucket} file: {verdict(is_quiet)}")
    head = ["Files", "Run", "dynamo, s", "rclone, s", "ratio"]
    head += [f"{tool}: source requests (for files)" for tool in TOOLS]
    return format_table(head, rows, labels=2)


def compare_memory(minio: Store, options: Namespace) -> str:
    """Return a table of the command's peak memory for each number of files."""
    peaks = {}
    for count in sorted(set(options.memory)):
        bucket = f"files-{count}"
        clone_files(minio, bucket, count)
        with running_target(options.tls, 1) as target:
            runs = [copy_bucket("dynamo", minio, target, bucket) for _ in range(2)]
        assert [json.loads(run.output)["buckets"][0]["copied"] for run in runs] == [count, 0]
        say(f"{count:,} files: {runs[0].seconds:.1f} s, and {runs[1].seconds:.1f} s for a repeat")
        peaks[count] = [run.peak_mib for run in runs]
    ratios = {count: max(pair) / max(peaks[min(peaks)]) for count, pair in peaks.items()}
    is_flat = max(ratios.values()) <= MEMORY_RATIO_MAX
    say(f"The memory grows at most {MEMORY_RATIO_MAX} times: {verdict(is_flat)}")
    rows = [
        [f"{count:,}", *(f"{peak:.1f}" for peak in pair), f"{ratios[count]:.2f}"]
        for count, pair in peaks.items()
    ]
    return format_table(["Files", "first run, peak MiB", "repeat, peak MiB", "ratio"], rows)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--small", type=int, default=5000, help="the number of small files")
    parser.add_argument("--large", type=int, default=8, help="the number of large files")
    parser.add_argument("--mib", type=int, default=64, help="the size of a large file")
    parser.add_argument("--rounds", type=int, default=3, help="0 measures only the memory")
    parser.add_argument(
        "--memory",
        type=int,
        nargs="*",
        default=[20_000, 200_000],
        metavar="FILES",
        help="none measures only the time",
    )
    parser.add_argument("--tls", action="store_true", help="for the source and the nodes")
    add_quick(parser, small=100, large=2, mib=8, rounds=1, memory=[50, 500])
    options = parser.parse_args()
    require_programs(["minio", "rclone"])
    compileall.compile_dir(ROOT / "dynamo", quiet=1)  # As an installation does.
    with running_minio(options.tls) as minio:
        if options.rounds:
            text = f"{compare_tools(minio, options)}\n\n{describe_setup(['minio'])}"
            publish(text, options.page, "migration")
        if options.memory:
            publish(compare_memory(minio, options), options.page, "migration_memory")


if __name__ == "__main__":
    main()
