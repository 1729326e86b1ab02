"""Times `dynamo migrate` from MinIO beside `rclone sync`, and measures its finish and its memory.

The tools take turns with their default settings, each into three new nodes, and then repeat their
run. The writers' pause is the duration of a finish from a MinIO of four drives into one node, after
a first run and 100 further uploads. For the memory, `dynamo migrate` copies each number of files
into one new node. minio and rclone must be on the PATH.
"""

import compileall
import json
import os
import random
import re
import subprocess
import sys
from argparse import Namespace
from base64 import b64encode
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from hashlib import md5
from operator import truediv
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.harness.clusters import exported, scratch_folder
from bench.harness.nodes import (
    ADMIN_TOKEN,
    CERTIFICATE,
    ROOT,
    free_port,
    require_programs,
    write_certificate,
)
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
PAUSE_DRIVES = 4
LATE_FILES = 100
RETENTION = {
    "x-amz-object-lock-mode": "GOVERNANCE",
    "x-amz-object-lock-retain-until-date": "2100-01-01T00:00:00Z",
}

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
    source_cpu_s: float
    target_cpu_s: float

    def describe(self) -> str:
        return (
            f"{self.seconds:.2f} s; CPU of the tool {self.cpu_s:.2f} s, "
            f"MinIO {self.source_cpu_s:.2f} s, the nodes {self.target_cpu_s:.2f} s"
        )

    def count_file_requests(self) -> int:
        return sum(
            n for name, n in self.requests.items() if re.match("(Get|Head)Object(?!Lock)", name)
        )


@contextmanager
def running_minio(tls: bool, drives: int) -> Iterator[Store]:
    """Yield a MinIO whose drives are the folders `drive0`, `drive1` and so on."""
    with scratch_folder() as folder:
        minio = Store(folder, [free_port()], tls)
        if tls:
            write_certificate(folder / "public.crt", folder / "private.key")
        minio.start(
            *("minio", "server", "--quiet", "--certs-dir", folder),
            *("--address", minio.host, *(folder / f"drive{n}" for n in range(drives))),
            MINIO_CI_CD="1",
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


def put(store: Store, path: str, body: bytes = b"", headers: Mapping[str, str] = {}) -> None:
    store.send("PUT", path, body, store.sign("PUT", path, headers))


def name_file(number: int) -> str:
    return f"{number // FOLDER_FILES}/{number}.bin"


def upload_files(minio: Store, bucket: str, count: int, size: int) -> None:
    put(minio, f"/{bucket}")
    paths = [f"/{bucket}/{name_file(number)}" for number in range(count)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda path: put(minio, path, random.randbytes(size)), paths))


def clone_files(minio: Store, bucket: str, count: int, *, is_locked: bool = False) -> None:
    """Upload one file, and repeat it on the drives. Its `xl.meta` has the content, but no name."""
    put(minio, f"/{bucket}", b"", {"x-amz-bucket-object-lock-enabled": str(is_locked).lower()})
    body = random.randbytes(CLONED_BYTES)
    lock = RETENTION | {"content-md5": b64encode(md5(body).digest()).decode()}
    put(minio, f"/{bucket}/{name_file(0)}", body, lock if is_locked else {})
    for folder in minio.folder.glob(f"drive*/{bucket}"):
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
        certificates = minio.folder / "public.crt", node.log.with_name(CERTIFICATE)
        bundle = target.folder / "certificates.pem"
        bundle.write_text("".join(path.read_text() for path in certificates))
        environment |= {"DYNAMO_CA": str(certificates[1]), "SSL_CERT_FILE": str(bundle)}
    return environment


def measure(minio: Store, target: Store, *command: str, tree: Path = ROOT) -> Run:
    requests_before = count_requests(minio)
    cpu_before = minio.cpu(), target.cpu()
    result = subprocess.run(
        [sys.executable, "-S", "-c", MEASURER, *command],
        env=make_environment(minio, target),
        cwd=tree,
        input="",
        capture_output=True,
        text=True,
    )
    if result.returncode:
        raise SystemExit(f"{' '.join(command)} failed: {result.stderr[-2000:]}")
    output, _, figures = result.stdout.rstrip().rpartition("\n")
    seconds, cpu_s, peak_mib = map(float, figures.split())
    requests = count_requests(minio) - requests_before
    server_cpu_s = minio.cpu() - cpu_before[0], target.cpu() - cpu_before[1]
    return Run(seconds, cpu_s, peak_mib, requests, output, *server_cpu_s)


def copy_bucket(tool: str, minio: Store, target: Store, bucket: str) -> Run:
    if tool == "rclone":
        return measure(minio, target, "rclone", "sync", f"old:{bucket}", f"new:{bucket}")
    return migrate(minio, target, bucket)


def migrate(minio: Store, target: Store, *words: str, tree: Path = ROOT) -> Run:
    options = ["--yes", "--json", *["--source-ca", str(minio.folder / "public.crt")] * minio.tls]
    command = sys.executable, "-m", "dynamo.cli", "migrate", minio.url, *words, *options
    return measure(minio, target, *command, tree=tree)


@contextmanager
def running_target(tls: bool, size: int, tree: Path = ROOT) -> Iterator[Store]:
    """Yield new nodes, with a key that owns all buckets."""
    with running_store("ours-tls" if tls else "ours", size, tree) as target:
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
                        say(f"{tool}, {bucket}, {step}: {run.describe()}")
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
            ratios = list(map(truediv, *seconds, strict=True))
            requests = [
                f"{last.requests.total():,} ({last.count_file_requests():,})" for *_, last in both
            ]
            rows.append([label, step, *map(format_range, [*seconds, ratios]), *requests])
        if runs[bucket, "first", "dynamo"][0].count_file_requests() < sets[bucket][0]:
            raise SystemExit("MinIO's metrics do not count the requests.")
        first_s = [median(run.seconds for run in runs[bucket, "first", tool]) for tool in TOOLS]
        say(f"The first run of {bucket} files is not slower: {verdict(first_s[0] <= first_s[1])}")
        is_quiet = not any(run.count_file_requests() for run in runs[bucket, "repeat", "dynamo"])
        say(f"A repeat sends no request for a {bucket} file: {verdict(is_quiet)}")
    head = ["Files", "Run", "dynamo, s", "rclone, s", "ratio"]
    head += [f"{tool}: source requests (for files)" for tool in TOOLS]
    return format_table(head, rows, labels=2)


def compare_pauses(minio: Store, options: Namespace, trees: Mapping[str, Path]) -> str:
    """Return a table of the time that a finish takes with the code of each tree."""
    rows = []
    for bucket, is_locked in (("plain", False), ("locked", True)):
        clone_files(minio, bucket, options.pause, is_locked=is_locked)
        seconds = []
        for name, tree in trees.items():
            with running_target(options.tls, 1, tree) as target:
                migrate(minio, target, bucket, tree=tree)
                for number in range(LATE_FILES):
                    put(minio, f"/{bucket}/late/{len(seconds)}-{number}", b"late")
                run = migrate(minio, target, bucket, "--finish", tree=tree)
            say(f"{name}, {bucket}, finish: {run.describe()}")
            seconds.append(run.seconds)
        if options.against and not is_locked:
            say(f"Without locks, the pause is not longer: {verdict(seconds[0] <= seconds[1])}")
        label = "yes" if is_locked else "no"
        rows.append([f"{options.pause:,}", label, *(f"{each:.0f}" for each in seconds)])
    head = ["Files", "Object lock", *(f"finish {name}, s" for name in trees)]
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
    parser.add_argument("--large", type=int, default=32, help="the number of large files")
    parser.add_argument("--mib", type=int, default=64, help="the size of a large file")
    parser.add_argument("--rounds", type=int, default=3, help="0 leaves out rclone's comparison")
    parser.add_argument("--drives", type=int, default=1, help="MinIO's drives in that comparison")
    parser.add_argument(
        "--pause", type=int, default=100_000, metavar="FILES", help="0 leaves out the finish"
    )
    parser.add_argument("--against", metavar="COMMIT", help="also time the finish of this commit")
    parser.add_argument(
        "--memory",
        type=int,
        nargs="*",
        default=[20_000, 200_000],
        metavar="FILES",
        help="none leaves out the memory",
    )
    parser.add_argument("--tls", action="store_true", help="for the source and the nodes")
    add_quick(parser, small=100, large=2, mib=8, rounds=1, pause=100, memory=[50, 500])
    options = parser.parse_args()
    require_programs(["minio", "rclone"])
    compileall.compile_dir(ROOT / "dynamo", quiet=1)  # As an installation does.
    if options.rounds:
        with running_minio(options.tls, options.drives) as minio:
            text = f"{compare_tools(minio, options)}\n\n{describe_setup(['minio'])}"
        publish(text, options.page, "migration")
    if options.pause:
        with running_minio(options.tls, PAUSE_DRIVES) as minio, ExitStack() as stack:
            trees = {"here": ROOT}
            if options.against:
                trees[f"at {options.against}"] = stack.enter_context(exported(options.against))
            publish(compare_pauses(minio, options, trees), options.page, "migration_pause")
    if options.memory:
        with running_minio(options.tls, 1) as minio:
            publish(compare_memory(minio, options), options.page, "migration_memory")


if __name__ == "__main__":
    main()
