"""Surveys of redundancy for tests."""

from dynamo.kernel.redundancy.rules.availability import (
    AvailabilityForecast,
    BucketGroup,
    ClusterAvailability,
)
from dynamo.kernel.redundancy.rules.survey import Survey
from dynamo.kernel.wire.redundancy_messages import MemberReport


def survey_of(ring, down=(), copies=3, reported=None, **more):
    """Return a survey in which members report nothing wrong, except for the `reported` fields."""
    boots = {member.name: "boot" for member in ring.members if member.name not in down}
    usual = {"boot": "boot", "store_epoch": "boot", "ring": ring.version, "inspected": boots}
    reports = {name: MemberReport(**usual | (reported or {}).get(name, {})) for name in boots}
    return Survey(ring=ring, copy_counts=[copies], reports=reports, down=frozenset(down), **more)


def take_inventory(cluster):
    """Run a pass of the inventory on each node of a `TestCluster`."""
    for _ in range(2):  # A pass may tell other nodes of their damage.
        for node in cluster.up:
            while not node.records.merkle_index.is_complete:
                cluster.run(node.census.step())
            node.background.inventory.hurry()
            while cluster.run(node.background.inventory.step()):
                pass


def survey(cluster, at="n1"):
    """Return the survey of a node of a `TestCluster`. No task runs meanwhile."""
    return cluster.run(cluster.nodes[at].kernel.redundancy.survey())


def availability_of(unreadable=0, spare=0):
    """Return the availability of a bucket `b` in which so many partitions cannot be read."""
    partitions = frozenset(range(unreadable))
    spare = -1 if unreadable else spare
    prospect = AvailabilityForecast(partitions, frozenset(), not unreadable, False, spare, False)
    return ClusterAvailability((BucketGroup(("b",), prospect, prospect),))
