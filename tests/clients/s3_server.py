"""The S3 API of a running cluster, as the tests of clients use it."""

import os
import subprocess
import sys
from collections.abc import Coroutine, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

import attrs
import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from dynamo.cli.balancers.upstreams import Upstream, Upstreams
from dynamo.cli.client_settings import render_settings
from dynamo.cli.commands.connect import BALANCERS
from tests.support.balancers import Balancer
from tests.support.processes import Cluster, free_ports

ADMIN_TOKEN = "the-admin-token-of-the-tests"
CA_VARIABLES = (
    "AWS_CA_BUNDLE",
    "SSL_CERT_FILE",
    "REQUESTS_CA_BUNDLE",
    "NODE_EXTRA_CA_CERTS",
    "CURL_CA_BUNDLE",
)
"""Environment variables that name a file with the certificates to trust. Each client reads one."""

COMMAND_S = 300
"""Longest time that a client's command may take."""


@attrs.define(eq=False)
class S3Server:
    """A cluster with an S3 API, and an access key that may make buckets."""

    cluster: Cluster
    url: str
    """The address of the first node's S3 API, or of the balancer."""

    ports: tuple[int, ...]
    """The ports of the S3 APIs of all nodes."""

    key_id: str
    secret: str
    balancer: Balancer | None = None

    async def start_balancer(self, program: str, folder: Path, ca: bytes) -> None:
        """Send all clients through a balancer that has the nodes' certificate."""
        self.balancer = Balancer(program, folder)
        self.balancer.ca.write_bytes(ca)
        (self.balancer.folder / "balancer.pem").write_bytes((folder / "cert.pem").read_bytes())
        nodes = [
            Upstream(node.name, f"127.0.0.1:{node.api}", f"127.0.0.1:{port}")
            for node, port in zip(self.cluster.nodes.values(), self.ports, strict=True)
        ]
        await self.balancer.start(BALANCERS[program](Upstreams(nodes, "localhost")))
        self.url = self.balancer.s3_url

    @cached_property
    def s3(self) -> Any:
        """A client by which tests prepare and check what another client does."""
        return self.python("boto3")["client"]

    def settings(self, client: str, bucket: str = "BUCKET") -> str:
        """Return the text that `dynamo connect` prints for a client."""
        text = render_settings(client, self.url, self.key_id, self.secret)
        return text.replace("BUCKET", bucket)

    def python(self, client: str, bucket: str = "BUCKET") -> dict[str, Any]:
        """Run the settings of a client for Python, and return the names that they define."""
        names: dict[str, Any] = {}
        exec(self.settings(client, bucket), names)
        return names


async def start_server(folder: Path, certificate: Any = None) -> S3Server:
    """Start three nodes. They talk TLS if there is a `certificate`."""
    settings: dict[str, Any] = {
        "access": "keys",
        "cluster": {"admin_token": ADMIN_TOKEN},
        "gossip": {"profile": "local"},
    }
    if certificate is not None:
        cert, key = folder / "cert.pem", folder / "key.pem"
        certificate.private_key_and_cert_chain_pem.write_to_path(str(cert))
        certificate.private_key_pem.write_to_path(str(key))
        settings["tls"] = {"cert": str(cert), "key": str(key)}
    names = ("n1", "n2", "n3")
    ports = dict(zip(names, free_ports(3), strict=True))
    own = {name: {"listen": {"s3": f"127.0.0.1:{port}"}} for name, port in ports.items()}
    cluster = Cluster(folder, names, settings, own, token=ADMIN_TOKEN)
    try:
        await cluster.start()
        made = await cluster.ask(
            "n1", "POST", "/v1/keys", b'{"name": "tests", "create_buckets": true}'
        )
        assert made.status == 201, made
    except BaseException:
        await cluster.close()
        raise
    scheme = "http" if certificate is None else "https"
    key = made.json()
    url = f"{scheme}://127.0.0.1:{ports['n1']}"
    return S3Server(cluster, url, tuple(ports.values()), key["id"], key["secret"])


def wait_for[T](work: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine, while Twisted's reactor runs."""
    result: T = pytest_twisted.blockon(Deferred.fromCoroutine(work))
    return result


def run(*command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    """Run a command of a client, and return what it prints. Fail if its exit status is not 0."""
    return run_bytes(*command, cwd=cwd, env=env).decode()


def run_bytes(
    *command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None
) -> bytes:
    """Run a command of a client, and return its output as bytes."""
    done = subprocess.run(
        command,
        cwd=cwd,
        env=env,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=COMMAND_S,
        check=False,
    )
    shown = " ".join(map(str, command))
    assert done.returncode == 0, f"{shown}\n{done.stdout[-3000:]!r}\n{done.stderr.decode()[-3000:]}"
    return done.stdout


def find_installed(patch: pytest.MonkeyPatch) -> None:
    """Let commands come from where `make test-clients` has installed them."""
    patch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
