"""Each command that takes a node's name, or means all nodes, with that node in each state."""

from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.storage.records import purge_journal
from sim.clients.http_client import request_bytes
from tests.support.operated_fleet import OperatedFleet, make_paths

pytestmark = pytest.mark.long


def evict(cluster):
    cluster.fail("n4")
    cluster.await_ring(cluster.members_except("n4"))


def take_down(cluster):
    cluster.fail("n4")
    cluster.run(15)


def remove(cluster):
    evict(cluster)
    cluster.say("ring remove n4 --yes", 0)


def roll_back(cluster):
    """Nobody can confirm the files with one replica, so n4 waits for a decision."""
    cluster.create_bucket(1, "single", n=1)
    cluster.store(f"single/{number}" for number in range(12))
    snapshot = cluster.snapshot(4)
    cluster.revive("n4")
    cluster.await_ring(cluster.world.names)
    with patch.object(purge_journal, "JOURNAL_BYTES_MAX", 0):
        cluster.delete(1, "b/file0")
        cluster.await_members_purged(cluster.world.names)
    cluster.restore(4, snapshot)
    cluster.revive("n4")
    cluster.run(30)


def fence(cluster):
    """The machine n5 takes the name n4, and the former n4 starts again."""
    cluster.fail("n5")
    cluster.run(15)
    cluster.say("ring remove n5 --yes", 0)
    cluster.fail("n4")
    cluster.restore(5, None)
    cluster.start(5, "n4", [1, 2])
    cluster.await_health((1, 2, 3, 5))
    cluster.revive("n4")
    cluster.run(10)


def lock_out(cluster):
    cluster.run(30)  # The node stores the list of members.
    evict(cluster)
    cluster.say("secret rotate --yes", 0)
    cluster.revive("n4")
    cluster.run(25)


STATES = {
    "up": (lambda cluster: None, {}),
    "down": (take_down, {}),
    "evicted": (evict, {"rebuild_after": 5}),
    "outdated": (roll_back, {}),
    "fenced": (fence, {"size": 5}),
    "removed": (remove, {"rebuild_after": 5}),
    "locked out": (lock_out, {"rebuild_after": 5}),
}

UNKNOWN = (3, "There is no node n4. The members are n1, n2 and n3.")
EVICTED = "n4 is evicted and down"
OTHER_SECRET = "n4 is running, but it has another cluster secret"
OUTDATED = "n4 is running, but its data directory is outdated"
STEPS = "--name n4 --set node.zone=z1"

# The exit status, and a part of the output. The name of a fenced node belongs to its successor, so
# that state has the results of "up". Commands that can change the cluster come last.
RESULTS = {
    "status --all": {
        "up": (0, "n4 z1 healthy"),
        "down": (10, "n4 z1 down"),
        "evicted": (10, "n4 z1 evicted, down"),
        "outdated": (11, "n4 z1 outdated"),
        "removed": (0, "Healthy."),
        "locked out": (10, "n4 z1 evicted, other secret"),
    },
    "doctor": {
        "up": (0, "is healthy"),
        "down": (10, "Start n4 again."),
        "evicted": (10, "dynamo ring replace n4"),
        "outdated": (11, "touch /disk/"),
        "removed": (0, "is healthy"),
        "locked out": (10, "Copy secrets/cluster"),
    },
    "wait --timeout 5": {
        "up": (0, "All nodes are healthy."),
        "down": (1, "n4 is down."),
        "evicted": (0, f"{EVICTED}. The other nodes are healthy."),
        "outdated": (1, "n4"),
        "removed": (0, "All nodes are healthy."),
        "locked out": (0, OTHER_SECRET),
    },
    "ring replace n4": {
        "up": (1, "n4 is up."),
        "down": (0, STEPS),
        "evicted": (0, STEPS),
        "outdated": (1, "n4 is up."),
        "removed": UNKNOWN,
        "locked out": (0, "it needs no replacement"),
    },
    "ring plan --weight n4:2": {
        "up": (0, "Clients are not affected."),
        "down": (0, "Files never have fewer than 2 replicas."),
        "evicted": (1, "n4 is evicted"),
        "outdated": (0, "replica"),
        "removed": (3, "no member named 'n4'"),
        "locked out": (1, "n4 is evicted"),
    },
    "ring leave n4": {
        "up": (2, "--yes"),
        "down": (1, "n4 is down"),
        "evicted": (1, "`dynamo ring remove n4`"),
        "outdated": (2, "--yes"),
        "removed": UNKNOWN,
        "locked out": (1, "n4 is evicted"),
    },
    "ring remove n4": {
        "up": (1, "n4 is up."),
        "down": (2, "--yes"),
        "evicted": (2, "n4 cannot rejoin afterwards"),
        "outdated": (1, "n4 is up."),
        "removed": UNKNOWN,
        "locked out": (2, "n4 cannot rejoin afterwards"),
    },
    "disk remove n4 /nowhere --dry-run": {
        "up": (1, "/nowhere"),
        "down": (1, "n4 is down."),
        "evicted": (1, EVICTED),
        "outdated": (75, "n4 is outdated"),
        "removed": UNKNOWN,
        "locked out": (1, OTHER_SECRET),
    },
    "scrub n4": {
        "up": (0, "Damaged files: none."),
        "down": (10, "n4 is down."),
        "evicted": (10, EVICTED),
        "outdated": (10, OUTDATED),
        "removed": UNKNOWN,
        "locked out": (10, OTHER_SECRET),
    },
    "scrub": {
        "up": (0, "Redundancy: healthy."),
        "down": (10, "n4 is down."),
        "evicted": (0, f"{EVICTED}. It is skipped."),
        "outdated": (11, OUTDATED),
        "removed": (0, "Redundancy: healthy."),
        "locked out": (0, OTHER_SECRET),
    },
    "aside list n4": {
        "up": (0, "Listed 0"),
        "down": (1, "n4 is down."),
        "evicted": (1, EVICTED),
        "outdated": (0, "Listed 1"),
        "removed": UNKNOWN,
        "locked out": (1, OTHER_SECRET),
    },
    "audit b/nothing": {
        "up": (0, "No matching entries."),
        "down": (75, "(n4: is down)"),
        "evicted": (75, "(n4: is evicted and down)"),
        "outdated": (75, "The entries of n4 are missing"),
        "removed": (0, "Warning: n4 has left the cluster."),
        "locked out": (75, "The entries of n4 are missing"),
    },
    "connect haproxy": {
        "up": (0, "server n4 "),
        "down": (0, "server n4 "),
        "evicted": (0, "server n4 "),
        "outdated": (0, "server n4 "),
        "removed": (0, "server n3 "),
        "locked out": (0, "server n4 "),
    },
    "secret rotate --yes": {
        "up": (0, "The cluster has a new secret."),
        "down": (1, "There is no response from n4"),
        "evicted": (0, "Before n4 can rejoin"),
        "outdated": (1, OUTDATED),
        "removed": (0, "The cluster has a new secret."),
        "locked out": (0, "Before n4 can rejoin"),
    },
    "secret rotate --yes --without n4": {
        "up": (1, "n4 is up."),
        "down": (0, "Before n4 can rejoin"),
        "evicted": (0, "Before n4 can rejoin"),
        "outdated": (0, "Before n4 can rejoin"),
        "removed": (1, "There is no node 'n4'."),
        "locked out": (0, "Before n4 can rejoin"),
    },
}

CAUSES = {
    "fenced": "is a former data directory of n4",
    "locked out": "n4 has another cluster secret than n1, n2 and n3.",
    "outdated": "touch /disk/",
}
"""What a node that cannot rejoin says of itself."""


def build_cluster(state):
    change, options = STATES[state]
    cluster = OperatedFleet(1, **{"size": 4, "rebuild_after": None, **options})
    cluster.create_bucket(1, "b")
    cluster.store(make_paths("file", 4), w="3")
    change(cluster)
    return cluster


def run(cluster, line, at="n1"):
    with (
        patch("dynamo.cli.commands.scrub.MEMBER_CONCURRENCY", 1),
        patch("dynamo.cli.balancers.discovery._fetch_certificate", lambda _: ""),
    ):
        result = cluster.dynamo(line, at)
    return result.exit_code, " ".join(result.output.partition("Rollback:")[0].split())


def check_own_diagnosis(cluster, cause):
    for line in ("status", "doctor"):
        status, output = run(cluster, line, "n4")
        assert status, output
        assert cause in output
        assert cause == CAUSES["outdated"] or "the loss of" not in output
        assert not [text for text in ("Start n", "ring re", "switch", "z1 down") if text in output]
    status, output = run(cluster, "ring replace n1", "n4")
    assert status, output


@pytest.mark.parametrize("state", STATES)
def test_each_command_knows_the_state(state):
    cluster = build_cluster(state)
    if state in CAUSES:
        check_own_diagnosis(cluster, CAUSES[state])
    failures = []
    for line, results in RESULTS.items():
        expected_status, expected_text = results["up" if state == "fenced" else state]
        status, output = run(cluster, line)
        is_running = state not in ("down", "evicted")
        has_wrong_advice = is_running and ("Start n4" in output or "Start it" in output)
        other_output = output.replace(expected_text, "")
        is_haunted = state == "removed" and "n4" not in line and "n4" in other_output
        if (
            status != expected_status
            or expected_text not in output
            or has_wrong_advice
            or is_haunted
        ):
            failures.append(f"dynamo {line} exits with {status}: {output}")
    assert not failures, "\n".join(failures)


def test_a_fenced_node_waits_for_no_handshake():
    """A request with credentials would otherwise block its event loop for good."""
    cluster = build_cluster("fenced")
    view = cluster.view(4)
    view.peers.awaiting_handshake.add("n1")
    assert Deferred.fromCoroutine(view.catch_up()).called


def test_an_evicted_node_is_counted_and_survives_a_restart_of_the_others():
    cluster = build_cluster("evicted")
    cluster.run(30)
    cluster.fail("n1")
    cluster.revive("n1")
    cluster.await_ring(cluster.members_except("n4"))
    metrics = cluster.request(request_bytes(b"GET", b"/metrics", []), "n1").body
    assert b'dynamo_evicted{kind="node"} 1' in metrics
    assert b'dynamo_evicted{kind="disk"} 0' in metrics
    assert b'"n4":"Down"' in cluster.request(request_bytes(b"GET", b"/status/", []), "n1").body
    steps = cluster.say("ring replace n4", 0)
    assert STEPS in steps
    assert "about 7.22 kB" in steps
    cluster.restore(4, None)
    cluster.revive("n4")
    cluster.await_ring(cluster.world.names)
    cluster.say("wait", 0)
    cluster.say("status", 0)


def test_an_evicted_disk_is_counted_and_holds_up_no_upgrade():
    cluster = OperatedFleet(1, 4, with_disks=1, rebuild_after=5)
    disk = cluster.members_of("n4")[-1]
    cluster.fail(disk)
    cluster.await_ring(cluster.members_except(disk))
    metrics = cluster.request(request_bytes(b"GET", b"/metrics", []), "n1").body
    assert b'dynamo_evicted{kind="disk"} 1' in metrics
    assert b'dynamo_evicted{kind="node"} 0' in metrics
    cluster.say("wait --timeout 30", 0)
    cluster.say("audit", 0)
    assert "n4" not in cluster.say("secret rotate --yes", 0)
    evict(cluster)
    assert STEPS in cluster.say("ring replace n4", 0)
    assert "n4 z1 evicted, down" in cluster.say("status --processes", 10)
    assert "evicted" in cluster.say("disk list", 0)


def test_a_rotation_names_a_node_that_is_evicted_meanwhile():
    cluster = OperatedFleet(1, 4, rebuild_after=5)
    start = request_bytes(b"POST", b"/v1/secret/rotate", [], b"{}")
    assert cluster.request(start, "n1").status == 200
    cluster.fail("n4")
    assert "Before n4 can rejoin" in cluster.say("secret rotate --yes", 0)


def test_a_refused_removal_prints_json():
    cluster = OperatedFleet(1, 4, rebuild_after=None)
    cluster.lose("n3", "n4")
    result = cluster.dynamo("ring remove n4 --json --yes", "n1")
    assert (result.exit_code, '"too_few_votes"' in result.stdout) == (75, True), result.output


def test_a_member_with_an_old_secret_is_not_called_down():
    """The node is killed before it has stored any member, so it knows only its seeds."""
    cluster = OperatedFleet(1, 4, rebuild_after=None)
    take_down(cluster)
    cluster.say("secret rotate --yes --without n4", 0)
    cluster.revive("n4")
    cluster.run(25)
    check_own_diagnosis(cluster, "n4 has another cluster secret")
    for line in ("doctor", "ring leave n4", "secret rotate --yes"):
        _, output = run(cluster, line)
        assert "another cluster secret" in output
        assert not [text for text in ("Start ", "ring re", "is down") if text in output]
    cluster.fail("n4")
    cluster.run(25)
    assert "n4 is down." in cluster.say("doctor", 10)


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_a_node_names_an_address_that_its_machine_lacks(is_forwarded):
    cluster = OperatedFleet(1, 3, rebuild_after=None)
    cluster.run(30)
    cluster.fail("n3")
    cluster.run(20)  # Its peers contact it at its return only if they have missed it.
    if not is_forwarded:
        cluster.cut_off(["n3"])
    cluster.revive("n3")
    with patch.object(cluster.world.node("n3").kernel.env, "is_foreign_address", lambda host: True):
        cluster.run(20)
        if is_forwarded:
            cluster.fail("n1")
            cluster.fail("n2")
            cluster.run(30)
        problems = cluster.read_problems(3)
    assert (list(problems) == ["address_lost"]) != is_forwarded
    assert ("node_away" in problems) == is_forwarded
