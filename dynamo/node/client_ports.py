"""The ports of a node that clients use: the API, S3, and one for operators."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.task import deferLater

from dynamo.config import Address, Config
from dynamo.features.access.gate import Gate, without_operators
from dynamo.http.routes import ApiRoutes
from dynamo.http.site import AccessCheck, Site
from dynamo.kernel.assembly.limits import SharedLimits
from dynamo.node.wiring import guard_api, guard_buckets

BACKLOG = 1024
"""Connections that may wait to be accepted. If there are more, the client's system tries again
after a second."""


def listen_alone(reactor: Any, address: Address, factory: Any, backlog: int) -> Any:
    """Listen on a port that no other process uses. Raise `CannotListenError` if one does."""
    return reactor.listenTCP(address.port, factory, backlog=backlog, interface=address.host)


async def finish_site(site: Site, seconds: float, reactor: Any) -> None:
    """Let the requests on one port finish, but abort them after so many seconds."""
    await within(site.finish(), seconds, reactor)
    site.abort()


async def within(done: Deferred[None], seconds: float, reactor: Any) -> None:
    """Wait for `done`, but no longer than so many seconds."""
    await done.addTimeout(seconds, reactor, lambda result, seconds: None)


@attrs.define(eq=False)
class ClientPorts:
    """The ports of `sites`. `factory_of` returns what serves the connections to a site."""

    reactor: Any
    sites: Sequence[tuple[Address, Site]]
    factory_of: Callable[[Site], Any]
    _ports: list[Any] = attrs.field(factory=list)

    @property
    def is_open(self) -> bool:
        """True if new clients can connect."""
        return bool(self._ports)

    def open(self, listen: Callable[[Any, Address, Any, int], Any] = listen_alone) -> None:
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


def client_sites(
    config: Config,
    sharing: SharedLimits,
    observers: tuple[Any, Any],
    gate: Gate | None,
    apis: Iterable[ApiRoutes],
    s3: ApiRoutes | None,
) -> list[tuple[Address, Site]]:
    """Return the server of each port, with its address.

    `observers` are the callbacks for response times. `gate` is None if everybody may do everything,
    and `s3` is None if the node does not serve S3.
    """
    sites, guard = [], guard_api(config)
    check: AccessCheck | None = None if gate is None else gate.check
    if config.listen.admin is not None:
        admin = sharing.serve_clients(apis, *observers, guard, check)
        sites.append((config.listen.admin, admin))
        check = without_operators(check)
    sites.append((config.listen.api, sharing.serve_clients(apis, *observers, guard, check)))
    if config.listen.s3 is not None and s3 is not None:
        sites.append((config.listen.s3, sharing.serve_s3(s3, *observers, guard_buckets(config))))
    return sites
