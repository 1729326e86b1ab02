"""The features that hear of each request of a client when it has ended."""

from __future__ import annotations

from dynamo.config import Config
from dynamo.features.audit.recorder import AuditLog
from dynamo.features.trace.tracer import Tracer
from dynamo.http.request import Request
from dynamo.kernel.assembly.environment import Environment


class RequestObservers:
    """The server's seam `Audit`. Raises `ConfigError`."""

    def __init__(self, config: Config, env: Environment) -> None:
        self.audit, self.tracer = AuditLog(config, env), Tracer(config.node.name, env)

    def __call__(self, request: Request) -> None:
        self.audit.record(request)
        self.tracer.record(request)
