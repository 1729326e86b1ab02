"""Draws the plan of a combined run.

Each seed enables a random subset of the features, because some mask the bugs that others expose
(swarm testing, Groce et al., ISSTA 2012). A preset enables a fixed one.
"""

from collections.abc import Collection
from random import Random

from sim.combined.clock_corrections import add_clock_correction
from sim.combined.compactions import add_compactions
from sim.combined.episodes import DISK_SIZES, EpisodeBuilder
from sim.combined.pauses import add_pauses
from sim.combined.sizes import draw_large_file_sizes, draw_sizes
from sim.world.plan import Plan, PlannedBucket

INCIDENTS = {
    "network": 0.3,
    "processes": 0.3,
    "disks": 0.25,
    "commands": 0.25,
    "eviction": 0.22,
    "restores": 0.3,
    "late_volumes": 0.2,
    "identities": 0.2,
    "growth": 0.12,
    "rotation": 0.15,
    "replication_factor": 0.2,
    "undelete": 0.15,
    "settings": 0.4,
    "trial_machine": 0.08,
    "missed_node": 0.08,
    "renewals": 0.06,
    "wrong_clocks": 0.08,
    "hasty_leave": 0.04,
    "used_bucket": 0.04,
}
"""The features that add steps to a plan, and the probability of each."""

OPTIONS = {
    "bootstrap": 0.3,
    "codes": 0.4,
    "versioning": 0.4,
    "locks": 0.2,
    "encryption": 0.2,
    "multipart": 0.3,
    "lifecycle": 0.2,
    "single_writes": 0.4,
    "sizes": 0.5,
    "keys": 0.5,
    "random_preference": 0.5,
    "chunk_sizes": 0.5,
    "moves": 0.4,
    "bulk_delete": 0.25,
}
"""The features that last for a whole run. With `single_writes`, a bucket has `w: 1`."""

INDEPENDENT_OPTIONS = ("random_preference", "chunk_sizes", "moves", "bulk_delete")
"""The options that are drawn from a stream of their own, and change nothing else in a plan."""

PRESETS = {
    "operator": ("commands", "disks", "codes"),
    "identity": ("identities", "restores", "late_volumes"),
    "rebuild": ("eviction", "processes", "codes", "single_writes"),
    "undelete": ("undelete", "commands", "versioning", "encryption", "codes"),
    "diagnosis": ("diagnosis", "single_writes"),
}

CHUNK_BYTES = 8192
"""Large enough that chunks, not metadata, dominate disk usage."""

MEMBERS_MAX = 5


DAY_S = 10.0
"""The length of a day for expiry. With `lifecycle`, also the grace period of a deleted bucket."""

SHAPES = {(1, 1): 5, (2, 1): 2, (3, 2): 5, (3, 3): 1, (4, 0): 5, (5, 0): 2}
PLAIN_SHAPES = {(2, 0): 1, (3, 0): 8, (3, 1): 1, (4, 0): 7, (5, 0): 1}
EVICTION_SHAPES = {(4, 0): 8, (4, 1): 1, (5, 0): 1}
DIAGNOSIS_SHAPES = {(4, 0): 2, (4, 1): 1, (5, 0): 2, (5, 1): 1, (6, 0): 3}
"""Selection weights of cluster shapes, keyed by (hosts, multi-disk hosts)."""


def draw(seed: int, preset: str = "") -> Plan:
    rng = Random(f"{seed}:combined:{preset}")
    features = PRESETS[preset] if preset else _draw_features(rng) + _draw_independent(seed)
    host_count, multi_disk_count = _draw_shape(rng, features)
    hosts = [f"n{number}" for number in range(1, host_count + 1)]
    disks = {
        host: (0, *rng.choices(DISK_SIZES, k=rng.choice((2, 3) if host_count < 3 else (1, 1, 2))))
        for host in hosts[:multi_disk_count]
    }
    episodes = EpisodeBuilder(rng, hosts, list(disks), features)
    for feature in features:
        if feature in INCIDENTS:
            episodes.add_episodes(feature)
    if "diagnosis" in features:
        buckets = _draw_diagnosed_buckets(rng)
        episodes.add_diagnoses(has_single_replicas=any(bucket.n == 1 for bucket in buckets))
    else:
        buckets = _draw_buckets(rng, features, host_count)
    plan = Plan(
        seed=seed,
        size=host_count + 1,
        founders=1 if "growth" in features else host_count,
        clients=1,
        seconds=episodes.end_time(),
        operations=(),
        faults=tuple(sorted(episodes.steps, key=lambda step: step.at)),
        processes={host: len(sizes) for host, sizes in disks.items()},
        room=MEMBERS_MAX if disks else 1,
        disks=disks,
        chunk_bytes=CHUNK_BYTES,
        operator_buckets=buckets,
        features=features,
        sizes=draw_sizes(rng) | draw_large_file_sizes(seed) if "sizes" in features else {},
    )
    return plan if preset else add_pauses(add_compactions(add_clock_correction(plan)))


def _draw_features(rng: Random) -> tuple[str, ...]:
    while True:
        features = [
            name
            for name, odds in (INCIDENTS | OPTIONS).items()
            if name not in INDEPENDENT_OPTIONS and rng.random() < odds
        ]
        if len(INCIDENTS.keys() & features) >= 2:
            return tuple(dict.fromkeys(features + (["codes"] if "hasty_leave" in features else [])))


def _draw_independent(seed: int) -> tuple[str, ...]:
    return tuple(
        name for name in INDEPENDENT_OPTIONS if Random(f"{seed}:{name}").random() < OPTIONS[name]
    )


def _draw_shape(rng: Random, features: Collection[str]) -> tuple[int, int]:
    if "growth" in features:
        return (4 if "eviction" in features else 3), 0
    shapes = SHAPES if "commands" in features else PLAIN_SHAPES
    if "eviction" in features or "hasty_leave" in features:
        shapes = EVICTION_SHAPES
    elif "diagnosis" in features:
        shapes = DIAGNOSIS_SHAPES
    return rng.choices(list(shapes), list(shapes.values()))[0]


def _draw_buckets(
    rng: Random, features: Collection[str], host_count: int
) -> tuple[PlannedBucket, ...]:
    def draw_bucket(name: str, n: int, code: str = "", w: int = 0) -> PlannedBucket:
        has_locks = name == "versions" and "locks" in features
        is_bootstrapped = name != "deletable" and not {"bootstrap", "growth"}.isdisjoint(features)
        is_versioned = name == "versions" or (
            name == "deletable" and "versioning" in features and rng.random() < 0.5
        )
        is_strict = is_versioned or (not w and rng.random() < 0.5)
        return PlannedBucket(
            name,
            n,
            code,
            is_strict,
            w=w,
            has_siblings=not (is_strict or is_bootstrapped) and rng.random() < 0.7,
            is_versioned=is_versioned,
            has_locks=has_locks,
            is_encrypted="encryption" in features and rng.random() < 0.7,
            is_bootstrapped=is_bootstrapped,
        )

    def draw_redundancy() -> tuple[int, str]:
        return (2, "2+1") if "codes" in features and rng.random() < 0.5 else (3, "")

    buckets = [draw_bucket("plain", rng.choice((3, 3, 2)))]
    if "codes" in features and host_count >= 3:
        n, code = (3, "4+2") if host_count > 3 and rng.random() < 0.5 else (2, "4+1")
        buckets.append(draw_bucket("coded", n, "2+1" if "hasty_leave" in features else code))
    if not {"versioning", "locks"}.isdisjoint(features):
        buckets.append(draw_bucket("versions", *draw_redundancy()))
    if "single_writes" in features:
        buckets.append(draw_bucket("quick", 3, w=1))
    if "undelete" in features:
        buckets.append(draw_bucket("deletable", *draw_redundancy()))
    if "used_bucket" in features:
        buckets.append(PlannedBucket("branch", 3, "", is_strict=False, w=1, has_siblings=True))
    # A bucket with one replica prevents every removal and eviction, so most runs have none.
    if host_count > 1 and rng.random() < (0.6 if host_count == 2 else 0.1):
        buckets.append(draw_bucket("single", 1))
    return tuple(buckets)


def _draw_diagnosed_buckets(rng: Random) -> tuple[PlannedBucket, ...]:
    """Draw any quorums, or only majorities, which tolerate some faults."""
    has_majorities = rng.random() < 0.5

    def draw_bucket(name: str) -> PlannedBucket:
        n = rng.choice((3, 5) if has_majorities else (1, 2, 3, 4, 5))
        quorums = (0,) if has_majorities else (0, 1, n)
        kind = rng.choice(("siblings", "latest", "versioned", "coded" if n > 2 else "latest"))
        return PlannedBucket(
            name,
            n,
            rng.choice(("2+1", "2+2", "3+2")) if kind == "coded" else "",
            is_strict=kind == "versioned" or rng.random() < 0.6,
            w=rng.choice(quorums),
            r=rng.choice(quorums),
            has_siblings=kind == "siblings",
            is_versioned=kind == "versioned",
        )

    return tuple(map(draw_bucket, ("first", "second", "third")))
