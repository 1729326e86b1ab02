"""Keeps the markers of `dynamo.features.audit.coverage` up to date with what the kernel knows."""

from collections.abc import Callable
from contextlib import suppress

from twisted.internet.defer import Deferred

from dynamo.features.audit.coverage import CoverageMarkers, HostFacts, LogCoverage
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.hosts import host_of, hosts_of, is_first
from dynamo.kernel.membership.directory_history import Rollback
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.runtime.locks import Lock


class CoverageTracker:
    """The primary process tracks its host. The others only report their own failures."""

    def __init__(self, member: str, env: Environment, *, has_log: bool) -> None:
        self._member = member
        self._env = env
        self._has_log = has_log
        self._markers = CoverageMarkers(env.audit_folder, host_of(member), self._now())
        self._lock = Lock()
        self._kernel_parts: tuple[Membership, NodeState] | None = None
        self._last_state: object = None

    def follow(self, view: Membership, node_state: NodeState) -> None:
        """Record each change when it happens, because no search may come before a restart."""
        if not is_first(self._member):
            return
        if not self._has_log:
            self._run_quietly(self._markers.mark_off)
            return
        self._kernel_parts = view, node_state
        view.watch_ring(self._update_if_changed)
        node_state.refill_watchers.append(self._update_if_changed)
        self._update_if_changed()

    def record_failure(self) -> Deferred[None]:
        """Remember that entries were lost just now."""
        now = self._now()
        return self._run_quietly(lambda: self._markers.mark_failure(now))

    async def read(self) -> LogCoverage | None:
        """Return None in a secondary process, or before the node has joined. May raise OSError."""
        if (facts := self._read_facts()) is None:
            return None
        now = self._now()
        return await self._lock.run(self._env.in_thread, lambda: self._markers.update(facts, now))

    def _update_if_changed(self) -> None:
        assert self._kernel_parts is not None
        view, node_state = self._kernel_parts
        state = view.layout.order, node_state.actor, node_state.store_epoch
        if state != self._last_state and (facts := self._read_facts()):
            self._last_state = state
            now = self._now()
            self._run_quietly(lambda: self._markers.update(facts, now))

    def _read_facts(self) -> HostFacts | None:
        if self._kernel_parts is None:
            return None
        view, node_state = self._kernel_parts
        if not node_state.actor:
            return None
        members = frozenset(hosts_of([*view.layout.names(), *view.layout.list_fully_evicted()]))
        known_hosts = frozenset(hosts_of(node_state.actors) if members else ())
        return HostFacts(
            has_predecessor=node_state.actor != self._member,
            is_restored=view.readiness.history.rollback is not Rollback.NONE,
            members=members,
            departed_hosts=known_hosts - members - {self._member},
        )

    def _run_quietly(self, work: Callable[[], object]) -> Deferred[None]:
        """Ignore a folder that cannot be read, which fails each search."""

        def run() -> None:
            with suppress(OSError):
                work()

        return self._lock.run(self._env.in_thread, run)

    def _now(self) -> int:
        return int(self._env.wall_clock() * 1_000_000)
