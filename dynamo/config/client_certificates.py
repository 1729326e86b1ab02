"""Generates the TLS certificates that a node presents to clients when none is configured.

All members derive the same CA from the cluster secret, so a client that trusts it can use every
node. Its key differs from the members' CA (`dynamo.kernel.wire.member_certificates`), so that
clients cannot impersonate members. It uses P-256, which browsers support.
"""

import ipaddress
import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from itertools import pairwise

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dynamo.text.pem import CertificateWithKey

VALID_DAYS = 397
"""Certificate lifetime. Browsers reject certificates that are valid for much more than a year."""

CURVE = ec.SECP256R1()
CURVE_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The number of points on the curve (FIPS 186-5, P-256)."""

HOST_NAME = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")

_CA_VALID_FROM = datetime(2020, 1, 1, tzinfo=UTC)
_CA_VALID_UNTIL = datetime(2120, 1, 1, tzinfo=UTC)
_CA_NAME = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "dynamo cluster")])


def derive_client_ca_pems(secrets: Sequence[str], cluster: str) -> bytes:
    """Return the PEM CA certificates derived from the given secrets, in reverse order.

    Java's keytool imports only the first certificate of a file. That must be the newest CA, which
    stays valid when the others are retired.
    """
    return b"".join(_make_ca_certificate(secret, cluster) for secret in reversed(secrets))


def has_same_authorities(pem: bytes, other_pem: bytes) -> bool:
    """Return True if two files certify the same keys. Their serial numbers may differ."""
    keys, other_keys = (
        [certificate.public_key() for certificate in x509.load_pem_x509_certificates(text)]
        for text in (pem, other_pem)
    )
    return keys == other_keys


def filter_external_ca_pems(pem: bytes) -> bytes:
    """Return those PEM certificates that no cluster has generated, such as a load balancer's CA."""
    certificates = x509.load_pem_x509_certificates(pem)
    return b"".join(
        certificate.public_bytes(Encoding.PEM)
        for certificate in certificates
        if certificate.subject != _CA_NAME
    )


def issue_server_certificate(
    secret: str, cluster: str, hosts: Iterable[str], now: float
) -> CertificateWithKey:
    """Issue a server certificate for these host names and addresses. `now` is Unix time."""
    authority_key = _authority_key(secret, cluster)
    key = ec.generate_private_key(CURVE)
    today = datetime.fromtimestamp(now, UTC)
    names = [name for host in dict.fromkeys(hosts) for name in _general_names(host)]
    issuer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(authority_key.public_key())
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "dynamo node")]))
        .issuer_name(_CA_NAME)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        # The clock of a client may be behind.
        .not_valid_before(today - timedelta(days=1))
        .not_valid_after(today + timedelta(days=VALID_DAYS - 1))
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(for_authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(issuer_id, critical=False)
        .sign(authority_key, hashes.SHA256())
    )
    private_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return CertificateWithKey(certificate.public_bytes(Encoding.PEM), private_pem)


def issue_chain(
    secrets: Sequence[str], cluster: str, hosts: Iterable[str], now: float
) -> CertificateWithKey:
    """Issue a server certificate chain that validates against the CA of any given secret.

    The first secret's CA signs the certificate. Each CA is cross-signed by the next (RFC 4210
    §4.4.1, "old with new") in one chain, because OpenSSL does not try alternative intermediates.
    """
    leaf = issue_server_certificate(secrets[0], cluster, hosts, now)
    cross_certificates = (
        _make_ca_certificate(old_secret, cluster, signed_with=new_secret)
        for old_secret, new_secret in pairwise(secrets)
    )
    return CertificateWithKey(leaf.certificate + b"".join(cross_certificates), leaf.key)


def _make_ca_certificate(secret: str, cluster: str, signed_with: str = "") -> bytes:
    key = _authority_key(secret, cluster)
    signer = _authority_key(signed_with or secret, cluster)
    builder = (
        x509.CertificateBuilder()
        .subject_name(_CA_NAME)
        .issuer_name(_CA_NAME)
        .public_key(key.public_key())
        # All CAs share a name, and issuer and serial must be unique (RFC 5280 §4.1.2.2).
        .serial_number(x509.random_serial_number())
        .not_valid_before(_CA_VALID_FROM)
        .not_valid_after(_CA_VALID_UNTIL)
        # Go counts cross-signed certificates against a path length limit.
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_key_usage(for_authority=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    if signed_with:
        signer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
        builder = builder.add_extension(signer_id, critical=False)
    return builder.sign(signer, hashes.SHA256()).public_bytes(Encoding.PEM)


def _authority_key(secret: str, cluster: str) -> ec.EllipticCurvePrivateKey:
    # The key is a number below the order of the curve. With 16 more bytes than needed, all keys are
    # equally likely (FIPS 186-5, A.2.1).
    hkdf = HKDF(hashes.SHA256(), 48, salt=cluster.encode(), info=b"dynamo client authority")
    seed = int.from_bytes(hkdf.derive(secret.encode()))
    return ec.derive_private_key(seed % (CURVE_ORDER - 1) + 1, CURVE)


def _general_names(host: str) -> list[x509.GeneralName]:
    """Return the subject alternative names for a host, or none if it is invalid.

    Host names also get a wildcard, for virtual-hosted-style S3 requests.
    """
    try:
        return [x509.IPAddress(ipaddress.ip_address(host))]
    except ValueError:
        pass
    try:
        name = host.removesuffix(".").encode("idna").decode()
    except UnicodeError:
        return []
    return [x509.DNSName(name), x509.DNSName(f"*.{name}")] if HOST_NAME.fullmatch(name) else []


def _key_usage(*, for_authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not for_authority,
        key_cert_sign=for_authority,
        crl_sign=for_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
