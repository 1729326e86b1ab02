"""TLS certificate and hostname verification for outbound connections.

Twisted's hostname check accepts a certificate if it cannot parse one of its names, such as the
`*.localhost` in node-generated certificates.
"""

from typing import Any

from cryptography import x509
from OpenSSL import SSL, crypto
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
from zope.interface import implementer

from dynamo.features.deliveries.rules.addresses import parse_ip_literal
from dynamo.http.certificates import read_authorities

_UNSIGNED = (
    "No trusted authority has signed it. For a private CA, set `ca` to its certificate. "
    "Otherwise configure the target to send the full chain."
)
_CAUSES = {
    **dict.fromkeys((2, 7, 18, 19, 20, 21), _UNSIGNED),
    9: "The certificate or its CA is not yet valid. Check the clock of this node.",
    10: "The certificate or its CA has expired. Renew it, or check the clock of this node.",
    26: "It is not a server certificate. Use one that allows serverAuth.",
    **dict.fromkeys((66, 67, 68), "Its key or its signature is too weak. Get a new one."),
}
"""Explanations of OpenSSL's certificate verification codes."""


class UntrustedCertificate(SSL.Error):
    """A certificate verification failure, with the reason."""

    def __init__(self, reason: str) -> None:
        super().__init__([("", "", "certificate verify failed")])  # Twisted reads this form.
        self.explanation = f"The certificate is not valid. {reason}"


@implementer(IOpenSSLClientConnectionCreator)
class TlsConnectionCreator:
    """Creates TLS connections to one host. Without `ca`, it uses the system trust store."""

    def __init__(self, host: str, ca: str) -> None:
        self._host = host.removesuffix(".").lower()
        context = self._context = SSL.Context(SSL.TLS_CLIENT_METHOD)
        context.set_min_proto_version(SSL.TLS1_2_VERSION)
        context.set_verify(SSL.VERIFY_PEER, self._verify_certificate)
        if not ca:
            context.set_default_verify_paths()
            return
        store: Any = context.get_cert_store()
        store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
        for authority in read_authorities(ca):
            store.add_cert(crypto.X509.from_cryptography(authority))

    def clientConnectionForTLS(self, tlsProtocol: Any) -> SSL.Connection:
        connection = SSL.Connection(self._context, None)
        if parse_ip_literal(self._host) is None:
            connection.set_tlsext_host_name(self._host.encode())
        return connection

    def _verify_certificate(
        self, _: Any, certificate: crypto.X509, error_code: int, depth: int, is_ok: int
    ) -> bool:
        """Return True, or raise `UntrustedCertificate`. pyOpenSSL fails the handshake with it."""
        if not is_ok:
            raise UntrustedCertificate(
                _CAUSES.get(error_code, f"OpenSSL verification error {error_code}.")
            )
        if depth == 0 and not self._matches_host(certificate):
            raise UntrustedCertificate(
                f"Its subjectAltName does not include {self._host}. Use a hostname that it lists."
            )
        return True

    def _matches_host(self, certificate: crypto.X509) -> bool:
        try:
            extensions = certificate.to_cryptography().extensions
            names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        except Exception:  # Reject certificates that cannot be parsed.
            return False
        if (address := parse_ip_literal(self._host)) is not None:
            return address in names.get_values_for_type(x509.IPAddress)
        # A wildcard stands for exactly one label, the first (RFC 9525 §6.3).
        matching_names = {self._host, f"*.{self._host.partition('.')[2]}"}
        return any(
            name.lower() in matching_names for name in names.get_values_for_type(x509.DNSName)
        )
