"""The rules by which a node reports problems."""

from shlex import split
from typing import Any

import attrs
import pytest

from dynamo.api.problems import Remedy
from dynamo.api.redundancy import Partitions
from dynamo.kernel.redundancy.rules.availability import ClusterAvailability
from dynamo.ops.problems.rules.cluster_rules import find_problems
from dynamo.ops.problems.rules.snapshot import (
    DiskState,
    HealthSnapshot,
    MetadataDiskState,
    PeerSnapshot,
    Problem,
)
from tests.support.surveys import availability_of

WELL = HealthSnapshot(
    name="n1",
    api="127.0.0.1:8001",
    copies=3,
    needed=2,
    members=4,
    alive=4,
    partitions=Partitions(64),
    availability=availability_of(),
    peers=(PeerSnapshot(name="n2"), PeerSnapshot(name="n3")),
    disk=DiskState(path="/data"),
)


def found(**changes: Any) -> list[Problem]:
    """Return the problems of a healthy cluster after these changes."""
    return find_problems(attrs.evolve(WELL, **changes))


def on_disk(**changes: Any) -> list[Problem]:
    return found(disk=attrs.evolve(WELL.disk, **changes))


def neighbour(**changes: Any) -> list[Problem]:
    return found(peers=(attrs.evolve(WELL.peers[0], **changes), WELL.peers[1]))


def on_ssd(**changes: Any) -> list[Problem]:
    ssd = MetadataDiskState(path="/ssd", size=10**11, free=10**11, stored=0, is_full=False)
    return on_disk(metadata=attrs.evolve(ssd, **changes))


def test_a_healthy_cluster_has_no_problems() -> None:
    """Small clock differences and a disk that fills slowly do not count as problems."""
    assert found() == on_ssd() == []
    assert neighbour(clock_ahead_s=0.9) == []
    assert on_disk(full_in_s=8 * 86400.0) == []


@pytest.mark.parametrize("shortage", [{"full": True}, {"limit": "The file is at its limit."}])
@pytest.mark.parametrize("failure", [{}, {"faults": ("It was deleted.",)}, {"silent_s": 60.0}])
def test_a_full_disk_is_said_to_serve_deletes_unless_it_fails(shortage, failure) -> None:
    (problem,) = (p for p in on_disk(**shortage, **failure) if p.code == "disk_full")
    assert ("still serves reads and deletes" in problem.means) == (not failure)


CASES: list[tuple[list[Problem], str, str, bool, str]] = [
    (
        on_disk(faults=("It burns.",)),
        "disk_fails",
        "bad",
        True,
        "The disk of n1 is failing: It burns.",
    ),
    (on_disk(silent_s=11.0), "disk_hangs", "bad", True, "The disk of n1 is unresponsive."),
    (on_disk(full=True), "disk_full", "bad", True, "The disk of n1 is full."),
    (on_disk(full_in_s=7200.0), "disk_fills", "warn", False, "full in 2 hours"),
    (on_ssd(free=10**9), "metadata_fills", "warn", False, "metadata disk of n1, at /ssd, has only"),
    (on_ssd(is_full=True), "disk_full", "bad", True, "metadata disk of n1, at /ssd, is full."),
    (on_disk(restored=1), "folders_missing", "note", False, "Directories disappeared from /data"),
    (on_disk(damaged=3), "copies_damaged", "warn", False, "3 replicas on the disk of n1"),
    (found(joined=False, not_joined_reason="So."), "not_joined", "warn", True, "So."),
    (
        found(joined=False, mismatch=True, not_joined_reason="So."),
        "configuration_differs",
        "bad",
        True,
        "So.",
    ),
    (found(role="joining"), "joining", "note", True, "n1 is joining. It is fetching"),
    (found(role="leaving"), "leaving", "note", True, "n1 is leaving. It is handing off"),
    (
        found(alive=1, silent=("n2", "n3")),
        "quorum_lost",
        "bad",
        True,
        "A read or write needs 2 nodes, and only 1 node is up. Down: n2 and n3.",
    ),
    (
        found(partitions=Partitions(60, 0, 4), availability=availability_of(4)),
        "partitions_unreadable",
        "bad",
        False,
        "In bucket 'b', about 6 % of reads fail, and listings fail.",
    ),
    (
        found(partitions=Partitions(0, 64)),
        "copies_missing",
        "warn",
        False,
        "All files have fewer than 3 reachable replicas.",
    ),
    (
        neighbour(downtime_s=1.0),
        "node_away",
        "warn",
        False,
        "n2 is down. All data is still available",
    ),
    (neighbour(downtime_s=1.0, liveness="left"), "node_away", "warn", False, "n2 was stopped."),
    (neighbour(downtime_s=3600.0), "node_away", "warn", False, "n2 is down, for over an hour."),
    (neighbour(mismatch="is odd"), "neighbour_differs", "warn", False, "n2 is odd."),
    (neighbour(refilling=5), "disk_refills", "note", False, "5 partitions are left"),
    (neighbour(clock_ahead_s=3.0), "clock_off", "warn", False, "n2 is 3 s ahead of the clock"),
    (found(paused=("scrub",)), "task_paused", "note", False, "scrub is paused"),
    (found(stalled={"scrub": ""}), "task_stalled", "warn", False, "5 min. Its current step"),
    (found(stalled={"reaper": "So"}), "task_stalled", "warn", False, "Its last failure: So."),
    (found(late_scrub_age_s=40 * 86400), "scrub_late", "warn", False, "for 40 days"),
    (found(change_waits=("For n2.",)), "change_waits", "note", False, "is blocked. For n2."),
    (
        found(tombstones=7, tombstones_wait="n2 must be there"),
        "tombstones_wait",
        "note",
        False,
        "7 deleted files still take disk space: n2 must be there.",
    ),
    (neighbour(undelivered=3), "hints_stay", "warn", False, "n1 cannot deliver 3 hints to it"),
    (neighbour(udp_blocked=True), "udp_blocked", "warn", False, "over TCP, but not over UDP"),
    (
        found(releases={"1.10.0": ("n4",), "1.9.0": ("n1", "n2")}),
        "releases_mixed",
        "note",
        False,
        "over a day: 1.9.0 (n1 and n2), 1.10.0 (n4).",
    ),
    (
        found(crowded={"b/k": 11, "b/cat": 17, "b/dog": 12}),
        "many_versions",
        "warn",
        False,
        "The file b/cat has 17 siblings. 2 other files have over",
    ),
    (found(flooded_at="[::]:7001"), "gossip_flooded", "warn", False, "arrive at [::]:7001 than n1"),
    (found(open_at="0.0.0.0:7001"), "open_to_strangers", "warn", False, "reaches 0.0.0.0:7001"),
    (
        found(certificates_end_s={"clients": 9e5}),
        "certificate_ends",
        "warn",
        False,
        "expires in 10 days",
    ),
    (
        found(certificates_end_s={"other nodes": -1.0}),
        "member_certificate_ends",
        "bad",
        False,
        "has expired",
    ),
    (
        found(reload_errors={"clients": "tls.cert: cert.pem cannot be read.", "other nodes": ""}),
        "certificate_reload_fails",
        "warn",
        False,
        "tls.cert: cert.pem cannot be read.",
    ),
    (found(log_fault="no room"), "log_fails", "warn", False, "cannot be written: no room"),
]


@pytest.mark.parametrize(("problems", "code", "severity", "stops", "says"), CASES)
def test_each_rule_finds_its_problem(
    problems: list[Problem], code: str, severity: str, stops: bool, says: str
) -> None:
    """No other problem is reported, and each one explains what it means."""
    (problem,) = problems
    assert (problem.code, problem.severity, problem.stops) == (code, severity, stops)
    assert says in problem.says
    assert problem.means.endswith(".")


def test_members_of_a_zone_that_die_together_are_reported_once() -> None:
    """Others of the zone may have been down for long. Members of several zones are a chance."""
    members = [("n2", "z1", 99.0), ("n3", "z1", 7.0), ("n4", "z1", 5.5), ("n5", "z2", 5.0)]
    neighbours = tuple(PeerSnapshot(name=n, zone=z, died_s=s) for n, z, s in members)
    (problem,) = found(peers=neighbours)
    assert (problem.code, problem.about) == ("zone_away", "z1")
    assert problem.says == "n3 and n4 of zone z1 went down at the same time."
    assert found(peers=neighbours[2:]) == []


def test_hints_for_a_node_that_is_down_are_reported() -> None:
    """The report also has a command that removes the node. It works for any name."""
    (problem,) = neighbour(name="it's", downtime_s=5.0, hint_count=412, hint_holders=("n1", "n4"))
    assert problem.means == "412 hints are stored for it on n1 and n4."
    command = problem.do[1].command
    assert split(command) == ["dynamo", "ring", "remove", "it's", "--node", "127.0.0.1:8001"]


@pytest.mark.parametrize(
    ("count", "share"), [(1, "0.1 %"), (99, "10 %"), (545, "53 %"), (1023, "99 %")]
)
def test_file_share_is_human_readable(count: int, share: str) -> None:
    (problem,) = found(partitions=Partitions(1024 - count, count))
    assert problem.says.startswith(f"About {share} of all files")


def test_member_whose_replicas_cannot_move_is_replaced_and_not_removed() -> None:
    away = (PeerSnapshot(name="n2", downtime_s=5.0), PeerSnapshot(name="n3"))
    few = attrs.evolve(WELL, members=3, alive=2, silent=("n2",), partitions=Partitions(0, 64))
    problems = {p.code: p for p in find_problems(attrs.evolve(few, peers=away))}
    command = problems["node_away"].do[1].command
    assert command == "dynamo ring replace n2 --node 127.0.0.1:8001"
    away += (PeerSnapshot(name="n4", downtime_s=5.0),)
    half = attrs.evolve(few, members=4, silent=("n2", "n4"), peers=away)
    gone = [p.do[1] for p in find_problems(half) if p.code == "node_away"]
    assert [remedy.command.split()[2] for remedy in gone] == ["replace"] * 2, "no majority is left"
    assert all("would be lost" in remedy.text for remedy in gone)


@pytest.mark.parametrize(
    ("changes", "command"),
    [
        ({}, "remove n2 n3 --accept-loss"),
        ({"copies_most": 4}, "replace n2"),
        ({"next_hosts": ("n1", "n2", "n3", "n4")}, "replace n2"),
        ({"next_hosts": ("n1", "n4")}, "remove n2 n3 --accept-loss"),
    ],
)
def test_members_that_are_down_are_removed_together_if_enough_remain(
    changes: dict[str, Any], command: str
) -> None:
    down = tuple(PeerSnapshot(name=name, downtime_s=5.0) for name in ("n2", "n3"))
    problem, _ = found(members=5, alive=3, peers=down, **changes)
    assert problem.do[1].command == f"dynamo ring {command} --node 127.0.0.1:8001"


def test_waiting_for_a_removal_is_advised_only_if_no_other_member_is_down() -> None:
    removed = PeerSnapshot(name="n2", downtime_s=5.0, is_removed=True)
    assert found(peers=(removed,))[0].do[0].command.startswith("dynamo wait")
    assert found(peers=(removed, PeerSnapshot(name="n3", downtime_s=5.0)))[0].do == ()


def test_a_recovering_node_warns_of_loss_before_a_removal() -> None:
    (problem,) = found(peers=(PeerSnapshot(name="n2", downtime_s=5.0),), is_recovering=True)
    assert "would be lost" in problem.do[1].text


def test_commands_fit_a_node_that_talks_tls() -> None:
    safe = attrs.evolve(WELL, has_tls=True, paused=("scrub",))
    (paused,) = find_problems(safe)
    assert 'Bearer $DYNAMO_ADMIN_TOKEN" https://127.0.0.1:8001/v1/' in paused.do[0].command
    away = find_problems(attrs.evolve(safe, peers=(PeerSnapshot(name="n2", downtime_s=5.0),)))
    assert away[0].do[1].command.endswith(" --node https://127.0.0.1:8001")


def test_a_node_that_is_down_is_not_called_harmless_while_reads_fail() -> None:
    problems = found(alive=1, silent=("n2", "n3"), peers=(PeerSnapshot(name="n2", downtime_s=1.0),))
    assert [problem.code for problem in problems] == ["quorum_lost", "node_away"]
    assert problems[1].says == "n2 is down."


def test_no_availability_is_claimed_that_was_not_checked_or_that_a_remedy_denies() -> None:
    down = tuple(PeerSnapshot(name=name, downtime_s=5.0) for name in ("n2", "n3"))
    problem, _ = found(members=5, alive=3, peers=down)
    assert problem.says == "n2 is down. Requests still succeed."
    assert "A recent write may have no replica" in problem.do[1].text
    problem, _ = found(members=5, alive=3, peers=down, copies_least=2)
    assert "Some files may have no replica" in problem.do[1].text
    for doubt in ({"availability": ClusterAvailability()}, {"has_failing_disks": True}):
        assert found(peers=down[:1], **doubt)[0].says == "n2 is down."


def test_each_command_of_a_feature_names_the_node() -> None:
    commands = ("dynamo wait", "dynamo wait --node a:1", "top", "")
    problem = Problem("rebuild_due", "note", "n2", "", "", tuple(Remedy("", c) for c in commands))
    (reported,) = find_problems(WELL, [problem])
    assert [r.command for r in reported.do] == ["dynamo wait --node 127.0.0.1:8001", *commands[1:]]


def test_the_clock_that_differs_from_all_others_is_the_wrong_one() -> None:
    """If two neighbours agree with each other, this node's clock is more likely wrong."""
    ahead = tuple(PeerSnapshot(name=name, clock_ahead_s=60.0) for name in ("n2", "n3"))
    (problem,) = found(peers=ahead)
    assert (problem.about, problem.says) == ("n1", "The clock of n1 is 60 s behind the others.")


def test_the_worst_problem_comes_first() -> None:
    problems = found(
        paused=("scrub",), open_at="x:1", disk=DiskState(full=True, damaged=1), peers=()
    )
    assert [p.code for p in problems] == [
        "disk_full",
        "copies_damaged",
        "open_to_strangers",
        "task_paused",
    ]


def test_damage_that_peers_may_not_repair_has_a_command_that_lists_it() -> None:
    (problem,) = found(disk=DiskState(damaged=1))
    assert problem.severity == "warn"
    assert problem.do[-1].command.startswith("dynamo scrub ")


def test_seeds_are_not_blamed_if_the_disk_keeps_a_node_from_joining() -> None:
    problems = find_problems(HealthSnapshot(name="n1", joined=False, disk=DiskState(full=True)))
    assert [(problem.code, len(problem.do)) for problem in problems] == [
        ("disk_full", 2),
        ("not_joined", 0),
    ]


def test_a_member_that_may_have_the_only_replica_is_not_called_harmless() -> None:
    away = (PeerSnapshot(name="n2", downtime_s=5.0),)
    (problem,) = find_problems(attrs.evolve(WELL, peers=away, copies_least=1))
    assert "still available" not in problem.says
    assert "would be lost" in problem.do[1].text
