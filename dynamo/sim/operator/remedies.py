"""Checks that every ring or disk change completes, or correctly reports what blocks it (I28).

The operator fixes a fault only if it exists and the cluster reports it. A change that reports
nothing, reports the wrong cause or ignores the fix therefore times out.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

import attrs

from dynamo.kernel.hosts import host_of
from dynamo.sim.operator.checks import DurabilityChecker
from dynamo.sim.operator.cluster import OperatedCluster
from dynamo.sim.operator.files import CHUNKS_MAX, ClientFile, ClientFileTracker
from dynamo.sim.operator.plan import CHUNK_BYTES
from dynamo.sim.world.monitored_disk import READ_ERROR

POLL_S = 6.0

STALLED_S = 24.0
"""How long a change may stall before the operator also queries every node's problem list."""

STUCK_S = 120.0
"""Time without an applicable fix after which a change counts as stuck."""


class BlockingFault(NamedTuple):
    """An active fault that may block a change, and its fix."""

    pattern: str
    """A regular expression for the cluster messages that report this fault."""

    remedy: Callable[[], object]
    """Applies the fix. Returns False on failure."""


@attrs.define(eq=False)
class SimulatedOperator:
    """Acts on the cluster's advice after the plan's last step."""

    cluster: OperatedCluster
    files: ClientFileTracker
    checks: DurabilityChecker

    def finish_changes(self) -> bool:
        """Follow the cluster's advice until no change is left. Return False if one is stuck."""
        cluster = self.cluster
        world = self.cluster.world
        last_fix_at = world.elapsed()
        deadline = world.elapsed() + 8 * STUCK_S
        while not world.run_until(lambda: not cluster.describe_unfinished_change(), 0.5, POLL_S):
            self.checks.check_redundancy_report()
            advice = self._read_advice(is_stalled=world.elapsed() - last_fix_at >= STALLED_S)
            if world.elapsed() > min(last_fix_at + STUCK_S, deadline):
                message = (
                    f"A change is stuck: {cluster.describe_unfinished_change()}. "
                    f"{self._describe_unfreed()}"
                )
                self.checks.record_check(
                    "I28", f"{message} The cluster says: {advice or 'nothing'}"
                )
                return False
            for obstacle in (*self._list_faults(), *self._list_blocking_files()):
                if re.search(obstacle.pattern, advice):
                    world.trace.add("operator", f"acts on {obstacle.pattern!r} in: {advice}")
                    if obstacle.remedy() is not False:
                        last_fix_at = world.elapsed()
        self.checks.record_check("I28", "")
        return True

    def end_faults(self) -> None:
        """Heal all faults, whether or not the cluster has reported them."""
        for drive in self.cluster.drives.values():
            drive.bytes_max = None
            drive.misread_chunks()
        for obstacle in list(self._list_faults()):
            obstacle.remedy()

    def delete(self, files: list[ClientFile]) -> bool:
        """Try to delete files. Return False if all requests fail."""
        for file in files:
            self.cluster.world.schedule.wait(self.files.delete(file))
        return any(file.state != "uncertain" for file in files)

    def _read_advice(self, *, is_stalled: bool) -> str:
        cluster = self.cluster
        if not cluster.running_hosts():
            return f"No answer from {', '.join(sorted(cluster.powered_off))}."
        change = cluster.get_json(cluster.pick_host(), "/v1/cluster").get("change")
        sentences = list(change["waits_for"]) if change else []
        for host in cluster.running_hosts() if is_stalled or not change else ():
            problems = cluster.get_json(host, "/v1/problems").get("problems", ())
            sentences += [problem["says"] for problem in problems]
        return " ".join(dict.fromkeys(sentences))

    def _list_faults(self) -> Iterator[BlockingFault]:
        cluster = self.cluster
        for down_members in (cluster.powered_off, cluster.unmounted):
            for name in sorted(down_members - cluster.lost_members):
                yield BlockingFault(rf"\b{host_of(name)}\b", partial(down_members.discard, name))
        for drive in cluster.drives.values():
            if drive.unreadable:
                yield BlockingFault(READ_ERROR, drive.end_read_errors)
        for host, task in dict.fromkeys(self._list_paused_tasks()):
            resume = partial(cluster.request, host, "POST", f"/v1/background/{task}/resume")
            yield BlockingFault(rf"{task}[^.]*paused|paused[^.]*{task}", resume)

    def _list_paused_tasks(self) -> Iterator[tuple[str, str]]:
        for name in self.cluster.world.running():
            runner = self.cluster.world.node(name).background.runner
            yield from ((host_of(name), task) for task in runner.paused)

    def _list_blocking_files(self) -> Iterator[BlockingFault]:
        for file in self.files.files:
            if file.was_damaged and file.state != "deleted":
                yield BlockingFault(file.key, partial(self.delete, [file]))
        # Delete no more files until the previous deletes have freed their space.
        if self._list_full_members() and not self._describe_unfreed():
            live_files = self.files.files_in_states("stored", "damaged")
            victims = [file for file in live_files if file.bucket.code] or live_files[::2]
            remedy = partial(self.delete, victims + self.files.files_in_states("uncertain"))
            yield BlockingFault(r"\b(full|space|room|free)\b", remedy)

    def _list_full_members(self) -> list[str]:
        """Return the running members on which the largest file may not fit."""
        required_bytes = (CHUNKS_MAX + 1) * CHUNK_BYTES
        drives = self.cluster.drives
        return [
            name
            for name in self.cluster.world.running()
            if drives[name].bytes_free < required_bytes
        ]

    def _describe_unfreed(self) -> str:
        for drive in self.checks.inspector.written_contents(self._list_full_members()):
            if paths := [
                str(file) for file in self.files.files_in_states("deleted") if drive.chunks_of(file)
            ]:
                return f"{drive.member} is full, and keeps the deleted files {', '.join(paths)}."
        return ""
