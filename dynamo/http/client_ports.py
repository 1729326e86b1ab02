"""Opens, drains and closes all client-facing ports together."""

from collections.abc import Callable, Sequence
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.task import deferLater

from dynamo.http.listening import BACKLOG, accept_in_batches, drain_site, listen_exclusively
from dynamo.http.site import Site
from dynamo.runtime.node_reactor import INodeReactor

Endpoint = tuple[str, int]
"""A host and a port."""


@attrs.define(eq=False, repr=False)
class ClientPorts:
    """The listening ports for `sites`. `make_factory` returns a site's protocol factory."""

    reactor: INodeReactor
    sites: Sequence[tuple[Endpoint, Site]]
    make_factory: Callable[[Site], Any]
    _ports: list[Any] = attrs.field(factory=list)

    @property
    def is_open(self) -> bool:
        return bool(self._ports)

    def open(self, listen: Callable[[Any, Endpoint, Any, int], Any] = listen_exclusively) -> None:
        """Start listening. Raise `CannotListenError` if a port is in use."""
        for address, site in self.sites:
            self._ports.append(listen(self.reactor, address, self.make_factory(site), BACKLOG))
            accept_in_batches(self._ports[-1])

    def close(self) -> Deferred[Any]:
        """Stop listening, but leave existing connections open."""
        ports, self._ports = self._ports, []
        return gatherResults([maybeDeferred(port.stopListening) for port in ports])

    async def drain(self, seconds: float) -> None:
        """Keep serving for `seconds`, with `Connection: close` on every response.

        Closing idle connections instead would race with the client's next request.
        """
        for _, site in self.sites:
            site.closing = True
        await deferLater(self.reactor, seconds)

    async def finish(self, seconds: float) -> None:
        """Close the ports and all connections, allowing in-flight requests `seconds` to finish."""
        await self.close()
        shutdowns = [drain_site(site, seconds, self.reactor) for _, site in self.sites]
        await gatherResults([Deferred.fromCoroutine(shutdown) for shutdown in shutdowns])
