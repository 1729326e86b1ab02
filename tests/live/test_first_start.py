"""Two machines, on which a new user starts a cluster by copying what the nodes print.

Each machine is a network of its own (a network namespace of Linux), joined by a cable to the other.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.machines import Machine

pytestmark = [pytest.mark.live, pytest.mark.needs("linux", "unshare", "nsenter", "ip", "curl")]


WIRETAP = """
import socket
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.ntohs(3))
tap.bind(("cable", 3))
print("listening", flush=True)
with open("tapped", "wb", 0) as file:
    while True:
        file.write(tap.recv(65536))
"""
"""Stores all that goes over the cable."""


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[tuple[Machine, Machine]]:
    """Two machines, 10.9.0.1 and 10.9.0.2."""
    with ExitStack() as closing:
        try:
            one = Machine(tmp_path / "one", None, closing)
            other = Machine(tmp_path / "other", one, closing)
            one.run(f"ip link add cable type veth peer name cable netns {other.pid}")
        except (AssertionError, FileNotFoundError) as error:
            pytest.skip(f"this machine cannot have networks of its own: {error}")
        for number, machine in ((1, one), (2, other)):
            machine.run(
                f"ip link set lo up; ip address add 10.9.0.{number}/24 dev cable; "
                "ip link set cable up; ip route add default via 10.9.0.254"
            )
        yield one, other


@pytest.mark.long
def test_new_user_sets_up_two_nodes_with_tls_and_a_key(
    machines: tuple[Machine, Machine],
) -> None:
    one, other = machines
    invite, _, login, make_bucket = one.leave_running("dynamo init --name n1", until="--s3")[1:]
    invitation = one.run(invite).strip()  # The log goes into a pipe, so it has no secrets.
    (one.folder / "wiretap.py").write_text(WIRETAP)
    one.leave_running("python wiretap.py", until="listening")
    other.leave_running(f"{invitation} --name n2", until="n2 has joined the cluster")

    # The key works on both nodes, over TLS alone.
    one.run(login)
    one.run(make_bucket)
    one.run("echo 'nobody else hears this' > greeting; dynamo cp greeting first/")
    key = (one.folder / "data/n1/secrets/first_key").read_text().strip()
    get = f"curl -s -H 'Authorization: Bearer {key}' --cacert data/n2/secrets/ca.pem"
    path = "/v1/buckets/first/objects/greeting"
    assert one.run("dynamo cp first/greeting -") == "nobody else hears this\n"
    assert other.run(f"{get} https://10.9.0.2:8001{path}") == "nobody else hears this\n"

    # Whoever listens on the cable learns nothing, until a client talks without TLS.
    tapped = (one.folder / "tapped").read_bytes()
    assert len(tapped) > 10_000
    for word in (b"nobody else hears", b"greeting", b"/v1/buckets", key.encode()):
        assert word not in tapped
    assert "not_private" in one.run(f"{get} http://10.9.0.2:8001{path}")
    assert "no_credentials" in one.run(f"curl -sk https://10.9.0.2:8001{path}")
    assert one.run("curl -s http://10.9.0.2:8001/healthz") == '{"status":"up"}'
    assert path.encode() in (one.folder / "tapped").read_bytes()


@pytest.mark.long
def test_one_command_adds_a_node_to_a_cluster_without_a_secret(
    machines: tuple[Machine, Machine],
) -> None:
    one, other = machines
    secret = "--set 'cluster.secret=[null]' --set access=open"
    one.leave_running(
        f"dynamo init --name n1 {secret}", until="The cluster was bootstrapped with n1"
    )
    invitation = one.run("dynamo invite").strip()
    assert invitation == (
        "dynamo init --join 10.9.0.1:7001 --set cluster.join_only=true "
        "--set 'cluster.secret=[null]' --set repair.rebuild_after=1h --set access=open"
    )
    other.leave_running(f"{invitation} --name n2", until="n2 has joined the cluster")
    assert other.run("curl -s http://10.9.0.2:8001/v1/buckets") == '{"buckets":[],"partial":false}'
