"""Helpers for listening on a port and for graceful shutdown."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.internet.tcp import Port

from dynamo.http.site import Site

BACKLOG = 1024
"""Length of the accept queue. On overflow, the client's TCP stack retries after a second."""


def listen_exclusively(
    reactor: IReactorTCP, address: tuple[str, int], factory: Any, backlog: int
) -> Any:
    """Listen on a port exclusively. Raise `CannotListenError` if it is in use."""
    host, port = address
    return reactor.listenTCP(port, factory, backlog=backlog, interface=host)


def accept_in_batches(port: Any) -> None:
    """Let a listening port empty its accept queue within four reactor iterations.

    After a quiet time, Twisted accepts one connection per iteration, and then 20 more each time. On
    a busy node, health checks would wait behind a burst, which would look like sustained overload.
    """
    if isinstance(port, Port):
        accept = port.doRead

        def accept_batch() -> None:
            port.numberAccepts = BACKLOG // 4
            accept()

        port.doRead = accept_batch  # type: ignore[method-assign]


async def drain_site(site: Site, seconds: float, reactor: IReactorTime) -> None:
    """Wait up to `seconds` for a port's in-flight requests, then abort the rest."""
    await wait_at_most(site.finish(), seconds, reactor)
    site.abort()


async def wait_at_most(deferred: Deferred[None], seconds: float, reactor: IReactorTime) -> None:
    """Wait up to `seconds` for `deferred`. A timeout is not an error."""
    await deferred.addTimeout(seconds, reactor, lambda result, seconds: None)
