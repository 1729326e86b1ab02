"""Combined runs with scripted steps, one for each mutant of `of_recoveries`.

The seed chooses only the client's operations and the timing, so most seeds find the mutant.
"""

import attrs

from sim.combined.plan import CHUNK_BYTES
from sim.world.plan import Plan, PlannedBucket, PlannedFault
from tests.mutants.former_review import CLUSTER_RESTORE, EVICTION, LATE_NODE, LATE_VOLUMES
from tests.mutants.of_recoveries import BOOTSTRAP

STRICT = PlannedBucket("plain", 3, "", is_strict=True)
SINGLE_WRITES = PlannedBucket("quick", 3, "", is_strict=False, w=1)
VERSIONED = attrs.evolve(STRICT, name="versions", is_versioned=True, is_bootstrapped=True)


def _script(
    founders: int, bucket: PlannedBucket, features: str, *steps: tuple[float, str, str, float]
) -> Plan:
    """Build a plan from steps of (time, kind, hosts, duration)."""
    faults = [PlannedFault(at, kind, tuple(hosts.split()), s) for at, kind, hosts, s in steps]
    return Plan(
        seed=0,
        size=4,
        founders=founders,
        clients=1,
        seconds=max(fault.at + fault.seconds for fault in faults) + 3,
        operations=(),
        faults=tuple(faults),
        chunk_bytes=CHUNK_BYTES,
        operator_buckets=(bucket,),
        features=tuple(features.split()),
    )


SCRIPTS = {
    BOOTSTRAP: _script(
        1, VERSIONED, "growth", (0, "kill", "n1", 10), (1, "join", "n2", 0), (1, "join", "n3", 0)
    ),
    LATE_VOLUMES: _script(
        3, attrs.evolve(STRICT, n=2), "late_volumes", (1, "unmount", "n2 n3", 25)
    ),
    LATE_NODE: _script(
        3,
        STRICT,
        "restores",
        (1, "snapshot", "n2 n3", 0),
        (20, "stop", "n1", 22),
        (21, "restore", "n2 n3", 0.5),
        (37, "kill", "n2 n3", 0.5),
    ),
    CLUSTER_RESTORE: _script(
        4,
        STRICT,
        "restores",
        (0, "kill", "n4", 22),
        (10, "snapshot", "n1", 0),
        (13, "snapshot", "n2", 0),
        (16, "snapshot", "n3", 0),
        (18, "restore", "n1 n2 n3", 0.5),
    ),
    EVICTION: _script(4, SINGLE_WRITES, "eviction single_writes", (0, "partition", "n1", 40)),
}

SYMPTOMS = {
    **dict.fromkeys(SCRIPTS, r"I1: The stored write .* reads as \[404\]"),
    BOOTSTRAP: r"I29: .*/v1/buckets/versions",
}
"""A pattern for the violation that each mutant causes."""
