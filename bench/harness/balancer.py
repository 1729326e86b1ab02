"""Load balancers: a plain HAProxy for any store, and the files that `dynamo connect` prints."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import ADMIN_TOKEN, CERTIFICATE, Process, free_port
from dynamo.cli.balancers.upstreams import CA_FILE

PRINTED = {"haproxy": "HAProxy", "nginx": "nginx"}
"""The balancers' names in text, by their programs."""

TRUST_BALANCER = "http: {trusted_proxies: [127.0.0.1]}\n"
"""The setting that `dynamo connect` asks for on each node."""

REST_PORT, S3_PORT = 8080, 9080

_DYNAMO = [sys.executable, "-c", "from dynamo.cli import main; raise SystemExit(main())"]

_NGINX_MAIN = """\
daemon off;
master_process off;
pid nginx.pid;
events {
    worker_connections 20000;
}
http {
    access_log off;
    client_body_temp_path tmp;
    proxy_temp_path tmp;
    fastcgi_temp_path tmp;
    uwsgi_temp_path tmp;
    scgi_temp_path tmp;
    include printed.conf;
}
"""
"""The `nginx.conf` around the printed file, with the connections that the manual advises."""

_CONFIGURATION = """\
global
    maxconn 400
    nbthread 1
listen store
    bind 127.0.0.1:{port}
    mode {mode}
    balance roundrobin
    timeout connect 10s
    timeout client 5m
    timeout server 5m
"""


@contextmanager
def running_balancer(
    ports: Sequence[int], *, tls: bool = False, host: str = "127.0.0.1", mode: str = "tcp"
) -> Iterator[int]:
    """Yield a port that spreads connections over `ports`, or requests if `mode` is `http`.

    TLS passes through to the servers.
    """
    port = free_port()
    servers = "".join(f"    server s{each} {host}:{each}\n" for each in ports)
    with scratch_folder() as folder:
        (folder / "haproxy.cfg").write_text(_CONFIGURATION.format(port=port, mode=mode) + servers)
        balancer = Process("haproxy", ["haproxy", "-db", "-f", "haproxy.cfg"], port, folder)
        balancer.tls = tls
        try:
            balancer.wait("/", range(200, 600))
            yield port
        finally:
            balancer.kill()


def localize(printed: str, ports: Mapping[int, int], ca: Path) -> str:
    """Return a printed file with other ports and another CA, and without its user and its log.

    Nothing else may change, or a benchmark would measure a file that nobody runs.
    """
    text = re.sub(r"(?m)^ +(user|group|log|option httplog)\b.*", "", printed)
    return re.sub(
        r"(?m)^( +(?:bind|listen) 127\.0\.0\.1:)(\d+)",
        lambda found: f"{found[1]}{ports[int(found[2])]}",
        text.replace(CA_FILE, str(ca)),
    )


def _print_file(program: str, node: Process, ca: Path, home: Path) -> str:
    """Run `dynamo connect` from the code that the node runs."""
    url = f"http{'s' * node.tls}://127.0.0.1:{node.port}"
    variables = {"HOME": str(home), "PYTHONPATH": str(node.code), "DYNAMO_ADMIN_TOKEN": ADMIN_TOKEN}
    if node.tls:
        variables["DYNAMO_CA"] = str(ca)
    done = subprocess.run(
        [*_DYNAMO, "connect", program, "--node", url],
        cwd=home,
        env={"PATH": os.environ["PATH"], **variables},
        capture_output=True,
        text=True,
    )
    if done.returncode:
        raise SystemExit(f"`dynamo connect {program}` has failed:\n{done.stderr}")
    return done.stdout


@contextmanager
def running_printed_balancer(program: str, node: Process) -> Iterator[tuple[Process, int]]:
    """Yield a balancer for the cluster of `node`, and its S3 port, which has no TLS."""
    ports = {REST_PORT: free_port(), S3_PORT: free_port()}
    ca = node.log.parent / CERTIFICATE
    with scratch_folder() as folder:
        printed = _print_file(program, node, ca, folder)
        (folder / "printed.conf").write_text(localize(printed, ports, ca))
        if program == "nginx":
            (folder / "nginx.conf").write_text(_NGINX_MAIN)
            command = ["nginx", "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
        else:
            command = ["haproxy", "-db", "-f", "printed.conf"]
        balancer = Process(program, command, ports[REST_PORT], folder)
        try:
            balancer.wait("/readyz", [200])
            yield balancer, ports[S3_PORT]
        finally:
            balancer.kill()
