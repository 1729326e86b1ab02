"""Opens a server's port, and ends its requests when it stops."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred

from dynamo.http.site import Site

BACKLOG = 1024
"""Connections that may wait to be accepted. If there are more, the client's system tries again
after a second."""


def listen_alone(reactor: Any, address: tuple[str, int], factory: Any, backlog: int) -> Any:
    """Listen on a port that no other process uses. Raise `CannotListenError` if one does."""
    host, port = address
    return reactor.listenTCP(port, factory, backlog=backlog, interface=host)


async def finish_site(site: Site, seconds: float, reactor: Any) -> None:
    """Let the requests on one port finish, but abort them after so many seconds."""
    await within(site.finish(), seconds, reactor)
    site.abort()


async def within(done: Deferred[None], seconds: float, reactor: Any) -> None:
    """Wait for `done`, but no longer than so many seconds."""
    await done.addTimeout(seconds, reactor, lambda result, seconds: None)
