"""The ports for clients, which open together, and close together when the server stops."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.task import deferLater

from dynamo.http.listening import BACKLOG, finish_site, listen_alone
from dynamo.http.site import Site

Endpoint = tuple[str, int]
"""A host and a port."""


@attrs.define(eq=False)
class ClientPorts:
    """The ports of `sites`. `factory_of` returns what serves the connections to a site."""

    reactor: Any
    sites: Sequence[tuple[Endpoint, Site]]
    factory_of: Callable[[Site], Any]
    _ports: list[Any] = attrs.field(factory=list)

    @property
    def is_open(self) -> bool:
        """True if new clients can connect."""
        return bool(self._ports)

    def open(self, listen: Callable[[Any, Endpoint, Any, int], Any] = listen_alone) -> None:
        """Take new clients. Raise `CannotListenError` if a port is in use."""
        for address, site in self.sites:
            self._ports.append(listen(self.reactor, address, self.factory_of(site), BACKLOG))

    def close(self) -> Deferred[Any]:
        """Take no new clients. The open connections stay."""
        ports, self._ports = self._ports, []
        return gatherResults([maybeDeferred(port.stopListening) for port in ports])

    async def drain(self, seconds: float) -> None:
        """Serve for so many seconds, but end each connection with its next response.

        A client then knows of the end. If an idle connection were closed, the client's next request
        could be on its way already.
        """
        for _, site in self.sites:
            site.closing = True
        await deferLater(self.reactor, seconds)

    async def finish(self, seconds: float) -> None:
        """Close the ports, and end all connections. Their requests have so many seconds."""
        await self.close()
        finishing = [finish_site(site, seconds, self.reactor) for _, site in self.sites]
        await gatherResults([Deferred.fromCoroutine(each) for each in finishing])
