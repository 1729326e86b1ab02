"""Mutual TLS between cluster members.

Certificates are derived from the cluster secret, or issued by the operator's CA (`cluster.tls`).
The client also verifies the member name, so it never sends data to another node that has taken over
the address.

Plaintext is also accepted while a secret is being introduced, or while a member does not advertise
TLS (`dynamo.http.optional_tls`).
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from OpenSSL import SSL, crypto
from twisted.internet.interfaces import IOpenSSLContextFactory
from zope.interface import implementer

from dynamo.http.certificates import (
    BadCertificate,
    LoadedCertificate,
    ReloadingCertificate,
    explain_ssl_errors,
    read_cert_and_key,
    read_chain,
    read_pem_file,
)
from dynamo.http.tls import disable_partial_writes
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.hosts import PROCESSES_MAX, host_of, member_name
from dynamo.kernel.settings import ClusterConfig, Settings
from dynamo.kernel.wire.member_certificates import (
    issue_certificate,
    make_ca_certificate,
    member_common_name,
)
from dynamo.kernel.wire.secret_proof import WITH_PROOF, WITHOUT_PROOF
from dynamo.text.pem import CertificateWithKey

_NOT_YET_VALID = 9
_EXPIRED = 10
"""OpenSSL verification errors for the period of validity."""

_UNTRUSTED_ERRORS = (2, 7, 18, 19, 20, 21)
"""OpenSSL verification errors for a chain that does not lead to a trusted CA."""


class PeerCertificateExpired(SSL.Error):
    """The certificate of the other end, or its CA, has expired."""


class PeerRequirements(NamedTuple):
    """What one end of a connection requires of the other, besides a trusted certificate."""

    name: str
    """The name that the certificate must contain, or "" for any."""

    needs_proof: bool
    """True if it must prove the cluster secret (`dynamo.kernel.peers.authenticator`)."""


def member_certificate(
    config: Settings,
    serial: Callable[[], int],
    seconds: Callable[[], float],
    on_new_authorities: Callable[[], None] = lambda: None,
) -> ReloadingCertificate | MemberTls | None:
    """Return the certificate that this node presents to peers, or None without a cluster secret.

    `serial()` returns a random number above 1, and `seconds` is a monotonic clock.
    `on_new_authorities` is called when the CA file changes. Raise `BadCertificate` if the
    configured files are invalid.
    """
    cluster = config.cluster
    name = config.node.name
    if not cluster.secrets:
        return None
    if cluster.tls.ca is None:
        return MemberTls(cluster.secrets, cluster.name, name, serial)
    files = [cluster.tls.ca]
    if cluster.tls.cert is not None and cluster.tls.key is not None:
        files += [cluster.tls.cert, cluster.tls.key]
    derived_pair = issue_certificate(cluster.secrets[0], cluster.name, name, serial())
    load = partial(_load_cluster_tls_files, files, name, derived_pair)
    return ReloadingCertificate(files, load, seconds, on_new_authorities)


def accepts_plaintext(cluster: ClusterConfig, members: Iterable[MemberRecord]) -> bool:
    """Return True if the cluster port must accept plaintext connections.

    That is needed while a secret is being introduced, and to greet a member without TLS. It is
    never allowed with operator-issued certificates, because the secret alone would bypass the CA.
    """
    if cluster.tls.cert is not None:
        return False
    return cluster.accepts_open or any(
        member.is_running and not member.speaks_tls for member in members
    )


def _load_cluster_tls_files(
    files: Sequence[Path], name: str, derived_pair: CertificateWithKey
) -> LoadedCertificate:
    """Load the trusted CAs and the certificate of member `name` from the `cluster.tls` files.

    If only a CA file is configured, present `derived_pair`. Raise `BadCertificate` if peers would
    reject the certificate.
    """
    authorities = read_pem_file("cluster.tls.ca", files[0], read_chain)
    pair_files = files[1:]
    key_pair = read_cert_and_key("cluster.tls", *pair_files) if pair_files else derived_pair
    with explain_ssl_errors("cluster.tls"):
        context = make_mutual_tls_context(key_pair, authorities)
        certificate, *chain = x509.load_pem_x509_certificates(key_pair.certificate)
    subject = (
        f"cluster.tls.cert: {files[1]}"
        if pair_files
        else "cluster.tls.ca: The certificate derived from the cluster secret"
    )
    store = context.get_cert_store()
    assert store is not None
    try:
        verified_chain = crypto.X509StoreContext(
            store,
            crypto.X509.from_cryptography(certificate),
            [crypto.X509.from_cryptography(issuer) for issuer in chain],
        ).get_verified_chain()
    except crypto.X509StoreContextError as error:
        culprit = "Its CA" if error.errors[1] else "It"
        if error.errors[0] == _EXPIRED:
            reason = f"{culprit} has expired. Renew it, or correct the clock."
        elif error.errors[0] == _NOT_YET_VALID:
            reason = f"{culprit} is not yet valid. Check the clock."
        elif pair_files and error.errors[0] not in _UNTRUSTED_ERRORS:
            reason = f"OpenSSL reports: {error.errors[2]}."
        elif pair_files:
            reason = "No CA in that file has signed it. Add the issuing CA."
        else:
            reason = "Add the content of secrets/members.pem to that file."
        raise BadCertificate(f"{subject} is not valid under {files[0]}. {reason}") from None
    if member_common_name(name) not in certified_names(certificate):
        raise BadCertificate(
            f"{subject} does not contain the name of this node, {host_of(name)!r}, as its common "
            "name or as a host name."
        )
    if not _allows_mutual_tls(certificate):
        raise BadCertificate(
            f"{subject} cannot be used for mutual TLS. Allow serverAuth and clientAuth."
        )
    expires = min(link.to_cryptography().not_valid_after_utc for link in verified_chain)
    return context, expires.timestamp(), authorities


def _allows_mutual_tls(certificate: x509.Certificate) -> bool:
    """Return True if the certificate allows both serverAuth and clientAuth."""
    try:
        usage = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True
    return {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH} <= set(usage)


def make_mutual_tls_context(key_pair: CertificateWithKey, authorities: bytes) -> SSL.Context:
    """Return a mutual TLS context that presents the chain `key_pair` and trusts `authorities`.

    Raise `SSL.Error` if the key does not match, and `ValueError` for invalid PEM.
    """
    leaf, *chain = x509.load_pem_x509_certificates(key_pair.certificate)
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_min_proto_version(SSL.TLS1_3_VERSION)
    context.use_certificate(leaf)
    for certificate in chain:
        context.add_extra_chain_cert(certificate)
    key: Any = load_pem_private_key(key_pair.key, None)
    context.use_privatekey(key)
    store = context.get_cert_store()
    assert store is not None
    for ca_certificate in x509.load_pem_x509_certificates(authorities):
        store.add_cert(crypto.X509.from_cryptography(ca_certificate))
    context.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT, _verify_peer)
    context.set_alpn_select_callback(_select_protocol)
    disable_partial_writes(context)
    return context


def certified_names(certificate: x509.Certificate) -> frozenset[str]:
    """Return the `member_common_name` of each member that may present this certificate.

    A derived certificate contains one such name. An operator-issued one has the node name as its CN
    or SAN, and is valid for all processes of that node.
    """
    subject = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    common_names = {str(name.value) for name in subject}
    try:
        hosts = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        node_names = common_names
    else:
        node_names = common_names | set(hosts.get_values_for_type(x509.DNSName))
    members = (member_name(name, index) for name in node_names for index in range(PROCESSES_MAX))
    return frozenset(common_names | set(map(member_common_name, members)))


@implementer(IOpenSSLContextFactory)
class MemberTls:
    """A member's TLS context, with a certificate derived from the cluster secret.

    `secrets` lists the current secret first. `serial()` returns a random number above 1.
    """

    def __init__(
        self, secrets: Sequence[str], cluster: str, name: str, serial: Callable[[], int]
    ) -> None:
        self._cluster = cluster
        self._name = name
        self._serial = serial
        self.use_secrets(secrets)

    def use_secrets(self, secrets: Sequence[str]) -> None:
        """For new connections, derive the certificate from the first secret and trust all
        secrets."""
        authorities = b"".join(make_ca_certificate(secret, self._cluster) for secret in secrets)
        key_pair = issue_certificate(secrets[0], self._cluster, self._name, self._serial())
        self._context = make_mutual_tls_context(key_pair, authorities)

    def getContext(self) -> SSL.Context:
        """Return the TLS context for both incoming and outgoing peer connections."""
        return self._context


def _verify_peer(connection: Any, certificate: Any, error: int, depth: int, is_valid: int) -> bool:
    """Return True if the peer's certificate is valid and belongs to the expected member."""
    if error == _EXPIRED and not is_valid:
        raise PeerCertificateExpired
    expected_name = connection.get_app_data().name
    if depth or not expected_name:
        return bool(is_valid)
    return bool(is_valid) and expected_name in certified_names(certificate.to_cryptography())


def _select_protocol(connection: SSL.Connection, client_protocols: list[bytes]) -> Any:
    """Select an exchange of proofs by ALPN, if either end requires it."""
    is_required = connection.get_app_data().needs_proof or WITHOUT_PROOF not in client_protocols
    if is_required and WITH_PROOF in client_protocols:
        return WITH_PROOF
    return SSL.NO_OVERLAPPING_PROTOCOLS


def make_tls_connection(
    tls: IOpenSSLContextFactory, requirements: PeerRequirements
) -> SSL.Connection:
    """Return the TLS state of a peer connection, which is neither client nor server yet."""
    connection = SSL.Connection(tls.getContext(), None)
    connection.set_app_data(requirements)
    return connection
