"""Draws the steps of a combined run. Each feature adds episodes, which overlap at random."""

from collections.abc import Collection, Sequence
from random import Random

import attrs

from dynamo.features.disks.rules.changes import SIZE_MIN
from sim.faults.disks import DISK_STATE_KINDS
from sim.faults.faults import draw_fault
from sim.faults.network import LINK_KINDS
from sim.world.plan import PlannedFault, rounded_fault

DISK_SIZES = (SIZE_MIN, SIZE_MIN, 2 * SIZE_MIN)

UNTIL_FIXED = 0.0
"""Special duration for a fault that lasts until the cluster advises the operator to fix it."""

DETECTION_S = 9.0
"""Delay before removing a failed host, so that the failure has usually been detected."""

START_MAX_S = 15.0
"""An episode begins within this time."""

PURGE_S = 8.0
"""The time within which a healthy cluster usually purges a tombstone."""

SETTLE_S = 15.0
"""Delay between a fault and its diagnosis."""

FAULT_MAX_S = 25.0
TAIL_S = 3.0

PROCESS_STATE_KINDS = ("pause", "slow", "clock_jump", "clock_drift")


@attrs.define
class EpisodeBuilder:
    rng: Random
    hosts: list[str]
    multi_disk_hosts: list[str]
    features: Collection[str]
    steps: list[PlannedFault] = attrs.field(factory=list)
    now: float = 0.0

    def add_episodes(self, feature: str) -> None:
        self.now = self.rng.uniform(0, START_MAX_S)
        getattr(self, f"_add_{feature}")()

    def add_diagnoses(self, *, has_single_replicas: bool) -> None:
        """Accumulate lasting faults, and ask one host for its diagnosis after each."""
        rng = self.rng
        coordinator = self.hosts[-1:]
        self._add("store_probes", coordinator)
        for host in rng.sample(self.hosts[:-1], 3):
            # No node would know of the files that an empty disk had alone.
            kinds = (
                ["kill"] * 3
                + ["partition", "join"]
                + (["empty_disk"] if not has_single_replicas else [])
            )
            kind = rng.choice(kinds + ["disk_down"] * (3 if host in self.multi_disk_hosts else 0))
            target = f"n{len(self.hosts) + 1}" if kind == "join" else host
            self._add(kind, [target], UNTIL_FIXED, rng.uniform(0.5, 1))
            self.now += SETTLE_S
            self._add("diagnose", coordinator, amount=kind not in ("join", "empty_disk"))
        self._add("relieve", coordinator)

    def end_time(self) -> float:
        return round(max((step.at + step.seconds for step in self.steps), default=0) + TAIL_S, 3)

    def _add(
        self, kind: str, hosts: Sequence[str], seconds: float = 0.0, amount: float = 0.0
    ) -> None:
        if kind == "unmount" and "trial_machine" in self.features:
            # A cluster without any of its volumes cannot tell a trial machine from its own store.
            hosts = [host for host in hosts if host != self.hosts[0]] or self.hosts[1:2]
        self.steps.append(rounded_fault(self.now, kind, hosts, seconds, amount))
        self.now += self.rng.choice((0.01, 0.1, 0.5, 1.5)) * self.rng.uniform(0.5, 1.5)

    def _wait(self, seconds_max: float) -> None:
        self.now += self.rng.uniform(0, seconds_max)

    def _pick_one(self) -> list[str]:
        return [self.rng.choice(self.hosts)]

    def _pick_some(self) -> list[str]:
        """Return one host, all of them or any other subset, in a random order."""
        count = self.rng.choice((1, len(self.hosts), self.rng.randint(1, len(self.hosts))))
        return self.rng.sample(self.hosts, count)

    def _add_transient(self, kinds: Sequence[str]) -> None:
        rng = self.rng
        fault = draw_fault(rng, rng.choice(kinds), self.now, self.hosts, self.hosts[0])
        self.steps.append(attrs.evolve(fault, seconds=min(fault.seconds, FAULT_MAX_S)))

    # One method for each feature of `plan.INCIDENTS`.

    def _add_network(self) -> None:
        for _ in range(self.rng.randint(1, 5) if len(self.hosts) >= 3 else 0):
            self._add_transient([*LINK_KINDS, *["partition"] * 5])
            self._wait(8)

    def _add_processes(self) -> None:
        rng = self.rng
        for _ in range(rng.randint(1, 4)):
            if rng.random() < 0.4:
                self._add_transient(PROCESS_STATE_KINDS)
            else:
                hosts = self._pick_some() if rng.random() < 0.3 else self._pick_one()
                seconds = rng.choice((1, 4, 20)) * rng.uniform(0.1, 1)
                self._add(rng.choice(("host_down", "kill", "stop")), hosts, seconds)
            self._wait(10)

    def _add_disks(self) -> None:
        rng = self.rng
        if rng.random() < 0.4:
            self.now = 0.0
            self._add("fill", self.hosts, amount=rng.choice((0.0, 0.05, 0.1, 0.3)))
        for _ in range(rng.randint(1, 3)):
            self._wait(8)
            choice = rng.random()
            if choice < 0.3:
                self._add_transient(list(DISK_STATE_KINDS))
            elif choice < 0.6:
                hosts = rng.choice((self._pick_one(), self.hosts))
                self._add("misread", hosts, rng.uniform(1, 20), rng.random())
                if rng.random() < 0.7:
                    self._add("scrub", hosts)
            elif choice < 0.8:
                kind = rng.choice(("corrupt_record", "damage_store"))
                self._add(kind, self._pick_one(), amount=rng.random())
                if "codes" in self.features:
                    self._add("corrupt_fragment_row", self._pick_one(), amount=rng.random())
                    self._add("scrub", self.hosts)
            else:
                self._add_obstacle(rng.choice(self.hosts), rng.random())

    def _add_commands(self) -> None:
        """Add commands, each with faults that are likely to affect it."""
        rng = self.rng
        self.now /= 3
        has_series = (len(self.multi_disk_hosts) > 1 or len(self.hosts) > 4) and rng.random() < 0.5
        if has_series:
            self._add_series_of_losses()
        for _ in range(rng.randint(0, 1) if has_series else rng.randint(1, 3)):
            host = rng.choice(self.hosts + 3 * self.multi_disk_hosts)
            disk_selector = rng.random()
            for _ in range(rng.choice((0, 1, 1, 2))):
                self._add_obstacle(host, disk_selector)
            self._add_command(host, disk_selector)
            if rng.random() < 0.3:
                self._add_obstacle(host, disk_selector)
            self.now += rng.choice((0.0, 2.0, 6.0, 12.0))

    def _add_eviction(self) -> None:
        """Let a host or disk be absent until any stage of its rebuild."""
        rng = self.rng
        self.now /= 2
        kind = rng.choice(("host_down", "kill", "partition", "partition"))
        hosts = rng.sample(self.hosts, 2 if kind == "partition" and rng.random() < 0.15 else 1)
        if self.multi_disk_hosts and rng.random() < 0.5:
            kind = "disk_down"
            hosts = self.multi_disk_hosts[:1]
        self._add(kind, hosts, rng.uniform(12, 40), rng.random())

    def _add_restores(self) -> None:
        rng = self.rng
        hosts = self._pick_some()
        if len(self.hosts) > 2 and rng.random() < 0.3:
            hosts = rng.sample(self.hosts, len(self.hosts) - 1)
        has_hold = len(hosts) == len(self.hosts) and rng.random() < 0.5
        if has_hold:
            self._add("snapshot_hold", self._pick_one())
        if rng.random() < 0.3:
            self._add("kill", self._pick_one(), rng.uniform(3, 15))
            self._wait(8)
        if has_deletes := rng.random() < 0.5:
            self._add("mass_delete", self._pick_one())
        for host in hosts:
            self._add("snapshot", [host])
            self._wait(rng.choice((0, 0, 5)))
        if has_hold and rng.random() < 0.8:
            self._add("snapshot_release", self._pick_one())
        self._wait(12)
        if has_deletes and "missed_node" not in self.features:
            self._add("upload_again", self._pick_one())
        restore_time = self.now
        other_hosts = [host for host in self.hosts if host not in hosts]
        if other_hosts and rng.random() < 0.5:  # It starts late, with its newer state.
            self._add("stop", [rng.choice(other_hosts)], rng.uniform(8, FAULT_MAX_S))
        is_simultaneous = rng.random() < 0.75
        for group in [hosts] if is_simultaneous else [[host] for host in hosts]:
            self._add("restore", group, rng.choice((0.5, 4.0, 16.0)))
            self._wait(4)
        if rng.random() < 0.6:
            self.now = restore_time + rng.uniform(0, 15)
            self._add("host_down", rng.choice((self._pick_one(), hosts)), rng.uniform(0.1, 1))

    def _add_late_volumes(self) -> None:
        self._add("unmount", self._pick_some(), self.rng.uniform(3, FAULT_MAX_S))

    def _add_identities(self) -> None:
        rng = self.rng
        for _ in range(rng.randint(1, 2)):
            kind = rng.choice(("clone", "replace", "move", "reuse_address"))
            hosts = self._pick_some() if kind == "move" else self._pick_one()
            if kind == "clone":
                self._add("snapshot", hosts)
                self._wait(8)
            self._add(kind, hosts, rng.uniform(3, 15))
            self._wait(15)

    def _add_growth(self) -> None:
        """Start the other hosts, sometimes while the founder is down."""
        rng = self.rng
        self.now = 0.0
        if rng.random() < 0.6:
            self._add("kill", self.hosts[:1], rng.uniform(2, 15))
        for host in self.hosts[1:]:
            self._add("join", [host])

    def _add_rotation(self) -> None:
        for _ in range(self.rng.randint(1, 2)):
            self._add("rotate_secret", self._pick_one())
            self._wait(15)

    def _add_replication_factor(self) -> None:
        for _ in range(self.rng.randint(1, 3)):
            self._add("set_n", self._pick_one())
            self._wait(10)

    def _add_undelete(self) -> None:
        rng = self.rng
        self._add("delete_bucket", self._pick_one())
        self._wait(15)
        self._add("undelete", self._pick_one())
        if rng.random() < 0.5:
            self._wait(8)
            self._add("delete_bucket", self._pick_one())
            self._add("purge", self._pick_one())

    def _add_settings(self) -> None:
        if {"versioning", "lifecycle"} <= set(self.features) and "locks" not in self.features:
            self._add("suspend_versioning", self._pick_one())
        for _ in range(self.rng.randint(2, 5)):
            self._add(self.rng.choice(("set_quota", "set_cors", "revoke_key")), self._pick_one())
            self._wait(8)

    def _add_trial_machine(self) -> None:
        age_s = self.rng.choice((0, 3600, 3600))
        self._add("join_unwiped", [f"n{len(self.hosts) + 1}"], 10.0, age_s)

    def _add_missed_node(self) -> None:
        """Undo deletes by a restore of all hosts but one, which starts late."""
        missed_host, *hosts = self.rng.sample(self.hosts, len(self.hosts))
        self._delete_after_snapshots(hosts)
        self._add("kill", [missed_host], self.rng.uniform(14, 20))
        self._add("restore", hosts, 0.5)
        self.now += DETECTION_S
        self._add("read_restored", hosts[:1])

    def _add_renewals(self) -> None:
        """Renew the disks of all hosts but one in turn, and then restore that one."""
        restored_host, *hosts = self.rng.sample(self.hosts, len(self.hosts))
        self._delete_after_snapshots([restored_host])
        self._add("renew_disk", hosts)
        self._add("restore", [restored_host], 0.5)

    def _delete_after_snapshots(self, hosts: Sequence[str]) -> None:
        self.now /= 3
        self._add("snapshot", hosts)
        self._add("mass_delete", self._pick_one())
        self.now += PURGE_S

    def _add_wrong_clocks(self) -> None:
        """Let any hosts have the same wrong time, until the operator corrects it."""
        rng = self.rng
        hosts = self._pick_some()
        self._add("clock_jump", hosts, rng.uniform(5, FAULT_MAX_S), rng.choice((-3600, -90, 3600)))
        if rng.random() < 0.5:
            self._add(rng.choice(("kill", "unmount")), hosts, rng.uniform(1, 15))

    def _add_hasty_leave(self) -> None:
        """Let a host leave that has surplus replicas, while their fragments are damaged."""
        host = self._pick_one()
        self.now = 0.0
        self._add("pause_cleanup", host)
        self._add("upload_everywhere", self._pick_one())
        self.now += 5
        self._add("corrupt_fragments", host)
        self.now += 6
        self._add("leave", host)

    def _add_used_bucket(self) -> None:
        host = self._pick_one()
        self._add("partition", host if len(self.hosts) > 1 else [], DETECTION_S + 10)
        self.now += DETECTION_S
        self._add("delete_used_bucket", host, 3.0)

    # Commands and their obstacles.

    def _add_series_of_losses(self) -> None:
        """Remove several failed disks or hosts in succession, usually while repairs are paused."""
        rng = self.rng
        if rng.random() < 0.8:
            self._add("pause_tasks", self.hosts, UNTIL_FIXED)
        for host in rng.sample(
            self.multi_disk_hosts or self.hosts, len(self.multi_disk_hosts) or 2
        ):
            if self.multi_disk_hosts:
                self._add("disk_down", [host], UNTIL_FIXED)
                self._add("disk_replace", [host])
            else:
                self._take_host_down(host)
                self._add("remove", [host])
            self.now += rng.choice((0.5, 4.0, 8.0, 15.0))

    def _take_host_down(self, host: str) -> None:
        self._add("host_down", [host], UNTIL_FIXED)
        self.now += DETECTION_S

    def _add_obstacle(self, host: str, disk_selector: float) -> None:
        rng = self.rng
        if rng.random() < 0.35:
            host = rng.choice(self.hosts)
            disk_selector = rng.random()
        kinds = ["read_errors", "pause_tasks"] * 3 + ["corrupt", "host_down", "empty_disk", "fill"]
        kind = rng.choice(kinds + (["disk_down"] if host in self.multi_disk_hosts else []))
        seconds = rng.choice((UNTIL_FIXED, rng.uniform(1, FAULT_MAX_S)))
        if kind == "pause_tasks":
            self._add(kind, rng.choice(([host], self.hosts, self.hosts)), UNTIL_FIXED)
        elif kind == "fill":
            self._add(kind, [host], amount=rng.uniform(0, 0.2))
        elif kind in ("host_down", "disk_down"):
            self._add(kind, [host], rng.uniform(0.2, 12), disk_selector)
        else:
            self._add(kind, [host], seconds if kind == "read_errors" else 0.0, disk_selector)
            if kind != "empty_disk" and rng.random() < 0.4:
                self._add("scrub", [host])

    def _add_command(self, host: str, disk_selector: float) -> None:
        rng = self.rng
        host_count = len(self.hosts)
        kinds = (
            ["join"]
            + (["set_code"] if host_count >= 3 and "codes" in self.features else [])
            + (["leave", "remove", "remove"] if host_count > 3 else [])
        )
        if host in self.multi_disk_hosts:
            kinds += ["disk_add"] + ["disk_remove", "disk_replace", "disk_replace"] * 3
        kind = rng.choice(kinds + (["leave"] if host_count >= 3 else []))
        takes_disk = kind in ("disk_remove", "disk_replace")
        if kind == "remove":
            self._take_host_down(host)
        elif takes_disk and rng.random() < (0.7 if host_count >= 3 else 0.1):
            self._add("disk_down", [host], rng.choice((UNTIL_FIXED, 8.0)), disk_selector)
        elif (takes_disk or kind == "leave") and rng.random() < 0.6:
            self._add("read_errors", [host], UNTIL_FIXED, disk_selector)
        self._add(kind, [f"n{host_count + 1}" if kind == "join" else host], amount=disk_selector)
        if (takes_disk or kind == "leave") and rng.random() < 0.15:
            self._add("disk_keep" if takes_disk else "cancel", [host])
