"""Determines from local liveness information whether the default quorums can be met.

Used by the redundancy survey, `/readyz` and the problem reports for members that are down.
"""

from __future__ import annotations

from typing import NamedTuple

from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.quorum.counting import majority


class Reachability(NamedTuple):
    """The members of the ring that are down, and the quorums that the others must form."""

    down: frozenset[str]
    hosts_up: int
    replicas: int
    """The default replication factor, limited by the number of hosts."""

    hosts_needed: int
    """The larger of the default read and write quorums."""

    read_quorum: int
    """The number of a partition's owners that must be up for a read."""


def assess_reachability(view: ClusterView, defaults: Defaults) -> Reachability:
    names = {member.name for member in view.ring.members}
    up = set(filter(view.is_healthy, names))
    hosts_up, n = len(hosts_of(up)), min(defaults.n, len(view.ring.hosts))
    reads, writes = (majority(n) if c == "quorum" else min(c, n) for c in (defaults.r, defaults.w))
    # A sloppy quorum counts fallbacks, so one owner is enough if enough hosts are up.
    read_quorum = reads if defaults.quorum == "strict" or hosts_up < reads else 1
    return Reachability(frozenset(names - up), hosts_up, n, max(reads, writes), read_quorum)
