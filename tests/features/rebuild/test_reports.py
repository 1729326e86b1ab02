"""What the automatic rebuild reports about pauses, obstacles and units that have left."""

import pytest

from dynamo.features.rebuild.rules.downtime import Pause, PauseTimer
from sim.clients.http_client import request_bytes
from tests.support.operated_fleet import OperatedFleet

NOW_MS = 1_800_000_000_000
DAY_MS = 86_400_000


@pytest.mark.parametrize("pause", [Pause(NOW_MS - 1000, 5), Pause(NOW_MS - 1000)])
def test_a_stale_clock_does_not_revive_an_expired_pause(pause):
    timer = PauseTimer()
    assert timer.seconds_left(pause, NOW_MS - 400 * DAY_MS, 0) == pause.seconds
    assert timer.seconds_left(pause, NOW_MS, 4) == 0


@pytest.mark.parametrize("jump_ms", [400 * DAY_MS, -400 * DAY_MS])
def test_a_jump_of_the_clock_does_not_change_a_pause(jump_ms):
    timer = PauseTimer()
    pause = Pause(NOW_MS + 60_000, 3600)
    assert timer.seconds_left(pause, NOW_MS, 0) == 60
    assert timer.seconds_left(pause, NOW_MS + jump_ms, 10) == 50


@pytest.mark.long
def test_problems_are_listed_right_after_the_removal_of_an_overdue_node():
    cluster = OperatedFleet(1, 5, rebuild_after=5)
    cluster.lose("n4", "n5")
    cluster.run(10)
    assert "n4 and n5" in cluster.read_problems(1)["rebuild_waits"]["says"]
    body = b'{"name": "n5", "force": true, "accept_loss": true}'
    assert cluster.send(1, request_bytes(b"POST", b"/v1/cluster/remove", [], body)).status == 202
    assert "n5" not in cluster.read_problems(1)["rebuild_waits"]["says"].partition(".")[0]


@pytest.mark.long
def test_a_bucket_with_one_replica_is_named_before_a_node_fails():
    cluster = OperatedFleet(1, 3)
    assert not cluster.read_problems(1)
    cluster.create_bucket(1, "scratch", n=1)
    cluster.store(["scratch/file"])
    assert "Files in scratch have" in cluster.read_problems(1)["rebuild_impossible"]["says"]
    assert (
        cluster.send(1, request_bytes(b"DELETE", b"/v1/buckets/scratch?recursive=true", [])).status
        < 300
    )
    assert "scratch (deleted)" in cluster.read_problems(1)["rebuild_impossible"]["says"]
