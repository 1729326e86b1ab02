"""Test of datagrams from a stranger to real nodes without a secret."""

import socket
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.kernel.gossip.datagram_codec import GossipCodec
from dynamo.kernel.gossip.swim.member import MemberId, MemberRecord, Update
from dynamo.kernel.gossip.swim.messages import Ack, GossipMessage, Ping
from tests.live.test_cluster_edge_cases import running
from tests.support.processes import ASK_S, NO_TIMEOUT, Cluster

pytestmark = [pytest.mark.live, pytest.mark.long]

NAMES = ("n1", "n2", "n3")
CODEC = GossipCodec("live")


@pytest_twisted.ensureDeferred
async def test_datagrams_of_an_unknown_peer_change_nothing(tmp_path: Path) -> None:
    """They announce invented members, in the name of a stranger and of a real member.

    No node adds these members or connects to their addresses, and buckets can be created as before.
    """
    async with running(Cluster(tmp_path, NAMES, NO_TIMEOUT)) as cluster:
        victim = socket.create_server(("127.0.0.1", 0))
        victim.settimeout(1)
        stranger = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        stranger.settimeout(ASK_S)
        ports = [("127.0.0.1", cluster[name].cluster) for name in NAMES]

        ping = CODEC.encode(Ping(MemberId("stranger", 2**31, 1), 7, "n1", 2**31))
        stranger.sendto(ping, ports[0])
        answer = stranger.recv(65536)
        assert len(answer) <= len(ping)
        ack = CODEC.decode(answer)
        assert isinstance(ack, Ack)

        where = f"127.0.0.1:{victim.getsockname()[1]}"
        for at in range(0, 6000, 12):
            members = (MemberRecord(f"x{i}", i + 1, where, 1) for i in range(at, at + 12))
            origin = ack.origin if at % 24 else MemberId("stranger", 9, 1)
            data = CODEC.encode(GossipMessage(origin, tuple(Update(member) for member in members)))
            for port in ports:
                stranger.sendto(data, port)
        with pytest.raises(TimeoutError):
            victim.accept()
        for name in NAMES:
            told = (await cluster.ask(name, "GET", "/v1/cluster")).json()
            assert [m["name"] for m in told["members"]] == list(NAMES)
        await cluster.together()
        assert (await cluster.ask("n2", "PUT", "/v1/buckets/b")).status == 201
        victim.close()
        stranger.close()
