"""Measures requests for files of 15 GB, 150 GB and 1.5 TB, on three nodes. Needs boto3.

The contents are synthetic: each chunk is a distinct, valid, sparse file, and the records of the
parts are written directly. The requests are real, and boto3 sends them with its default timeouts.
The files take about 2 GB of disk space. Use an idle machine: starved nodes seem idle too early.
"""

import http.client
import os
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

import boto3
from blake3 import blake3
from botocore.config import Config
from msgspec.structs import replace

from bench.harness.nodes import KIB, MIB, Process, describe_machine, metric, stop_all, wait_until
from bench.harness.report import add_quick, format_table, make_parser, publish, say, verdict
from bench.harness.stores import Store, running_store
from dynamo.kernel.model.formats.upload_names import part_key
from dynamo.kernel.storage.disk.chunks import FileChunks
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.runtime.worker_threads import run_inline
from tests.support.disk import build_records, now

CHUNK_BYTES = 4 * MIB
PART_CHUNKS = 36
PART_BYTES = PART_CHUNKS * CHUNK_BYTES
PART_COUNTS = {"15 GB": 100, "150 GB": 1000, "1.5 TB": 10_000}
SEEKS = 30
PROBE_S = 0.03
IDLE_CPU = 0.15
IDLE_S = 3
"""The nodes count as idle if they use less than this share of a core for so many seconds."""

_ZEROS = blake3(bytes(CHUNK_BYTES - 8))


def read_schedule(node: Process) -> tuple[float, float]:
    """Return the seconds for which a node's reactor thread has run, and has waited for a core."""
    fields = Path(f"/proc/{node.pid}/task/{node.pid}/schedstat").read_text().split()
    return int(fields[0]) / 1e9, int(fields[1]) / 1e9


def read_cpu(nodes: Sequence[Process]) -> float:
    """Return the nodes' CPU seconds, from their CPU clocks, which are finer than `Process.cpu`."""
    return sum(time.clock_gettime(~node.pid << 3 | 2) for node in nodes)


class TurnProbe:
    """Bounds the reactor turns of the nodes by what passes before each answers a trivial request.

    An answer can take more than one turn, so the figures are upper bounds.
    """

    def __init__(self, nodes: Sequence[Process]) -> None:
        self.cpu_s = 0.0
        """The most CPU time of a reactor thread during one request."""
        self.delay_s = 0.0
        """The longest request, without the time that the reactor thread waited for a core."""
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=self._probe, args=[node]) for node in nodes]

    def __enter__(self) -> TurnProbe:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def _probe(self, node: Process) -> None:
        connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=60)
        while not self._stopped.wait(PROBE_S):
            ran_s, queued_s = read_schedule(node)
            began = time.monotonic()
            connection.request("GET", "/healthz")
            connection.getresponse().read()
            elapsed_s = time.monotonic() - began
            ran_after_s, queued_after_s = read_schedule(node)
            self.cpu_s = max(self.cpu_s, ran_after_s - ran_s)
            self.delay_s = max(self.delay_s, elapsed_s - (queued_after_s - queued_s))
        connection.close()


def write_chunk(data_dirs: Sequence[Path], number: int) -> bytes:
    """Give each node a chunk of zeros that ends with `number`, and return its digest."""
    ending = number.to_bytes(8)
    digest = _ZEROS.copy().update(ending).digest()
    first, *others = (f"{folder}/chunks/{digest[:1].hex()}/{digest.hex()}" for folder in data_dirs)
    with open(first, "wb", buffering=0) as file:
        os.pwrite(file.fileno(), ending, CHUNK_BYTES - 8)
    for path in others:
        os.link(first, path)
    return digest


def add_parts(data_dir: Path, upload: dict[str, str], chunks: Sequence[bytes]) -> None:
    """Store parts with these chunks on a stopped node, modeled on the upload's last part."""
    engine = LmdbEngine(data_dir / "store")
    records = build_records(engine, FileChunks(data_dir / "chunks", run_inline))
    name_part = partial(part_key, upload["Key"], upload["UploadId"])
    count = len(chunks) // PART_CHUNKS
    last_key = name_part(count + 1).encode()
    row = next(row for row in engine.view().keys("records", b"") if row.endswith(last_key))
    model = records.read(row[:BASE_BYTES], last_key)
    merges = []
    for index in range(count):
        version = replace(
            model.versions[0],
            size=PART_BYTES,
            chunk_size=CHUNK_BYTES,
            chunks=tuple(chunks[index * PART_CHUNKS : (index + 1) * PART_CHUNKS]),
        )
        key = name_part(index + 1).encode()
        merges.append((row[:BASE_BYTES], key, replace(model, versions=(version,)), True))
    for start in range(0, count, 1000):
        now(records.merge_all(merges[start : start + 1000]))
    engine.close()


def upload_parts(store: Store, s3: Any, counts: Sequence[int]) -> list[dict[str, Any]]:
    """Create an upload for each number of parts. Return the arguments of their completions."""
    completions = []
    for count in counts:
        upload: dict[str, Any] = {"Bucket": "bench", "Key": f"file-{count}"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        etag = s3.upload_part(**upload, PartNumber=count, Body=b"the last part")["ETag"]
        parts = [{"PartNumber": number, "ETag": etag} for number in range(1, count + 1)]
        completions.append({**upload, "MultipartUpload": {"Parts": parts}})
    copies = 3 * (1 + 2 * len(counts))
    wait_until("all copies", lambda: metric(store.servers, "dynamo_objects") == copies, 60)
    stop_all(store.servers)
    data_dirs = [node.log.with_suffix("") for node in store.servers]
    for count, completion in zip(counts, completions, strict=True):
        say(f"Writing {count} parts")
        numbers = range((count - 1) * PART_CHUNKS)
        chunks = [write_chunk(data_dirs, count << 32 | number) for number in numbers]
        for data_dir in data_dirs:
            add_parts(data_dir, completion, chunks)
    for node in store.servers:
        node.start()
    for node in store.servers:
        node.wait("/readyz", [200])
        node.require("POST", "/v1/background/scrub/pause")
    return completions


def wait_until_idle(nodes: Sequence[Process]) -> None:
    def is_idle() -> bool:
        cpu_s = read_cpu(nodes)
        time.sleep(IDLE_S)
        return read_cpu(nodes) - cpu_s < IDLE_CPU * IDLE_S

    wait_until("idle nodes", is_idle, 900, step_s=0)


def seek(store: Store, key: str, offset: int) -> None:
    """Read 64 KiB of a range without an end, and disconnect."""
    connection = http.client.HTTPConnection(store.host)
    connection.request("GET", store.link("GET", key), headers={"Range": f"bytes={offset}-"})
    response = connection.getresponse()
    if response.status != 206 or response.read(64 * KIB) != bytes(64 * KIB):
        raise SystemExit(f"A seek in {key} has got a wrong answer: {response.status}.")
    connection.close()


def measure_seeks(store: Store, key: str) -> float:
    """Return the median CPU seconds of seeks into different chunks."""
    cpu_times = []
    for index in range(SEEKS):
        cpu_s = read_cpu(store.servers)
        seek(store, key, index * PART_BYTES)
        time.sleep(0.1)  # The nodes go on until they notice the disconnection.
        cpu_times.append(read_cpu(store.servers) - cpu_s)
    return median(cpu_times)


def measure_file(store: Store, s3: Any, completion: dict[str, Any]) -> dict[str, float]:
    """Complete, read, tag and delete a file. CPU times include the work after the response."""
    nodes = store.servers
    file = {"Bucket": "bench", "Key": completion["Key"]}
    figures = dict.fromkeys(["longest turn, CPU ms", "longest turn, ms"], 0.0)

    def measure(name: str, action: Callable[[], object]) -> None:
        cpu_s = read_cpu(nodes)
        began = time.monotonic()
        with TurnProbe(nodes) as probe:
            action()
            figures[f"{name}, s"] = time.monotonic() - began
            wait_until_idle(nodes)
        figures[f"{name}, CPU s"] = read_cpu(nodes) - cpu_s
        for label, seconds in (("CPU ms", probe.cpu_s), ("ms", probe.delay_s)):
            label = f"longest turn, {label}"
            figures[label] = max(figures[label], seconds * 1000)
        say(
            f"{name} of {file['Key']}: {figures[f'{name}, s']:.1f} s, "
            f"{figures[f'{name}, CPU s']:.1f} s of CPU, turns of up to {probe.cpu_s * 1000:.0f} ms "
            f"of CPU and {probe.delay_s * 1000:.0f} ms"
        )

    tagging = {"TagSet": [{"Key": "kind", "Value": "image"}]}
    wait_until_idle(nodes)
    measure("completion", partial(s3.complete_multipart_upload, **completion))
    figures["first byte, CPU ms"] = measure_seeks(store, file["Key"]) * 1000
    measure("first download", partial(seek, store, file["Key"], 0))
    measure("tagging", partial(s3.put_object_tagging, **file, Tagging=tagging))
    measure("deletion", partial(s3.delete_object, **file))
    return {name: figure for name, figure in figures.items() if "download" not in name}


def report(sizes: Sequence[str], columns: Sequence[dict[str, float]], page: Path | None) -> None:
    for name, limit in (("completion, CPU s", 12), ("first byte, CPU ms", 2)):
        for smaller, larger in pairwise(columns):
            ratio = larger[name] / smaller[name]
            say(f"{name}: {ratio:.1f} times, at most {limit}: {verdict(ratio <= limit)}")
    turn_ms = max(column["longest turn, ms"] for column in columns)
    say(f"longest turn: {turn_ms:.0f} ms, at most 250: {verdict(turn_ms <= 250)}")
    rows = [[name, *(f"{column[name]:.1f}" for column in columns)] for name in sorted(columns[0])]
    table = format_table(["three nodes", *sizes], rows)
    publish(f"{describe_machine()}.\n\n{table}", page, "huge_files")


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--sizes", type=int, default=3, help="measure only so many sizes")
    add_quick(parser, sizes=1)
    given = parser.parse_args()
    sizes = list(PART_COUNTS)[: given.sizes]
    with running_store("ours") as store:
        s3 = boto3.client(
            "s3",
            endpoint_url=store.url,
            aws_access_key_id=store.key[0],
            aws_secret_access_key=store.key[1],
            region_name="us-east-1",
            config=Config(retries={"total_max_attempts": 1}),
        )
        completions = upload_parts(store, s3, [PART_COUNTS[size] for size in sizes])
        columns = [measure_file(store, s3, completion) for completion in completions]
        report(sizes, columns, given.page)  # Removing the files afterwards takes minutes.


if __name__ == "__main__":
    main()
