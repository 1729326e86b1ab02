"""The memory, connections and open files that all requests to a node share.

Clients and peers have separate budgets, so that neither can use up what the other needs
(`dynamo.kernel.assembly.memory`).
"""

from collections.abc import Callable, Iterable
from typing import Any

from dynamo.http.admission_queue import AdmissionQueue
from dynamo.http.browser_guard import Guard, guard_peer_port
from dynamo.http.connections import ConnectionTracker
from dynamo.http.errors import error_response
from dynamo.http.gate import Gate
from dynamo.http.ignored_options import IgnoredOptionCounter
from dynamo.http.request import Request
from dynamo.http.routes import ApiRoutes
from dynamo.http.site import ErrorFormat, Site, site
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.extension_points import ExtensionPoints
from dynamo.kernel.assembly.memory import MemoryBudgets
from dynamo.kernel.background.admission import AdmissionControl
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.settings import LimitsConfig
from dynamo.runtime.process_limits import return_free_memory

RESERVED_FILES_MAX = 4096
"""Maximum number of file descriptors withheld from clients: half for peers, half for storage."""

BODY_SLACK = 1024 * 1024
"""Allowance in bytes for a form upload's other fields and MIME boundaries."""

PEER_BODY_MAX = 64 * 1024 * 1024
"""Largest request body in bytes that a peer may send."""


class SharedLimits:
    """A node's resource budgets, and the HTTP servers that enforce them.

    Client latencies are reported to `admission`, which throttles background work.
    """

    def __init__(
        self,
        limits: LimitsConfig,
        env: Environment,
        extensions: ExtensionPoints,
        memory: MemoryBudgets,
        admission: AdmissionControl,
        congestion_s: Callable[[], float],
    ) -> None:
        self._limits = limits
        self._env = env
        self._extensions = extensions
        self._admission = admission
        reactor = env.reactor
        open_files = env.open_files
        reserved_files = min(RESERVED_FILES_MAX, open_files // 2)
        self.clients = memory.clients
        self.peers = memory.peers
        self._transfers = memory.transfers
        if env.spool is not None:
            self.clients.after_stalls = return_free_memory
        self.running: set[Request] = set()
        """Client requests whose handlers have not finished."""
        connections_max = min(limits.connections, open_files - reserved_files)
        self._queue = AdmissionQueue(
            reactor,
            self.running,
            limits.request_timeout,
            congestion_s,
            env.pauses.check_time_since_pause,
            connections_max,
        )
        self._ignored_options = IgnoredOptionCounter(reactor)
        self._connections = {
            "api": ConnectionTracker(reactor, connections_max),
            "cluster": ConnectionTracker(reactor, reserved_files // 2),
        }

    def build_client_site(
        self,
        apps: Iterable[ApiRoutes],
        guard: Guard,
        gate: Gate | None = None,
        describe_error: ErrorFormat = error_response,
    ) -> Site:
        """Build the HTTP server of a client port. All client ports share the same budgets."""
        return self._serve(
            apps,
            guard=guard,
            gate=gate,
            queue=self._queue,
            describe_error=describe_error,
            body_limit=self._limits.max_object_bytes + BODY_SLACK,
            budget=self.clients,
            connections=self._connections["api"],
            audit=self._extensions.audit,
            running=self.running,
            spool=self._env.spool,
            ignored=self._ignored_options,
        )

    def build_peer_site(self, app: ApiRoutes) -> Site:
        """Build the HTTP server for inter-node requests."""
        return self._serve(
            [app],
            guard=guard_peer_port,
            body_limit=PEER_BODY_MAX,
            budget=self.peers,
            connections=self._connections["cluster"],
            for_peers=True,
        )

    def _serve(self, apps: Iterable[ApiRoutes], **port_options: Any) -> Site:
        return site(
            *apps,
            reactor=self._env.reactor,
            wall_clock=self._env.wall_clock,
            pauses=self._env.pauses,
            silence=self._limits.silence_timeout,
            idle=self._limits.idle_timeout,
            observe=self._env.metrics.record_response,
            foreground=self._admission.record_latency,
            **port_options,
        )

    def readings(self) -> Iterable[Gauge]:
        """Yield gauges for memory, connections, the admission queue and ignored request options."""
        budgets = {"api": self.clients, "cluster": self.peers, "transfers": self._transfers}
        ports = self._connections.items()
        used_bytes = {(port,): budget.used for port, budget in budgets.items()}
        yield Gauge("request_memory_bytes", used_bytes, ("port",))
        limit_bytes = {(port,): budget.limit for port, budget in budgets.items()}
        yield Gauge("request_memory_limit_bytes", limit_bytes, ("port",))
        waiting_counts = {(port,): budget.streams_waiting for port, budget in budgets.items()}
        yield Gauge("requests_waiting_for_memory", waiting_counts, ("port",))
        yield Gauge("connections", {(port,): len(pool.open) for port, pool in ports}, ("port",))
        yield Gauge("connections_limit", {(port,): pool.limit for port, pool in ports}, ("port",))
        busy_counts = {
            (port,): sum(connection.is_busy for connection in pool.open) for port, pool in ports
        }
        yield Gauge("requests_in_progress", busy_counts, ("port",))
        closed_counts = {(port, "idle"): pool.idle_closed_count for port, pool in ports}
        closed_counts.update({(port, "stalled"): pool.evicted_count for port, pool in ports})
        yield Gauge("connections_closed", closed_counts, ("port", "reason"), counter=True)
        refused_counts = {(port, "connections"): pool.rejected_count for port, pool in ports}
        refused_counts.update(
            {(port, "memory"): budget.refused for port, budget in budgets.items()}
        )
        refused_counts["api", "overload"] = self._queue.refused_count
        yield Gauge("requests_refused", refused_counts, ("port", "reason"), counter=True)
        yield Gauge("admission_queue_length", {(): len(self._queue.waiting)})
        yield Gauge("admission_queue_wait_seconds", {(): self._queue.wait_s})
        yield Gauge("admission_limit", {(): self._queue.compute_limit()})
        ignored_counts = {(kind,): count for kind, count in self._ignored_options.counts.items()}
        yield Gauge("ignored_options", ignored_counts, ("kind",), counter=True)
