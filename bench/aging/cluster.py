"""A cluster of real nodes with fixed live data, which can be stopped, aged and upgraded."""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from uuid import uuid4

from bench.aging import probe
from bench.harness.clusters import S3_PROPERTIES
from bench.harness.nodes import (
    ADMIN,
    ADMIN_TOKEN,
    START_S,
    Process,
    free_port,
    launch,
    require,
    stop_all,
    wait_for_ring,
    wait_until,
)
from tests.support.signing import Signer

FILES = 20
"""Live files in the bucket `plain`, and as many in its queue."""

VARIABLES = {"DYNAMO_CLUSTER_ADMIN_TOKEN": ADMIN_TOKEN}
PROCESS_CLOCK = 2
"""The kind of a Linux clock id that counts the CPU time of a process in nanoseconds."""


@dataclass
class AgingCluster:
    """Nodes that run the code in `tree`, each with a `probe`."""

    folder: Path
    tree: Path
    nodes: list[Process] = field(default_factory=list)
    _ports: dict[str, tuple[int, int, int]] = field(default_factory=dict)
    """The API, cluster and S3 port of each node that ever ran."""

    _figures: dict[str, memoryview] = field(default_factory=dict)
    _key: tuple[str, str] = ("", "")

    def create(self, count: int) -> None:
        """Start so many nodes, and store the live data."""
        self.add_node()
        self.wait_until_ready()
        for _ in range(count - 1):
            self.add_node()
        self.wait_until_ready()
        wait_for_ring(self.nodes)
        key = json.loads(self.admin("POST", "/v1/keys", {"name": "bench", "create_buckets": True}))
        self._key = key["id"], key["secret"]
        for bucket in ("plain", "versioned"):
            self.rest("PUT", f"/v1/buckets/{bucket}", S3_PROPERTIES)
        self.rest("PUT", "/v1/buckets/versioned/settings", {"versioning": "on"})
        self.s3("PUT", "/versioned/state", b"content")
        for number in range(FILES):
            self.s3("PUT", f"/plain/queue/live-{number}", b"content")
        self.write_files(self.nodes[0])
        self.begin_upload("video")

    def write_files(self, node: Process) -> None:
        for number in range(FILES):
            self.s3("PUT", f"/plain/files/{number}", b"content", node=node)

    def add_node(self) -> Process:
        """Start a node with a new name, and return at once."""
        name = f"n{len(self._ports) + 1}"
        self._ports[name] = free_port(), free_port(), free_port()
        self._figures[name] = probe.map_figures(self.folder / f"{name}.figures")
        self.nodes.append(self._launch(name))
        return self.nodes[-1]

    def decommission(self, node: Process) -> None:
        self.nodes.remove(node)
        try:
            node.require("POST", "/v1/cluster/leave", {})
            wait_for_ring(self.nodes)
        finally:
            node.stop()

    def stop(self) -> None:
        stop_all(self.nodes)

    def start(self) -> None:
        """Start the stopped nodes, and wait until they are ready."""
        self.nodes[:] = [self._launch(node.name) for node in self.nodes]
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        for node in self.nodes:
            node.wait("/readyz", [200])

        def is_whole() -> bool:
            views = [json.loads(node.require("GET", "/v1/cluster")) for node in self.nodes]
            alive = [sum(each["liveness"] == "alive" for each in v["members"]) for v in views]
            return min(alive) >= len(self.nodes)

        wait_until("all nodes see each other", is_whole, START_S)

    def _launch(self, name: str) -> Process:
        api_port, cluster_port, s3_port = self._ports[name]
        node = launch(
            self.folder,
            name,
            (api_port, cluster_port),
            [self._ports["n1"][1]],
            "access: keys\n",
            zone=name,
            s3_port=s3_port,
            processes=1,
            twistd=[sys.executable, "-P", probe.__file__, f"{name}.figures"],
            tree=self.tree,
            variables=VARIABLES,
        )
        node.headers = dict(ADMIN)
        return node

    # Requests.

    def admin(self, method: str, path: str, content: object = None) -> bytes:
        return self.nodes[0].require(method, path, content)

    def rest(self, method: str, path: str, content: object = None) -> bytes:
        headers = {"Authorization": f"Bearer {'.'.join(self._key)}"}
        return self.nodes[0].require(method, path, content, headers)

    def s3(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] = {},
        node: Process | None = None,
    ) -> bytes:
        """Send a request with an idempotency key, as the AWS SDKs do."""
        port = self._ports[(node or self.nodes[0]).name][2]
        fields = {**headers, "amz-sdk-invocation-id": str(uuid4()), "amz-sdk-request": "attempt=1"}
        signed = Signer(*self._key, f"127.0.0.1:{port}").headers(method, path, body, fields)
        return require(port, method, path, body, signed)

    def begin_upload(self, key: str) -> str:
        """Start a multipart upload in the bucket `plain`, and return its id."""
        answer = self.s3("POST", f"/plain/{key}?uploads=").decode()
        return str(re.findall("<UploadId>(.*)</UploadId>", answer)[0])

    def take_lock(self) -> None:
        """Create the lock file if it does not exist, and delete it."""
        self.s3("PUT", "/plain/lock", b"holder", {"If-None-Match": "*"})
        self.s3("DELETE", "/plain/lock")

    def run_command(self, *words: str) -> float:
        """Run a subcommand of `dynamo`, and return its own CPU seconds."""
        variables = {
            "PYTHONPATH": str(self.tree),
            "DYNAMO_NODE": f"127.0.0.1:{self.nodes[0].port}",
            "DYNAMO_ADMIN_TOKEN": ADMIN_TOKEN,
            "DYNAMO_BACKUP_PASSPHRASE": "only for this benchmark",
            "XDG_STATE_HOME": str(self.folder),
        }
        before_s = sum(os.times()[2:4])
        command = subprocess.run(
            [sys.executable, "-m", "dynamo.cli", *words],
            cwd=self.folder,
            env=os.environ | variables,
            capture_output=True,
            text=True,
        )
        if command.returncode:
            raise SystemExit(f"dynamo {words[0]} has failed:\n{command.stdout}{command.stderr}")
        return sum(os.times()[2:4]) - before_s

    # Costs.

    def cpu_s(self) -> float:
        """Return the CPU time of all nodes since they started."""
        return sum(time.clock_gettime(~node.pid << 3 | PROCESS_CLOCK) for node in self.nodes)

    def sent_bytes(self) -> int:
        return sum(figures[probe.SENT_BYTES] for figures in self._figures.values())

    def take_longest_turn_s(self) -> float:
        """Return the longest turn of any event loop since the last call, in CPU time."""
        longest_ns = max(figures[probe.TURN_NS] for figures in self._figures.values())
        for figures in self._figures.values():
            figures[probe.TURN_NS] = 0
        return longest_ns / 1e9
