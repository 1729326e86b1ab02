"""Explains that members seem down or blocked because their host names do not resolve.

This is no problem of its own, because the name of a container disappears whenever it restarts.
"""

from dynamo.api.problems import Remedy
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, PeerSnapshot
from dynamo.text.phrases import format_names


def describe_unresolved(snapshot: HealthSnapshot) -> str:
    """Return a sentence with the members' host names that do not resolve, or ""."""
    names = format_names(_list_unresolved(snapshot))
    return names and f"DNS gives {snapshot.name} no address for {names}."


def dns_remedies(snapshot: HealthSnapshot) -> tuple[Remedy, ...]:
    if not (names := format_names(_list_unresolved(snapshot))):
        return ()
    advice = (
        f"Make {names} resolve on {snapshot.name}, through DNS or /etc/hosts. The nodes then "
        "reconnect without a restart. The name of a container resolves only while it runs."
    )
    return (Remedy(advice),)


def is_hidden_by_dns(peer: PeerSnapshot) -> bool:
    """Return True if this node cannot tell whether a member runs, for lack of its address."""
    return peer.is_unresolved and not peer.has_answered


def _list_unresolved(snapshot: HealthSnapshot) -> set[str]:
    """Return the host names, except those of members that this node has seen stop."""
    return {
        peer.address.rpartition(":")[0]
        for peer in snapshot.peers
        if is_hidden_by_dns(peer) or (peer.is_unresolved and peer.liveness != "left")
    }
