"""Runs the shipped load balancer configurations, with TLS, in front of real nodes.

A live test takes the fixture `balancer`, and builds its cluster with `cluster_behind`. It then runs
directly, through nginx and through HAProxy, and expects the same results.
"""

import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import pytest

from dynamo.cli.balancers.upstreams import Upstream, Upstreams
from dynamo.cli.commands.connect import BALANCERS
from dynamo.config.client_certificates import derive_client_ca_pems, issue_server_certificate
from tests.support.fork_server import die_with_parent
from tests.support.processes import START_S, Client, Cluster, free_ports, merge_settings, until

PROGRAMS = [
    pytest.param(name, marks=[pytest.mark.long, pytest.mark.needs("linux", name)])
    for name in BALANCERS
]
ON_REQUEST = os.environ.get("BALANCERS", "").split()
"""The balancers for tests that take too long to run through them by default."""

SECRET = "q7Lw2ZxR9vKd4NfT8sHb3YmC6gPj5UaE"
TOKEN = "the admin's token, which is long enough"
KEY_ID = "root"
KEY_SECRET = "the-secret-of-root"
KEY = f"{KEY_ID}.{KEY_SECRET}"

_ABOUT_ONE_NODE = re.compile(r"/(readyz|metrics|v1/background|v1/cluster$)|.*\?r=1$")
_FOR_ADMIN = re.compile(r"/(status|metrics|v1/(?!buckets|links|ring/.+/))")
_NGINX_FOLDERS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


def find_program(name: str) -> str | None:
    return shutil.which(name) or shutil.which(name, path="/usr/sbin")


class Balancer:
    """An nginx or HAProxy process that listens on loopback. All its files are in `folder`."""

    nginx_connections = 768
    has_stock_haproxy_settings = True
    """False to use the printed file alone, as the manual does."""

    def __init__(self, program: str, folder: Path) -> None:
        self.program = program
        self.folder = folder / program
        self.folder.mkdir()
        self.use_ports(dict(zip((443, 9443, 8080, 9080), free_ports(4), strict=True)))
        self.log = self.folder / "log"
        self.ca = self.folder / "ca.pem"
        self.ca.write_bytes(derive_client_ca_pems([SECRET], "live"))
        issued = issue_server_certificate(SECRET, "live", ["127.0.0.1", "localhost"], time.time())
        (self.folder / "balancer.pem").touch(0o600)
        (self.folder / "balancer.pem").write_bytes(issued.certificate + issued.key)
        self._process: subprocess.Popen[bytes] | None = None

    def use_ports(self, ports: Mapping[int, int]) -> None:
        """Map each port of the shipped file to the port of this process."""
        self.ports = ports
        self.url = f"https://127.0.0.1:{ports[443]}"
        self.s3_url = f"https://127.0.0.1:{ports[9443]}"
        self.plain_url = f"http://127.0.0.1:{ports[8080]}"

    async def start(self, text: str) -> None:
        """Start with the output of `dynamo connect`, after enabling its lines for TLS."""
        text = re.sub(
            r"(?:# )?(listen|bind) (?:127\.0\.0\.1)?:?(\d+)",
            lambda found: f"{found[1]} 127.0.0.1:{self.ports[int(found[2])]}",
            text.replace("# ssl_cert", "ssl_cert").replace("/etc/dynamo", str(self.folder)),
        )
        configure = self._configure_nginx if self.program == "nginx" else self._configure_haproxy
        command = [find_program(self.program) or self.program, *configure(text)]
        with self.log.open("ab") as out:
            process = subprocess.Popen(command, stdout=out, stderr=out, preexec_fn=die_with_parent)
        self._process = process
        client = Client()

        async def is_ready() -> bool:
            assert process.poll() is None, self.log.read_text()
            return (await client.ask("GET", f"{self.plain_url}/readyz")).status == 200

        try:
            await until(is_ready, f"{self.program} is ready")
        finally:
            await client.close()

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            print(f"--- the log of {self.program} ends\n{self.log.read_text()[-2500:]}")

    def _configure_nginx(self, text: str) -> list[str]:
        """Include `text` in the distribution's nginx.conf, without its user, paths and sites."""
        (self.folder / "dynamo.conf").write_text(text)
        stock = Path("/etc/nginx/nginx.conf").read_text()
        stock = re.sub(r"(?m)^\s*(user|pid|error_log|include \S+-enabled)\b.*", "", stock)
        stock = re.sub(r"(?<=worker_connections )\d+", str(self.nginx_connections), stock)
        folders = "".join(f"{name}_temp_path tmp; " for name in _NGINX_FOLDERS)
        cache = "proxy_cache_path cache keys_zone=other_sites:1m; proxy_cache other_sites; "
        stock = stock.replace("include /etc/nginx/conf.d/*", f"{folders}{cache}include dynamo")
        (self.folder / "nginx.conf").write_text(stock.replace("/var/log/nginx/", ""))
        main = "daemon off; master_process off; pid nginx.pid; error_log stderr warn;"
        return ["-p", str(self.folder), "-c", "nginx.conf", "-e", "stderr", "-g", main]

    def _configure_haproxy(self, text: str) -> list[str]:
        """Append `text` to the distribution's haproxy.cfg, without its user and sockets."""
        if self.has_stock_haproxy_settings:
            text = Path("/etc/haproxy/haproxy.cfg").read_text() + text
        conf = self.folder / "haproxy.cfg"
        conf.write_text(re.sub(r"(?m)^\s+(user|group|chroot|stats|log /dev/log)\b.*", "", text))
        return ["-db", "-f", str(conf)]


class BalancedCluster(Cluster):
    """Nodes that require keys, behind a trusted balancer that uses TLS on both sides.

    `ask` goes through the balancer, unless the request is about the named node itself. It sends the
    admin token or `KEY`, which owns all buckets.
    """

    tls_name = "localhost"

    def __init__(
        self,
        program: str,
        folder: Path,
        names: Iterable[str] = ("n1", "n2", "n3"),
        settings: Mapping[str, Any] | None = None,
        own: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> None:
        self.balancer = Balancer(program, folder)
        certificate = str(self.balancer.folder / "balancer.pem")
        shared = {
            "tls": {"cert": certificate, "key": certificate},
            "access": "keys",
            "cluster": {"secret": SECRET, "admin_token": TOKEN},
            "bootstrap": {"key_id": KEY_ID, "key_secret": KEY_SECRET},
            "http": {"trusted_proxies": ["127.0.0.1"]},
        }
        self._own = {
            name: merge_settings(
                {"listen": {"s3": f"127.0.0.1:{free_ports(1)[0]}"}}, (own or {}).get(name, {})
            )
            for name in names
        }
        super().__init__(folder, self._own, merge_settings(shared, settings or {}), self._own)
        for node in self.nodes.values():
            node.conf.chmod(0o600)
        self.client = Client(self.balancer.ca)

    async def start(self, seconds: float = START_S) -> None:
        await super().start(seconds)
        await self.balancer.start(await self.render_balancer_file())

    async def render_balancer_file(self) -> str:
        nodes = [
            Upstream(name, node.url.partition("://")[2], self._own[name]["listen"]["s3"])
            for name, node in self.nodes.items()
        ]
        return BALANCERS[self.balancer.program](Upstreams(nodes, self.tls_name))

    def url_for(self, name: str, path: str = "") -> str:
        return (self[name].url if _ABOUT_ONE_NODE.match(path) else self.balancer.url) + path

    def credentials_for(self, path: str) -> dict[str, str]:
        return {"Authorization": f"Bearer {TOKEN if _FOR_ADMIN.match(path) else KEY}"}

    def client_variables(self, name: str = "n1") -> dict[str, str]:
        return {
            **super().client_variables(name),
            "DYNAMO_CA": os.fspath(self.balancer.ca),
            "DYNAMO_KEY": KEY,
            "DYNAMO_ADMIN_TOKEN": TOKEN,
        }

    async def close(self) -> None:
        self.balancer.stop()
        await super().close()


def cluster_behind(
    balancer: str,
    folder: Path,
    names: Iterable[str] = ("n1", "n2", "n3"),
    has_keys: bool = False,
    settings: Mapping[str, Any] = {},
) -> Cluster:
    """Return a cluster for the fixture `balancer`. With `has_keys`, even "direct" requires keys."""
    if balancer != "direct":
        return BalancedCluster(balancer, folder, names, settings)
    if has_keys:
        settings = merge_settings(settings, {"access": "keys", "cluster": {"admin_token": TOKEN}})
        return Cluster(folder, names, settings, token=TOKEN)
    return Cluster(folder, names, settings)
