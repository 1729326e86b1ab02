"""No byte passes to or from a peer that has a certificate, but lacks a required proof."""

from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from OpenSSL import SSL
from twisted.internet.testing import AccumulatingProtocol, StringTransport
from twisted.python.failure import Failure

from dynamo.http.tls import TlsTransport
from dynamo.kernel.peers.authenticator import PeerAuthenticator, SecretNotProven
from dynamo.kernel.peers.member_tls import PeerRequirements, make_tls_connection
from dynamo.kernel.settings import ClusterConfig, MemberTlsConfig
from dynamo.kernel.wire.secret_proof import PROOF_PREFIX, is_valid_proof, make_proof
from tests.kernel.peers.test_certificates import operated

OLD = "old"
NEW = f"{PROOF_PREFIX}new"
FILES = MemberTlsConfig(ca=Path("ca.pem"), cert=Path("cert.pem"), key=Path("key.pem"))
EVERYTHING = [b"from the server", b"from the client"]
NOTHING = [b"", b""]


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Any:
    return operated(tmp_path_factory.mktemp("tls"), "n1", name="n1")


def make_member(certificate: Any, *secrets: str) -> PeerAuthenticator:
    return PeerAuthenticator(certificate, ClusterConfig(secret=secrets, tls=FILES))


class ClientWithoutAlpn(PeerAuthenticator):
    """A member that does not offer proofs."""

    def dial(self, expected_name: str, protocol: Any) -> TlsTransport:
        tls = make_tls_connection(self.certificate, PeerRequirements("", needs_proof=False))
        tls.set_connect_state()
        return TlsTransport(tls, protocol)


class Link:
    """A connection on which both ends write before the handshake."""

    def __init__(
        self, client: PeerAuthenticator, server: PeerAuthenticator, name: str = ""
    ) -> None:
        self.protocols: list[Any] = [AccumulatingProtocol(), AccumulatingProtocol()]
        self.ends = [client.dial(name, self.protocols[0]), server.accept(self.protocols[1])]
        for end, text in zip(self.ends, reversed(EVERYTHING), strict=True):
            end.makeConnection(StringTransport())
            end.write(text)

    def deliver(self, segment_bytes: int = 1 << 16) -> list[bytes]:
        """Return what the client and the server have received once the connection is quiet."""
        while any(end.transport.value() for end in self.ends):
            for sender, receiver in (self.ends, self.ends[::-1]):
                data = sender.transport.value()
                sender.transport.clear()
                for offset in range(0, len(data), segment_bytes):
                    receiver.dataReceived(data[offset : offset + segment_bytes])
        return [protocol.data for protocol in self.protocols]


SECRETS = st.lists(st.sampled_from("abcd"), max_size=3)


@given(SECRETS, SECRETS)
def test_a_proof_needs_a_common_secret_and_the_same_connection(ours, theirs):
    proof = make_proof(theirs, b"this connection")
    assert is_valid_proof(proof, ours, b"this connection") == bool({*ours} & {*theirs})
    assert not is_valid_proof(proof, ours, b"another connection")
    assert not is_valid_proof(b"x" + proof, ours, b"this connection")


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        ((OLD,), ("nobody was excluded",), EVERYTHING),
        ((OLD,), (OLD, NEW), EVERYTHING),
        ((OLD, NEW), (NEW, OLD), EVERYTHING),
        ((NEW, OLD), (NEW,), EVERYTHING),
        ((NEW,), (OLD,), NOTHING),
        ((NEW,), (f"{PROOF_PREFIX}newer",), NOTHING),
    ],
)
def test_the_secrets_decide_in_both_directions(certificate, one, other, expected):
    members = [make_member(certificate, *one), make_member(certificate, *other)]
    assert Link(*members).deliver() == expected
    assert Link(*reversed(members)).deliver(segment_bytes=7) == expected


def test_both_ends_learn_the_reason_and_forget_the_connection(certificate):
    member = make_member(certificate, NEW)
    link = Link(make_member(certificate, OLD), member)
    link.deliver()
    for end, protocol in zip(link.ends, link.protocols, strict=True):
        assert end.transport.disconnecting
        end.connectionLost()
        assert protocol.closedReason.check(SecretNotProven)
    assert not member.transports


@pytest.mark.parametrize(("secret", "expected"), [(OLD, EVERYTHING), (NEW, NOTHING)])
def test_a_peer_without_alpn_connects_unless_proofs_are_required(
    certificate, tmp_path, secret, expected
):
    member = make_member(certificate, secret)
    peer = ClientWithoutAlpn(operated(tmp_path, "n2", name="n2"), ClusterConfig())
    peer.certificate.getContext().set_alpn_select_callback(lambda *_: SSL.NO_OVERLAPPING_PROTOCOLS)
    assert Link(peer, member).deliver() == expected
    assert Link(member, peer).deliver() == expected


@pytest.mark.parametrize("is_established", [True, False])
def test_retiring_a_secret_ends_only_the_connections_that_rely_on_it(certificate, is_established):
    member = make_member(certificate, OLD)
    excluded_node = make_member(certificate, OLD)
    peer = make_member(certificate, OLD, NEW)
    doomed_links = [Link(member, excluded_node), Link(excluded_node, member)]
    member.use_secrets((NEW, OLD))
    doomed_links += [Link(member, excluded_node), Link(excluded_node, member)]
    good_links = [Link(member, peer), Link(peer, member)]
    if is_established:
        assert all(link.deliver() == EVERYTHING for link in doomed_links + good_links)
    member.use_secrets((NEW,))
    for link in doomed_links + good_links:
        for end in link.ends:
            end.write(b"later")
        assert [b"later" in data for data in link.deliver()] == [link in good_links] * 2


@pytest.mark.parametrize("side", [0, 1], ids=["client", "server"])
def test_an_echoed_proof_is_refused(certificate, side):
    members = [make_member(certificate, NEW)]
    members.insert(side, make_member(certificate, OLD))
    link = Link(*members)
    link.ends[side].exchange_proofs = lambda tls: tls.send(tls.recv(1 << 14))
    link.ends[side].is_proven = lambda: True
    assert link.deliver() == NOTHING


@pytest.mark.parametrize(("name", "expected"), [("n1", EVERYTHING), ("n2", NOTHING)])
def test_the_dialed_member_must_certify_its_name(certificate, name, expected):
    member = make_member(certificate, OLD)
    assert Link(member, member, name).deliver() == expected


def test_only_a_member_with_the_operators_certificate_begins_to_require_proofs(certificate):
    member = make_member(certificate, OLD)
    assert member.requires_proof is False
    assert [member.require_proof(), member.require_proof()] == [True, False]
    assert not PeerAuthenticator(certificate, ClusterConfig(secret=(NEW,))).requires_proof


@pytest.mark.parametrize("secrets", [("rotated",), (OLD, NEW), (OLD,)])
def test_a_connection_without_a_proof_stays_until_an_exclusion_retires_a_secret(
    certificate, secrets
):
    member = make_member(certificate, OLD)
    link = Link(member, make_member(certificate, OLD))
    link.deliver()
    member.use_secrets(secrets)
    member.require_proof()
    member.use_secrets(secrets)
    assert not link.ends[0].transport.disconnecting
    member.use_secrets((NEW,))
    assert link.ends[0].transport.disconnecting


def test_a_lost_connection_passes_its_reason_on(certificate):
    member = make_member(certificate, NEW)
    link = Link(member, member)
    link.deliver()
    link.ends[0].connectionLost(Failure(ConnectionResetError()))
    assert link.protocols[0].closedReason.check(ConnectionResetError)
