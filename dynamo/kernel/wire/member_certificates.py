"""Certificates for mutual TLS between members.

All members derive the same CA from the cluster secret. At each start, a process generates a key and
signs its own certificate with that CA, so there are no files to distribute. Certificates are valid
until 2120, so that a member with a wrong clock can still connect.
"""

import hashlib
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from dynamo.text.pem import CertificateWithKey

_BEGIN = datetime(2020, 1, 1, tzinfo=UTC)
_END = datetime(2120, 1, 1, tzinfo=UTC)


def member_common_name(member: str) -> str:
    """Return a member's certificate common name: a hash, as member names are arbitrary text."""
    return hashlib.blake2b(member.encode(), digest_size=16, person=b"member name").hexdigest()


def make_ca_certificate(secret: str, cluster: str) -> bytes:
    """Return the CA's certificate in PEM. It is the same on all members."""
    key = _authority_key(secret, cluster)
    name = _authority_name(key)
    builder = _make_builder(name, name, key, serial=1).add_extension(
        x509.BasicConstraints(ca=True, path_length=0), critical=True
    )
    return builder.sign(key, None).public_bytes(Encoding.PEM)


def issue_certificate(secret: str, cluster: str, member: str, serial: int) -> CertificateWithKey:
    """Return a new certificate for a member. `serial` is a random number above 1."""
    key = Ed25519PrivateKey.generate()
    authority_key = _authority_key(secret, cluster)
    subject = _make_name(member_common_name(member))
    issuer = _authority_name(authority_key)
    certificate = _make_builder(subject, issuer, key, serial).sign(authority_key, None)
    private_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return CertificateWithKey(certificate.public_bytes(Encoding.PEM), private_pem)


def _make_builder(
    subject: x509.Name, issuer: x509.Name, key: Ed25519PrivateKey, serial: int
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(serial)
        .not_valid_before(_BEGIN)
        .not_valid_after(_END)
    )


def _authority_key(secret: str, cluster: str) -> Ed25519PrivateKey:
    kdf = HKDF(hashes.SHA256(), 32, salt=cluster.encode(), info=b"dynamo cluster authority")
    return Ed25519PrivateKey.from_private_bytes(kdf.derive(secret.encode()))


def _authority_name(key: Ed25519PrivateKey) -> x509.Name:
    """Return a name unique to this CA key. OpenSSL looks up CAs by name, and several are trusted
    during secret rotation."""
    digest = hashlib.blake2b(key.public_key().public_bytes_raw(), digest_size=16)
    return _make_name(digest.hexdigest())


def _make_name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
