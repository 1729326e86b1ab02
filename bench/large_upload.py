"""Measures large uploads by `dynamo cp` to three nodes, with failures and against boto3.

    file     the coordinator is killed at 50 %
    pipe     the same, from a pipe with --part-size
    resume   the client is killed at 80 %, and started again
    stream   a pipe without --part-size, and without a failure
    speed    `dynamo cp` and boto3's `upload_file` take turns

Each upload gets a new cluster, so the disk needs four times the size. One request may have 5/6 of
the file, which at 6 GiB is the default limit. Sent bytes are counted by a relay. A killed client
loses up to 96 MiB in flight, so the target for `resume` applies only from 1 GiB on.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from statistics import median
from threading import Lock, Thread

from blake3 import blake3

from bench.harness.clusters import S3_PROPERTIES, Cluster, running_cluster, scratch_folder
from bench.harness.nodes import KIB, MIB, wait_for_ring, wait_until
from bench.harness.report import add_quick, format_table, make_parser, publish, say, verdict
from dynamo.client import Client

SCENARIOS = ("file", "pipe", "resume", "stream", "speed")
MEMORY_MIB_MAX = 300
RESENT_SHARE_MAX = 0.3
UPLOAD_S_MAX = 3600
CP = ("-m", "dynamo.cli", "cp")
BOTO3 = ("-c", "import boto3, sys; boto3.client('s3').upload_file(sys.argv[1], 'bench', 'file')")


class Relay(ThreadingTCPServer):
    """Passes connections on to a local port, and counts the bytes that the clients send."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), BaseRequestHandler)
        self._port = port
        self._lock = Lock()
        self.sent_bytes = 0

    def finish_request(self, request, client_address) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._port)) as node:
            Thread(target=self._pass_on, args=(node, request), daemon=True).start()
            self._pass_on(request, node, is_counted=True)

    def _pass_on(self, source, target, *, is_counted: bool = False) -> None:
        with suppress(OSError):
            while data := source.recv(MIB):
                target.sendall(data)
                if is_counted:
                    with self._lock:
                        self.sent_bytes += len(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class Trial:
    """The upload of one file to a new cluster."""

    def __init__(self, cluster: Cluster, file: Path) -> None:
        self._cluster = cluster
        self._file = file
        self._size = file.stat().st_size
        node = cluster.nodes[0]
        self._origin = f"{'https' if node.tls else 'http'}://127.0.0.1"
        self._ca = str(node.log.parent / "cert.pem") if node.tls else ""
        key_id, secret = cluster.access_key
        self._variables = {
            "HOME": str(node.log.parent),
            "DYNAMO_NODE": f"{self._origin}:{node.port}",
            "DYNAMO_KEY": f"{key_id}.{secret}",
            "AWS_ENDPOINT_URL": f"{self._origin}:{cluster.s3_ports[0]}",
            "AWS_ACCESS_KEY_ID": key_id,
            "AWS_SECRET_ACCESS_KEY": secret,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        if node.tls:
            self._variables |= {"DYNAMO_CA": self._ca, "AWS_CA_BUNDLE": self._ca}
        self.seconds = 0.0
        self.peak_mib = 0.0
        self.note = ""

    def upload(self, scenario: str) -> None:
        from_file = (*CP, str(self._file), "bench/file")
        from_pipe = (*CP, "-", "bench/file")
        if scenario == "file":
            self._kill_coordinator(from_file)
        elif scenario == "pipe":
            self._kill_coordinator((*from_pipe, "--part-size", "16MiB"))
        elif scenario == "resume":
            self._kill_client(from_file)
        else:
            commands = {"stream": from_pipe, "cp": from_file, "boto3": (*BOTO3, str(self._file))}
            with self._start(commands[scenario]) as client:
                self._finish(client)

    def read_digest(self) -> bytes:
        url = f"{self._origin}:{self._cluster.nodes[1].port}"
        digest = blake3()
        with Client(url, key=self._variables["DYNAMO_KEY"], ca=self._ca) as client:
            for block in client.stream("bench", "file"):
                digest.update(block)
        return digest.digest()

    def _kill_coordinator(self, arguments: tuple[str, ...]) -> None:
        with self._use_relay() as relay, self._start(arguments) as client:
            self._wait_for_share(client, relay, 0.5)
            self._cluster.nodes[0].kill()
            self._finish(client)
        self.note = "coordinator killed at 50 %"

    def _kill_client(self, arguments: tuple[str, ...]) -> None:
        with self._use_relay() as relay, self._start(arguments) as client:
            self._wait_for_share(client, relay, 0.8)
        with self._use_relay() as relay, self._start(arguments) as client:
            self._finish(client)
        share = relay.sent_bytes / self._size
        self.note = f"client killed at 80 %; the second `cp` sent {100 * share:.0f} %"
        say(f"{self.note}: {verdict(share < RESENT_SHARE_MAX)}")

    @contextmanager
    def _use_relay(self) -> Iterator[Relay]:
        with Relay(self._cluster.nodes[0].port) as relay:
            self._variables["DYNAMO_NODE"] = f"{self._origin}:{relay.server_address[1]}"
            Thread(target=relay.serve_forever, daemon=True).start()
            try:
                yield relay
            finally:
                relay.shutdown()

    @contextmanager
    def _start(self, arguments: tuple[str, ...]) -> Iterator[subprocess.Popen[bytes]]:
        """Run a client, and kill it at the end of the block."""
        source = self._file if "-" in arguments else os.devnull
        command = [sys.executable, *arguments]
        started_at = time.monotonic()
        with (
            subprocess.Popen(["cat", source], stdout=subprocess.PIPE) as cat,
            subprocess.Popen(command, stdin=cat.stdout, env=self._variables) as client,
        ):
            try:
                yield client
            finally:
                client.kill()
        self.seconds += time.monotonic() - started_at

    def _wait_for_share(self, client: subprocess.Popen[bytes], relay: Relay, share: float) -> None:
        self._watch(client, lambda: relay.sent_bytes >= share * self._size)
        if client.returncode is not None:
            raise SystemExit("The client ended before the planned failure.")

    def _finish(self, client: subprocess.Popen[bytes]) -> None:
        self._watch(client, lambda: False)
        if client.returncode:
            raise SystemExit(f"The client failed with status {client.returncode}.")

    def _watch(self, client: subprocess.Popen[bytes], is_done: Callable[[], bool]) -> None:
        """Record the client's peak memory until it exits, or `is_done`."""

        def sample() -> bool:
            status = Path(f"/proc/{client.pid}/status").read_text()
            if peak := re.search(r"VmHWM:\s+(\d+)", status):
                self.peak_mib = max(self.peak_mib, int(peak[1]) / KIB)
            return client.poll() is not None or is_done()

        wait_until("the upload ends", sample, UPLOAD_S_MAX, step_s=0.02)


def write_file(path: Path, mib: int) -> bytes:
    """Write content without repeated chunks, and return its digest."""
    digest = blake3()
    with path.open("wb") as file:
        for number in range(mib):
            block = blake3(b"%d" % number).digest(MIB)
            digest.update(block)
            file.write(block)
    return digest.digest()


def run_trial(name: str, file: Path, digest: bytes, *, limit_mib: int, tls: bool) -> Trial:
    limits = f"limits: {{max_object_bytes: {limit_mib}MiB}}\n"
    with running_cluster(3, limits, s3=True, keys=True, tls=tls) as cluster:
        wait_for_ring(cluster.nodes)
        cluster.add_bucket("bench", S3_PROPERTIES)
        os.sync()
        trial = Trial(cluster, file)
        trial.upload(name)
        if name in SCENARIOS and trial.read_digest() != digest:
            raise SystemExit(f"{name}: the stored file differs from the source.")
    is_small = trial.peak_mib < MEMORY_MIB_MAX
    say(f"{name}: {trial.seconds:.1f} s, {trial.peak_mib:.0f} MiB of memory: {verdict(is_small)}")
    return trial


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--mib", type=int, default=6144, help="the size of the file")
    parser.add_argument("--limit-mib", type=int, help="the nodes' limits.max_object_bytes")
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS, default=SCENARIOS)
    parser.add_argument("--rounds", type=int, default=1, help="of the scenario speed")
    parser.add_argument("--tls", action="store_true")
    add_quick(parser, mib=192)
    options = parser.parse_args()
    limit_mib = options.limit_mib or options.mib * 5 // 6
    names = [name for name in options.scenarios if name != "speed"]
    if "speed" in options.scenarios:
        names += ["cp", "boto3"] * options.rounds
    trials: dict[str, list[Trial]] = {name: [] for name in names}
    with scratch_folder() as folder:
        file = folder / "file"
        digest = write_file(file, options.mib)
        for name in names:
            trials[name].append(run_trial(name, file, digest, limit_mib=limit_mib, tls=options.tls))
    rates = {
        name: median(options.mib / run.seconds for run in runs) for name, runs in trials.items()
    }
    if "cp" in rates:
        ratio = rates["cp"] / rates["boto3"]
        say(f"`dynamo cp` is {ratio:.2f} times as fast as boto3: {verdict(ratio >= 1)}")
    rows = [
        (name, runs[0].note, f"{rates[name]:.0f}", f"{max(run.peak_mib for run in runs):.0f}")
        for name, runs in trials.items()
    ]
    title = f"{options.mib} MiB{' over TLS' if options.tls else ''}"
    table = format_table((title, "Failure", "MiB/s", "Client's peak MiB"), rows, labels=2)
    publish(table, options.page, "large_upload")


if __name__ == "__main__":
    main()
