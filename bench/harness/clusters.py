"""A context manager for a cluster of real nodes, with buckets and an access key."""

import io
import json
import signal
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.harness.clients import Spec
from bench.harness.costs import Workload
from bench.harness.nodes import ADMIN, ROOT, Process, free_port, start_nodes, stop_all

S3_PROPERTIES = {"conflicts": "latest", "quorum": "strict"}
"""The properties of a bucket that was made through S3."""


@contextmanager
def scratch_folder() -> Iterator[Path]:
    """Yield a temporary folder. From now on SIGTERM ends the program in order, as Ctrl-C does."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-") as name:
        yield Path(name)


@contextmanager
def exported(commit: str) -> Iterator[Path]:
    """Yield a temporary folder with the files of a commit."""
    packed = subprocess.run(["git", "-C", str(ROOT), "archive", commit], stdout=subprocess.PIPE)
    if packed.returncode:
        raise SystemExit(f"git knows no commit {commit}.")
    with scratch_folder() as folder:
        with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
            archive.extractall(folder)
        yield folder


@dataclass
class Cluster:
    """Running nodes. `access_key` is the id and secret of the clients, if they need one."""

    nodes: list[Process]
    s3_ports: list[int]
    access_key: tuple[str, str] | None = None

    def add_bucket(self, name: str, properties: Mapping[str, str] | None = None) -> None:
        """Create a bucket that belongs to the clients."""
        key = self.access_key
        headers = {"Authorization": f"Bearer {'.'.join(key)}"} if key else {}
        self.nodes[0].require("PUT", f"/v1/buckets/{name}", properties, headers)

    def workload(self, bucket: str, *, is_s3: bool = False, **more: Any) -> Workload:
        """Return clients of a bucket, spread over the nodes. `more` has fields of their `Spec`."""
        ports = self.s3_ports if is_s3 else [node.port for node in self.nodes]
        path = f"/{bucket}/" if is_s3 else f"/v1/buckets/{bucket}/objects/"
        spec = Spec(ports, path, access_key=self.access_key, tls=self.nodes[0].tls, **more)
        return Workload(self.nodes, spec)


@contextmanager
def running_cluster(
    count: int = 3, more: str = "", *, s3: bool = False, keys: bool = False, **options: Any
) -> Iterator[Cluster]:
    """Yield so many nodes that are ready, in a temporary folder.

    With `s3` they serve S3 too, and with `keys` they check the signature of each request. `more`
    and `options` are those of `start_nodes`.
    """
    find_port = options.get("find_port", free_port)
    s3_ports = [find_port() for _ in range(count)] if s3 else []
    with scratch_folder() as folder:
        nodes = start_nodes(folder, count, more, s3_ports=s3_ports, keys=keys, **options)
        try:
            cluster = Cluster(nodes, s3_ports)
            if keys:
                wanted = {"name": "bench", "create_buckets": True}
                key = json.loads(nodes[0].require("POST", "/v1/keys", wanted, ADMIN))
                cluster.access_key = key["id"], key["secret"]
            yield cluster
        finally:
            stop_all(nodes)
