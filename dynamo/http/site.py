"""An HTTP server that serves several Klein apps (`ApiRoutes`) on one port."""

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import ServerFactory

from dynamo.http.admission_queue import AdmissionQueue
from dynamo.http.channel import Audit, Channel
from dynamo.http.connections import ConnectionTracker
from dynamo.http.cors import CorsPolicy, RefusalCors
from dynamo.http.gate import Gate
from dynamo.http.ignored_options import IgnoredOptionCounter
from dynamo.http.port import ErrorFormat, LatencyObserver, Observer, Port
from dynamo.http.request import Request
from dynamo.http.router import Router
from dynamo.http.routes import ApiRoutes
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.pause_detector import PauseDetector

__all__ = ["ApiRoutes", "Audit", "ErrorFormat", "LatencyObserver", "Observer", "Site", "site"]


@attrs.define(kw_only=True, eq=False, repr=False, slots=False)
class Site(Port, ServerFactory):
    """The protocol factory of an HTTP port. Create it with `site`."""

    router: Router
    ignored: IgnoredOptionCounter
    audit: Audit | None = None
    cors: CorsPolicy | None = None
    refusal_cors: RefusalCors | None = None

    charge_to_key: Callable[[Request], None] = lambda request: None
    """Sets `channel.key_id` for a request that has to wait, or raises `Overloaded`."""

    interceptor: Callable[[Request], None] | None = None
    """Intercepts requests before the router, for example to forward them to another process."""

    noisy = False

    def buildProtocol(self, addr: Any) -> Channel:
        return Channel(self, self._serve, self.audit)

    def _serve(self, request: Request) -> None:
        # `interceptor` may be set after a connection was accepted.
        (self.interceptor or self.router.serve)(request)

    def finish(self) -> Deferred[None]:
        """Close each connection after the response to its current request.

        The Deferred fires when no connection is left, also on other ports that share the limit.
        Stop listening before the call, and call `abort` if it takes too long.
        """
        self.closing = True
        self.close_connections()
        return self.connections.when_empty()

    def close_connections(self) -> None:
        """Close each open connection after the response to its current request."""
        for channel in list(self.connections.open):
            channel.close_when_done()

    def abort(self) -> None:
        for channel in list(self.connections.open):
            channel.abort()


def site(
    *apps: ApiRoutes,
    reactor: IReactorTime,
    gate: Gate | None = None,
    queue: AdmissionQueue | None = None,
    budget: MemoryBudget | None = None,
    connections: ConnectionTracker | None = None,
    pauses: PauseDetector | None = None,
    ignored: IgnoredOptionCounter | None = None,
    **settings: Any,
) -> Site:
    """Return a factory that serves `apps` on one port. `settings` are fields of `Site` and `Port`.

    By default, there is no authorization, admission queue or pause detection, and the port has its
    own memory and connection limits.
    """
    return Site(
        router=Router(apps, gate, queue),
        reactor=reactor,
        budget=budget or MemoryBudget(reactor),
        connections=connections or ConnectionTracker(reactor),
        pauses=pauses or PauseDetector(reactor),
        ignored=ignored or IgnoredOptionCounter(reactor),
        **settings,
    )
