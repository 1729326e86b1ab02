"""Generates races: concurrent, mostly conditional operations on one file.

Races use linearizable buckets (`sim.oracle.conditional_writes`). A conditional write takes
milliseconds, so random faults would rarely hit one. Races are therefore also scheduled just before
planned faults, and some add their own.
"""

from collections.abc import Sequence

import attrs

from dynamo.features.versioning.rules.file_versions import Versioning
from dynamo.kernel.model.bucket import BucketProperties
from sim.world.plan import PlanBuilder, PlannedFault


@attrs.frozen
class LinearizableBucket:
    """The settings of a linearizable bucket, which supports conditional writes."""

    replicas: int
    versioning: Versioning = ""

    @property
    def properties(self) -> BucketProperties:
        return BucketProperties(n=self.replicas, conflicts="latest", quorum="strict")


LINEARIZABLE_BUCKETS = {
    "exact": LinearizableBucket(3),
    "exact-wide": LinearizableBucket(5),
    "versioned": LinearizableBucket(3, "Enabled"),
    "suspended": LinearizableBucket(3, "Suspended"),
}
"""The linearizable buckets. A run creates only those that its plan uses."""

BUCKET_WEIGHTS = (5, 1, 3, 1)
"""Selection weights of the linearizable buckets, in order."""

WEIGHTS = {"create_if": 6, "replace_if": 8, "delete_if": 3, "put": 2, "delete": 2, "get": 6}
"""Operation weights in a race. `replace_if` and `delete_if` use the last ETag that any client has
seen, after a fresh read if `Operation.seen`."""

RACES = 24
"""Number of randomly timed races per run."""

RACERS = (2, 6)
SPREADS_S = (0.001, 0.01, 0.01, 0.1)
"""Choices for the window in which a race's requests start."""

CLIENT_TIMEOUTS_S = (0.0, 0.0, 0.002, 0.005, 0.01, 0.03, 0.3, 1.5)
"""Choices for the client timeout. Short timeouts make a retry overlap the first attempt."""

RACE_FAULTS = ("kill", "power_cut", "pause", "pause")
RACE_FAULTS_SHARE = 0.2
FRESH_FILES = 3
"""Number of files whose re-creation races with tombstone purging."""


class RacePlanBuilder(PlanBuilder):
    """Builds a run's races. Repeat a node in `names` to give it more requests."""

    def add_races(
        self, faults: Sequence[PlannedFault], seconds: float, *, links_only: bool
    ) -> None:
        """Generate races that coincide with `faults`. If `links_only`, add no process faults."""
        rng = self.rng
        buckets = rng.choices(list(LINEARIZABLE_BUCKETS), BUCKET_WEIGHTS, k=rng.randint(1, 4))
        files = [(bucket, f"f/race{number}") for number, bucket in enumerate(buckets)]
        for _ in range(RACES):
            start_s = rng.uniform(0.0, seconds)
            coordinator = self._add_race(start_s, *rng.choice(files))
            if not links_only and rng.random() < RACE_FAULTS_SHARE:
                fault_start_s = start_s + rng.uniform(0.001, 0.015)
                duration_s = rng.uniform(0.05, 3.0)
                kind = rng.choice(RACE_FAULTS)
                self.faults.append(PlannedFault(fault_start_s, kind, (coordinator,), duration_s))
        for fault in rng.sample(faults, min(len(faults), RACES // 2)):
            file = rng.choice(files)
            self._add_race(fault.at - rng.uniform(0.0, 0.015), *file)
            self._add_race(
                fault.at + rng.choice((0.0, fault.seconds)) + rng.uniform(0.0, 2.0), *file
            )
        for number in range(FRESH_FILES):
            self._add_purge_race(rng.uniform(0.0, seconds), buckets[0], f"f/fresh{number}")

    def _add_race(self, start_s: float, bucket: str, key: str) -> str:
        """Add concurrent operations on one key, and return the coordinator of the first."""
        rng = self.rng
        first_index = len(self.operations)
        spread_s = rng.choice(SPREADS_S)
        for kind in rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=rng.randint(*RACERS)):
            self._add_operation(start_s + rng.uniform(0.0, spread_s), kind, bucket, key)
        return self.operations[first_index].entry

    def _add_purge_race(self, start_s: float, bucket: str, key: str) -> None:
        """Add writes that recreate a deleted file while its tombstone is being purged.

        The requests carry no idempotency keys, which would delay the purge.
        """
        self._add_operation(start_s, "put", bucket, key, may_time_out=False)
        self._add_operation(start_s + 0.1, "delete", bucket, key, may_time_out=False)
        start_s += self.rng.uniform(0.2, 5.0)
        for kind in ("create_if", "create_if", "get"):
            self._add_operation(start_s + self.rng.uniform(0.0, 0.01), kind, bucket, key)

    def _add_operation(
        self, start_s: float, kind: str, bucket: str, key: str, *, may_time_out: bool = True
    ) -> None:
        rng = self.rng
        may_repeat = may_time_out and kind != "get"
        size = rng.randint(70_000, 90_000) if rng.random() < 0.04 else rng.randint(24, 400)
        self.add(
            start_s,
            kind,
            client=self.pick_client(),
            entry=rng.choice(self.names),
            bucket=bucket,
            key=key,
            seen=kind in ("replace_if", "delete_if") and rng.random() < 0.3,
            size=size if kind in ("create_if", "replace_if", "put") else 0,
            patience=rng.choice(CLIENT_TIMEOUTS_S) if may_repeat else 0.0,
            again=rng.choice(self.names) if may_repeat and rng.random() < 0.6 else "",
        )
