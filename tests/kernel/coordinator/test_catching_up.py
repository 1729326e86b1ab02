"""A node that may have missed writes still orders the writes that it coordinates."""

from dynamo.kernel.membership.membership import Membership
from tests.support.simulated import finish_all, make_bucket, put, putting, read, start_world


def test_concurrent_writes_through_a_node_that_catches_up_leave_no_siblings(monkeypatch):
    world = start_world(1, 3)
    make_bucket(world)
    put(world, "n1", "k", b"old")
    monkeypatch.setattr(Membership, "check_missed_writes", lambda self: True)  # As after a pause.
    bodies = [b"%d" % number for number in range(3)]
    finish_all(world, [putting(world, "n1", "k", body) for body in bodies])
    (body,) = read(world, "n1", "k", r=3)
    assert body in bodies
