"""HAProxy in front of the servers of any store."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import Process, free_port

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
