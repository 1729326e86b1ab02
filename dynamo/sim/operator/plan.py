"""Generates the plan of an `--operator` run.

A plan has a few episodes, each consisting of faults and a command likely to be affected by them. An
episode often starts before the cluster has recovered from the previous one.
"""

from __future__ import annotations

from random import Random

import attrs

from dynamo.features.disks.rules.changes import SIZE_MIN
from dynamo.sim.world.plan import Plan, PlannedBucket, PlannedFault, rounded_fault

KINDS = {
    "read_errors": "A disk cannot read some or all of its chunks, which stay intact.",
    "misread": "A disk returns wrong bits for some or all of its chunks, which stay intact.",
    "corrupt": "A bit flips in a chunk, which may be the only copy.",
    "fill": "The disks of these hosts have only the share `amount` of their data as free space.",
    "host_down": "A host loses power.",
    "disk_down": "A disk is unmounted.",
    "empty_disk": "A member restarts with an empty disk, if all files survive that.",
    "pause_tasks": "The operator pauses some background tasks on these hosts.",
    "scrub": "The operator starts a scrub.",
    "disk_add": "`dynamo disk add` of a new disk.",
    "disk_remove": "`dynamo disk remove`.",
    "disk_replace": "`dynamo disk replace`.",
    "disk_keep": "`dynamo disk add` of a disk that is being removed.",
    "join": "A new node starts.",
    "leave": "`dynamo ring leave`.",
    "cancel": "`dynamo ring cancel`.",
    "remove": "`dynamo ring remove`.",
    "set_code": "`dynamo bucket set --code`.",
}
"""The step types. Unless stated otherwise, `amount` selects one of the host's disks."""

CHUNK_BYTES = 8192
"""Chunk size in operator runs; large enough that chunks, not metadata, dominate disk usage."""

SHAPES = {(1, 1): 5, (2, 1): 2, (3, 2): 5, (3, 3): 1, (4, 0): 5, (5, 0): 2}
"""Selection weights of cluster shapes, keyed by (hosts, multi-disk hosts)."""

MEMBERS_MAX = 5
DISK_SIZES = (SIZE_MIN, SIZE_MIN, 2 * SIZE_MIN)

UNTIL_FIXED = 0.0
"""Special duration for a fault that lasts until the cluster advises the operator to fix it."""

DETECTION_S = 9.0
"""Delay before removing a failed host, so that the failure has usually been detected."""


def draw(seed: int) -> Plan:
    rng = Random(f"{seed}:operator")
    founders, multi_disk_count = rng.choices(list(SHAPES), list(SHAPES.values()))[0]
    hosts = [f"n{number}" for number in range(1, founders + 1)]
    disks = {
        host: (0, *rng.choices(DISK_SIZES, k=rng.choice((2, 3) if founders < 3 else (1, 1, 2))))
        for host in hosts[:multi_disk_count]
    }
    episodes = _EpisodeBuilder(rng, hosts, list(disks))
    if rng.random() < 0.4:
        episodes.add("fill", hosts, amount=rng.choice((0.0, 0.05, 0.1, 0.3)))
    has_series = (multi_disk_count > 1 or founders > 4) and rng.random() < 0.5
    if has_series:
        episodes.add_series_of_losses()
    for _ in range(rng.randint(0, 1) if has_series else rng.randint(2, 3)):
        episodes.add_episode()
    return Plan(
        seed=seed,
        size=founders + 1,
        founders=founders,
        clients=1,
        seconds=round(episodes.now, 3),
        operations=(),
        faults=_add_misreads(Random(f"{seed}:misreads"), episodes.steps, hosts),
        processes={host: len(sizes) for host, sizes in disks.items()},
        room=MEMBERS_MAX if disks else 1,
        disks=disks,
        chunk_bytes=CHUNK_BYTES,
        operator_buckets=_draw_buckets(rng, founders, has_series),
    )


def _add_misreads(
    rng: Random, steps: list[PlannedFault], hosts: list[str]
) -> tuple[PlannedFault, ...]:
    """Let one host or all of them misread shortly before some steps, usually during a scrub."""
    misreads = []
    for step in rng.choices(steps, k=rng.choice((1, 1, 2))):
        start_time = max(step.at - rng.uniform(0, 2), 0.0)
        targets = rng.choice(([rng.choice(hosts)], hosts))
        misreads.append(
            rounded_fault(start_time, "misread", targets, rng.uniform(1, 20), rng.random())
        )
        if rng.random() < 0.7:
            misreads.append(rounded_fault(start_time, "scrub", targets, 0.0, 0.0))
    return tuple(sorted(misreads + steps, key=lambda step: step.at))


def _draw_buckets(rng: Random, host_count: int, has_series: bool) -> tuple[PlannedBucket, ...]:
    def draw_bucket(name: str, n: int, code: str = "") -> PlannedBucket:
        return PlannedBucket(name, n, code, is_strict=rng.random() < 0.5)

    buckets = [draw_bucket("plain", rng.choice((3, 3, 3, 2)))]
    if has_series or (host_count >= 3 and rng.random() < 0.8):
        has_two_spare = host_count > 3 and rng.random() < 0.6
        buckets.append(
            draw_bucket("coded", 3, "4+2") if has_two_spare else draw_bucket("coded", 2, "4+1")
        )
    # An N=1 bucket makes the data-loss check reject every removal, so most runs have none.
    if host_count > 1 and not has_series and rng.random() < (0.6 if host_count == 2 else 0.2):
        buckets.append(draw_bucket("single", 1))
    return tuple(buckets)


@attrs.define
class _EpisodeBuilder:
    rng: Random
    hosts: list[str]
    multi_disk_hosts: list[str]
    steps: list[PlannedFault] = attrs.field(factory=list)
    now: float = 0.0

    def add(self, kind: str, hosts: list[str], seconds: float = 0.0, amount: float = 0.0) -> None:
        self.steps.append(rounded_fault(self.now, kind, hosts, seconds, amount))
        self.now += self.rng.choice((0.01, 0.1, 0.5, 1.5)) * self.rng.uniform(0.5, 1.5)

    def add_episode(self) -> None:
        rng = self.rng
        host = rng.choice(self.hosts + 3 * self.multi_disk_hosts)
        disk_selector = rng.random()
        for _ in range(rng.choice((0, 1, 1, 2))):
            self._add_fault(host, disk_selector)
        self._add_command(host, disk_selector)
        if rng.random() < 0.3:
            self._add_fault(host, disk_selector)
        self.now += rng.choice((0.0, 2.0, 6.0, 12.0))

    def add_series_of_losses(self) -> None:
        """Remove several failed disks or hosts in succession, usually while repairs are paused."""
        rng = self.rng
        if rng.random() < 0.8:
            self.add("pause_tasks", self.hosts, UNTIL_FIXED)
        for host in rng.sample(
            self.multi_disk_hosts or self.hosts, len(self.multi_disk_hosts) or 2
        ):
            if self.multi_disk_hosts:
                self.add("disk_down", [host], UNTIL_FIXED)
                self.add("disk_replace", [host])
            else:
                self._take_host_down(host)
                self.add("remove", [host])
            self.now += rng.choice((0.5, 4.0, 8.0, 15.0))

    def _take_host_down(self, host: str) -> None:
        self.add("host_down", [host], UNTIL_FIXED)
        self.now += DETECTION_S

    def _add_fault(self, host: str, disk_selector: float) -> None:
        rng = self.rng
        if rng.random() < 0.35:
            host = rng.choice(self.hosts)
            disk_selector = rng.random()
        kinds = ["read_errors", "pause_tasks"] * 3 + ["corrupt", "host_down", "empty_disk", "fill"]
        kind = rng.choice(kinds + ["disk_down"] * (host in self.multi_disk_hosts))
        seconds = rng.choice((UNTIL_FIXED, rng.uniform(1, 25)))
        if kind == "pause_tasks":
            self.add(kind, rng.choice(([host], self.hosts, self.hosts)), UNTIL_FIXED)
        elif kind == "fill":
            self.add(kind, [host], amount=rng.uniform(0, 0.2))
        elif kind in ("host_down", "disk_down"):
            self.add(kind, [host], rng.uniform(0.2, 12), disk_selector)
        else:
            self.add(kind, [host], seconds if kind == "read_errors" else 0.0, disk_selector)
            if kind != "empty_disk" and rng.random() < 0.4:
                self.add("scrub", [host])

    def _add_command(self, host: str, disk_selector: float) -> None:
        rng = self.rng
        host_count = len(self.hosts)
        kinds = (
            ["join"]
            + ["set_code"] * (host_count >= 3)
            + ["leave", "remove", "remove"] * (host_count > 3)
        )
        if host in self.multi_disk_hosts:
            kinds += ["disk_add"] + ["disk_remove", "disk_replace", "disk_replace"] * 3
        kind = rng.choice(kinds + ["leave"] * (host_count >= 3))
        takes_disk = kind in ("disk_remove", "disk_replace")
        if kind == "remove":
            self._take_host_down(host)
        elif takes_disk and rng.random() < (0.7 if host_count >= 3 else 0.1):
            self.add("disk_down", [host], rng.choice((UNTIL_FIXED, 8.0)), disk_selector)
        elif (takes_disk or kind == "leave") and rng.random() < 0.6:
            self.add("read_errors", [host], UNTIL_FIXED, disk_selector)
        self.add(kind, [f"n{host_count + 1}" if kind == "join" else host], amount=disk_selector)
        if (takes_disk or kind == "leave") and rng.random() < 0.15:
            self.add("disk_keep" if takes_disk else "cancel", [host])
