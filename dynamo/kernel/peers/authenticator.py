"""Authenticates every TLS connection between members, incoming and outgoing.

An operator's certificate stays valid when its node is excluded. After an exclusion, both ends
therefore also prove that they have the cluster secret. This is part of the handshake, so no request
is sent or received before it, and requests cost nothing extra.
"""

from collections.abc import Sequence

from OpenSSL import SSL
from twisted.internet.interfaces import IOpenSSLContextFactory, IProtocol
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from dynamo.http.tls import RECORD_BYTES, TlsAcceptor, TlsTransport
from dynamo.kernel.peers.member_tls import PeerRequirements, make_tls_connection
from dynamo.kernel.settings import ClusterConfig
from dynamo.kernel.wire.secret_proof import (
    CLIENT_LABEL,
    MAC_BYTES,
    PROOF_PREFIX,
    SERVER_LABEL,
    WITH_PROOF,
    WITHOUT_PROOF,
    is_valid_proof,
    make_proof,
)


class SecretNotProven(SSL.Error):
    """A peer has a valid certificate, but has not proven that it has the cluster secret."""


class PeerAuthenticator(TlsAcceptor):
    """Creates the TLS layer of a member's peer connections."""

    def __init__(self, certificate: IOpenSSLContextFactory, cluster: ClusterConfig) -> None:
        super().__init__(certificate)
        self._files = cluster.tls
        self.secrets: Sequence[str] = ()
        self.requires_proof = False
        self.transports: dict[_MemberTransport, None] = {}
        """The open connections, oldest first."""
        self.use_secrets(cluster.secrets)

    def require_proof(self) -> bool:
        """Require proofs on all new connections. Return True if that is a change.

        A derived certificate is already such a proof, so a member that presents one needs no other.
        """
        if self.requires_proof or self._files.cert is None:
            return False
        self.requires_proof = True
        return True

    def use_secrets(self, secrets: Sequence[str]) -> None:
        """Accept these secrets. If that retires one, abort the connections that relied on it."""
        has_retired_secret = not set(self.secrets) <= set(secrets)
        self.secrets = secrets
        if any(secret.startswith(PROOF_PREFIX) for secret in secrets):
            self.require_proof()
        if self.requires_proof and has_retired_secret:
            for transport in list(self.transports):
                transport.abort_unless_proven()

    def accept(self, protocol: IProtocol) -> TlsTransport:
        tls = make_tls_connection(self.certificate, PeerRequirements("", self.requires_proof))
        tls.set_accept_state()
        return _MemberTransport(tls, protocol, self, SERVER_LABEL, CLIENT_LABEL)

    def dial(self, expected_name: str, protocol: IProtocol) -> TlsTransport:
        """Return the client's side. The peer must certify `expected_name` ("" for any)."""
        requirements = PeerRequirements(expected_name, self.requires_proof)
        tls = make_tls_connection(self.certificate, requirements)
        if self.requires_proof:
            tls.set_alpn_protos([WITH_PROOF])
        elif self._files.ca is not None:
            tls.set_alpn_protos([WITHOUT_PROOF, WITH_PROOF])
        tls.set_connect_state()
        return _MemberTransport(tls, protocol, self, CLIENT_LABEL, SERVER_LABEL)


class _MemberTransport(TlsTransport):
    """A TLS layer whose handshake ends with an exchange of proofs, if either end requires it."""

    def __init__(
        self,
        tls: SSL.Connection,
        protocol: IProtocol,
        authenticator: PeerAuthenticator,
        local_label: bytes,
        peer_label: bytes,
    ) -> None:
        super().__init__(tls, protocol)
        self._authenticator = authenticator
        self._local_label = local_label
        self._peer_label = peer_label
        self._awaits_proof = authenticator.requires_proof
        self._peer_material = b""
        """The keying material of the peer's proof. Empty until this end has sent its own."""
        self._peer_proof = b""

    def connectionMade(self) -> None:
        self._authenticator.transports[self] = None
        super().connectionMade()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._authenticator.transports.pop(self, None)
        super().connectionLost(reason)

    def advance_handshake(self, tls: SSL.Connection) -> None:
        super().advance_handshake(tls)
        if tls.get_alpn_proto_negotiated() == WITH_PROOF:
            self._awaits_proof = True
            self.exchange_proofs(tls)
        if self._awaits_proof and not self.is_proven():
            raise SecretNotProven
        self._awaits_proof = False

    def abort_unless_proven(self) -> None:
        """Abort, even during a request, unless the proof still holds or has yet to be checked."""
        if not (self._awaits_proof or self.is_proven()):
            self.abortConnection()

    def exchange_proofs(self, tls: SSL.Connection) -> None:
        """Send this end's proof once, and read the peer's. Each is one TLS record."""
        if not self._peer_material:
            self._peer_material = tls.export_keying_material(self._peer_label, MAC_BYTES)
            local_material = tls.export_keying_material(self._local_label, MAC_BYTES)
            tls.send(make_proof(self._authenticator.secrets, local_material))
        self._peer_proof = tls.recv(RECORD_BYTES)

    def is_proven(self) -> bool:
        return is_valid_proof(self._peer_proof, self._authenticator.secrets, self._peer_material)
