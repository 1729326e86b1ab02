"""Sleeps: a node, or its network, stops for a while with unread requests in its sockets.

Meanwhile the other nodes do what the sleeping node was asked for, and the clients make newer
changes. When the node wakes up, it finds the old requests. They must not undo the newer changes. To
test this, clients write keys and change buckets for which other nodes ask the sleeping node first.

The same requests go with the faults in which a node runs and cannot do its part: a firewall blocks
one of its ports, or another program fills its disk.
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
"""The share of runs that have sleeps."""

NAMESPACE = b"buckets!"
"""Nodes ask each other about a bucket in the order in which this namespace ranks them."""

NAPPING = "nap"
"""Prefix for the names of buckets that are changed around a sleep."""

TIMEOUTS_S = (0.15, 0.3, 1.0, 2.0, 5.0, 10.0)
"""Time-outs of the nodes. Sleeps that are a little longer than one of them find the most bugs."""
SHORTEST_S, LONGEST_S = 0.1, 60.0

KINDS = ("pause", "pause", "pause", "pause", "hold", "hold", "disk_stalled")
"""The faults that are sleeps. The more common ones are listed more often."""
HINDRANCES = (*FIREWALLS, "port_closed", "stream_stall", "disk_filled", "disk_filled")
"""The faults of a node that stays awake."""
HINDERED_SHARE = 0.3
"""The share of runs that have such faults. No run has both these and sleeps."""
PATIENCE_S = (0.2, 0.5, 1.0, 2.5)
"""Seconds after which a client gives up a request."""
KEYS = 5
"""Keys that are written around each sleep."""
KEY_BUCKETS = ("plain", "latest", "latest", "strict", "single", "fast")
BEFORE_S = 1.5
"""Clients prepare keys and buckets up to so many seconds before a sleep."""
LAST_S = 8.0
"""Seconds at the end of a run in which no sleep begins."""
REPEATED = ("put", "delete")
"""Kinds of requests with an idempotency key, by which a node recognises a retry."""


def choose_kinds(rng: Random, *, links: bool) -> tuple[str, ...]:
    """Draw the kinds of faults that a run has, if any. If `links`, no disk is filled."""
    drawn = rng.random()
    if drawn < SHARE:
        return KINDS
    if drawn < SHARE + HINDERED_SHARE:
        return tuple([kind for kind in HINDRANCES if kind in LINK_KINDS or not links])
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
    """Draw the sleeps of a run on the members `names`, and what clients do meanwhile."""
    ring = Ring([RingMember(name, ZONE) for name in names], partitions, COPIES)
    story = _Story(rng, names, clients, first, ring)
    at = rng.uniform(BEFORE_S, 0.4 * seconds)
    while at < seconds - LAST_S:
        lasts = _length(rng)
        story.sleep(at, lasts, kinds)
        at += lasts + rng.uniform(10.0, 40.0)
    # After `seconds`, the state of the cluster is checked, so nobody may write any more.
    story.operations = [operation for operation in story.operations if operation.at < seconds]
    return story


def _length(rng: Random) -> float:
    """Draw how long a sleep lasts, in seconds."""
    if rng.random() < 0.7:
        return rng.choice(TIMEOUTS_S) * rng.uniform(1.0, 1.5)
    return between(rng, SHORTEST_S, LONGEST_S)


class _Story(Script):
    """The plan for one run: sleeps, and the operations of clients around them."""

    def __init__(self, rng: Random, names: Sequence[str], clients: int, first: int, ring: Ring):
        super().__init__(rng, names, clients, first)
        self._ring = ring
        self._stems = count(1)
        """The numbers in the names of new keys and buckets."""

    def sleep(self, at: float, lasts: float, kinds: Sequence[str]) -> None:
        """Add a sleep of one node, and clients whose requests need that node."""
        sleeper, kind = self.rng.choice(self.names), self.rng.choice(kinds)
        self.faults.append(rounded_fault(at, kind, [sleeper], lasts))
        for _ in range(KEYS):
            self._write_key(at, lasts, sleeper)
        self._change_bucket(at, lasts, sleeper)

    def _write_key(self, at: float, lasts: float, sleeper: str) -> None:
        """Add writes to a key whose first owner sleeps.

        The client gets a late answer or gives up. Then it writes the same key through another node.
        """
        rng, bucket = self.rng, self.rng.choice(KEY_BUCKETS)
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
        kind, (entry, patience) = rng.choice(kinds), self._asked(others, sleeper, 0.4)
        again = rng.choice(others) if patience and rng.random() < 0.5 else ""
        again = again if kind in REPEATED else ""
        begun = at + rng.uniform(0.0, min(lasts, 1.0))
        last = write(begun, kind, entry, patience=patience, again=again)
        for _ in range(rng.choice((1, 1, 2))):
            kind = kind if rng.random() < 0.3 else rng.choice(kinds)
            last = write(begun, kind, rng.choice(others), after=last)
        woken = at + lasts + rng.uniform(0.5, 3.0)
        self._add(at=woken, kind="get", entry=rng.choice(self.names), **what)

    def _change_bucket(self, at: float, lasts: float, sleeper: str) -> None:
        """Add requests that delete a bucket, create it again and write to it.

        The sleeping node is the one that coordinates changes of this bucket.
        """
        rng, name = self.rng, self._bucket(sleeper)
        what = {"client": self.any_client(), "bucket": name}
        others = [node for node in self.names if node != sleeper]

        def do(when: float, kind: str, entry: str, **more: Any) -> int:
            key = "" if kind.startswith("bucket_") else f"f/{rng.randrange(2)}"
            return self._add(at=when, kind=kind, entry=entry, key=key, **what, **more)

        if rng.random() < 0.8:
            last = do(at - BEFORE_S, "bucket_put", rng.choice(self.names))
            do(at - BEFORE_S, "put", rng.choice(self.names), after=last)
        entry, patience = self._asked(others, sleeper, 0.3)
        begun = at + rng.uniform(0.0, min(lasts, 1.0))
        last = do(begun, "bucket_delete", entry, patience=patience)
        repeated = ("bucket_delete",) if rng.random() < 0.3 else ()
        for kind in (*repeated, "bucket_put", "put", "put"):
            last = do(begun, kind, rng.choice(others), after=last)
        do(at + lasts + rng.uniform(0.5, 3.0), "get", rng.choice(self.names))

    def _asked(self, others: Sequence[str], sleeper: str, share: float) -> tuple[str, float]:
        """Draw the node that a client sends its request to, and the client's patience in seconds.

        With the probability `share` it is the sleeping node itself. Then the client always gives
        up. Otherwise the patience may be 0, which means that the client waits as long as others do.
        """
        if self.rng.random() < share:
            return sleeper, self.rng.choice(PATIENCE_S)
        return self.rng.choice(others), self.rng.choice((0.0, *PATIENCE_S))

    def _key(self, bucket: str, prefix: str, first: str) -> tuple[str, list[str]]:
        """Return a new key whose first owner is `first`, and the nodes that do not own the key.

        These have to ask an owner. If all nodes own the key, return the other owners instead.
        """
        bucket_id = Bucket(bucket, generation=1).bucket_id
        while True:
            key = f"{prefix}nap{next(self._stems)}"
            ranking = self._ranking(bucket_id, key)
            if ranking[0] == first:
                strangers = list(ranking[BUCKETS[bucket].n or COPIES :])
                return key, strangers or list(ranking[1:])

    def _bucket(self, first: str) -> str:
        """Return the name of a new bucket whose changes `first` coordinates."""
        while True:
            name = f"{NAPPING}{next(self._stems)}"
            if self._ranking(NAMESPACE, name)[0] == first:
                return name

    def _ranking(self, bucket_id: bytes, key: str) -> tuple[str, ...]:
        return self._ring.ranking(self._ring.partition(bucket_id, key.encode()))

    def _add(self, *, at: float, kind: str, **what: Any) -> int:
        """Add an operation and return its number."""
        size = self.rng.randint(*SMALL) if kind in ("create", "put", "update") else 0
        return self.add(at, kind, size=size, **what)
