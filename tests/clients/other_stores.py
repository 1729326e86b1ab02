"""Real MinIO, Garage and SeaweedFS on loopback, for mirrors and migrations."""

import base64
import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from typing import Any, NamedTuple

import pytest

from tests.clients.s3_server import run
from tests.support.fork_server import die_with_parent
from tests.support.processes import free_ports
from tests.support.random_seeds import repetition

START_S = 60.0

NEWEST_MINIO = "2025.01.20"
MINIO_RELEASES = (NEWEST_MINIO, "2024.02.06", repetition("2023.08.23"))
"""The parameters of a test that runs with each release that the Makefile installs."""


class RealStore(NamedTuple):
    """A running store, and a key that may do all."""

    url: str
    key_id: str
    secret: str
    region: str = "us-east-1"

    def client(self, service: str = "s3") -> Any:
        import boto3
        from botocore.config import Config

        config = Config(request_checksum_calculation="when_required", retries={"max_attempts": 1})
        login = {"aws_access_key_id": self.key_id, "aws_secret_access_key": self.secret}
        client = boto3.client(service, self.region, endpoint_url=self.url, config=config, **login)
        client.meta.events.register("before-sign.s3", _add_content_md5)
        return client


def _add_content_md5(request: Any, **_: Any) -> None:
    """Send the header that older releases of MinIO require in place of boto3's checksum."""
    if "x-amz-sdk-checksum-algorithm" in request.headers and "Content-MD5" not in request.headers:
        body = request.data.getvalue() if isinstance(request.data, BytesIO) else request.data
        if isinstance(body, bytes):
            request.headers["Content-MD5"] = base64.b64encode(hashlib.md5(body).digest()).decode()


@contextmanager
def _running(log: Path, ready: bytes, *command: str, env: Mapping[str, str] = {}) -> Iterator[None]:
    """Run a server, and wait until a line of its output has the text `ready`."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} is not installed. `make test-clients` needs micromamba for it.")
    process = subprocess.Popen(
        command,
        env={**os.environ, **env},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        preexec_fn=die_with_parent,
    )
    is_ready = SimpleQueue[bool]()

    def copy_output() -> None:
        with process.stdout as lines, log.open("wb", buffering=0) as out:
            for line in lines:
                out.write(line)
                if ready in line:
                    is_ready.put(True)
        is_ready.put(False)

    copying = Thread(target=copy_output, daemon=True)
    copying.start()
    try:
        assert is_ready.get(timeout=START_S), log.read_text()
        yield
    finally:
        process.kill()
        process.wait()
        copying.join()


@contextmanager
def run_minio(folder: Path, release: str = NEWEST_MINIO) -> Iterator[RealStore]:
    """Run a MinIO that offers SSE-S3. It uses TLS if `folder` has its certificate in `certs`."""
    (port,) = free_ports(1)
    scheme = "https" if (folder / "certs/public.crt").exists() else "http"
    store = RealStore(f"{scheme}://127.0.0.1:{port}", "admin", "the-password")
    env = {
        "MINIO_ROOT_USER": store.key_id,
        "MINIO_ROOT_PASSWORD": store.secret,
        "MINIO_KMS_SECRET_KEY": f"key:{base64.b64encode(bytes(32)).decode()}",
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
    }
    options = ("--address", f"127.0.0.1:{port}", "--certs-dir", str(folder / "certs"))
    program = "minio" if release == NEWEST_MINIO else f"minio-{release}"
    command = (program, "server", str(folder / "data"), *options)
    with _running(folder / "log", b"API: http", *command, env=env):
        yield store


@contextmanager
def run_garage(folder: Path) -> Iterator[RealStore]:
    """Run a Garage of one node."""
    port, rpc = free_ports(2)
    store = RealStore(f"http://127.0.0.1:{port}", "GK" + "1" * 24, "2" * 64, "garage")
    conf = folder / "garage.toml"
    conf.write_text(
        f'metadata_dir = "{folder}/meta"\ndata_dir = "{folder}/data"\nreplication_factor = 1\n'
        f'rpc_bind_addr = "127.0.0.1:{rpc}"\nrpc_public_addr = "127.0.0.1:{rpc}"\n'
        f'rpc_secret = "{"3" * 64}"\n'
        f'[s3_api]\ns3_region = "garage"\napi_bind_addr = "127.0.0.1:{port}"\n'
    )
    garage = ("garage", "-c", str(conf))
    with _running(folder / "log", b"S3 API server listening", *garage, "server"):
        node = run(*garage, "node", "id", "-q").partition("@")[0]
        run(*garage, "layout", "assign", "-z", "a", "-c", "1G", node)
        run(*garage, "layout", "apply", "--version", "1")
        run(*garage, "key", "import", "--yes", store.key_id, store.secret)
        run(*garage, "key", "allow", "--create-bucket", store.key_id)
        yield store


@contextmanager
def run_seaweedfs(folder: Path) -> Iterator[RealStore]:
    """Run a SeaweedFS whose master, volume server, filer and S3 gateway share one process."""
    roles = ("s3", "master", "volume", "filer")
    names = [f"{role}.port{suffix}" for role in roles for suffix in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    store = RealStore(f"http://127.0.0.1:{ports['s3.port']}", "admin", "the-password")
    credentials = [{"accessKey": store.key_id, "secretKey": store.secret}]
    identity = {"name": "admin", "actions": ["Admin"], "credentials": credentials}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    options = {
        **ports,
        "dir": folder,
        "ip": "127.0.0.1",
        "s3": "true",
        "s3.config": folder / "s3.json",
        "s3.port.iceberg": 0,
        "master.peers": "none",
        "master.telemetry": "false",
        "master.volumeSizeLimitMB": 64,
        "volume.max": 100,
        "volume.minFreeSpace": "100MiB",
    }
    command = ("weed", "server", *(f"-{name}={value}" for name, value in options.items()))
    with _running(folder / "log", b"Start Seaweed S3 API Server", *command):
        yield store
