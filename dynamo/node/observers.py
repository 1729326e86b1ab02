"""Passes each completed client request to the audit log and the tracer."""

from dynamo.config import Config
from dynamo.features.audit.recorder import AuditLog
from dynamo.features.trace.tracer import Tracer
from dynamo.http.request import Request
from dynamo.kernel.assembly.environment import Environment


class RequestObservers:
    """Implements the HTTP server's `Audit` hook. The constructor may raise `ConfigError`."""

    def __init__(self, config: Config, env: Environment) -> None:
        self.audit = AuditLog(config, env)
        self.tracer = Tracer(config.node.name, env)

    def __call__(self, request: Request) -> None:
        self.audit.record(request)
        self.tracer.record(request)
