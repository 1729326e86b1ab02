"""What is reported about a node that has left the ring, or cannot return to it."""

import attrs

from dynamo.api.cluster import DiskJson
from dynamo.api.secret import SecretStateJson
from dynamo.cli.commands.secret import explain_completion
from dynamo.cli.disks.status_table import print_disks
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.ops.problems.rules.snapshot import PeerSnapshot
from tests.ops.test_problems import WELL, found
from tests.support.replies import build

EVICTED = PeerSnapshot(name="n4", liveness="dead")
"""It has no downtime, because it is no member of the ring."""


def test_a_dead_node_outside_the_ring_is_not_slow():
    overloaded_peer = attrs.evolve(EVICTED, speed=SpeedReport("starved", True, 0.2))
    assert found(peers=(*WELL.peers, overloaded_peer)) == []
    fast_peers = [attrs.evolve(peer, round_trip_s=0.001) for peer in WELL.peers]
    assert found(peers=(*fast_peers, attrs.evolve(EVICTED, round_trip_s=0.5))) == []


def test_a_dead_node_outside_the_ring_does_not_shift_the_blame():
    blocked_peers = [attrs.evolve(peer, tcp_blocked=True) for peer in WELL.peers]
    [problem] = found(peers=(*blocked_peers, EVICTED))
    assert (problem.code, problem.about) == ("tcp_blocked", "n1")
    skewed_peers = [attrs.evolve(peer, clock_ahead_s=9.0) for peer in WELL.peers]
    [problem] = found(peers=(*skewed_peers, EVICTED, attrs.evolve(EVICTED, name="n5")))
    assert (problem.code, problem.about) == ("clock_off", "n1")


def test_a_rejected_certificate_is_not_blamed_on_the_secret():
    for changes, name in (({"rejecting": ("n4",)}, "n4"), ({"locked_out_by": ("n2", "n3")}, "n1")):
        [problem] = found(has_own_ca=True, **changes)
        assert (problem.code, problem.about) == ("certificate_differs", name)
        assert "cluster.tls.ca" in problem.do[0].text
        assert "secret" not in repr(problem)


def test_an_excluded_node_is_not_told_to_change_its_certificate():
    problems = found(has_own_ca=True, rejecting=("n4", "n5"), unproven=("n4",))
    assert {problem.about: problem.code for problem in problems} == {
        "n4": "secret_differs",
        "n5": "certificate_differs",
    }
    [problem] = found(has_own_ca=True, locked_out_by=("n2", "n3"), unproven=("n2", "n3"))
    assert problem.code == "secret_differs"
    assert "secrets/cluster" in problem.do[0].text


def test_own_certificates_make_an_old_secret_look_like_blocked_udp():
    peers = (attrs.evolve(WELL.peers[0], udp_blocked=True), WELL.peers[1])
    assert "secret" in found(peers=peers, has_own_ca=True)[0].do[0].text
    assert "secret" not in found(peers=peers)[0].do[0].text


def test_a_missing_disk_is_shown_as_evicted(capsys):
    disk = {"name": "n4/3", "folder": "/mnt/b", "state": "away", "fault": "is missing"}
    print_disks([("n4", build(DiskJson, disk, size=100))], ["n4/3"])
    assert "is missing, evicted" in capsys.readouterr().out


def test_a_rotation_claims_no_lockout_where_certificates_admit_the_nodes():
    assert "Before n4 can rejoin" in explain_completion(build(SecretStateJson, without=["n4"]))
    assert "NOT lock out n4" in explain_completion(
        build(SecretStateJson, without=["n4"], has_own_ca=True)
    )


def test_a_lone_node_blames_the_certificate_or_the_secret_of_its_seeds():
    seeds = ("10.0.0.2:7001",)
    [problem] = found(has_own_ca=True, rejecting_seeds=seeds)
    assert (problem.code, problem.severity) == ("certificate_differs", "warn")
    [problem] = found(has_own_ca=True, rejecting_seeds=seeds, unproven=seeds)
    assert (problem.code, problem.severity) == ("secret_differs", "warn")


def test_a_recovery_promises_normal_service_only_while_no_node_is_down():
    def describe_recovery(**changes):
        peers = (attrs.evolve(WELL.peers[0], refilling=2), WELL.peers[1])
        return next(p.means for p in found(peers=peers, **changes) if p.code == "disk_refills")

    assert describe_recovery().startswith("Requests are served normally.")
    assert describe_recovery(silent=("n3",)).startswith("It waits for any other owner that is down")


def test_an_expired_certificate_is_named_on_both_sides():
    for changes in (
        {"rejecting": ("n4",), "expired": ("n4",)},
        {"locked_out_by": ("n2", "n3"), "expired": ("n1",)},
        {"locked_out_by": ("n2", "n3"), "certificates_end_s": {"other nodes": -1.0}},
        {"rejecting_seeds": ("10.0.0.2:7001",), "expired": ("10.0.0.2:7001",)},
    ):
        problems = found(has_own_ca=True, **changes)
        assert problems
        for problem in problems:
            assert "has expired" in problem.says
            assert "new certificate" in problem.do[0].text
    outage = found(alive=1, needed=2, silent=("n2", "n3"), certificates_end_s={"other nodes": -1})
    assert "new certificate" in outage[0].do[0].text
    [problem] = found(joined=False, mismatch=True, expired=("n2",))
    assert "new certificate" in problem.do[0].text
