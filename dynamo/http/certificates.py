"""The certificates that a server shows.

An operator gives them as files, which are read again when they change. Without files, the node
signs a certificate of its own, and renews it in time.
"""

from __future__ import annotations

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
from dynamo.http.tls import encrypt_in_steps
from dynamo.log import make_logger
from dynamo.text.pem import CertificateWithKey, read_certificates, read_private_key

LOOK_S = 5.0
"""Seconds from one look at the files to the next."""

RENEW_S = 30 * 86400.0
"""Seconds after which a node signs a new certificate. The old one is valid for much longer."""

Loaded = tuple[SSL.Context, float, bytes]
"""The settings for connections, the time when the certificate ends, and the authorities that the
other side's certificate must be signed with, if it needs one."""


_WEAKNESSES = {
    "key too small": "Its key, or that of its authority, is too short. RSA needs 2048 bits.",
    "md too weak": "It is signed with MD5 or SHA-1. Have it signed with SHA-256.",
}

FILE_BYTES_MAX = 4 << 20

log = make_logger()


class BadCertificate(DynamoError):
    """A certificate or key that cannot be used. The text says why."""

    code = "bad_certificate"


@implementer(IOpenSSLContextFactory)
class IssuedCertificate:
    """A certificate that the node signs itself, and renews in time.

    `issue()` returns a new one. `seconds` is a monotonic clock.
    """

    def __init__(
        self, issue: Callable[[], CertificateWithKey], seconds: Callable[[], float]
    ) -> None:
        self._issue, self._seconds = issue, seconds
        self.renew()

    def getContext(self) -> SSL.Context:
        """Return the settings for a new connection."""
        if self._seconds() - self._issued >= RENEW_S:
            self.renew()
        return self._context

    def renew(self) -> None:
        """Show new connections a new certificate."""
        made, self._issued = self._issue(), self._seconds()
        self._context, self.expires, _ = _make_context(made.certificate, made.key)


@implementer(IOpenSSLContextFactory)
class FileCertificate:
    """A certificate from PEM files.

    `load()` reads the files, and raises `BadCertificate` if they do not work. If this happens after
    the start, the earlier certificate stays in use, and the files are read again until they work.
    `seconds` is a monotonic clock.
    """

    def __init__(
        self,
        files: Sequence[Path],
        load: Callable[[], Loaded],
        seconds: Callable[[], float],
        on_new_authorities: Callable[[], None] = lambda: None,
    ) -> None:
        self._files, self._load, self._seconds = files, load, seconds
        self._on_new_authorities = on_new_authorities
        self._stamps = self._read_stamps()
        self._problem = ""
        """The reason why the present files are not used, or ""."""
        self._looked = seconds()
        self._context, self._expires, self._authorities = load()

    @property
    def expires(self) -> float:
        """The time when the certificate ends. Asking for it also finds new files, so that they are
        used on a node to which nobody connects."""
        self.getContext()
        return self._expires

    def getContext(self) -> SSL.Context:
        """Return the settings for a new connection."""
        now = self._seconds()
        if now - self._looked >= LOOK_S:
            self._looked = now
            self._look()
        return self._context

    def _look(self) -> None:
        """Read the files again if they have changed, or did not work the last time."""
        stamps = self._read_stamps()
        if stamps == self._stamps and not self._problem:
            return
        self._stamps = stamps
        try:
            self._context, self._expires, authorities = self._load()
        except BadCertificate as error:
            if str(error) != self._problem:
                self._problem = str(error)
                log.error(
                    "The new certificate is not used, and the old one stays: {why}", why=error
                )
            return
        self._problem = ""
        names = ", ".join(map(str, self._files))
        log.info("The new certificate in {files} is used from now on", files=names)
        if authorities != self._authorities:
            self._authorities = authorities
            self._on_new_authorities()

    def _read_stamps(self) -> list[tuple[int, int, int] | None]:
        """Return what changes with the content of each file.

        Some programs keep the time of modification when they copy a file, but not that of the last
        change of its inode.
        """
        stamps: list[tuple[int, int, int] | None] = []
        for path in self._files:
            try:
                told = path.stat()
                stamps.append((told.st_ctime_ns, told.st_ino, told.st_size))
            except OSError:
                stamps.append(None)
        return stamps


def load_for_clients(cert: Path, key: Path) -> Loaded:
    """Load a certificate for clients. `cert` may have further ones, up to one that clients trust.

    Raise `BadCertificate` if the files do not work.
    """
    shown = read_pair("tls", cert, key)
    with explain_refusal("tls"):
        return _make_context(shown.certificate, shown.key)


def read_pem_file(setting: str, path: Path, read: Callable[[bytes], str]) -> bytes:
    """Return what `read` finds in the file of a setting, in PEM. Raise `BadCertificate`."""
    try:
        with path.open("rb") as file:
            return read(file.read(FILE_BYTES_MAX)).encode()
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
    except (ValueError, x509.InvalidVersion):
        raise ValueError("has a certificate that is damaged; copy it again") from None
    return text


def _read_key(data: bytes) -> str:
    text = read_private_key(data)
    try:
        load_pem_private_key(text.encode(), None)
    except UnsupportedAlgorithm:
        raise ValueError("has a kind of key that TLS lacks; use RSA, P-256 or Ed25519") from None
    except (ValueError, TypeError):
        raise ValueError("has a private key that is damaged; copy it again") from None
    return text


def read_pair(section: str, cert: Path, key: Path) -> CertificateWithKey:
    """Return the files `cert` and `key` of a section. The key's own certificate comes first."""
    chain = x509.load_pem_x509_certificates(read_pem_file(f"{section}.cert", cert, read_chain))
    private = read_pem_file(f"{section}.key", key, _read_key)
    public = load_pem_private_key(private, None).public_key()

    def is_own(certificate: x509.Certificate) -> bool:
        with suppress(UnsupportedAlgorithm, ValueError):
            return certificate.public_key() == public
        return False

    if not any(map(is_own, chain)):
        raise BadCertificate(
            f"{section}.key: The key in {key} does not belong to the certificate in {cert}, which "
            f"is for {chain[0].subject.rfc4514_string()!r}. Give the key of its request."
        )
    chain.sort(key=is_own, reverse=True)
    return CertificateWithKey(b"".join(each.public_bytes(Encoding.PEM) for each in chain), private)


@contextmanager
def explain_refusal(section: str) -> Iterator[None]:
    """Raise `BadCertificate` if OpenSSL refuses the certificate and the key of a section."""
    try:
        yield
    except (SSL.Error, TypeError, ValueError) as error:
        said = error.args[0][-1][-1] if isinstance(error, SSL.Error) and error.args[0] else error
        why = next((why for word, why in _WEAKNESSES.items() if word in str(said)), "")
        raise BadCertificate(
            f"{section}.cert: OpenSSL refuses the certificate ({said}). "
            f"{why or 'Get one with a key of the kind RSA, P-256 or Ed25519.'}"
        ) from None


def _make_context(certificates: bytes, key: bytes) -> Loaded:
    """Return the settings for clients' connections. Both arguments are PEM.

    Raise `ValueError` if there is no certificate.
    """
    own, *chain = x509.load_pem_x509_certificates(certificates)
    # Twisted passes these on to pyOpenSSL, which also takes them, but Twisted does not say so.
    given: Any = {
        "privateKey": load_pem_private_key(key, None),
        "certificate": own,
        "extraCertChain": chain,
    }
    context = CertificateOptions(**given).getContext()
    context.set_alpn_select_callback(_choose_protocol)
    encrypt_in_steps(context)
    return context, own.not_valid_after_utc.timestamp(), b""


def _choose_protocol(connection: SSL.Connection, offered: list[bytes]) -> bytes:
    """Return a version of HTTP that the client offers (RFC 7301), or let the handshake fail."""
    return next((name for name in (b"http/1.1", b"http/1.0") if name in offered), b"")
