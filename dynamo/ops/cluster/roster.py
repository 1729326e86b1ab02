"""What "all members" means for operators, and why a named one cannot be asked.

An evicted member is outside the ring, but keeps its name and its data, and may return. It belongs
to the cluster until an operator removes it. `dynamo.cli.support.roster` is for commands.
"""

from collections.abc import Iterable

from dynamo.errors import NoSuchMember, OperationRefused
from dynamo.kernel.hosts import host_of, hosts_of, member_name
from dynamo.kernel.interfaces import ClusterView, MemberStatus
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.membership.peer_table import member_status
from dynamo.kernel.peers.peer_link import LOCALLY_EXPIRED, PEER_EXPIRED, SECRET_NOT_PROVEN
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.wire.protocol import UPGRADE_ADVICE
from dynamo.text.phrases import format_names

MEMBERS_TOO_OLD = OperationRefused("members_too_old", "A member's release is refused.")


def require_upgraded(view: ClusterView, names: Iterable[str]) -> None:
    """Raise `OperationRefused` if the last known release of one of these members is refused."""
    if hosts := hosts_of(filter(view.protocol.is_refused, names)):
        message = f"The release on {format_names(hosts)} is too old. {UPGRADE_ADVICE}"
        raise OperationRefused(MEMBERS_TOO_OLD.code, message)


def list_all_members(view: ClusterView) -> list[str]:
    """Return the members of the ring, the evicted ones, and those that are up and about to join."""
    running_members = (m.name for m in view.members() if m.liveness in ("alive", "suspect"))
    return sorted({*view.layout.names(), *view.layout.list_fully_evicted(), *running_members})


def list_absent_evicted(view: ClusterView) -> list[str]:
    """Return the evicted hosts that are down, and therefore missing from `view.members()`."""
    if not (evicted_members := view.layout.list_fully_evicted()):
        return []
    listed_hosts = {host_of(member.name) for member in view.members()}
    return [host for host in hosts_of(evicted_members) if host not in listed_hosts]


def read_evicted_statuses(view: Membership) -> list[MemberStatus]:
    """Return what this node last knew of the processes of `list_absent_evicted`."""
    hosts = list_absent_evicted(view)
    return [_recall_status(view, m) for m in view.layout.evicted if host_of(m.name) in hosts]


def _recall_status(view: Membership, member: RingMember) -> MemberStatus:
    if peer := view.peers.by_name.get(member.name):
        return member_status(peer.member, peer.info, None, view.layout)
    return MemberStatus(
        name=member.name,
        api="",
        cluster="",
        zone=member.zone,
        weight=member.weight,
        liveness="dead",
        role="joining",
        incarnation=0,
        objects=0,
        bytes=0,
        hints=0,
    )


def describe_absence(view: ClusterView, name: str) -> str:
    """Return the state of a member that is down, such as "is down"."""
    return "is evicted and down" if view.layout.is_evicted(name) else "is down"


def require_running(view: Membership, name: str) -> None:
    """Raise `NoSuchMember` or `OperationRefused` unless a member is up. It may be outdated."""
    if view.layouts.progress.is_running(name):
        return
    if not view.layout.may_hold_data(name):
        raise NoSuchMember(name)
    message = f"{name} {describe_absence(view, name)}. Start it, and try again."
    if disk := _find_disk(view, name):
        message = (
            f"The disk {disk.folder or name} of {host_of(name)} {disk.fault or 'is down'}. "
            "`dynamo doctor` says what to do."
        )
    raise OperationRefused("not_alive", describe_obstacle(view, name) or message)


def _find_disk(view: Membership, name: str) -> HostDisk | None:
    """Return the disk of a member whose node is running, or None."""
    host = host_of(name)
    peer = view.peers.by_name.get(host)
    disks = peer.info.disks if peer and peer.is_running and peer.info else ()
    if host == host_of(view.name):
        disks = view.identity.disks.entries
    return next((disk for disk in disks if member_name(host, disk.index) == name), None)


def describe_obstacle(view: Membership, name: str) -> str:
    """Return why a member is running but takes no requests, as sentences, or ""."""
    obstacle = "" if view.is_healthy(name) else view.blocker(name)
    if host_of(name) in list_rejecting_hosts(view):
        obstacle = _describe_expiry(view, host_of(name)) or "it has another cluster secret or CA"
    return obstacle and f"{name} is running, but {obstacle}. `dynamo doctor` says what to do."


def list_rejecting_hosts(view: Membership) -> list[str]:
    """Return the hosts that count as down, but answer with another secret or certificate."""
    if not (addresses := set(view.tcp_fallback.mismatched_addresses)):
        return []
    peers = view.peers.by_name
    healthy_members = [view.name, *filter(view.is_healthy, peers)]
    # The certificate of another member that has taken over an address does not match either.
    addresses -= {peers[name].member.address for name in healthy_members[1:]}
    healthy_hosts = hosts_of(healthy_members)
    names = (name for name in sorted(peers) if peers[name].member.address in addresses)
    return [
        host
        for host in hosts_of(names)
        if host not in healthy_hosts and view.layout.may_hold_data(host)
    ]


def list_unproven_hosts(view: Membership) -> list[str]:
    """Return the hosts and addresses that have a trusted certificate, but another secret."""
    return _list_mismatched(view, SECRET_NOT_PROVEN)


def list_expired_hosts(view: Membership) -> list[str]:
    """Return the hosts and addresses whose certificate was rejected as expired, also this one."""
    own_hosts = [host_of(view.name)] if _list_mismatched(view, LOCALLY_EXPIRED) else []
    return [*own_hosts, *_list_mismatched(view, PEER_EXPIRED)]


def _describe_expiry(view: Membership, *hosts: str) -> str:
    """Return a clause that names the expired certificates between this host and others, or ""."""
    names = {host_of(view.name), *hosts}.intersection(list_expired_hosts(view))
    return f"the certificate of {format_names(names)} has expired" if names else ""


def _list_mismatched(view: Membership, detail: str) -> list[str]:
    mismatches = view.tcp_fallback.mismatched_addresses
    addresses = [address for address in mismatches if mismatches[address] == detail]
    peers = view.peers.by_name
    names = (name for name in sorted(peers) if peers[name].member.address in addresses)
    return [*hosts_of(names), *addresses]


def list_locking_hosts(view: Membership) -> list[str]:
    """If it is this member's secret that is wrong, return the hosts or seeds that reject it.

    It is, if more hosts reject it than accept it, or if it knows only seeds, and those reject it.
    """
    if not view.tcp_fallback.mismatched_addresses:
        return []
    peers = view.peers.by_name
    if len(view.layout.hosts) > 1 and hosts_of([view.name, *peers]) == [host_of(view.name)]:
        return sorted(view.tcp_fallback.mismatched_addresses)
    rejecting_hosts = list_rejecting_hosts(view)
    accepting_hosts = hosts_of([view.name, *filter(view.is_healthy, peers)])
    return rejecting_hosts if len(rejecting_hosts) > len(accepting_hosts) else []


def list_rejecting_seeds(view: Membership) -> list[str]:
    """If this host is a cluster by itself, return the seeds that reject its secret."""
    if list(view.layout.hosts) != [view.name]:
        return []
    member_addresses = {peer.member.address for peer in view.peers.by_name.values()}
    return sorted(set(view.tcp_fallback.mismatched_addresses) - member_addresses)


def describe_isolation(view: Membership) -> str:
    """Return why this node takes the others for down although they may be up, or ""."""
    if view.admission.is_displaced:
        return f"Another node has the name {host_of(view.name)}."
    if hosts := list_locking_hosts(view):
        if expiry := _describe_expiry(view, *hosts):
            return f"{host_of(view.name)} is cut off, because {expiry}."
        return f"{host_of(view.name)} has another cluster secret or CA than {format_names(hosts)}."
    return ""
