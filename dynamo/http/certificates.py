"""TLS server certificates: loaded from files and reloaded on change, or issued by the node."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from OpenSSL import SSL
from twisted.internet.interfaces import IOpenSSLContextFactory
from twisted.internet.ssl import CertificateOptions
from zope.interface import implementer

from dynamo.errors import DynamoError
from dynamo.http.tls import disable_partial_writes
from dynamo.log import make_logger
from dynamo.text.pem import CertificateWithKey, read_certificates, read_private_key

RELOAD_CHECK_S = 5.0
"""Minimum interval between checks for changed certificate files."""

RENEW_S = 30 * 86400.0
"""Renewal interval for self-issued certificates; much shorter than their validity."""

LoadedCertificate = tuple[SSL.Context, float, bytes]
"""The TLS context, the certificate's expiry time, and any CA bundle for verifying peers."""


_WEAKNESSES = {
    "key too small": "Its key, or that of its authority, is too short. RSA needs 2048 bits.",
    "md too weak": "It is signed with MD5 or SHA-1. Have it signed with SHA-256.",
}

FILE_BYTES_MAX = 4 << 20

log = make_logger()


class BadCertificate(DynamoError):
    """An unusable certificate or private key."""

    code = "bad_certificate"


@implementer(IOpenSSLContextFactory)
class SelfIssuedCertificate:
    """A self-issued certificate, renewed by calling `issue`. `seconds` is a monotonic clock."""

    reload_error = ""

    def __init__(
        self, issue: Callable[[], CertificateWithKey], seconds: Callable[[], float]
    ) -> None:
        self._issue = issue
        self._seconds = seconds
        self.renew()

    def getContext(self) -> SSL.Context:
        if self._seconds() - self._issued_at >= RENEW_S:
            self.renew()
        return self._context

    def renew(self) -> None:
        """Issue a new certificate for future connections."""
        chain = self._issue()
        self._issued_at = self._seconds()
        self._context, self.expires, _ = _make_context(chain.certificate, chain.key)


@implementer(IOpenSSLContextFactory)
class ReloadingCertificate:
    """A certificate that is reloaded when its PEM files change.

    `load()` reads the files or raises `BadCertificate`. After a failed reload, the previous
    certificate stays in use and the reload is retried. `seconds` is a monotonic clock.
    """

    def __init__(
        self,
        files: Sequence[Path],
        load: Callable[[], LoadedCertificate],
        seconds: Callable[[], float],
        on_new_authorities: Callable[[], None] = lambda: None,
    ) -> None:
        self._files = files
        self._load = load
        self._seconds = seconds
        self._on_new_authorities = on_new_authorities
        self._file_stamps = self._stat_pem_files()
        self.reload_error = ""
        """The last reload error, or ""."""
        self._checked_at = seconds()
        self._context, self._expires, self._authorities = load()

    @property
    def expires(self) -> float:
        """The certificate's expiry time. Also triggers a reload, so idle nodes see new files."""
        self.getContext()
        return self._expires

    def getContext(self) -> SSL.Context:
        now = self._seconds()
        if now - self._checked_at >= RELOAD_CHECK_S:
            self._checked_at = now
            self._reload()
        return self._context

    def _reload(self) -> None:
        """Reload the files if they have changed or the last reload failed."""
        stamps = self._stat_pem_files()
        if stamps == self._file_stamps and not self.reload_error:
            return
        self._file_stamps = stamps
        try:
            self._context, self._expires, authorities = self._load()
        except BadCertificate as error:
            if str(error) != self.reload_error:
                self.reload_error = str(error)
                log.error("Certificate reload failed; the old one remains in use: {why}", why=error)
            return
        self.reload_error = ""
        names = ", ".join(map(str, self._files))
        log.info("Loaded the new certificate from {files}", files=names)
        if authorities != self._authorities:
            self._authorities = authorities
            self._on_new_authorities()

    def _stat_pem_files(self) -> list[tuple[int, int, int] | None]:
        """Return each file's ctime, inode and size. Copy tools may preserve mtime, but not
        ctime."""
        stamps: list[tuple[int, int, int] | None] = []
        for path in self._files:
            try:
                status = path.stat()
                stamps.append((status.st_ctime_ns, status.st_ino, status.st_size))
            except OSError:
                stamps.append(None)
        return stamps


def load_client_port_cert(cert: Path, key: Path) -> LoadedCertificate:
    """Load the certificate chain and key for the client ports. Raise `BadCertificate`."""
    pair = read_cert_and_key("tls", cert, key)
    with explain_ssl_errors("tls"):
        return _make_context(pair.certificate, pair.key)


def read_pem_file(setting: str, path: Path, parse: Callable[[bytes], str]) -> bytes:
    """Parse a configured file with `parse`, and return PEM. Raise `BadCertificate`."""
    try:
        with path.open("rb") as file:
            return parse(file.read(FILE_BYTES_MAX)).encode()
    except OSError as error:
        raise BadCertificate(f"{setting}: {path} cannot be read: {error.strerror}.") from None
    except ValueError as error:
        raise BadCertificate(f"{setting}: {path} {error}.") from None


def read_authorities(ca: str) -> list[x509.Certificate]:
    """Return the certificates in a PEM text. Raise `ValueError` if it has none."""
    try:
        return x509.load_pem_x509_certificates(ca.encode())
    except ValueError:
        raise ValueError("has no certificate in the PEM format") from None


def read_chain(data: bytes) -> str:
    """Return the certificates in a file as PEM. Raise `ValueError` if one is damaged."""
    text = read_certificates(data)
    try:
        x509.load_pem_x509_certificates(text.encode())
    except ValueError, x509.InvalidVersion:
        raise ValueError("has a certificate that is damaged; copy it again") from None
    return text


def _read_key(data: bytes) -> str:
    text = read_private_key(data)
    try:
        load_pem_private_key(text.encode(), None)
    except UnsupportedAlgorithm:
        raise ValueError("has an unsupported key type; use RSA, P-256 or Ed25519") from None
    except ValueError, TypeError:
        raise ValueError("has a private key that is damaged; copy it again") from None
    return text


def read_cert_and_key(section: str, cert: Path, key: Path) -> CertificateWithKey:
    """Load a configuration section's `cert` and `key`, sorting the leaf certificate first."""
    chain = x509.load_pem_x509_certificates(read_pem_file(f"{section}.cert", cert, read_chain))
    private_pem = read_pem_file(f"{section}.key", key, _read_key)
    public_key = load_pem_private_key(private_pem, None).public_key()

    def matches_key(certificate: x509.Certificate) -> bool:
        with suppress(UnsupportedAlgorithm, ValueError):
            return certificate.public_key() == public_key
        return False

    if not any(map(matches_key, chain)):
        raise BadCertificate(
            f"{section}.key: The key in {key} does not belong to the certificate in {cert}, which "
            f"is for {chain[0].subject.rfc4514_string()!r}. Use the key from its CSR."
        )
    chain.sort(key=matches_key, reverse=True)
    return CertificateWithKey(
        b"".join(certificate.public_bytes(Encoding.PEM) for certificate in chain), private_pem
    )


@contextmanager
def explain_ssl_errors(section: str) -> Iterator[None]:
    """Convert OpenSSL's rejection of a certificate or key to `BadCertificate`."""
    try:
        yield
    except (SSL.Error, TypeError, ValueError) as error:
        reason = error.args[0][-1][-1] if isinstance(error, SSL.Error) and error.args[0] else error
        advice = next(
            (advice for phrase, advice in _WEAKNESSES.items() if phrase in str(reason)), ""
        )
        raise BadCertificate(
            f"{section}.cert: OpenSSL rejects the certificate ({reason}). "
            f"{advice or 'Use a certificate with an RSA, P-256 or Ed25519 key.'}"
        ) from None


def _make_context(certificates: bytes, key: bytes) -> LoadedCertificate:
    """Build the TLS context for client ports from PEM. Raise `ValueError` without a certificate."""
    leaf, *chain = x509.load_pem_x509_certificates(certificates)
    # pyOpenSSL accepts `cryptography` objects, although Twisted's annotations do not.
    options: Any = {
        "privateKey": load_pem_private_key(key, None),
        "certificate": leaf,
        "extraCertChain": chain,
    }
    context = CertificateOptions(**options).getContext()
    context.set_alpn_select_callback(_select_alpn_protocol)
    disable_partial_writes(context)
    return context, leaf.not_valid_after_utc.timestamp(), b""


def _select_alpn_protocol(connection: SSL.Connection, client_protocols: list[bytes]) -> bytes:
    """Select an HTTP version by ALPN (RFC 7301). The handshake fails if none matches."""
    return next((name for name in (b"http/1.1", b"http/1.0") if name in client_protocols), b"")
