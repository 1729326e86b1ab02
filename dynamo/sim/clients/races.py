"""Draws races: several clients write and read one file at the same moment, most with a condition.

Races take place in buckets whose answers must be linearizable
(`dynamo.sim.oracle.conditional_writes`). A round of a conditional write lasts a few milliseconds,
so a fault at a random time would hardly ever meet one. Races therefore begin just before the faults
of the run, and some bring a fault of their own.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from dynamo.features.versioning.rules.file_versions import Versioning
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.sim.world.plan import PlannedFault, Script


@attrs.frozen
class ExactBucket:
    """A bucket that takes conditional writes."""

    copies: int
    versioning: Versioning = ""

    @property
    def properties(self) -> BucketProperties:
        return BucketProperties(n=self.copies, conflicts="latest", quorum="strict")


EXACT = {
    "exact": ExactBucket(3),
    "exact-wide": ExactBucket(5),
    "versioned": ExactBucket(3, "Enabled"),
    "suspended": ExactBucket(3, "Suspended"),
}
"""The buckets of races. A run has those that its plan uses."""

SHARES = (5, 1, 3, 1)
"""The weight of each of these buckets."""

WEIGHTS = {"create_if": 6, "replace_if": 8, "delete_if": 3, "put": 2, "delete": 2, "get": 6}
"""The kinds of operation in a race. `replace_if` and `delete_if` name the ETag that their client
reads first (`Operation.seen`), or else the last one that any client has seen."""

RACES = 24
"""Races of a run at random times."""

RACERS = (2, 6)
SPREADS_S = (0.001, 0.01, 0.01, 0.1)
"""Times within which the requests of a race begin."""

PATIENCES_S = (0.0, 0.0, 0.002, 0.005, 0.01, 0.03, 0.3, 1.5)
"""Times after which a client gives up. With the short ones, two tries of a request run at once."""

OWN_FAULTS = ("kill", "power_cut", "pause", "pause")
OWN_FAULTS_SHARE = 0.2
FRESH_FILES = 3
"""Files that are created by a race while the nodes purge their tombstones."""


class Races(Script):
    """The races of a run. A node gets more requests if it is in `names` more often."""

    def draw(self, faults: Sequence[PlannedFault], seconds: float, *, links: bool) -> None:
        """Draw the races for a run with these `faults`. With `links`, no process may fail."""
        rng = self.rng
        buckets = rng.choices(list(EXACT), SHARES, k=rng.randint(1, 4))
        files = [(bucket, f"f/race{number}") for number, bucket in enumerate(buckets)]
        for _ in range(RACES):
            at = rng.uniform(0.0, seconds)
            entry = self._race(at, *rng.choice(files))
            if not links and rng.random() < OWN_FAULTS_SHARE:
                begins, lasts = at + rng.uniform(0.001, 0.015), rng.uniform(0.05, 3.0)
                kind = rng.choice(OWN_FAULTS)
                self.faults.append(PlannedFault(begins, kind, (entry,), lasts))
        for fault in rng.sample(faults, min(len(faults), RACES // 2)):
            file = rng.choice(files)
            self._race(fault.at - rng.uniform(0.0, 0.015), *file)
            self._race(fault.at + rng.choice((0.0, fault.seconds)) + rng.uniform(0.0, 2.0), *file)
        for number in range(FRESH_FILES):
            self._race_with_purge(rng.uniform(0.0, seconds), buckets[0], f"f/fresh{number}")

    def _race(self, at: float, bucket: str, key: str) -> str:
        """Add a race. Return the node that gets its first request."""
        rng, first = self.rng, len(self.operations)
        spread = rng.choice(SPREADS_S)
        for kind in rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=rng.randint(*RACERS)):
            self._add(at + rng.uniform(0.0, spread), kind, bucket, key)
        return self.operations[first].entry

    def _race_with_purge(self, at: float, bucket: str, key: str) -> None:
        """Add creates of a deleted file. Without retry keys, its tombstone goes soon."""
        self._add(at, "put", bucket, key, is_hasty=False)
        self._add(at + 0.1, "delete", bucket, key, is_hasty=False)
        at += self.rng.uniform(0.2, 5.0)
        for kind in ("create_if", "create_if", "get"):
            self._add(at + self.rng.uniform(0.0, 0.01), kind, bucket, key)

    def _add(self, at: float, kind: str, bucket: str, key: str, *, is_hasty: bool = True) -> None:
        rng = self.rng
        may_repeat = is_hasty and kind != "get"
        size = rng.randint(70_000, 90_000) if rng.random() < 0.04 else rng.randint(24, 400)
        self.add(
            at,
            kind,
            client=self.any_client(),
            entry=rng.choice(self.names),
            bucket=bucket,
            key=key,
            seen=kind in ("replace_if", "delete_if") and rng.random() < 0.3,
            size=size if kind in ("create_if", "replace_if", "put") else 0,
            patience=rng.choice(PATIENCES_S) if may_repeat else 0.0,
            again=rng.choice(self.names) if may_repeat and rng.random() < 0.6 else "",
        )
