"""The certificates that clients and other nodes see.

An operator gives them as files, which are read again when they change. Without them, the node signs
certificates of its own (`dynamo.config.client_certificates`,
`dynamo.kernel.wire.member_certificates`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID
from OpenSSL import SSL, crypto
from twisted.internet.interfaces import IOpenSSLContextFactory
from twisted.internet.ssl import CertificateOptions
from zope.interface import implementer

from dynamo.config.client_certificates import issue
from dynamo.config.first_start import Preparation
from dynamo.errors import DynamoError
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.hosts import host_of
from dynamo.kernel.peers.member_tls import MemberTls, certified_names, member_context
from dynamo.kernel.settings import ClusterConfig, Settings
from dynamo.kernel.wire.member_certificates import CertificateWithKey, certified_name, certify
from dynamo.log import make_logger
from dynamo.text.pem import read_certificates, read_private_key

LOOK_S = 5.0
"""Seconds from one look at the files to the next."""

RENEW_S = 30 * 86400.0
"""Seconds after which a node signs a new certificate. The old one is valid for much longer."""

Loaded = tuple[SSL.Context, float, bytes]
"""The settings for connections, the time when the certificate ends, and the authorities that the
other side's certificate must be signed with, if it needs one."""


def _nothing() -> None:
    """Do nothing, because nobody has to hear of new authorities."""


_WRONG_TIME = (9, 10)
"""OpenSSL's codes for a certificate that has not begun, and for one that has ended."""

_UNSIGNED = (2, 7, 18, 19, 20, 21)
"""OpenSSL's codes for a certificate whose chain leads to none of the authorities."""

_WEAKNESSES = {
    "key too small": "Its key, or that of its authority, is too short. RSA needs 2048 bits.",
    "md too weak": "It is signed with MD5 or SHA-1. Have it signed with SHA-256.",
}

FILE_BYTES_MAX = 4 << 20

log = make_logger()


class BadCertificate(DynamoError):
    """A certificate or key that cannot be used. The text says why."""

    code = "bad_certificate"


def client_certificate(
    preparation: Preparation, seconds: Callable[[], float], wall_clock: Callable[[], float]
) -> FileCertificate | IssuedCertificate | None:
    """Return the certificate of a node, or None if its clients talk without TLS.

    `seconds` is a monotonic clock, and `wall_clock` returns seconds since the epoch. Raise
    `BadCertificate` if the operator's files do not work.
    """
    config, secrets = preparation.config, preparation.certificate_secrets
    if config.tls.cert is not None and config.tls.key is not None:
        files = config.tls.cert, config.tls.key
        return FileCertificate(files, partial(_load_for_clients, *files), seconds)
    if not secrets:
        return None
    hosts = ("localhost", "127.0.0.1", "::1", *config.host_names)
    return IssuedCertificate(
        lambda: issue(secrets[0], config.cluster.name, hosts, wall_clock()), seconds
    )


def member_certificate(
    config: Settings,
    serial: Callable[[], int],
    seconds: Callable[[], float],
    on_new_authorities: Callable[[], None] = _nothing,
) -> FileCertificate | MemberTls | None:
    """Return the certificate that other nodes see, or None if the cluster has no secret.

    `serial()` returns a random number above 1, and `seconds` is a monotonic clock.
    `on_new_authorities` is called when the operator's file with the authorities has changed. Raise
    `BadCertificate` if the operator's files do not work.
    """
    cluster, name = config.cluster, config.node.name
    if not cluster.secrets:
        return None
    if cluster.tls.ca is None:
        return MemberTls(cluster.secrets, cluster.name, name, serial)
    files = [cluster.tls.ca]
    if cluster.tls.cert is not None and cluster.tls.key is not None:
        files += [cluster.tls.cert, cluster.tls.key]
    derived = certify(cluster.secrets[0], cluster.name, name, serial())
    load = partial(_load_for_members, files, name, derived)
    return FileCertificate(files, load, seconds, on_new_authorities)


def takes_plain(cluster: ClusterConfig, members: Iterable[MemberRecord]) -> bool:
    """Return True if some of these members may still talk without TLS.

    They have an earlier version, or the cluster is being given a secret. If the operator signs the
    certificates, all members need one. Otherwise somebody with the secret could claim to be such a
    member.
    """
    if cluster.tls.cert is not None:
        return False
    return cluster.accepts_open or any(
        member.is_running and not member.speaks_tls for member in members
    )


@implementer(IOpenSSLContextFactory)
class IssuedCertificate:
    """A certificate that the node signs itself, and renews in time.

    `issue()` returns a new one. `seconds` is a monotonic clock.
    """

    def __init__(
        self, issue: Callable[[], CertificateWithKey], seconds: Callable[[], float]
    ) -> None:
        self._issue, self._seconds = issue, seconds
        self._renew()

    def getContext(self) -> SSL.Context:
        """Return the settings for a new connection. Twisted calls this for each."""
        if self._seconds() - self._issued >= RENEW_S:
            self._renew()
        return self._context

    def _renew(self) -> None:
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
        on_new_authorities: Callable[[], None] = _nothing,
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
        """Return the settings for a new connection. Twisted calls this for each."""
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


def _load_for_clients(cert: Path, key: Path) -> Loaded:
    """Load a certificate for clients. `cert` may have further ones, up to one that clients trust.

    Raise `BadCertificate` if the files do not work.
    """
    shown = _read_pair("tls", cert, key)
    with _explained("tls"):
        return _make_context(shown.certificate, shown.key)


def _load_for_members(files: Sequence[Path], name: str, derived: CertificateWithKey) -> Loaded:
    """Load the authorities of all members, and the certificate of the member `name`.

    `files` are those in `cluster.tls`. If it only has the authorities, the member shows the
    certificate `derived`. Raise `BadCertificate` if others would refuse the certificate.
    """
    authorities, own = _read_file("cluster.tls.ca", files[0], _read_chain), files[1:]
    shown = _read_pair("cluster.tls", *own) if own else derived
    with _explained("cluster.tls"):
        context = member_context(shown, authorities)
        certificate, *chain = x509.load_pem_x509_certificates(shown.certificate)
    where = (
        f"cluster.tls.cert: {files[1]}"
        if own
        else "cluster.tls.ca: The certificate that is made from the cluster's secret"
    )
    store = context.get_cert_store()
    assert store is not None
    try:
        crypto.X509StoreContext(
            store,
            crypto.X509.from_cryptography(certificate),
            [crypto.X509.from_cryptography(each) for each in chain],
        ).verify_certificate()
    except crypto.X509StoreContextError as error:
        if error.errors[0] in _WRONG_TIME:
            why = "It has ended or not begun, or its authority has. Check the clock, or renew it."
        elif own and error.errors[0] not in _UNSIGNED:
            why = f"OpenSSL says: {error.errors[2]}."
        elif own:
            why = "No authority in that file has signed it. Add the one that has."
        else:
            why = "Add the content of secrets/members.pem to that file."
        raise BadCertificate(f"{where} is not valid under {files[0]}. {why}") from None
    if certified_name(name) not in certified_names(certificate):
        raise BadCertificate(
            f"{where} does not contain the name of this node, {host_of(name)!r}, as its common "
            "name or as a host name."
        )
    if not _is_for_both_sides(certificate):
        raise BadCertificate(
            f"{where} is not for both sides of a connection. Allow serverAuth and clientAuth."
        )
    return context, certificate.not_valid_after_utc.timestamp(), authorities


def _is_for_both_sides(certificate: x509.Certificate) -> bool:
    """Return True if the certificate may be used by the client and by the server."""
    try:
        usage = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True
    return {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH} <= set(usage)


def _read_file(setting: str, path: Path, read: Callable[[bytes], str]) -> bytes:
    """Return what `read` finds in the file of a setting, in PEM. Raise `BadCertificate`."""
    try:
        with path.open("rb") as file:
            return read(file.read(FILE_BYTES_MAX)).encode()
    except OSError as error:
        raise BadCertificate(f"{setting}: {path} cannot be read: {error.strerror}.") from None
    except ValueError as error:
        raise BadCertificate(f"{setting}: {path} {error}.") from None


def _read_chain(data: bytes) -> str:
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


def _read_pair(section: str, cert: Path, key: Path) -> CertificateWithKey:
    """Return the files `cert` and `key` of a section. The key's own certificate comes first."""
    chain = x509.load_pem_x509_certificates(_read_file(f"{section}.cert", cert, _read_chain))
    private = _read_file(f"{section}.key", key, _read_key)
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
def _explained(section: str) -> Iterator[None]:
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
    options = CertificateOptions(**given, acceptableProtocols=[b"http/1.1"])
    return options.getContext(), own.not_valid_after_utc.timestamp(), b""
