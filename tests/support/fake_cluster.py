"""A made-up cluster for tests of the console: members, a ring, problems and events.

It shows states that a cluster in memory (`tests.support.served_cluster`) cannot reach cheaply: a
thousand members, terabytes, yesterday's events, or names that no node accepts.

It does what a test or a person tells it to do, such as `kill("n3")`, and answers in the shapes of
`/v1`. The sentences of its problems come from the real rules.
"""

import random
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from dynamo.api.deliveries import DeliveryStatus
from dynamo.api.redundancy import Partitions
from dynamo.features.deliveries.rules.problems import sort_by_urgency
from dynamo.features.mirrors.rules.problems import mirror_problems
from dynamo.features.webhooks.rules.problems import webhook_problems
from dynamo.kernel.hosts import member_name
from dynamo.ops.problems.rules.cluster_rules import find_problems
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, PeerSnapshot, Problem
from tests.support.surveys import availability_of

ROWS_MAX = 1024
TASKS = ("handoff", "antientropy", "scrub", "tombstones", "transfer")
Publish = Callable[[str, Any], None]


def iso(at: datetime) -> str:
    return at.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def delivery_problems(deliveries: Sequence[DeliveryStatus], now: float) -> list[Any]:
    """Return the problems that a node finds in these deliveries."""
    return sort_by_urgency([*mirror_problems(deliveries, now), *webhook_problems(deliveries, now)])


def made_up_deliveries(now: float, name: str = "thumbnails") -> list[DeliveryStatus]:
    """Return a delivery in each state. The webhook `name` has failed for three minutes."""
    ms, why = int(now * 1000), "Nothing listens at thumbs.example:9000."
    hook = {"kind": "webhook", "id": "1", "address": "http://thumbs.example:9000/new"}
    mirror = {"kind": "copy", "id": "2", "target": "site-b", "address": "https://b.example:9001"}
    worked = {"sent": 8204, "last_success_ms": ms - 2000}
    fails = {"failing_since_ms": ms - 180_000, "last_error": why, "last_error_ms": ms}
    refuses = {"refused": 1, "refused_keys": (name,), "last_error": "It answered with status 400."}
    waits = {"waiting": 1000, "has_more": True, "behind_s": 185.0}
    return [
        DeliveryStatus(bucket="backups", state="current", **mirror, **worked),
        DeliveryStatus(bucket="photos", state="sending", **mirror, **worked, **waits, **refuses),
        DeliveryStatus(bucket="photos", state="failing", target=name, **hook, **fails, **waits),
        DeliveryStatus(bucket="logs", state="unserved", kind="webhook", id="3", target="search"),
        DeliveryStatus(bucket="site", state="unknown", target="cache", **hook),
    ]


class MadeUpCluster:
    """The state of a cluster as node `me` sees it."""

    def __init__(
        self, members: int | Iterable[str] = 5, partitions: int = 1024, zones: int = 3
    ) -> None:
        names = (
            [f"n{number}" for number in range(1, members + 1)]
            if isinstance(members, int)
            else list(members)
        )
        self.me = names[0]
        self.copies = min(3, len(names))
        self.partitions = partitions
        self.random = random.Random(len(names))
        self.began = datetime.now(UTC)
        self.away: dict[str, datetime] = {}
        self.change: dict[str, Any] | None = None
        self.paused: set[str] = set()
        self.happened: deque[dict[str, Any]] = deque(maxlen=1000)
        self.failed = 0
        self.deliveries: list[DeliveryStatus] = []
        self.demo: dict[str, str] | None = None
        """The state of each process, if this plays a demo."""
        self.visitor = "everybody"
        """The browser's kind in `/v1/access`: "everybody", "nobody" or "admin"."""
        self.members = {n: self._member(n, i, zones) for i, n in enumerate(names)}
        self.owners = self._rows(names)
        self.next_owners: list[list[int]] | None = None
        self._streams: list[Publish] = []
        self._lock = threading.RLock()

    def _member(self, name: str, index: int, zones: int) -> dict[str, Any]:
        number, dice = index + 1, self.random
        return {
            "name": name,
            "api": f"127.0.0.1:{8000 + number}",
            "cluster": f"127.0.0.1:{7000 + number}",
            "zone": f"z{index % zones + 1}",
            "weight": 1.0,
            "liveness": "alive",
            "role": "active",
            "incarnation": 1,
            "objects": dice.randint(7900, 8300),
            "bytes": dice.randint(5 * 10**9, 6 * 10**9),
            "hints": 0,
            "last_heard": 0.2,
            "refill": None,
            "partitions": 0,
            "version": "1.0.0",
            "started": iso(self.began - timedelta(seconds=720 + 60 * (index % 50))),
            "disk": {"size": 500 * 10**9, "free": dice.randint(340, 355) * 10**9},
            "requests_per_second": float(dice.randint(190, 215)),
            "p99": dice.randint(15, 22) / 1000,
            "failed_last_hour": 0,
        }

    def _rows(self, names: list[str]) -> list[list[int]]:
        """Return owners in different zones, where there are enough."""
        rows, owned = [], dict.fromkeys(names, 0)
        for _ in range(min(self.partitions, ROWS_MAX)):
            row: list[int] = []
            zones: set[str] = set()
            for index in self.random.sample(range(len(names)), min(len(names), 12)):
                zone = self.members[names[index]]["zone"]
                if len(row) < self.copies and zone not in zones:
                    row.append(index)
                    zones.add(zone)
            spare = [i for i in range(min(len(names), 12)) if i not in row]
            row += spare[: self.copies - len(row)]
            for index in row:
                owned[names[index]] += max(1, self.partitions // ROWS_MAX)
            rows.append(row)
        for name, count in owned.items():
            self.members[name]["partitions"] = count
        return rows

    # The answers of /v1.

    @property
    def stage(self) -> str:
        return "steady" if self.change is None else str(self.change["stage"])

    def cluster(self) -> dict[str, Any]:
        with self._lock:
            return {
                "cluster": "demo",
                "node": self.me,
                "ring_version": f"ring-{len(self.owners)}",
                "members": list(self.members.values()),
                "change": self.change,
                "gossip": {"events": []},
            }

    def ring(self) -> dict[str, Any]:
        """Return the ring. A row that stands for many partitions is often one that lacks a copy."""
        each, gone = self.partitions // len(self.owners), [*map([*self.members].index, self.away)]
        likely = 1 - (1 - len(gone) * self.copies / len(self.members)) ** each
        owners = [
            [*row[1:], self.random.choice(gone)]
            if each > 1 and self.random.random() < likely and not set(gone) & set(row)
            else row
            for row in self.owners
        ]
        return {
            "version": "1",
            "partitions": self.partitions,
            "copies": self.copies,
            "members": list(self.members),
            "owners": owners,
            "next_owners": self.next_owners,
        }

    def problems(self) -> dict[str, Any]:
        now = datetime.now(UTC)
        partitions = self._counted()
        gone = tuple(name for name in self.away if name != self.me)
        keepers = tuple(m["name"] for m in self.members.values() if m["hints"])
        kept = sum(m["hints"] for m in self.members.values())
        seen = HealthSnapshot(
            name=self.me,
            api=self.members[self.me]["api"],
            copies=self.copies,
            needed=self.copies // 2 + 1,
            alive=len(self.members) - len(gone),
            silent=gone,
            partitions=partitions,
            availability=availability_of(partitions.unreadable),
            peers=tuple(
                PeerSnapshot(
                    name=name,
                    liveness="dead",
                    downtime_s=(now - self.away[name]).total_seconds() + 0.1,
                    hint_count=kept // len(gone),
                    hint_holders=keepers,
                )
                for name in gone
            ),
            paused=tuple(sorted(self.paused)),
        )
        found = find_problems(seen, delivery_problems(self.deliveries, now.timestamp()))
        told = [self._told(problem, now) for problem in found]
        spare = max(self.copies - len(gone) - 1, 0)
        return {
            "problems": told,
            "partitions": msgspec.to_builtins(_fields(partitions)),
            "tolerance": {"durability": spare, "availability": max(spare - 1, 0)},
        }

    def _told(self, problem: Problem, now: datetime) -> dict[str, Any]:
        told: dict[str, Any] = msgspec.to_builtins(problem)
        del told["stops"]
        return {**told, "since": iso(self.away.get(problem.about, now))}

    def _counted(self) -> Partitions:
        names = list(self.members)
        live = [sum(names[i] not in self.away for i in row) for row in self.owners]
        each = self.partitions / len(self.owners)
        whole = sum(n == self.copies for n in live)
        lost = sum(n <= self.copies // 2 for n in live)
        return Partitions(
            round(whole * each), round((len(live) - whole - lost) * each), round(lost * each)
        )

    def traffic(self) -> dict[str, Any]:
        here = [m for m in self.members.values() if m["name"] not in self.away]
        return {
            "requests_per_second": sum(m["requests_per_second"] for m in here),
            "p99": max((m["p99"] for m in here), default=None),
            "failed_last_hour": self.failed,
        }

    def where(self, bucket: str, key: str) -> dict[str, Any]:
        partition = hash((bucket, key)) % self.partitions
        row = self.owners[partition * len(self.owners) // self.partitions]
        names = list(self.members)
        owners = [names[index] for index in row]
        stand_ins = [n for n in names if n not in owners and n not in self.away]
        stand_ins = stand_ins[: sum(name in self.away for name in owners)]
        version = {
            "id": "a1",
            "clock": {owners[0]: 4},
            "modified": iso(self.began),
            "size": 3_400_000,
            "etag": "0123",
        }
        return {
            "partition": partition,
            "preference": owners,
            "stand_ins": stand_ins,
            "replicas": [
                {
                    "name": name,
                    "liveness": "dead" if name in self.away else "alive",
                    "versions": [] if name in self.away else [version],
                    "context": {},
                    "hint_for": [n for n in owners if n in self.away] if name in stand_ins else [],
                    "last_exchange": None if name in stand_ins else iso(self.began),
                    **({"error": "did not respond in time"} if name in self.away else {}),
                }
                for name in [*owners, *stand_ins]
            ],
        }

    def plan(self, kind: str, name: str) -> dict[str, Any]:
        moved = self.members[name]["bytes"] if name in self.members else 5 * 10**9
        return {
            "moves": [],
            "more": 0,
            "bytes": moved,
            "lowest_copies": self.copies - bool(self.away),
            "seconds": 184.0,
            "why_not": None,
        }

    def keys(self) -> dict[str, Any]:
        rights = [
            {"bucket": "photos", "right": "read", "prefix": None},
            {"bucket": "photos", "right": "write", "prefix": "2026/"},
        ]
        key = {"id": "DK1", "name": "laptop", "expires": None, "create_buckets": True}
        return {"keys": [{**key, "rights": rights, "in_all_buckets": []}]}

    def background(self) -> dict[str, Any]:
        tasks = [
            {
                "name": name,
                "state": "paused" if name in self.paused else "idle",
                "done": 120,
                "left": None if name == "scrub" else 0,
                "rate": 1.25,
                "seconds_left": None,
                "guaranteed": 0.0,
                "hurried": False,
            }
            for name in TASKS
        ]
        return {"tasks": tasks, "admission": {"share": 1.0, "foreground_p99": None, "target": 0.05}}

    def repair(self) -> dict[str, Any]:
        names = list(self.members)
        return {
            "partitions": [
                {
                    "id": index,
                    "owners": [names[i] for i in row],
                    "last_equal": iso(self.began - timedelta(seconds=index % 90)),
                    "differing": int(index == 7),
                }
                for index, row in enumerate(self.owners)
            ]
        }

    # What can happen.

    def tell_past(self) -> None:
        """Let some things have happened yesterday and today."""
        for hours, kind, node, text in (
            (26.0, "joined", "n4", "n4 has joined. It took 1.1 GB from 3 nodes in 2 min."),
            (25.9, "joined", "n5", "n5 has joined. It took 0.9 GB from 4 nodes in 2 min."),
            (20.0, "stopped", "n2", "n2 was stopped."),
            (19.9, "returned", "n2", "n2 is back after 42 s."),
            (19.9, "delivered", "n2", "n2 has been told all it missed: 412 writes."),
            (
                0.2,
                "repaired",
                "n1",
                "n1 replaced 2 damaged copies with good ones from other nodes.",
            ),
        ):
            self.happen(kind, node, text, datetime.now(UTC) - timedelta(hours=hours))

    def send_elsewhere(self, name: str = "thumbnails") -> None:
        """Let buckets be sent to webhooks and mirrors, of which the webhook `name` fails."""
        self.deliveries = made_up_deliveries(self.began.timestamp(), name)

    def split(self, name: str, count: int, away: int = 0) -> None:
        """Let a node have several processes, of which the last ones are `away`."""
        node = self.members[name]
        part = {key: node[key] // count for key in ("objects", "requests_per_second")}
        gone = {"liveness": "dead", "requests_per_second": None}
        node["processes"] = [
            {
                **node,
                **part,
                "name": member_name(name, index),
                **(gone if index >= count - away else {}),
            }
            for index in range(count)
        ]

    def kill(self, name: str, hints: int = 138) -> None:
        """Let a member go away. Some others keep hints for it."""
        with self._lock:
            self.away[name] = datetime.now(UTC)
            gone = self.members[name]
            gone.update(liveness="dead", requests_per_second=None, p99=None, last_heard=9.0)
            keepers = [m for m in self.members.values() if m["name"] not in self.away][:3]
            for number, keeper in enumerate(keepers):
                keeper["hints"] += hints + 13 * number
            if self.demo is not None:
                self.demo[name] = "killed"
            self.publish("members", {"members": [gone, *keepers]})
            self.publish("health", self.problems())
        self.happen("died", name, f"{name} is down: it does not respond.")

    def start(self, name: str) -> None:
        """Let a member come back. It gets what it missed."""
        with self._lock:
            self.away.pop(name, None)
            self.members[name].update(liveness="alive", requests_per_second=200.0, p99=0.02)
            if self.demo is not None:
                self.demo[name] = "running"
            if not self.away:
                for member in self.members.values():
                    member["hints"] = 0
            self.publish("members", {"members": list(self.members.values())})
            self.publish("health", self.problems())
        self.happen("returned", name, f"{name} is back after 42 s.")

    def join(self, name: str) -> None:
        """Let a new member take a share of every other member's places."""
        with self._lock:
            names = [*self.members, name]
            self.members[name] = {**self._member(name, len(self.members), 3), "role": "joining"}
            new, rows = len(names) - 1, [list(row) for row in self.owners]
            for row in rows:
                if self.random.random() < self.copies / len(names):
                    row[self.random.randrange(len(row))] = new
            gained = sum(new in row for row in rows)
            self.next_owners = rows
            self.change = {
                "layout": 2,
                "stage": "coming",
                "joining": [name],
                "leaving": [],
                "regrouping": [],
                "waits_for": [],
                "missing": [],
                "paused": [],
                "records_left": 0,
                "records_verified": 0,
                "transfers": [],
                "partitions_left": round(gained * 0.42),
                "bytes": 3_100_000_000,
                "seconds_left": 40.0,
            }
            self.publish("members", {"members": [self.members[name]]})
            self.publish("ring", {"version": "2", "stage": "coming"})
        self.happen("joining", name, f"{name} joins. It copies its share from the other nodes.")

    def leave(self, name: str) -> None:
        """Let a member be gone for good."""
        with self._lock:
            del self.members[name]
            self.owners = self._rows(list(self.members))

    def happen(self, kind: str, node: str, text: str, at: datetime | None = None) -> None:
        told = {"at": iso(at or datetime.now(UTC)), "node": node, "kind": kind, "text": text}
        self.happened.append(told)
        self.publish("happened", told)

    def publish(self, event: str, data: Any) -> None:
        """Send an event to all streams."""
        for stream in list(self._streams):
            stream(event, data)

    def watch(self, stream: Publish) -> Callable[[], None]:
        """Call `stream` with each event from now on. Return a function that ends this."""
        self._streams.append(stream)
        return lambda: self._streams.remove(stream)


def _fields(partitions: Partitions) -> dict[str, int]:
    return {
        "whole": partitions.whole,
        "short": partitions.short,
        "unreadable": partitions.unreadable,
    }
