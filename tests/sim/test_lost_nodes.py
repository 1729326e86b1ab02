"""Whichever nodes are lost, the commands that `dynamo doctor` prints restore the cluster."""

import re
import shlex
from collections.abc import Sequence
from datetime import UTC, datetime
from random import Random

import pytest

from dynamo.client.failure import EXIT_CRITICAL, EXIT_TEMPFAIL, EXIT_WARNING
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.bucket import BucketProperties
from sim.clients import requests
from sim.clients.http_client import request_bytes
from tests.support.commanded_cluster import CommandedCluster

KEYS = [f"file{number}" for number in range(8)]
ROUNDS_MAX = 8
PRINTED_COMMAND = re.compile(r"^ +dynamo (.+)$", re.M)

File = tuple[str, str]
"""A bucket and a key."""


def filled_cluster(size: int, **options) -> CommandedCluster:
    """Return a cluster with files of three replicas in `b`, and of one replica in `single`."""
    cluster = CommandedCluster(size, **options)
    assert cluster.request(requests.put_bucket("single", BucketProperties(n=1))).status == 201
    for bucket in ("b", "single"):
        for key in KEYS:
            put = requests.object_request(b"PUT", bucket, key, {}, [], key.encode())
            assert cluster.request(put).status < 300
    assert cluster.dynamo("wait --timeout 60").exit_code == 0, cluster.transcript
    return cluster


def list_stored_files(cluster: CommandedCluster) -> set[File]:
    """Return the files of which a running node has a replica, unless it has finished leaving."""
    running = map(cluster.world.node, cluster.world.running())
    nodes = [node for node in running if not node.view.layout.has_handed_over(node.view.name)]
    return {
        (name, key)
        for records in (node.kernel.storage.records for node in nodes)
        for name in ("b", "single")
        for bucket_id, bucket in records.buckets.live.items()
        for key in KEYS
        if bucket.name == name and records.read(bucket_id, key.encode()).has_history()
    }


def run_advice(cluster: CommandedCluster, line: str) -> None:
    """Run a printed command as an operator does, who confirms it and follows its steps."""
    words = shlex.split(line)
    if words[0] == "wait":
        line += " --timeout 120"
    elif words[:2] == ["ring", "remove"]:
        line += " --yes"
    assert cluster.dynamo(line).exit_code == 0, cluster.transcript
    if words[:2] == ["ring", "replace"]:
        cluster.rebuild(words[2])


def follow_doctor(cluster: CommandedCluster, *, runs_all: bool, at: str = "") -> None:
    """Run the first command that `doctor` prints, or all of them, until it reports health."""
    for _ in range(ROUNDS_MAX):
        report = cluster.dynamo("doctor", at)
        if report.exit_code == 0:
            return
        commands = PRINTED_COMMAND.findall(report.stdout)
        assert commands, cluster.transcript
        for line in commands if runs_all else commands[:1]:
            run_advice(cluster, line)
    pytest.fail(cluster.transcript)


def assert_recovers(
    cluster: CommandedCluster, lost: Sequence[str], *, runs_all: bool = False
) -> None:
    cluster.lose(*lost)
    survivors = list_stored_files(cluster)
    assert survivors
    follow_doctor(cluster, runs_all=runs_all)
    assert_healthy(cluster, survivors)


def assert_healthy(cluster: CommandedCluster, files: set[File]) -> None:
    assert cluster.dynamo("wait --timeout 120").exit_code == 0, cluster.transcript
    assert "is healthy." in cluster.dynamo("doctor").stdout, cluster.transcript
    members = hosts_of(member["name"] for member in cluster.ask("/v1/cluster")["members"])
    for bucket, key in sorted(files):
        get = requests.object_request(b"GET", bucket, key, {"quorum": "strict"}, [], b"")
        assert cluster.request(get, members[-1]).body == key.encode(), (bucket, key)
    assert cluster.request(requests.put_bucket("new", BucketProperties())).status == 201
    cluster.put("new", "text", at=members[0], quorum="strict")


def last_hosts(size: int, count: int) -> list[str]:
    return [f"n{number}" for number in range(size - count + 1, size + 1)]


LOSSES = [(size, count) for size in range(2, 6) for count in range(1, size)]


@pytest.mark.long
@pytest.mark.parametrize(("size", "count"), LOSSES)
def test_the_first_command_of_each_report_leads_to_health(size: int, count: int) -> None:
    assert_recovers(filled_cluster(size), last_hosts(size, count))


@pytest.mark.long
@pytest.mark.parametrize(("size", "count"), [(3, 2), (5, 2), (5, 4)])
def test_all_commands_of_a_report_work_in_their_order(size: int, count: int) -> None:
    """Here the first nodes are lost, which are the seeds, and which propose layouts first."""
    lost = [f"n{number}" for number in range(1, count + 1)]
    assert_recovers(filled_cluster(size), lost, runs_all=True)


@pytest.mark.long
def test_hosts_with_several_processes_recover() -> None:
    cluster = filled_cluster(5, processes={"n1": 2, "n3": 2, "n5": 2})
    assert_recovers(cluster, ["n3", "n4", "n5"])


@pytest.mark.long
def test_a_removal_that_waits_for_a_second_dead_node_says_how_to_go_on() -> None:
    """The second would be the only owner of some files in `single`."""
    cluster = filled_cluster(5)
    cluster.lose("n4", "n5")
    survivors = list_stored_files(cluster)
    blocked = cluster.dynamo("ring remove n4 --accept-loss --yes")
    assert (blocked.exit_code, "`dynamo ring remove n5`" in blocked.stderr) == (EXIT_WARNING, True)
    follow_doctor(cluster, runs_all=True)
    assert_healthy(cluster, survivors)


@pytest.mark.long
@pytest.mark.parametrize("n", [1, 2])
def test_an_earlier_backup_restores_the_files_that_lost_all_replicas(
    n, tmp_path, monkeypatch
) -> None:
    """The next backup lacks them too."""
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "a passphrase that is long enough")
    cluster = CommandedCluster(3)

    def require(line: str) -> None:
        assert cluster.dynamo(line).exit_code == 0, cluster.transcript

    def list_statuses() -> set[int]:
        gets = (requests.object_request(b"GET", "docs", key, {}, [], b"") for key in KEYS)
        return {cluster.request(get).status for get in gets}

    assert cluster.request(requests.put_bucket("docs", BucketProperties(n=n))).status == 201
    for key in KEYS:
        put = requests.object_request(b"PUT", "docs", key, {}, [], key.encode())
        assert cluster.request(put).status < 300
    require(f"backup make {tmp_path}")
    cluster.run(5)
    before_loss = datetime.fromtimestamp(cluster.world.hosts["n1"].wall_clock(), UTC)
    cluster.lose(*last_hosts(3, n))
    for host in last_hosts(3, n):
        cluster.rebuild(host)
    assert cluster.dynamo("wait --timeout 120").exit_code == EXIT_CRITICAL, cluster.transcript
    require(f"backup make {tmp_path}")
    require(f"backup restore {tmp_path}")
    assert list_statuses() == {200, 404}
    require(f"backup restore {tmp_path} --as-of {before_loss:%Y-%m-%dT%H:%M:%SZ}")
    assert list_statuses() == {200}
    require("ring accept-loss")
    require("wait --timeout 120")


def store_coded_file(cluster: CommandedCluster) -> bytes:
    """Store the file `b/large` as three data and two parity fragments, and return its body."""
    body = Random(1).randbytes(2**20 + 1)
    assert cluster.dynamo("bucket set b --code 3+2 --code-after 0").exit_code == 0
    cluster.put("large", body)
    assert cluster.world.run_until(
        lambda: "fragment" in cluster.dynamo("where b/large").stdout, 2, 90
    )
    return body


@pytest.mark.long
def test_an_erasure_coded_file_survives_the_removal_of_two_nodes() -> None:
    cluster = filled_cluster(5)
    body = store_coded_file(cluster)
    assert_recovers(cluster, ["n4", "n5"])
    assert cluster.get("large").siblings == [body]


@pytest.mark.long
def test_an_erasure_coded_file_that_is_lost_blocks_no_removal() -> None:
    cluster = filled_cluster(5)
    store_coded_file(cluster)
    cluster.lose("n3", "n4", "n5")
    survivors = list_stored_files(cluster)
    for _ in ("replace", "remove"):
        run_advice(cluster, PRINTED_COMMAND.findall(cluster.dynamo("doctor").stdout)[0])
    cluster.dynamo("wait --timeout 60")
    scrub, *_, delete, accept = PRINTED_COMMAND.findall(cluster.dynamo("doctor").stdout)
    (path,) = re.findall(r"^lost +(\S+)", cluster.dynamo(scrub).stdout, re.M)
    run_advice(cluster, delete.replace("b/FILE", path))
    run_advice(cluster, accept)
    assert_healthy(cluster, survivors)


def leave_until(cluster: CommandedCluster, host: str, stage: str) -> None:
    """Start to decommission a host, and stop time when all members have reached the stage."""
    world = cluster.world
    leave = request_bytes(b"POST", b"/v1/cluster/leave", [], b'{"force": true}')
    assert cluster.request(leave, host).status == 202

    def is_reached() -> bool:
        return all(world.node(name).view.layout.stage == stage for name in world.running())

    assert world.run_until(is_reached, 0.001, 30)


@pytest.mark.long
@pytest.mark.parametrize(
    ("stage", "lost"),
    [
        ("coming", ["n3", "n4"]),
        ("coming", ["n3", "n4", "n5"]),
        ("going", ["n3", "n4"]),
        ("going", ["n3", "n4", "n5"]),
    ],
)
def test_nodes_are_lost_while_one_leaves(stage: str, lost: list[str]) -> None:
    cluster = filled_cluster(5)
    leave_until(cluster, "n5", stage)
    assert_recovers(cluster, lost)


@pytest.mark.long
def test_a_change_that_cannot_finish_without_votes_is_not_called_almost_finished() -> None:
    cluster = filled_cluster(3)
    leave_until(cluster, "n3", "going")
    cluster.lose("n2")
    assert "`dynamo ring replace n2`" in cluster.dynamo("ring remove n2 --yes").stderr


@pytest.mark.long
def test_each_refusal_comes_at_once_and_its_remedy_works() -> None:
    """Three of five nodes are lost, and there is one spare machine."""
    cluster = filled_cluster(5)
    cluster.lose("n3", "n4", "n5")
    survivors = list_stored_files(cluster)

    def find_remedy(line: str) -> str:
        start = cluster.time
        result = cluster.dynamo(line)
        assert result.exit_code == EXIT_TEMPFAIL, cluster.transcript
        assert cluster.time - start < 4
        assert "not ready" not in result.output
        return re.findall("`dynamo ([^`]+)`", result.stderr)[-1]

    assert find_remedy("ring remove n4 n5 --yes --accept-loss") == "ring replace n3"
    run_advice(cluster, "ring replace n3")
    assert find_remedy("ring leave n1 --yes") == "ring remove n4 n5"
    assert find_remedy("ring remove n4 --yes --accept-loss --force") == "ring remove n4 n5"
    body = b'{"name": "n5", "accept_loss": true}'
    refusal = cluster.request(request_bytes(b"POST", b"/v1/cluster/remove", [], body))
    assert (refusal.status, refusal.header(b"x-dynamo-outcome")) == (503, "rejected")
    assert b"too_few_votes" in refusal.body
    assert "use --accept-loss" in cluster.dynamo("ring remove n4 n5 --yes").stderr
    run_advice(cluster, "ring remove n4 n5 --accept-loss")
    assert "the recovery of n3 found no" in cluster.dynamo("wait --timeout 120").stderr
    run_advice(cluster, "ring accept-loss")
    assert_healthy(cluster, survivors)


@pytest.mark.long
def test_nodes_that_were_only_partitioned_stop_when_they_hear_of_their_removal() -> None:
    cluster = filled_cluster(5)
    cluster.cut("n4", "n5")
    cluster.run(30)
    minority = cluster.dynamo("ring remove n1 n2 n3 --yes --accept-loss --force", "n4")
    assert minority.exit_code == EXIT_TEMPFAIL
    run_advice(cluster, "ring remove n4 n5 --accept-loss")
    cluster.heal()
    assert cluster.world.run_until(lambda: len(cluster.world.running()) == 3, 1, 120)
    assert_healthy(cluster, list_stored_files(cluster))


@pytest.mark.long
def test_a_node_whose_disk_hangs_while_it_begins_to_leave_is_removed_by_one_command() -> None:
    """The others have accepted its departure, and complete that before they remove it."""
    cluster = filled_cluster(4)
    cluster.world.hosts["n4"].drive.stalled = True
    assert cluster.dynamo("ring leave n4 --yes").exit_code != 0
    assert cluster.ask("/v1/cluster")["change"] is None
    cluster.lose("n4")
    survivors = list_stored_files(cluster)
    run_advice(cluster, "ring remove n4 --accept-loss")
    assert_healthy(cluster, survivors)
