"""Restores, unmounts, copies and moves the data directories of a combined run."""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import count
from math import inf

import attrs

from dynamo.kernel.hosts import hosts_of
from sim.combined.cluster import DataDirectory
from sim.combined.collisions import CollisionWatch, Trial
from sim.combined.durability import DurabilityChecker
from sim.combined.faults import StepRunner
from sim.combined.ledger import Excuse, Ledger, SettingChange, Write
from sim.world.disk import DriveSnapshot
from sim.world.plan import PlannedFault
from sim.world.world import Host

KINDS = (
    *("snapshot_hold", "snapshot_release", "snapshot", "restore", "unmount"),
    *("clone", "replace", "move", "reuse_address", "join_unwiped"),
)

HOLD_S = 600
FOREIGN_BUCKET = "foreign"
TRIAL_SETTINGS: tuple[tuple[str, dict[str, object]], ...] = (
    ("", {"public": "read"}),
    ("", {"conflicts": "latest", "quorum": "strict"}),
    ("/settings", {"expiry": [{"prefix": "", "days": 1}]}),
)


@attrs.frozen
class _Snapshot:
    """The directories of one host's members."""

    drives: dict[str, DriveSnapshot]
    directories: dict[str, DataDirectory]
    taken_at: float

    members: list[str]
    """The members of the whole cluster."""

    held_since: float | None
    clock_error_s: float

    purges: tuple[SettingChange, ...]
    """The purges of the bucket `deletable` that were requested before the snapshot."""


@attrs.define(eq=False, repr=False)
class DirectoryRunner(StepRunner):
    """Only hosts with one process are unmounted, copied or moved."""

    _ledger: Ledger
    _checks: DurabilityChecker
    _collisions: CollisionWatch
    _snapshots: dict[str, _Snapshot] = attrs.field(factory=dict, init=False)
    _held_since: float | None = attrs.field(default=None, init=False)
    _machine_numbers: Iterator[int] = attrs.field(factory=lambda: count(1), init=False)

    def run_step(self, step: PlannedFault) -> bool:
        if step.kind == "restore":
            return self._restore_hosts(step)
        if step.kind == "join_unwiped":
            return self._join_unwiped(step.targets[0], step)
        if step.kind not in ("snapshot_hold", "snapshot_release", "snapshot"):
            hosts = [host for host in step.targets if self._is_movable(host)]
            step = attrs.evolve(step, targets=tuple(hosts))
        return super().run_step(step)

    def _is_movable(self, host: str) -> bool:
        cluster = self.cluster
        return not (host in cluster.folders or host in cluster.late_volumes) and (
            host in cluster.members() and host not in cluster.dismissed_hosts
        )

    # Snapshots.

    def _snapshot_hold(self, host: str, step: PlannedFault) -> bool:
        cluster = self.cluster
        if host in cluster.active_hosts() and (
            cluster.request(host, "PUT", "/v1/snapshot/hold", {"seconds": HOLD_S}).status == 200
        ):
            self._held_since = cluster.world.elapsed()
        return self._held_since is not None

    def _snapshot_release(self, host: str, step: PlannedFault) -> bool:
        self._held_since = None
        return self.cluster.request(host, "DELETE", "/v1/snapshot/hold").status == 200

    def _snapshot(self, host: str, step: PlannedFault) -> bool:
        cluster = self.cluster
        names = cluster.world.present_processes(host)
        directories = {name: cluster.directory_of(name) for name in names}
        if host in cluster.late_volumes or not directories[host].is_established:
            return False
        self._snapshots[host] = _Snapshot(
            {name: cluster.drives[name].snapshot_live() for name in names},
            {
                name: DataDirectory(directory.secrets, is_established=directory.is_established)
                for name, directory in directories.items()
            },
            cluster.world.elapsed(),
            cluster.members(),
            self._held_since,
            cluster.clock_error_s,
            tuple(self._ledger.purges),
        )
        return True

    def _restore_hosts(self, step: PlannedFault) -> bool:
        """Restore the targets at once, and start each at some time within the step."""
        cluster = self.cluster
        hosts = [host for host in step.targets if self._is_restorable(host, step.targets)]
        if not hosts:
            return False
        snapshots = [self._snapshots[host] for host in hosts]
        held_since = self._find_common_hold(hosts)
        hold_excuses = {
            write: self._find_hold_excuse(write, snapshots, held_since)
            for write in self._ledger.writes("stored")
            if write.stored_at < held_since and not write.successor
        }
        rng = self._step_rng(step)
        for host in hosts:
            cluster.powered_off.add(host)
            delay_s = rng.choice((0.0, rng.uniform(0, step.seconds), step.seconds))
            cluster.world.schedule.callLater(delay_s, cluster.powered_off.discard, host)
            for name in cluster.world.present_processes(host):
                cluster.kill(name)
        self._checks.has_restores = True
        with cluster.destroying(hosts, since=min(snapshot.taken_at for snapshot in snapshots)):
            for snapshot in snapshots:
                for name in snapshot.drives:
                    self._load(name, snapshot, name)
        self._checks.record_restored_parts(hosts)
        for write, excuse in hold_excuses.items():
            symptom = "is in no snapshot, although a hold was confirmed"
            self._checks.judge("I1", bool(write.loss_excuse), excuse, write, symptom)
        return True

    def _find_common_hold(self, hosts: Sequence[str]) -> float:
        """Return the start of a hold that covers the snapshots of all hosts."""
        starts = {self._snapshots[host].held_since for host in hosts}
        held_since = starts.pop()
        if starts or held_since is None or set(hosts) != set(hosts_of(self.cluster.members())):
            return -inf
        return held_since

    def _find_hold_excuse(
        self, write: Write, snapshots: Sequence[_Snapshot], held_since: float
    ) -> Excuse | None:
        """Return why the snapshots of a hold may lack a write."""
        # A hold delays no delete, and a purge is the delete of all files of its bucket.
        is_purged = any(purge.is_acknowledged for each in snapshots for purge in each.purges)
        if is_purged and write.file.bucket.name == "deletable":
            return Excuse.PURGED_IN_HOLD
        if any(each.taken_at + each.clock_error_s > held_since + HOLD_S for each in snapshots):
            return Excuse.WRONG_CLOCK
        if write.damaged_at > -inf:
            return write.loss_excuse or Excuse.REPLICA_LOST
        return write.loss_excuse or self._checks.find_replica_excuse(write.file)

    def _is_restorable(self, host: str, targets: Sequence[str]) -> bool:
        """Refuse a restore that could bring back the ring of members that no longer exist."""
        cluster = self.cluster
        snapshot = self._snapshots.get(host)
        if snapshot is None or host in cluster.late_volumes or host in cluster.dismissed_hosts:
            return False
        members = set(cluster.world.present_processes(host)) - cluster.lost_members
        if set(snapshot.drives) != members:
            return False
        intact_hosts = set(cluster.active_hosts()) - set(targets) - self._checks.damaged_hosts
        return bool(intact_hosts) or set(snapshot.members) <= set(cluster.members())

    def _load(self, name: str, snapshot: _Snapshot, member: str) -> None:
        drive = self.cluster.drives[name]
        drive.roll_back(snapshot.drives[member])
        self.cluster.directories[drive] = attrs.evolve(snapshot.directories[member])

    # Volumes.

    def _unmount(self, host: str, step: PlannedFault) -> bool:
        """Restart a host on an empty directory, until its volume is mounted again."""
        cluster = self.cluster
        cluster.kill(host)
        with cluster.destroying([host], since=inf):
            cluster.late_volumes[host] = cluster.drives[host]
            cluster.attach(host, cluster.make_drive(cluster.world.hosts[host]))
        delay_s = step.seconds * self._step_rng(step).uniform(0.6, 1) ** step.targets.index(host)
        cluster.world.schedule.callLater(delay_s, self._mount, host, cluster.world.elapsed())
        return True

    def _mount(self, host: str, unmounted_at: float) -> None:
        cluster = self.cluster
        if host in cluster.late_volumes:
            cluster.world.trace.add("sim", f"the volume of {host} is mounted")
            cluster.kill(host)
            with cluster.destroying([host], since=unmounted_at):
                cluster.attach(host, cluster.late_volumes.pop(host))

    # Other machines.

    def _clone(self, host: str, step: PlannedFault) -> bool:
        """Start a snapshot on another machine, beside its original."""
        if (snapshot := self._snapshots.get(host)) is None:
            return False
        name = self._add_stranger(self._make_machine(host))
        self._load(name, snapshot, host)
        self._checks.damaged_hosts.add(host)
        self._run_stranger(name, step.seconds)
        return True

    def _replace(self, host: str, step: PlannedFault) -> bool:
        """Give a host's name to an empty machine. The old one starts once more."""
        cluster = self.cluster
        if not self._has_other_established_host(host):
            return False
        cluster.kill(host)
        old_machine = cluster.world.hosts[host]
        old_drive = cluster.drives[host]
        with cluster.destroying([host]):
            self._install(host, self._make_machine(host))

        def start_old_machine() -> None:
            name = self._add_stranger(old_machine)
            cluster.attach(name, old_drive)
            self._run_stranger(name, step.seconds / 2)

        cluster.world.schedule.callLater(step.seconds / 2, start_old_machine)
        return True

    def _move(self, host: str, step: PlannedFault, machine: Host | None = None) -> bool:
        """Move a host's directory to another address."""
        cluster = self.cluster
        cluster.kill(host)
        contents = cluster.drives[host].snapshot()
        directory = cluster.directory_of(host)
        self._install(host, machine or self._make_machine(host))
        cluster.drives[host].roll_back(contents)
        cluster.directories[cluster.drives[host]] = directory
        return True

    def _reuse_address(self, host: str, step: PlannedFault) -> bool:
        """Move a host to the address of a namesake in another cluster with the same secret."""
        cluster = self.cluster
        world = cluster.world
        machines = [self._make_machine(name) for name in (host, "n2" if host == "n1" else "n1")]
        names = list(map(self._add_stranger, machines))
        for name in names:
            cluster.launch(name, names)
        create_bucket = partial(cluster.request, names[0], "PUT", f"/v1/buckets/{FOREIGN_BUCKET}")
        world.run_until(lambda: create_bucket().status == 201, 1.0, 10.0)
        world.run_for(3.0)
        self._ledger.foreign_lineages.add(world.node(names[1]).view.layout.lineage)
        self._discard_stranger(names[0])
        world.schedule.callLater(step.seconds, self._discard_stranger, names[1])
        return self._is_movable(host) and self._move(host, step, machines[0])

    def _join_unwiped(self, host: str, step: PlannedFault) -> bool:
        """Add a machine that ran alone `amount` seconds ago, with buckets of the same names."""
        cluster = self.cluster
        world = cluster.world
        if host not in world.absent:
            return False
        name = self._add_stranger(self._make_machine(host))
        world.hosts[name].wall_clock.jump(-step.amount)
        cluster.launch(name, [name])
        world.run_until(lambda: world.node(name).view.joined, 0.5, 10.0)
        lineage = world.node(name).view.layout.lineage
        rng = self._step_rng(step)
        is_configured = False
        for number, bucket in enumerate(self._ledger.buckets, rng.randrange(4)):
            for path, body in (("", {}), *rng.sample(TRIAL_SETTINGS, number % 4)):
                if bucket.name not in ("deletable", "branch"):
                    method = "PATCH" if body and not path else "PUT"
                    cluster.request(name, method, f"/v1/buckets/{bucket.name}{path}", body)
                    is_configured |= "public" in body or "expiry" in body
                    if "expiry" in body:
                        self._ledger.trial_rules.add((lineage, bucket.name))
        cluster.kill(name)
        del world.hosts[name]
        world.admit(host)
        cluster.drives[host].roll_back(cluster.drives.pop(name).snapshot())
        noticed_at = world.elapsed() + step.seconds
        self._collisions.trial = Trial(host, cluster.directory_of(host), is_configured, noticed_at)
        return True

    def _make_machine(self, host: str) -> Host:
        return self.cluster.world.make_host(host, f"10.2.0.{next(self._machine_numbers)}")

    def _install(self, name: str, machine: Host) -> None:
        """Let a machine with an empty drive be the one of this name."""
        world = self.cluster.world
        if name in world.hosts:
            machine.start_count += world.hosts[name].start_count
        machine.name = name
        world.hosts[name] = machine
        self.cluster.attach(name, self.cluster.make_drive(machine))

    def _add_stranger(self, machine: Host) -> str:
        """Register a machine that the supervisor does not manage, and return its name."""
        name = f"{machine.config.node.name}@{machine.machine.ip}"
        self._install(name, machine)
        return name

    def _run_stranger(self, name: str, seconds: float) -> None:
        cluster = self.cluster
        cluster.launch(name, hosts_of(cluster.members()))
        cluster.world.schedule.callLater(seconds, self._discard_stranger, name)

    def _discard_stranger(self, name: str) -> None:
        cluster = self.cluster
        cluster.kill(name)
        with cluster.destroying([cluster.world.hosts[name].config.node.name]):
            del cluster.drives[name]
            del cluster.world.hosts[name]
