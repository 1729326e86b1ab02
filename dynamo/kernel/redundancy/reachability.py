"""Determines from local liveness information whether the default quorums can be met.

This decides `/readyz`. `availability` says which requests of each bucket fail.
"""

from typing import NamedTuple

from dynamo.kernel.coordinator.quorum_options import Defaults, resolve_options
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import BucketProperties


class Reachability(NamedTuple):
    """The members of the ring that are down, and the quorums that the others must form."""

    down: frozenset[str]
    hosts_up: int
    replicas: int
    """The default replication factor, limited by the number of hosts."""

    hosts_needed: int
    """The larger of the default read and write quorums."""


def assess_reachability(view: ClusterView, defaults: Defaults) -> Reachability:
    names = {member.name for member in view.ring.members}
    live_members = set(filter(view.is_healthy, names))
    quorum = resolve_options(
        RequestOptions(), BucketProperties(), defaults, len(view.ring.hosts), "read"
    )
    return Reachability(
        frozenset(names - live_members),
        len(hosts_of(live_members)),
        quorum.n,
        max(quorum.r, quorum.w),
    )
