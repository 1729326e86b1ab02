"""Attacks on a cluster that has a secret and asks its clients for keys.

A stranger listens at the address of a dead node, sends again what it has received, and sends
requests that were valid long ago. The client of a revoked key goes on sending requests.
"""

import socket
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import attrs
import pytest
import pytest_twisted
from twisted.internet import reactor as global_reactor
from twisted.internet.defer import maybeDeferred
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import DatagramProtocol, Factory, Protocol

from dynamo.http.optional_tls import TLS_HANDSHAKE
from dynamo.kernel.gossip.datagram_codec import SEALED
from dynamo.kernel.wire.request_signing import HEADER, TIME, Signer
from tests.live.test_cluster_edge_cases import running
from tests.live.test_gossip import metric
from tests.support.processes import ASK_S, Cluster, gather, until

pytestmark = [pytest.mark.live, pytest.mark.long]
reactor: Any = global_reactor

SECRET = "seven words nobody else has ever said"
TOKEN = "the admin's token, which is long enough"
SETTINGS = {
    "cluster": {"secret": SECRET, "admin_token": TOKEN},
    "access": "keys",
}
FALSE_TIME = b"4000000000.000"
REPEATS = 20
"""How often the stranger sends again what it has heard."""


@attrs.define
class Impostor:
    """A stranger that answers everything, and remembers what it has heard."""

    heard: list[bytes] = attrs.field(factory=list)
    """The first bytes of each connection."""

    datagrams: list[bytes] = attrs.field(factory=list)
    ports: list[IListeningPort] = attrs.field(factory=list)

    def listen(self, port: int) -> None:
        impostor = self

        class Liar(Protocol):
            def dataReceived(self, data: bytes) -> None:
                impostor.heard.append(data)
                assert self.transport is not None
                self.transport.write(
                    b"HTTP/1.1 401 No\r\nContent-Length: 0\r\n" + TIME + b": " + FALSE_TIME
                )
                self.transport.write(b"\r\n\r\n")

        class Ear(DatagramProtocol):
            def datagramReceived(self, datagram: bytes, addr: Any) -> None:
                impostor.datagrams.append(datagram)

        self.ports = [
            reactor.listenTCP(port, Factory.forProtocol(Liar), interface="127.0.0.1"),
            reactor.listenUDP(port, Ear(), interface="127.0.0.1"),
        ]

    async def stop(self) -> None:
        for port in self.ports:
            await maybeDeferred(port.stopListening)


async def state(cluster: Cluster) -> dict[str, Any]:
    """Return what n1 and n2 know of all members, without what changes by itself."""
    found = {}
    for name in ("n1", "n2"):
        members = await cluster.members(name)
        found[name] = {m: (s["liveness"], s["incarnation"]) for m, s in members.items()}
    return found


async def bytes_in(cluster: Cluster, name: str) -> float:
    """Return how many bytes of gossip a node has read."""
    return await metric(cluster, name, "dynamo_gossip_bytes_total", 'direction="in"')


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """Three nodes. Each test leaves them running and complete."""
    made = Cluster(tmp_path_factory.mktemp("attacked"), settings=SETTINGS, token=TOKEN)
    async with running(made):
        yield made


async def make_key(cluster: Cluster) -> tuple[str, dict[str, str]]:
    """Return the id of a new access key, and the header with which its client proves it."""
    made = (await cluster.ask("n1", "POST", "/v1/keys", b'{"create_buckets": true}')).json()
    return made["id"], {"Authorization": f"Bearer {made['id']}.{made['secret']}"}


@pytest_twisted.ensureDeferred
async def test_all_nodes_reject_a_key_as_soon_as_it_is_revoked(cluster: Cluster) -> None:
    """Its client asks each node again and again while the key is revoked through one of them."""
    key_id, proof = await make_key(cluster)
    served: set[str] = set()

    async def use_key(name: str) -> None:
        answers = [await cluster.ask(name, "GET", "/v1/buckets", headers=proof)]
        served.add(name)
        while answers[-1].status == 200:
            answers.append(await cluster.ask(name, "GET", "/v1/buckets", headers=proof))
        assert len(answers) > 1
        assert (answers[-1].status, answers[-1].code) == (403, "unknown_key")

    clients = gather(use_key(name) for name in cluster.nodes)

    async def all_served() -> bool:
        return served == set(cluster.nodes)

    await until(all_served, "each node has served the client")
    told = (await cluster.ask("n1", "DELETE", f"/v1/keys/{key_id}")).json()
    assert (told["known_to"], told["unknown_to"]) == (["n1", "n2", "n3"], [])
    # The answer comes when all of them know it.
    for name in cluster.nodes:
        assert (await cluster.ask(name, "GET", "/v1/buckets", headers=proof)).status == 403
    await clients


@pytest_twisted.ensureDeferred
async def test_an_unknown_peer_at_the_address_of_a_dead_node_gets_and_changes_nothing(
    cluster: Cluster,
) -> None:
    _, proof = await make_key(cluster)
    assert (await cluster.ask("n1", "PUT", "/v1/buckets/b", headers=proof)).status == 201
    cluster["n3"].kill()
    impostor = Impostor()
    impostor.listen(cluster["n3"].cluster)
    await cluster.sees("n1", "n3", "dead")
    await cluster.sees("n2", "n3", "dead")

    # Nobody counts it as n3, and it hears nothing but the beginning of TLS connections. A false
    # time in its answers makes nobody sign anything.
    written = await cluster.ask(
        "n1", "PUT", "/v1/buckets/b/objects/k", b"what it must not see", proof
    )
    assert (written.status, written.headers["x-dynamo-replicas"]) == (200, "n1, n2")

    async def asked() -> bool:
        return len(impostor.heard) >= 2 and len(impostor.datagrams) >= 2

    await until(asked, "the others try to reach n3")
    assert {data[0] for data in impostor.heard} == {TLS_HANDSHAKE}
    said = b"".join((*impostor.heard, *impostor.datagrams))
    assert HEADER not in said
    assert b"what it must not see" not in said

    # It sends again what it has heard, and a request with a valid signature.
    before = await state(cluster)
    told = {name: await bytes_in(cluster, name) for name in ("n1", "n2")}
    ports = [("127.0.0.1", cluster[name].cluster) for name in told]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as again:
        again.setblocking(False)
        replayed = impostor.datagrams[:]
        for datagram in replayed * REPEATS:
            for place in ports:
                again.sendto(datagram, place)

        async def read() -> bool:
            # The kernel may drop some of them.
            enough = sum(map(len, replayed)) * REPEATS / 2
            return all([await bytes_in(cluster, n) - told[n] >= enough for n in told])

        await until(read, "n1 and n2 have read the datagrams")
        # The answers are sealed, and not larger than what was sent.
        answers = []
        with suppress(BlockingIOError):
            while True:
                answers.append(again.recv(65536))
    assert all(answer[0] & SEALED for answer in answers)
    assert sum(map(len, answers)) <= sum(map(len, replayed)) * 2 * REPEATS
    path = b"/peer/chunks/" + b"00" * 32
    signature = Signer([SECRET]).sign(datetime.now(UTC).timestamp(), b"GET", path, b"")
    for host, port in ports:
        url = f"http://{host}:{port}{path.decode()}"
        signed = {HEADER.decode(): signature.decode()}
        assert (await cluster.client.ask("GET", url, headers=signed)).status == 401
        with socket.create_connection((host, port)) as replay:
            replay.settimeout(ASK_S)
            with suppress(ConnectionResetError):
                replay.sendall(impostor.heard[0] * 2)
                assert b"HTTP" not in replay.recv(65536)
    assert await state(cluster) == before

    # The real n3 comes back, and gets what it has missed.
    await impostor.stop()
    cluster["n3"].start()
    await cluster.together()
    await cluster.no_hints()
    copy = await cluster.own_copy("n3", "/v1/buckets/b/objects/k", headers=proof)
    assert copy.body == b"what it must not see"
