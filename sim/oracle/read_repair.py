"""Checks that read repair updates stale replicas (I6).

With hinted handoff and anti-entropy paused, diverged keys are read with R=N. A second later, every
owner must have the merged record.
"""

from collections.abc import Sequence
from itertools import cycle

import attrs
from twisted.internet.defer import gatherResults

from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.record import EMPTY, Record
from sim.clients import requests
from sim.clients.http_client import Response, request_bytes
from sim.oracle.disk_mirror import covers, describe_record
from sim.oracle.quiescent import FinalCheckerBase

TASKS = ("handoff", "antientropy", "tombstones")
"""The background tasks that could otherwise modify the records under test."""

KEYS_MAX = 8
"""Maximum number of keys to read."""

TASK_STEP_S = 5.0
"""Longest duration of one step of a background task."""

REPAIR_TIMEOUT_S = 1.0
"""Time allowed for read repair; well below the anti-entropy interval."""


@attrs.frozen
class RepairProbe:
    """A read of a row from all of its owners."""

    row: bytes
    node: str
    owners: tuple[str, ...]
    merged_record: Record
    """The merge of all owners' records before the read."""


class ReadRepairChecker(FinalCheckerBase):
    is_paused: bool = False
    """True if every node has confirmed that its tasks are paused."""

    def pause(self) -> None:
        """Pause background repair, and advance time until steps in progress have finished."""
        self.is_paused = not self._send_task_command("pause")
        self.world.run_for(TASK_STEP_S)

    def resume(self) -> None:
        for node in self._send_task_command("resume"):
            if node in self._live_members():
                self.record_violation("I15", f"{node} did not resume its paused background tasks")

    def check_repaired(self, rows: Sequence[bytes]) -> None:
        """Read diverged rows, and check that read repair fixes them (I6). Call `pause()` first."""
        if not self.is_paused:
            return
        due_rows = [row for row in rows if self._needs_repair(row)][:KEYS_MAX]
        probes = list(map(self._prepare_probe, due_rows, cycle(self._live_members())))
        if not probes:
            return
        responses = self._send_all([(probe.node, self._build_request(probe)) for probe in probes])
        self.world.run_for(REPAIR_TIMEOUT_S)
        for probe, response in zip(probes, responses, strict=True):
            self._check_probe(probe, response)

    # Reads.

    def _needs_repair(self, row: bytes) -> bool:
        """Return True if a row's replicas differ, and a read must repair all of them.

        Excludes owners with a stalled disk, or with a fallback replica that is merged into their
        reply. Also excludes versioned buckets, whose reads are scans without read repair.
        """
        location = self.registry.locate(row)
        if location is not None and versioning_of(location.bucket.properties):
            return False
        owners = self.idle_checks.owners(row)
        world = self.world
        mirrors = [self.registry.mirrors.get(owner) for owner in owners]
        if any(mirror is None or row in mirror.fallback_records for mirror in mirrors):
            return False
        if any(world.hosts[owner].drive.stalled for owner in owners):
            return False
        records = [mirror.records.get(row, EMPTY) for mirror in mirrors if mirror is not None]
        return any(not record.has_same_versions(records[0]) for record in records[1:])

    def _prepare_probe(self, row: bytes, node: str) -> RepairProbe:
        """Prepare a read, capturing the owners' current records."""
        registry = self.registry
        owners = self.idle_checks.owners(row)
        merged_record = EMPTY
        is_last_write_wins = registry.is_last_write_wins(row)
        for owner in owners:
            record = registry.owned_record(owner, row)
            merged_record = merged_record.merge(record, latest=is_last_write_wins)
        return RepairProbe(row, node, owners, merged_record)

    def _build_request(self, probe: RepairProbe) -> bytes:
        location = self.registry.locate(probe.row)
        assert location is not None
        return requests.object_request(b"GET", *location.file, {"r": str(len(probe.owners))}, [])

    def _check_probe(self, probe: RepairProbe, response: Response) -> None:
        """Check the replicas after a read, unless an owner timed out or erasure-coded the file."""
        registry = self.registry
        responders = response.header(b"x-dynamo-replicas").split(", ")
        if not set(hosts_of(probe.owners)) <= set(responders) or self._was_coded_since(probe):
            return
        is_last_write_wins = registry.is_last_write_wins(probe.row)
        for owner in probe.owners:
            record = registry.owned_record(owner, probe.row)
            merged_record = record.merge(probe.merged_record, latest=is_last_write_wins)
            has_context = covers(record.context, probe.merged_record.context)
            if has_context and merged_record.has_same_versions(record):
                self.record_pass("I6")
                continue
            self.record_violation(
                "I6",
                f"{probe.node} read {registry.describe_row(probe.row)} from all owners. "
                f"Together they knew {describe_record(probe.merged_record)}, but {owner} "
                f"still has {describe_record(record)}",
            )

    def _was_coded_since(self, probe: RepairProbe) -> bool:
        uncoded_dots = {(v.actor, v.counter) for v in probe.merged_record.versions if not v.coded}
        records = [self.registry.owned_record(owner, probe.row) for owner in probe.owners]
        return any(
            v.coded and (v.actor, v.counter) in uncoded_dots for r in records for v in r.versions
        )

    # Requests.

    def _live_members(self) -> list[str]:
        return [name for name in self.world.running() if name in self.world.present_nodes()]

    def _send_task_command(self, command: str) -> list[str]:
        """Send a command for each task to all nodes. Return the nodes that did not confirm it."""
        jobs = [
            (node, request_bytes(b"POST", f"/v1/background/{task}/{command}".encode(), []))
            for node in self._live_members()
            for task in TASKS
        ]
        responses = zip(jobs, self._send_all(jobs), strict=True)
        failed_nodes = [node for (node, _), response in responses if response.status != 200]
        return list(dict.fromkeys(failed_nodes))

    def _send_all(self, jobs: Sequence[tuple[str, bytes]]) -> list[Response]:
        """Send requests concurrently and await the responses, retrying once on stale
        connections."""
        responses: dict[int, Response] = {}
        pending_indexes = list(range(len(jobs)))
        for _ in range(2):
            round_responses = self.world.schedule.wait(
                gatherResults([self.clients.send(*jobs[index]) for index in pending_indexes])
            )
            responses.update(zip(pending_indexes, round_responses, strict=True))
            pending_indexes = [index for index in pending_indexes if responses[index].stale]
        return list(responses.values())
