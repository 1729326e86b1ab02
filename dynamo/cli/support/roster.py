"""Resolves node names in commands, and says what "all nodes" means.

`members` in `GET /v1/cluster` lacks the evicted nodes that are down, because clients wait for each
node in that list. They still belong to the cluster until an operator removes them.
"""

from dynamo.api.cluster import ClusterJson, MemberJson, ProcessJson
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_TEMPFAIL, EXIT_USAGE, Failure
from dynamo.text.phrases import escape_control_chars, render_names


def list_nodes(cluster: ClusterJson) -> list[MemberJson]:
    """Return all nodes of a `GET /v1/cluster` response, including the evicted ones."""
    return [*cluster.members, *list_absent_evicted(cluster)]


def list_absent_evicted(cluster: ClusterJson) -> list[MemberJson]:
    """Return the nodes that are evicted and down, in the form of `members`."""
    return list(cluster.evicted_members)


def is_evicted(cluster: ClusterJson, name: str) -> bool:
    return name in cluster.evicted


def is_in_ring(member: ProcessJson) -> bool:
    """Return False if the member has left the ring, or was stopped before it joined."""
    return bool(member.liveness != "left" or member.partitions)


def is_running(member: ProcessJson) -> bool:
    return member.liveness in ("alive", "suspect")


def describe_absence(cluster: ClusterJson, name: str) -> str:
    """Return the state of a node that counts as down, as a sentence."""
    state = "is evicted and down" if is_evicted(cluster, name) else "is down"
    if name in cluster.mismatched:
        state = "is running, but it has another cluster secret or CA, or a certificate has expired"
    elif name in cluster.incompatible:
        state = cluster.incompatible[name]
    return escape_control_chars(f"{name} {state}.")


def is_rejected(cluster: ClusterJson, name: str) -> bool:
    """Return True if a node runs, but counts as down because of its secret or its release."""
    return name in cluster.mismatched or name in cluster.incompatible


def require_reachable(cluster: ClusterJson, name: str) -> None:
    """Raise `Failure` if a node only seems to be down."""
    if is_rejected(cluster, name):
        raise Failure(t"{describe_absence(cluster, name)} `dynamo doctor` says what to do.")


def find_node(cluster: ClusterJson, name: str) -> MemberJson:
    """Return the node with this name, or raise `Failure`."""
    _require_cluster_view(cluster, name)
    for node in list_nodes(cluster):
        if node.name == name:
            return node
        if name in _list_process_names(cluster, node):
            host = escape_control_chars(node.name)
            raise Failure(
                t"{name} is a process of {host}, and only a whole node "
                t"can be named here. For fewer processes, lower node.processes on {host} and "
                t"restart it. For fewer disks, use `dynamo disk remove`.",
                EXIT_USAGE,
            )
    raise _unknown_name(cluster, name, "")


def find_processes(cluster: ClusterJson, name: str, advice: str = "") -> list[str]:
    """Return the processes of a node, or the one process with this name. Raise `Failure`.

    `advice` is added to the message for an unknown name.
    """
    _require_cluster_view(cluster, name)
    processes = [
        process
        for node in list_nodes(cluster)
        for process in _list_process_names(cluster, node)
        if name in (node.name, process)
    ]
    if not processes:
        raise _unknown_name(cluster, name, advice)
    return processes


def list_active_processes(node: MemberJson) -> list[str]:
    """Return the processes of a node that are up or own partitions."""
    processes = node.processes or (node,)
    return [p.name for p in processes if is_running(p) or p.partitions]


def _host_of(process: str) -> str:
    return process.partition("/")[0]  # Commands start without importing the kernel.


def _list_process_names(cluster: ClusterJson, node: MemberJson) -> list[str]:
    evicted_names = (name for name in cluster.evicted if _host_of(name) == node.name)
    return list(dict.fromkeys((*list_active_processes(node), *evicted_names)))


def _require_cluster_view(cluster: ClusterJson, name: str) -> None:
    """Raise `Failure` if the queried node knows nothing about the state of the named one."""
    if cluster.isolation and _host_of(name) != cluster.node:
        raise Failure(
            t"{cluster.isolation} This node therefore cannot tell whether {name} is up. "
            t"Choose another with --node, or run `dynamo doctor`.",
            EXIT_TEMPFAIL,
        )


def _unknown_name(cluster: ClusterJson, name: str, advice: str) -> Failure:
    names = render_names([node.name for node in list_nodes(cluster)])
    message = f"There is no node {escape_control_chars(name)}. The members are {names}. {advice}"
    return Failure(message.rstrip(), EXIT_NOT_FOUND)
