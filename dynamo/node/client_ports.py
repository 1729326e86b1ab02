"""The ports of a node that clients use: the API, S3, and one for operators."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.task import deferLater

from dynamo.config import Address, Config
from dynamo.config.client_certificates import issue
from dynamo.config.first_start import Preparation
from dynamo.features.s3.error_answers import describe_error, describe_error_elsewhere
from dynamo.http.browser_guard import Guard, guard_clients, guard_s3
from dynamo.http.certificates import FileCertificate, IssuedCertificate, load_for_clients
from dynamo.http.gate import Gate, WithoutOperators
from dynamo.http.listening import BACKLOG, finish_site, listen_alone
from dynamo.http.routes import ApiRoutes
from dynamo.http.site import Site
from dynamo.kernel.assembly.limits import SharedLimits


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
    sites, guard, errors = [], guard_api(config), describe_error_elsewhere
    if config.listen.admin is not None:
        admin = sharing.serve_clients(apis, *observers, guard, gate, errors)
        sites.append((config.listen.admin, admin))
        gate = WithoutOperators(gate)
    sites.append((config.listen.api, sharing.serve_clients(apis, *observers, guard, gate, errors)))
    if config.listen.s3 is not None and s3 is not None:
        served = sharing.serve_clients(
            [s3], *observers, guard_buckets(config), None, describe_error
        )
        sites.append((config.listen.s3, served))
    return sites


def guard_api(config: Config) -> Guard:
    """Return the guard of the API port, which refuses requests from web pages of other sites."""
    apis, s3 = _client_ports(config)
    return guard_clients(config.host_names, s3 - apis)


def guard_buckets(config: Config) -> Guard:
    """Return the guard of the S3 port, which refuses requests for other hosts."""
    apis, s3 = _client_ports(config)
    return guard_s3(config.host_names, apis - s3)


def _client_ports(config: Config) -> tuple[set[str], set[str]]:
    """Return the ports of the node's own API and those of S3, with a colon as in a Host header."""
    listen, advertise = config.listen, config.advertise
    apis = {f":{port.port}" for port in (listen.api, listen.admin, advertise.api) if port}
    return apis, {f":{port.port}" for port in (listen.s3, advertise.s3) if port}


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
        return FileCertificate(files, partial(load_for_clients, *files), seconds)
    if not secrets:
        return None
    hosts = ("localhost", "127.0.0.1", "::1", *config.host_names)
    return IssuedCertificate(
        lambda: issue(secrets[0], config.cluster.name, hosts, wall_clock()), seconds
    )
