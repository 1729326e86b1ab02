"""The note that a member recovers its data ends soon after the recovery."""

from dynamo.kernel.membership.handshake import RECOVERY_POLL_S
from tests.support.machine_fleet import MachineFleet

ALL = (1, 2, 3)


def test_an_idle_node_learns_that_a_recovery_has_ended():
    machines = MachineFleet(1, 3)
    machines.form_cluster(ALL)
    machines.create_bucket(1, "docs")
    machines.put(1, "docs/file", b"text")
    machines.kill(3)  # A recovery waits for every other owner.
    machines.restore(2, None)
    machines.start(2)
    peers = machines.view(1).peers.by_name
    machines.wait_until(lambda: machines.is_serving(2), "Not serving")
    machines.world.run_for(5)
    machines.world.schedule.wait(machines.view(1).refresh())
    assert peers["n2"].info.refill is not None
    machines.start(3)
    machines.await_health(ALL)
    machines.world.run_for(RECOVERY_POLL_S + 1)
    assert peers["n2"].info.refill is None
