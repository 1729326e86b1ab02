"""Problem rules for multi-process hosts: processes and disks that are down.

The other rules see each host as one node, so a host failure is a single problem.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from shlex import quote

import attrs

from dynamo.api.problems import Remedy
from dynamo.kernel.hosts import host_of, members_by_host, process_index_of
from dynamo.kernel.ring.layout.host_disks import SANDBOX_FAULT, HostDisk
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, PeerSnapshot, Problem
from dynamo.ops.problems.rules.speed_rules import slowness_remedy
from dynamo.text.phrases import format_names, format_size
from dynamo.text.systemd import suggest_unit_change

CAPACITY_RATIO_MAX = 1.25
"""The tolerated ratio between the disk capacities of a node's processes."""


def merge_host_processes(snapshot: HealthSnapshot) -> HealthSnapshot:
    """Return the snapshot with each remote host's processes merged into a single peer entry."""
    peers = {peer.name: peer for peer in snapshot.peers}
    return attrs.evolve(
        snapshot,
        peers=tuple(
            _merge_processes(host, [peers[name] for name in names])
            for host, names in members_by_host(peers).items()
            if host != snapshot.name
        ),
        change_needs=tuple(members_by_host(snapshot.change_needs)),
        unreached_by=tuple(members_by_host(snapshot.unreached_by)),
        releases={
            release: tuple(members_by_host(names)) for release, names in snapshot.releases.items()
        },
    )


def _merge_processes(name: str, processes: Sequence[PeerSnapshot]) -> PeerSnapshot:
    running = [process for process in processes if process.is_running]
    down = [] if running else [process for process in processes if process.downtime_s]
    representative = next(
        (process for process in running if process.udp_blocked), (running or down or processes)[0]
    )
    death_ages = [process.died_s for process in running or processes if process.died_s is not None]
    return attrs.evolve(
        representative,
        name=name,
        liveness="dead"
        if any(process.liveness == "dead" for process in down)
        else representative.liveness,
        downtime_s=min((process.downtime_s for process in down), default=0.0),
        died_s=min(death_ages, default=None),
        hint_count=sum(process.hint_count for process in down),
        hint_holders=tuple(
            members_by_host(holder for process in down for holder in process.hint_holders)
        ),
        mismatch=next((process.mismatch for process in running if process.mismatch), ""),
        refilling=sum(process.refilling for process in running),
        undelivered=sum(process.undelivered for process in running),
        tcp_blocked=bool(running) and all(process.tcp_blocked for process in running),
    )


def missing_process_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield a problem for each live host with missing processes. Needs a per-process snapshot."""
    if snapshot.unused_processes:
        impact = "No file is affected, but the node is slower than it could be."
        if snapshot.disk.is_listed:
            impact = "No file is affected, but the cluster has less capacity than it could have."
        yield Problem("processes_unused", "note", snapshot.name, snapshot.unused_processes, impact)
    peers = {peer.name: peer for peer in snapshot.peers}
    yield from _disk_problems(snapshot, peers)
    missing = (
        name for name in snapshot.silent_processes if name in peers and name not in snapshot.disks
    )
    for host, names in members_by_host(
        name for name in missing if _is_unreachable(peers[name])
    ).items():
        count = sum(
            host_of(name) == host and _is_host_member(process) for name, process in peers.items()
        )
        count += host == snapshot.name
        verb, noun = ("is", "process") if len(names) == 1 else ("are", "processes")
        data_impact = "Some files temporarily have one replica fewer. Nothing is lost."
        if snapshot.partitions.unreadable:
            data_impact = "Some files are temporarily unreadable."
        ports = format_names(peers[name].address for name in names)
        firewall_advice = (
            f"If the log shows no fault, configure the firewalls to allow TCP and UDP to {ports}."
        )
        is_slow = host in snapshot.slow or snapshot.name in snapshot.slow
        yield Problem(
            "process_away",
            "warn",
            host,
            f"{host} is up, but {len(names)} of its {count} processes {verb} down ({noun} "
            f"{format_names(str(process_index_of(name) + 1) for name in names)}).",
            f"{data_impact} If a process has exited, {host} restarts it.",
            (
                inspect_logs_remedy([host]),
                slowness_remedy(snapshot) if is_slow else Remedy(firewall_advice),
            ),
        )


def _disk_problems(
    snapshot: HealthSnapshot, peers: Mapping[str, PeerSnapshot]
) -> Iterator[Problem]:
    """Yield a problem for each failed disk, and for processes on disks of different sizes."""
    for name, disk in snapshot.disks.items():
        is_unreachable = (
            name in snapshot.silent_processes and name in peers and _is_unreachable(peers[name])
        )
        if disk.state != "lost" and (disk.fault or is_unreachable):
            yield _disk_down_problem(snapshot, name, disk)
    if snapshot.process_capacities and max(snapshot.process_capacities) > CAPACITY_RATIO_MAX * min(
        snapshot.process_capacities
    ):
        smallest = format_size(min(snapshot.process_capacities))
        largest = format_size(max(snapshot.process_capacities))
        command = (
            f"dynamo disk add {quote(snapshot.name)} {quote(snapshot.disk.path)} "
            f"--node {snapshot.node}"
        )
        yield Problem(
            "disks_unequal",
            "warn",
            snapshot.name,
            f"The processes of {snapshot.name} get equal shares of the data, but their capacities "
            f"range from {smallest} to {largest}.",
            "The cluster is full when the smallest of these disks is.",
            (Remedy("Weight each disk by its size.", command),),
        )


def _disk_down_problem(snapshot: HealthSnapshot, name: str, disk: HostDisk) -> Problem:
    host = host_of(name)
    folder = disk.folder or name
    data_impact = "The files on it temporarily have one replica fewer."
    if snapshot.partitions.unreadable or 1 in (snapshot.copies, snapshot.copies_least):
        data_impact = "Files without another replica are temporarily unreadable."
    if name in snapshot.rebuilt:
        data_impact = "It is evicted, and its data has been rebuilt on the other disks."
    arguments = f"{quote(host)} {quote(folder)} --node {snapshot.node}"
    restore_remedy = Remedy(f"Mount or repair it. {host} then uses it again automatically.")
    if not disk.folder:
        add_command = f"dynamo disk add {quote(host)} FOLDER --node {snapshot.node}"
        restore_remedy = Remedy("If the disk still exists, specify its directory.", add_command)
    remedies = [
        restore_remedy if disk.fault else inspect_logs_remedy([host]),
        Remedy(
            "If it is broken, mount a new disk there, and run:", f"dynamo disk replace {arguments}"
        ),
        Remedy("Or remove the disk.", f"dynamo disk remove {arguments}"),
    ]
    if disk.state == "leaves" or not disk.folder or not disk.index:
        del remedies[1]
    if disk.fault.startswith(SANDBOX_FAULT):
        unit = disk.fault.removeprefix(SANDBOX_FAULT)
        advice = f"On {host}, {suggest_unit_change(unit, folder)}. Then restart the service there."
        remedies = [Remedy(advice, f"systemctl restart {quote(unit)}")]
    message = f"The disk {folder} of {host} {disk.fault or 'is down'}."
    impact = f"{data_impact} The other disks of {host} keep working."
    return Problem("disk_away", "warn", host, message, impact, tuple(remedies))


def _is_unreachable(process: PeerSnapshot) -> bool:
    """Return True if a process is down or unreachable.

    Suspicion is not enough, because the whole host may just have failed.
    """
    return process.downtime_s > 0 or process.tcp_blocked


def _is_host_member(process: PeerSnapshot) -> bool:
    return process.is_running or process.downtime_s > 0


def inspect_logs_remedy(hosts: Iterable[str]) -> Remedy:
    """Return the remedy for hosts with processes that are down."""
    return Remedy(f"If this persists, check the log of {format_names(hosts)}.")
