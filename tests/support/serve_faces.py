"""Serves both client APIs with a fake coordinator. It prints the port, which is on 127.0.0.1."""

from __future__ import annotations

import time
from typing import Any

from twisted.internet import reactor as _reactor

from dynamo.http.site import site
from dynamo.rest.forms_api import FormsApi
from dynamo.rest.objects_api import ObjectsApi
from tests.support.fake_coordinator import FakeCoordinator

reactor: Any = _reactor

if __name__ == "__main__":
    coordinator = FakeCoordinator()
    coordinator.bucket("b")
    factory = site(
        FormsApi(coordinator, dict).app,
        ObjectsApi(coordinator).app,
        reactor=reactor,
        wall_clock=time.time,
        body_limit=1 << 26,
        silence=1.0,
        drain_seconds=1.0,
    )
    port = reactor.listenTCP(0, factory, interface="127.0.0.1")
    print(port.getHost().port, flush=True)
    reactor.run()
