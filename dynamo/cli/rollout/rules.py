"""Decides which pod an upgrade may stop.

Normally a ready node must confirm that the cluster is healthy. A release whose pods are unready
may never get there with its old settings, so an unready pod may also stop if no node depends on it.
A running pod that does not answer may be rebuilding its store, and stays unless a ready node
reports it as down.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from dynamo.api.cluster import ClusterJson
from dynamo.cli.health import processes_of
from dynamo.cli.rollout.kubernetes import Pod
from dynamo.cli.support.roster import is_in_ring, is_running, list_absent_evicted

NOT_JOINED_CODES = ("not_joined", "configuration_differs", "cluster_secret_wrong")
"""The readiness problems of a node that serves no client at all."""


class HealthReport(NamedTuple):
    """The cluster as one of its nodes sees it."""

    cluster: ClusterJson | None
    """The response to `GET /v1/cluster`, or None if no node responded."""

    wait_reason: str
    """Empty if the cluster is healthy."""


class NodeStatus(NamedTuple):
    """What the node in a running pod says about itself."""

    problem: str
    """The code of the problem that keeps it from serving all requests, or ""."""

    cluster: ClusterJson | None = None
    """Its response to `GET /v1/cluster`, or None if the job's credentials do not fit."""

    @property
    def has_no_ring(self) -> bool:
        if self.cluster is None or not self.problem or self.is_starting:
            return False
        return not any(member.partitions for member in self.cluster.members)

    @property
    def is_starting(self) -> bool:
        """True if a process or disk of the node is not up, and so may be rebuilding its store."""
        if self.cluster is None:
            return False
        node = next(m for m in self.cluster.members if m.name == self.cluster.node)
        has_absent_disk = any(disk.state == "away" for disk in (node.disks or ()))
        return has_absent_disk or not all(map(is_running, processes_of(node)))

    @property
    def live_nodes(self) -> set[str]:
        """The nodes that it can exchange data with, including itself."""
        members = self.cluster.members if self.cluster else ()
        return {member.name for member in members if member.liveness == "alive"}

    @property
    def reaches_majority(self) -> bool:
        """True if it is in touch with most ring members, so that its ring is the current one."""
        members = self.cluster.members if self.cluster else ()
        owners = {member.name for member in members if member.partitions}
        return 2 * len(owners & self.live_nodes) > len(owners)


Statuses = Mapping[str, NodeStatus]
"""The statuses of the unready pods that answer, by name."""


def list_outdated(pods: Sequence[Pod]) -> list[Pod]:
    """Return the outdated pods in the order of their replacement."""
    return [pod for pod in reversed(pods) if pod.is_outdated]


def find_down_pod(pods: Sequence[Pod], health: HealthReport) -> Pod | None:
    """Return an outdated pod whose node is down. Replacing it may even fix it.

    An unready pod may still serve its peers, so a ready one must confirm that it is down.
    """
    members = health.cluster.members if health.cluster else ()
    running_nodes = {member.name for member in members if is_running(member)}
    for pod in list_outdated(pods):
        is_reported_down = health.cluster is not None and pod.name not in running_nodes
        if not pod.is_running or (is_reported_down and not pod.is_ready):
            return pod
    return None


def list_awaited_pods(pods: Sequence[Pod], health: HealthReport) -> list[Pod]:
    """Return the unready pods that must become ready before another node stops.

    The ring stores nothing on an evicted node, or on a new one that outdated pods keep pending.
    """
    unready_pods = [pod for pod in pods if not pod.is_ready]
    if health.cluster is None:
        return unready_pods
    members = {member.name for member in health.cluster.members}
    exempt_names = {node.name for node in list_absent_evicted(health.cluster)}
    if list_outdated(pods):
        exempt_names |= {pod.name for pod in pods if pod.is_barred} - members
    return [pod for pod in unready_pods if pod.is_running or pod.name not in exempt_names]


def find_pod_without_ring(pods: Sequence[Pod], statuses: Statuses) -> Pod | None:
    """Return an outdated pod that has never joined a ring, and so stores nothing."""
    return next(
        (pod for pod in _list_started(pods, statuses) if statuses[pod.name].has_no_ring), None
    )


def find_idle_pod(pods: Sequence[Pod], statuses: Statuses) -> Pod | None:
    """Return an outdated pod that serves no peer, while no pod is ready.

    It may still answer reads with `r=1`, so it stays unless replacing it can help.
    """
    is_nothing_served = all(
        pod.name in statuses and statuses[pod.name].problem in NOT_JOINED_CODES
        for pod in pods
        if pod.is_running
    )
    for pod in _list_started(pods, statuses):
        other_pods = [other for other in pods if other.name != pod.name]
        can_help = any(other.scheduling_error or other.name in statuses for other in other_pods)
        if is_nothing_served or (_is_alone(pod, statuses) and (can_help or not other_pods)):
            return pod
    return None


def find_pod_with_shared_problem(unready_pods: Sequence[Pod], statuses: Statuses) -> Pod | None:
    """Return one of the unready pods if all are outdated and report the same problem.

    Examples are full disks and bad `bootstrap` settings. These nodes serve their peers, so the
    caller must check that the cluster is otherwise healthy.
    """
    candidates = _list_started(unready_pods, statuses)
    problems = {statuses[pod.name].problem for pod in candidates}
    return candidates[0] if len(candidates) == len(unready_pods) and len(problems) == 1 else None


def list_ring_members(
    pods: Sequence[Pod], health: HealthReport, statuses: Statuses
) -> set[str] | None:
    """Return the nodes on which the ring stores files, or None if no node can tell."""
    informed_nodes = (status for status in statuses.values() if status.reaches_majority)
    cluster = health.cluster or next((status.cluster for status in informed_nodes), None)
    if cluster is None:
        return None
    return {member.name for member in cluster.members if is_in_ring(member)}


def is_ringless_but_for_pending(pods: Sequence[Pod], statuses: Statuses) -> bool:
    """Return True if each pod that has a machine says that it has no ring.

    That proves nothing about the pending pods: empty nodes also wait for a seed that has the data.
    """
    return bool(statuses) and all(
        statuses[pod.name].has_no_ring if pod.name in statuses else pod.scheduling_error
        for pod in pods
    )


def list_members_without_partitions(health: HealthReport) -> set[str]:
    """Return the nodes that own nothing. A node is among them just before it has left."""
    members = health.cluster.members if health.cluster else ()
    return {member.name for member in members if member.partitions == 0}


def _list_started(pods: Sequence[Pod], statuses: Statuses) -> list[Pod]:
    """Return the outdated pods whose nodes have started, and say that they are not ready."""
    return [
        pod
        for pod in list_outdated(pods)
        if (status := statuses.get(pod.name)) and status.problem and not status.is_starting
    ]


def _is_alone(pod: Pod, statuses: Statuses) -> bool:
    observers = {name for name, status in statuses.items() if pod.name in status.live_nodes}
    return statuses[pod.name].live_nodes == observers == {pod.name}
