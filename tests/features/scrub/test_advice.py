"""What a scrub says about a member that is down."""

from types import SimpleNamespace

import pytest

from dynamo.errors import OperationRefused
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.ops.cluster.roster import require_running
from tests.support.stub_members import StubView

DISKS = (HostDisk(1, 1, 1, "/mnt/b", fault="is missing"),)


@pytest.mark.parametrize(
    ("down_members", "message"),
    [
        (["n1/2"], "The disk /mnt/b of n1 is missing. `dynamo doctor` says what to do."),
        (["n2/2"], "The disk /mnt/b of n2 is missing. `dynamo doctor` says what to do."),
        (["n2/2", "n2"], "n2/2 is down. Start it, and try again."),
    ],
)
def test_a_failed_disk_of_a_running_node_is_not_to_be_started(down_members, message):
    view = StubView("n1", "n1/2", "n2", "n2/2")
    view.identity.disks = SimpleNamespace(entries=DISKS)
    view.layouts.progress = SimpleNamespace(is_running=view.is_healthy)
    view.tcp_fallback = SimpleNamespace(mismatched_addresses={})
    view.blocker = lambda name: ""
    view.add_peer("n2", disks=DISKS)
    for name in down_members:
        view.mark_down(name)
    with pytest.raises(OperationRefused) as refusal:
        require_running(view, down_members[0])
    assert str(refusal.value) == message
