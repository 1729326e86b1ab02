"""Checks that requests succeed while one host is down, starting or stopping (I15).

There is no grace period: a node counts as up as soon as it reports ready. Network, disk and clock
faults, pauses and ring changes suspend the check.
"""

import attrs

from dynamo.kernel.hosts import host_of
from dynamo.ops.problems.examiner import not_ready_reason
from sim.oracle.operations import FAULT_FREE_S, ClientOperationChecker
from sim.world.history import RequestResult
from sim.world.world import World

MAJORITY_BUCKETS = ("plain", "strict", "latest")
"""The buckets with N=3, R=2 and W=2."""

DETECTION_S = 8.0
"""Maximum failure detection time. Requests with a shorter timeout are allowed to time out."""


@attrs.define(eq=False)
class AvailabilityChecker:
    """Checks every request that two of three replicas could have served."""

    world: World
    live_checks: ClientOperationChecker
    _ready: dict[str, tuple[int, float]] = attrs.field(factory=dict)
    """For each node, its start count and the time at which it last became ready."""
    _ring_changed_at: float = float("-inf")

    def poll(self) -> None:
        """Poll node readiness and ring changes."""
        world = self.world
        for name in world.running():
            node = world.node(name)
            starts = world.hosts[name].start_count
            if node.view.second_ring is not None:
                self._ring_changed_at = world.schedule.now
            is_tracked = name in self._ready and self._ready[name][0] == starts
            if not is_tracked and not not_ready_reason(node.view, node.defaults):
                self._ready[name] = (starts, world.schedule.now)

    def check_outcome(self, outcome: RequestResult) -> None:
        if not (
            _needs_two_replicas(outcome)
            and self._had_only_crashes(outcome.started_at - FAULT_FREE_S)
        ):
            return
        members = self.world.present_nodes()
        down_hosts = {
            host_of(name) for name in members if not self._was_ready(name, outcome.started_at)
        }
        up_hosts = set(map(host_of, members)) - down_hosts
        if (
            len(down_hosts) != 1
            or len(up_hosts) < 2
            or outcome.coordinator not in members
            or host_of(outcome.coordinator) in down_hosts
        ):
            return
        elapsed_s = outcome.ended_at - outcome.started_at
        if outcome.transport_error != "timeout" and outcome.status not in (500, 503):
            self.live_checks.record_pass("I15")
        elif self._timed_out_early(outcome.coordinator, elapsed_s):
            self.live_checks.tally.record_skip("I15", "timeout before failure detection")
        elif not self.live_checks.registry.losses.excuse("disk lost", self.may_meet_loss(outcome)):
            self.live_checks.record_violation(
                "I15",
                f"{outcome.kind} of {outcome.target[:60]} through {outcome.coordinator}, "
                f"begun at {outcome.started_at:.3f}, ended with "
                f"{outcome.transport_error or outcome.status} after {elapsed_s:.3f} s, "
                f"although only {min(down_hosts)} was down: {outcome.error_body}",
            )

    def _timed_out_early(self, coordinator: str, elapsed_s: float) -> bool:
        timeout_s = self.world.hosts[coordinator].config.limits.request_timeout
        return timeout_s < DETECTION_S and elapsed_s > 0.9 * timeout_s

    def _had_only_crashes(self, since: float) -> bool:
        """Return True if crashes were the only faults after `since`."""
        crashes_since = self.world.only_crashes_since
        return crashes_since is not None and max(crashes_since, self._ring_changed_at) <= since

    def may_meet_loss(self, outcome: RequestResult) -> bool:
        """Return True if a disk has lost data since the file's first write, or still recovers."""
        bucket, _, key = outcome.target.partition("/")
        writes = [
            write
            for file, file_writes in self.live_checks.history.writes_by_file.items()
            for write in file_writes
            if file[0] == bucket and key in ("", file[1])
        ]
        return any(
            any(write.started_at <= lost_at for write in writes)
            or (name in self.world.running() and self.world.node(name).node_state.is_refilling)
            for name, lost_at in self.live_checks.data_lost_at.items()
        )

    def _was_ready(self, name: str, since: float) -> bool:
        host = self.world.hosts[name]
        starts, ready_at = self._ready.get(name, (0, 0.0))
        is_running = host.node is not None and bool(host.node.running)
        return is_running and starts == host.start_count and ready_at <= since


def _needs_two_replicas(outcome: RequestResult) -> bool:
    return (
        outcome.uses_defaults
        and not outcome.stale
        and outcome.target.partition("/")[0] in MAJORITY_BUCKETS
    )
