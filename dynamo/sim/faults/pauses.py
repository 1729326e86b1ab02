"""Generates pauses of a node or its network that leave stale requests in its sockets.

Clients use keys and buckets whose primary owner is paused, and then make newer changes through
other nodes. When the node resumes, the stale requests must not undo those changes.

The same workload accompanies gray failures: a blocked port or a completely full disk.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from random import Random
from typing import Any

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.sim.clients.workload import BUCKETS, KNOWN, SMALL
from dynamo.sim.faults.faults import between
from dynamo.sim.faults.network import FIREWALLS, LINK_KINDS
from dynamo.sim.faults.scenarios import COPIES, ZONE
from dynamo.sim.world.plan import Script, rounded_fault

SHARE = 0.3
"""Fraction of runs with pauses."""

NAMESPACE = b"buckets!"
"""The ring namespace in which bucket names are hashed to choose their coordinator."""

NAPPING = "nap"
"""Name prefix of the buckets that are changed around a pause."""

TIMEOUTS_S = (0.15, 0.3, 1.0, 2.0, 5.0, 10.0)
"""The nodes' internal timeouts. Pauses that slightly exceed one find the most bugs."""
SHORTEST_S = 0.1
LONGEST_S = 60.0

KINDS = ("pause", "pause", "pause", "pause", "hold", "hold", "disk_stalled")
"""Pause fault types, repeated for weighting."""
GRAY_FAILURES = (*FIREWALLS, "port_closed", "stream_stall", "disk_filled", "disk_filled")
"""Gray failure types, in which the node keeps running."""
GRAY_FAILURE_SHARE = 0.3
"""Fraction of runs with gray failures instead of pauses."""
PATIENCE_S = (0.2, 0.5, 1.0, 2.5)
"""Choices for the client timeout."""
KEYS = 5
"""Number of keys written around each pause."""
KEY_BUCKETS = ("plain", "latest", "latest", "strict", "single", "fast")
BEFORE_S = 1.5
"""Maximum lead time for creating keys and buckets before a pause."""
LAST_S = 8.0
"""Length of the final period of a run, in which no new pause starts."""
REPEATED = ("put", "delete")
"""Operation types that can be retried with an idempotency key."""


def choose_kinds(rng: Random, *, links: bool) -> tuple[str, ...]:
    """Choose pauses, gray failures or neither for a run. If `links`, no disk is filled."""
    drawn = rng.random()
    if drawn < SHARE:
        return KINDS
    if drawn < SHARE + GRAY_FAILURE_SHARE:
        return tuple([kind for kind in GRAY_FAILURES if kind in LINK_KINDS or not links])
    return ()


def draw(
    rng: Random,
    *,
    names: Sequence[str],
    clients: int,
    seconds: float,
    partitions: int,
    kinds: Sequence[str] = KINDS,
    first: int = 1,
) -> Script:
    """Generate pauses of the members `names`, with concurrent client operations."""
    ring = Ring([RingMember(name, ZONE) for name in names], partitions, COPIES)
    story = _PauseScript(rng, names, clients, first, ring)
    at = rng.uniform(BEFORE_S, 0.4 * seconds)
    while at < seconds - LAST_S:
        lasts = _length(rng)
        story.sleep(at, lasts, kinds)
        at += lasts + rng.uniform(10.0, 40.0)
    # Drop operations that would overlap the final checks.
    story.operations = [operation for operation in story.operations if operation.at < seconds]
    return story


def _length(rng: Random) -> float:
    """Choose the duration of a pause, in seconds."""
    if rng.random() < 0.7:
        return rng.choice(TIMEOUTS_S) * rng.uniform(1.0, 1.5)
    return between(rng, SHORTEST_S, LONGEST_S)


class _PauseScript(Script):
    """Builds a run's pauses and the client operations around them."""

    def __init__(self, rng: Random, names: Sequence[str], clients: int, first: int, ring: Ring):
        super().__init__(rng, names, clients, first)
        self._ring = ring
        self._stems = count(1)
        """Counter for unique key and bucket names."""

    def sleep(self, at: float, lasts: float, kinds: Sequence[str]) -> None:
        """Add a pause of a random node, and operations that depend on that node."""
        sleeper = self.rng.choice(self.names)
        kind = self.rng.choice(kinds)
        self.faults.append(rounded_fault(at, kind, [sleeper], lasts))
        for _ in range(KEYS):
            self._write_key(at, lasts, sleeper)
        self._change_bucket(at, lasts, sleeper)

    def _write_key(self, at: float, lasts: float, sleeper: str) -> None:
        """Add a write whose primary owner is paused, followed by overwrites through other nodes."""
        rng = self.rng
        bucket = self.rng.choice(KEY_BUCKETS)
        blind = bucket == "latest" or rng.random() < 0.6
        key, others = self._key(bucket, "f/" if blind else KNOWN, sleeper)
        what = {"client": self.any_client(), "bucket": bucket, "key": key}
        kinds = ("put", "put", "create", "delete", "erase") if blind else ("update", "delete")

        def write(when: float, kind: str, entry: str, **more: Any) -> int:
            may_see = kind in ("delete", "erase", "put") and rng.random() < 0.3
            seen = kind != "create" and (not blind or may_see)
            return self._add(at=when, kind=kind, entry=entry, seen=seen, **what, **more)

        if not blind or rng.random() < 0.7:
            write(at - rng.uniform(0.5, BEFORE_S), "create", rng.choice(self.names))
            self._add(at=at - 0.3, kind="get", entry=rng.choice(others), **what)
        kind = rng.choice(kinds)
        (entry, timeout_s) = self._asked(others, sleeper, 0.4)
        again = rng.choice(others) if timeout_s and rng.random() < 0.5 else ""
        again = again if kind in REPEATED else ""
        begun = at + rng.uniform(0.0, min(lasts, 1.0))
        last = write(begun, kind, entry, patience=timeout_s, again=again)
        for _ in range(rng.choice((1, 1, 2))):
            kind = kind if rng.random() < 0.3 else rng.choice(kinds)
            last = write(begun, kind, rng.choice(others), after=last)
        woken = at + lasts + rng.uniform(0.5, 3.0)
        self._add(at=woken, kind="get", entry=rng.choice(self.names), **what)

    def _change_bucket(self, at: float, lasts: float, sleeper: str) -> None:
        """Delete, recreate and write to a bucket whose coordinator is paused."""
        rng = self.rng
        name = self._bucket(sleeper)
        what = {"client": self.any_client(), "bucket": name}
        others = [node for node in self.names if node != sleeper]

        def do(when: float, kind: str, entry: str, **more: Any) -> int:
            key = "" if kind.startswith("bucket_") else f"f/{rng.randrange(2)}"
            return self._add(at=when, kind=kind, entry=entry, key=key, **what, **more)

        if rng.random() < 0.8:
            last = do(at - BEFORE_S, "bucket_put", rng.choice(self.names))
            do(at - BEFORE_S, "put", rng.choice(self.names), after=last)
        entry, timeout_s = self._asked(others, sleeper, 0.3)
        begun = at + rng.uniform(0.0, min(lasts, 1.0))
        last = do(begun, "bucket_delete", entry, patience=timeout_s)
        repeated = ("bucket_delete",) if rng.random() < 0.3 else ()
        for kind in (*repeated, "bucket_put", "put", "put"):
            last = do(begun, kind, rng.choice(others), after=last)
        do(at + lasts + rng.uniform(0.5, 3.0), "get", rng.choice(self.names))

    def _asked(self, others: Sequence[str], sleeper: str, share: float) -> tuple[str, float]:
        """Choose a request's coordinator and client timeout (0 for the default).

        With probability `share`, choose the paused node, with a short timeout.
        """
        if self.rng.random() < share:
            return sleeper, self.rng.choice(PATIENCE_S)
        return self.rng.choice(others), self.rng.choice((0.0, *PATIENCE_S))

    def _key(self, bucket: str, prefix: str, first: str) -> tuple[str, list[str]]:
        """Return a new key whose primary owner is the node `first`, and candidate coordinators.

        The candidates are the key's non-owners, or its other owners if every node is an owner.
        """
        bucket_id = Bucket(bucket, generation=1).bucket_id
        while True:
            key = f"{prefix}nap{next(self._stems)}"
            ranking = self._ranking(bucket_id, key)
            if ranking[0] == first:
                strangers = list(ranking[BUCKETS[bucket].n or COPIES :])
                return key, strangers or list(ranking[1:])

    def _bucket(self, first: str) -> str:
        """Return a new bucket name whose changes are coordinated by the node `first`."""
        while True:
            name = f"{NAPPING}{next(self._stems)}"
            if self._ranking(NAMESPACE, name)[0] == first:
                return name

    def _ranking(self, bucket_id: bytes, key: str) -> tuple[str, ...]:
        return self._ring.ranking(self._ring.partition(bucket_id, key.encode()))

    def _add(self, *, at: float, kind: str, **what: Any) -> int:
        size = self.rng.randint(*SMALL) if kind in ("create", "put", "update") else 0
        return self.add(at, kind, size=size, **what)
