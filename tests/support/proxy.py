"""An HTTP proxy for tests. It calls one address only, whatever it is asked for."""

import re
import time

from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.ssl import PrivateCertificate
from twisted.protocols.tls import TLSMemoryBIOFactory

from dynamo.config.client_certificates import derive_client_ca_pems, issue_server_certificate


def with_tls(factory, host: str, clock):
    """Return a factory that speaks TLS as `host`, and the authority that has certified it."""
    issued = issue_server_certificate("secret", "c", [host], time.time())
    options = PrivateCertificate.loadPEM(issued.certificate + issued.key).options()
    ca = derive_client_ca_pems(["secret"], "c").decode()
    return TLSMemoryBIOFactory(options, False, factory, clock), ca


class ProxyServer(Factory):
    """Passes each connection on to `behind`, a host and a port, after a look at its first head."""

    noisy = False

    def __init__(self, reactor, behind: tuple[str, int]) -> None:
        self.reactor, self.behind = reactor, behind
        self.heads: list[bytes] = []
        self.refusal: bytes | None = None
        """What the proxy answers instead of passing a connection on."""

    def buildProtocol(self, addr):
        return _Near(self)


class _End(Protocol):
    other = None

    def dataReceived(self, data: bytes) -> None:
        self.other.transport.write(data)

    def connectionLost(self, reason=None) -> None:
        if self.other is not None:
            self.other.transport.loseConnection()


class _Near(_End):
    def __init__(self, proxy: ProxyServer) -> None:
        self._proxy, self._held, self._has_head = proxy, b"", False

    def dataReceived(self, data: bytes) -> None:
        if self.other is not None:
            super().dataReceived(data)
            return
        self._held += data
        if b"\r\n\r\n" in self._held and not self._has_head:
            self._has_head, proxy = True, self._proxy
            proxy.heads.append(self._held.partition(b"\r\n\r\n")[0])
            if proxy.refusal is not None:
                self.transport.write(proxy.refusal)
                return
            endpoint = TCP4ClientEndpoint(proxy.reactor, *proxy.behind)
            connectProtocol(endpoint, _End()).addCallback(self._join)

    def _join(self, far: _End) -> None:
        self.other, far.other = far, self
        if re.match(b"CONNECT ", self._held):
            self.transport.write(b"HTTP/1.0 200 Connection established\r\n\r\n")
        else:
            far.transport.write(self._held)
