"""Checks that read repair updates stale replicas (I6).

With hinted handoff and anti-entropy paused, diverged keys are read with R=N. A second later, every
owner must have the merged record.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs
from twisted.internet.defer import gatherResults

from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.sim.clients import requests
from dynamo.sim.clients.http_client import Response, request_bytes
from dynamo.sim.oracle.disk_mirror import covers, describe
from dynamo.sim.oracle.quiescent import FinalChecks

TASKS = ("handoff", "antientropy", "tombstones")
"""The background tasks that could otherwise modify the records under test."""

KEYS_MAX = 8
"""Maximum number of keys to read."""

STEP_S = 5.0
"""Longest duration of one step of a background task."""

SOON_S = 1.0
"""Time allowed for read repair; well below the anti-entropy interval."""


@attrs.frozen
class Asked:
    """A read of a row from all of its owners."""

    row: bytes
    node: str
    owners: tuple[str, ...]
    known: Record
    """The merge of all owners' records before the read."""


class RepairChecks(FinalChecks):
    paused: bool = False
    """True if every node has confirmed that its tasks are paused."""

    def pause(self) -> None:
        """Pause background repair, and advance time until steps in progress have finished."""
        self.paused = not self._refusing("pause")
        self.world.run_for(STEP_S)

    def resume(self) -> None:
        for node in self._refusing("resume"):
            if node in self._nodes():
                self.broken("I15", f"{node} did not resume its paused background tasks")

    def mended(self, rows: Sequence[bytes]) -> None:
        """Read diverged rows, and check that read repair fixes them (I6). Call `pause()` first."""
        nodes = self._nodes()
        due_rows = [row for row in rows if self._is_due(row)][:KEYS_MAX] if self.paused else []
        probes = [self._asked(row, nodes[index % len(nodes)]) for index, row in enumerate(due_rows)]
        if not probes:
            return
        responses = self._ask([(probe.node, self._request(probe)) for probe in probes])
        self.world.run_for(SOON_S)
        for probe, response in zip(probes, responses, strict=True):
            self._judge(probe, response)

    # Reads.

    def _is_due(self, row: bytes) -> bool:
        """Return True if a row's replicas differ, and a read must repair all of them.

        Excludes owners with a stalled disk, or with a fallback replica that is merged into their
        reply. Also excludes versioned buckets, whose reads are scans without read repair.
        """
        location = self.registry.locate(row)
        if location is not None and versioning_of(location.bucket.properties):
            return False
        owners = self.rest.owners(row)
        world = self.world
        mirrors = [self.registry.mirrors.get(owner) for owner in owners]
        if any(mirror is None or row in mirror.held for mirror in mirrors):
            return False
        if any(world.hosts[owner].drive.stalled for owner in owners):
            return False
        records = [mirror.records.get(row, EMPTY) for mirror in mirrors if mirror is not None]
        return any(not record.has_same_versions(records[0]) for record in records[1:])

    def _asked(self, row: bytes, node: str) -> Asked:
        """Prepare a read, capturing the owners' current records."""
        registry = self.registry
        owners = self.rest.owners(row)
        merged_record = EMPTY
        is_last_write_wins = registry.is_latest(row)
        for owner in owners:
            merged_record = merged_record.merge(
                registry.mirrors[owner].records.get(row, EMPTY), latest=is_last_write_wins
            )
        return Asked(row, node, owners, merged_record)

    def _request(self, probe: Asked) -> bytes:
        location = self.registry.locate(probe.row)
        assert location is not None
        return requests.on_object(b"GET", *location.file, {"r": str(len(probe.owners))}, [])

    def _judge(self, probe: Asked, response: Response) -> None:
        """Check the replicas after a read, unless an owner timed out or erasure-coded the file."""
        registry = self.registry
        responders = response.header(b"x-dynamo-replicas").split(", ")
        if not set(hosts_of(probe.owners)) <= set(responders) or self._was_coded_since(probe):
            return
        for owner in probe.owners:
            record = registry.mirrors[owner].records.get(probe.row, EMPTY)
            merged_record = record.merge(probe.known, latest=registry.is_latest(probe.row))
            if covers(record.context, probe.known.context) and merged_record.has_same_versions(
                record
            ):
                self.held("I6")
                continue
            self.broken(
                "I6",
                f"{probe.node} read {registry.told(probe.row)} from all owners. Together they knew "
                f"{describe(probe.known)}, but {owner} still has {describe(record)}",
            )

    def _was_coded_since(self, probe: Asked) -> bool:
        uncoded_dots = {(v.actor, v.counter) for v in probe.known.versions if not v.coded}
        records = [
            self.registry.mirrors[owner].records.get(probe.row, EMPTY) for owner in probe.owners
        ]
        return any(
            v.coded and (v.actor, v.counter) in uncoded_dots for r in records for v in r.versions
        )

    # Requests.

    def _nodes(self) -> list[str]:
        return [name for name in self.world.running() if name in self.world.present()]

    def _refusing(self, command: str) -> list[str]:
        """Send a command for each task to all nodes. Return the nodes that did not confirm it."""
        jobs = [
            (node, request_bytes(b"POST", f"/v1/background/{task}/{command}".encode(), []))
            for node in self._nodes()
            for task in TASKS
        ]
        responses = zip(jobs, self._ask(jobs), strict=True)
        failed_nodes = [node for (node, _), response in responses if response.status != 200]
        return list(dict.fromkeys(failed_nodes))

    def _ask(self, jobs: Sequence[tuple[str, bytes]]) -> list[Response]:
        """Send requests concurrently and await the responses, retrying once on stale
        connections."""
        responses: dict[int, Response] = {}
        pending_indexes = list(range(len(jobs)))
        for _ in range(2):
            round_responses = self.world.schedule.wait(
                gatherResults([self.clients.ask(*jobs[index]) for index in pending_indexes])
            )
            responses.update(zip(pending_indexes, round_responses, strict=True))
            pending_indexes = [index for index in pending_indexes if responses[index].stale]
        return list(responses.values())
