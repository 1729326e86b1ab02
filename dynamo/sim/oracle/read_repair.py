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
        due = [row for row in rows if self._is_due(row)][:KEYS_MAX] if self.paused else []
        asked = [self._asked(row, nodes[n % len(nodes)]) for n, row in enumerate(due)]
        if not asked:
            return
        answers = self._ask([(of.node, self._request(of)) for of in asked])
        self.world.run_for(SOON_S)
        for of, answer in zip(asked, answers, strict=True):
            self._judge(of, answer)

    # Reads.

    def _is_due(self, row: bytes) -> bool:
        """Return True if a row's replicas differ, and a read must repair all of them.

        Excludes owners with a stalled disk, or with a fallback replica that is merged into their
        reply. Also excludes versioned buckets, whose reads are scans without read repair.
        """
        found = self.registry.locate(row)
        if found is not None and versioning_of(found.bucket.properties):
            return False
        owners = self.rest.owners(row)
        world = self.world
        mirrors = [self.registry.mirrors.get(owner) for owner in owners]
        if any(mirror is None or row in mirror.held for mirror in mirrors):
            return False
        if any(world.hosts[owner].drive.stalled for owner in owners):
            return False
        records = [m.records.get(row, EMPTY) for m in mirrors if m is not None]
        return any(not record.has_same_versions(records[0]) for record in records[1:])

    def _asked(self, row: bytes, node: str) -> Asked:
        """Prepare a read, capturing the owners' current records."""
        registry = self.registry
        owners = self.rest.owners(row)
        known = EMPTY
        latest = registry.is_latest(row)
        for owner in owners:
            known = known.merge(registry.mirrors[owner].records.get(row, EMPTY), latest=latest)
        return Asked(row, node, owners, known)

    def _request(self, of: Asked) -> bytes:
        found = self.registry.locate(of.row)
        assert found is not None
        return requests.on_object(b"GET", *found.file, {"r": str(len(of.owners))}, [])

    def _judge(self, of: Asked, answer: Response) -> None:
        """Check the replicas after a read, unless an owner timed out or erasure-coded the file."""
        registry = self.registry
        counted = answer.header(b"x-dynamo-replicas").split(", ")
        if not set(hosts_of(of.owners)) <= set(counted) or self._was_coded_since(of):
            return
        for owner in of.owners:
            has = registry.mirrors[owner].records.get(of.row, EMPTY)
            merged = has.merge(of.known, latest=registry.is_latest(of.row))
            if covers(has.context, of.known.context) and merged.has_same_versions(has):
                self.held("I6")
                continue
            self.broken(
                "I6",
                f"{of.node} read {registry.told(of.row)} from all owners. Together they knew "
                f"{describe(of.known)}, but {owner} still has {describe(has)}",
            )

    def _was_coded_since(self, of: Asked) -> bool:
        whole = {(v.actor, v.counter) for v in of.known.versions if not v.coded}
        records = [self.registry.mirrors[owner].records.get(of.row, EMPTY) for owner in of.owners]
        return any(v.coded and (v.actor, v.counter) in whole for r in records for v in r.versions)

    # Requests.

    def _nodes(self) -> list[str]:
        return [name for name in self.world.running() if name in self.world.present()]

    def _refusing(self, word: str) -> list[str]:
        """Send a command for each task to all nodes. Return the nodes that did not confirm it."""
        work = [
            (node, request_bytes(b"POST", f"/v1/background/{task}/{word}".encode(), []))
            for node in self._nodes()
            for task in TASKS
        ]
        answers = zip(work, self._ask(work), strict=True)
        refusing = [node for (node, _), a in answers if a.status != 200]
        return list(dict.fromkeys(refusing))

    def _ask(self, work: Sequence[tuple[str, bytes]]) -> list[Response]:
        """Send requests concurrently and await the responses, retrying once on stale
        connections."""
        answers: dict[int, Response] = {}
        left = list(range(len(work)))
        for _ in range(2):
            got = self.world.schedule.wait(
                gatherResults([self.clients.ask(*work[n]) for n in left])
            )
            answers.update(zip(left, got, strict=True))
            left = [number for number in left if answers[number].stale]
        return list(answers.values())
