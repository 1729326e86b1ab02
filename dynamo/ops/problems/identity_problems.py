"""Reports doubts about data directories, and contact with other clusters."""

from collections.abc import Iterator

import attrs

from dynamo.api.problems import Remedy
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.membership import Membership
from dynamo.ops.problems.collision_problems import (
    list_collision_problems,
    list_split_problems,
)
from dynamo.ops.problems.rules.cluster_rules import data_directory_problem
from dynamo.ops.problems.rules.snapshot import Problem

CONTACT_S = 300.0
"""How long a contact with another cluster is reported."""


@attrs.frozen
class IdentityProblemSource:
    """A `ProblemSource`."""

    _view: Membership

    def problems(self) -> Iterator[Problem]:
        view = self._view
        for name, peer in sorted(view.peers.by_name.items()):
            if peer.is_outdated:
                yield data_directory_problem(
                    "outdated", host_of(name), peer.outdated_reason, stops=False
                )
        if view.readiness.history.is_merge_unverified:
            yield _merge_problem(host_of(view.name))
        yield from (problem for problem in list_collision_problems(view) if not problem.stops)
        yield from list_split_problems(view)
        now = view.identity.clock.seconds()
        for address, (name, contacted_at) in sorted(view.gossip_host.foreign_nodes.items()):
            if now - contacted_at < CONTACT_S:
                yield _contact_problem(name, address)


def _merge_problem(host: str) -> Problem:
    return Problem(
        "merge_unverified",
        "note",
        host,
        f"{host} comes from another cluster, and may have files that their owners still lack.",
        "They are copied in the background. This ends once all nodes are up, and have compared "
        "their replicas.",
        (Remedy(f"Keep the disks of {host} until then.", "dynamo wait"),),
    )


def _contact_problem(name: str, address: str) -> Problem:
    return Problem(
        "other_cluster_contact",
        "note",
        address,
        f"{name} at {address} belongs to another cluster with the same name and secret.",
        "A node probably has a former address of a member. The two clusters stay apart.",
        (
            Remedy("Give each cluster its own secret.", "dynamo secret rotate"),
            Remedy(
                "To merge the clusters instead, add an address that no member has ever had to "
                "cluster.seeds of one node: that of a node of the other cluster. Then restart it."
            ),
        ),
    )
