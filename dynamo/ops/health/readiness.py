"""Decides whether load balancers should send clients to this node.

A full or read-only disk fails the check only while another host confirms that it can do more. That
host is asked during the check, and silence counts as no. The last node to fill up therefore learns
that the others are full, and stays, however stale its other knowledge of them is.
"""

from math import inf
from typing import Protocol

from twisted.internet.defer import Deferred

from dynamo.kernel.hosts import host_of
from dynamo.ops.problems.rules.snapshot import ServiceLevel
from dynamo.ops.problems.self_check import SelfCheck
from dynamo.runtime.single_flight import SingleFlight

TIMEOUT_S = 0.5
"""The deadline for the members' responses. It is below the timeouts of all health checks."""

STAY_S = 2.0
"""How long a node stays ready without asking again. A reason to leave is never cached."""

_TOPIC = "readiness"
_LEVEL = "level"
"""The argument that asks for a `ServiceLevel`."""

_LEVELS = {b"": ServiceLevel.WRITES, b"deletes": ServiceLevel.DELETES, b"reads": ServiceLevel.READS}
"""The levels by response. Any other response is a reason why the process is not ready."""


class ListeningPorts(Protocol):
    @property
    def is_open(self) -> bool: ...


class ReadinessCheck:
    """The readiness of this process, for health checks and for other processes."""

    def __init__(self, self_check: SelfCheck) -> None:
        self.self_check = self_check
        self.client_ports: ListeningPorts | None = None
        """None until the ports are built, which needs all routes."""
        self._inquiries = SingleFlight[ServiceLevel, bool]()
        self._stays_until = -inf
        self_check.processes.topics[_TOPIC] = self._handle_query

    async def check(self) -> bool:
        """Return True if this node should get clients."""
        level = self.self_check.service_level()
        if level in (ServiceLevel.NONE, ServiceLevel.WRITES):
            return level is ServiceLevel.WRITES
        if self.self_check.clock.seconds() < self._stays_until:
            return True
        return not await self._inquiries.run(
            level, lambda: Deferred.fromCoroutine(self._find_better_host(level))
        )

    async def describe_host_fault(self) -> str:
        """Return why no process of the host can serve all requests, or ""."""
        if not (reason := self._describe_fault()):
            return ""
        other_reasons = await self.self_check.processes.query_others(_TOPIC)
        return reason if all(other_reasons.values()) else ""

    async def _find_better_host(self, own_level: ServiceLevel) -> bool:
        """Return True if a process of another host can do more than any process of this one."""
        check = self.self_check
        view = check.view
        needs_s3 = check.kernel.settings.listen.s3 is not None
        names = [
            hello.name
            for hello in view.peers.hello_responses()
            if view.is_healthy(hello.name) and (hello.s3 or not needs_s3)
        ]
        responses = await check.processes.query_members(names, _TOPIC, _LEVEL, TIMEOUT_S)
        levels = {name: _LEVELS.get(body, ServiceLevel.NONE) for name, body in responses.items()}
        own_host = host_of(view.name)
        host_level = max([own_level, *(levels[n] for n in levels if host_of(n) == own_host)])
        if any(level > host_level for level in levels.values()):
            return True
        self._stays_until = check.clock.seconds() + STAY_S
        return False

    @property
    def _has_open_ports(self) -> bool:
        return self.client_ports is not None and self.client_ports.is_open

    def _describe_fault(self) -> str:
        if problem := self.self_check.host_readiness_problem():
            return problem.says
        return "" if self._has_open_ports else "Its client ports are closed."

    async def _handle_query(self, argument: str) -> bytes:
        if argument != _LEVEL:
            return self._describe_fault().encode()
        level = self.self_check.service_level() if self._has_open_ports else ServiceLevel.NONE
        return next((body for body in _LEVELS if _LEVELS[body] is level), b"nothing")
