"""TLS between the members of a cluster with a secret. Both sides show a certificate.

Nobody can make these certificates without the secret. If the operator signs them instead
(`cluster.tls`), nobody can make them without the operator's authority.

A node that dials a member also checks the member's name. So a stranger at the address of a dead
member gets nothing, and neither does another member that has taken over the address.

While a cluster is given a secret, or while members of an earlier version are there, nodes also
accept plain connections (`dynamo.http.optional_tls`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import NameOID
from OpenSSL import SSL, crypto
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator, IOpenSSLContextFactory
from twisted.protocols.tls import TLSMemoryBIOProtocol
from zope.interface import implementer

from dynamo.kernel.hosts import PROCESSES_MAX, member_name
from dynamo.kernel.wire.member_certificates import authority, certified_name, certify
from dynamo.text.pem import CertificateWithKey


def member_context(shown: CertificateWithKey, authorities: bytes) -> SSL.Context:
    """Return the settings for connections between members.

    The certificate `shown` may have further ones behind it, up to one in `authorities`. Raise
    `SSL.Error` if the key does not belong to it, and `ValueError` if the data is not PEM.
    """
    own, *chain = x509.load_pem_x509_certificates(shown.certificate)
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_min_proto_version(SSL.TLS1_3_VERSION)
    context.use_certificate(own)
    for certificate in chain:
        context.add_extra_chain_cert(certificate)
    key: Any = load_pem_private_key(shown.key, None)
    context.use_privatekey(key)
    store = context.get_cert_store()
    assert store is not None
    for trusted in x509.load_pem_x509_certificates(authorities):
        store.add_cert(crypto.X509.from_cryptography(trusted))
    context.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT, _verify)
    return context


def certified_names(certificate: x509.Certificate) -> frozenset[str]:
    """Return the members that a certificate can belong to, by their `certified_name`.

    The nodes' own certificates contain this name. Those of an operator contain the member's name as
    the common name, or as a host name. Such a certificate is good for all members of that host.
    """
    subject = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    found = {str(name.value) for name in subject}
    try:
        hosts = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        plain = found
    else:
        plain = found | set(hosts.get_values_for_type(x509.DNSName))
    members = (member_name(name, index) for name in plain for index in range(PROCESSES_MAX))
    return frozenset(found | set(map(certified_name, members)))


@implementer(IOpenSSLContextFactory)
class MemberTls:
    """The certificate of one process, made from the cluster's secret.

    `secrets` has the present secret first. `serial()` returns a random number above 1.
    """

    def __init__(
        self, secrets: Sequence[str], cluster: str, name: str, serial: Callable[[], int]
    ) -> None:
        trusted = b"".join(authority(secret, cluster) for secret in secrets)
        shown = certify(secrets[0], cluster, name, serial())
        self._context = member_context(shown, trusted)

    def getContext(self) -> SSL.Context:
        """Return the settings for a connection from another member. Twisted calls this."""
        return self._context


def _verify(connection: Any, found: Any, error: int, depth: int, is_valid: int) -> bool:
    """Return True if the other side's certificate is valid, and has the name that was dialled."""
    expected = getattr(connection, "expected_member", "")
    if depth or not expected:
        return bool(is_valid)
    return bool(is_valid) and expected in certified_names(found.to_cryptography())


@implementer(IOpenSSLClientConnectionCreator)
class MemberDialler:
    """Makes the client's side of TLS connections.

    `certified` is the name in the certificate of the expected member, or "" for any member.
    """

    def __init__(self, tls: IOpenSSLContextFactory, certified: str) -> None:
        self._tls, self._expected = tls, certified

    def clientConnectionForTLS(self, tlsProtocol: TLSMemoryBIOProtocol) -> Any:
        connection: Any = SSL.Connection(self._tls.getContext(), None)
        # Twisted uses `set_app_data` for itself.
        connection.expected_member = self._expected
        return connection
