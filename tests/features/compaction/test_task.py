"""Compaction in a running cluster: turns, problems and the operator's controls."""

import json

import pytest

from dynamo.errors import StorageFault
from dynamo.features.compaction import copier, turns
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.kernel.storage.disk.engine import StoreUsage
from tests.support.cluster import API_PORT
from tests.support.s3 import S3Cluster

MIB = 1 << 20
FILES = {f"file{number}": bytes([number]) * 1000 for number in range(10)}


class Store(S3Cluster):
    """Three nodes whose compactions take some seconds."""

    def __init__(self):
        super().__init__()
        self.make_bucket()
        for key, body in FILES.items():
            self.put(key, body)
        self.nodes = self.cluster.nodes

    def leave_free_pages(self, *names):
        for name in names:
            self.nodes[name].engine._store.unused_bytes = 1000 * MIB

    def count_compactions(self):
        return [node.engine._store.compactions for node in self.nodes.values()]

    def list_copying(self):
        copies = {name: node.engine._copy for name, node in self.nodes.items()}
        return [name for name, copy in copies.items() if copy and copy.changes]

    def problems(self):
        problems = json.loads(self.ask("GET", "/v1/problems", port=API_PORT).body)["problems"]
        return [problem for problem in problems if problem["code"].startswith("compaction")]

    def control(self, action, task="compaction"):
        answer = self.ask("POST", f"/v1/background/{task}/{action}", port=API_PORT)
        assert answer.status == 200


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(copier, "BATCH_BYTES", 1)
    return Store()


def test_the_nodes_compact_one_at_a_time_and_serve_meanwhile(store):
    store.leave_free_pages("n1", "n2", "n3")
    store.cluster.until(store.problems, "the unused space is reported")
    (problem,) = store.problems()
    assert (problem["code"], problem["severity"]) == ("compaction_pending", "note")
    files = dict(FILES)
    while sum(store.count_compactions()) < 3:
        store.cluster.until(store.list_copying, "the next node begins")
        assert len(store.list_copying()) == 1
        key = f"new{len(files)}"
        files[key] = key.encode()
        store.put(key, files[key])
        assert store.get("file1").body == FILES["file1"]
    store.cluster.pass_time(30)
    assert (store.count_compactions(), store.problems()) == ([1, 1, 1], [])
    assert {key: store.get(key).body for key in files} == files


@pytest.mark.parametrize("obstacle", ["dead", "endless"])
def test_no_member_delays_the_others_for_long(obstacle, store, monkeypatch):
    monkeypatch.setattr(turns, "WAIT_MAX_S", 20)
    store.nodes["n2"].kernel.storage.disk.health.compaction = "active"
    store.leave_free_pages("n1")
    store.cluster.pass_time(25)
    assert store.count_compactions() == [0, 0, 0]
    assert store.nodes["n1"].kernel.storage.disk.health.compaction == "waiting"
    if obstacle == "dead":
        monkeypatch.setattr(turns, "WAIT_MAX_S", 3600)
        store.nodes["n2"].kill()
    store.cluster.until(lambda: store.count_compactions()[0], "n1 compacts", 30)


def test_a_hurried_node_asks_for_its_turn_at_the_usual_interval(store, monkeypatch):
    claims = []
    claim = turns.CompactionTurns.claim
    monkeypatch.setattr(turns.CompactionTurns, "claim", lambda t: claims.append(t) or claim(t))
    store.nodes["n2"].kernel.storage.disk.health.compaction = "active"
    store.leave_free_pages("n1")
    store.control("hurry")
    store.cluster.pass_time(10)
    assert 2 <= len(claims) <= 6


def test_a_pause_gives_up_the_copy_and_the_turn(store):
    store.leave_free_pages("n1")
    store.cluster.until(store.list_copying, "n1 begins")
    store.control("pause")
    store.cluster.pass_time(5)
    assert (store.list_copying(), store.count_compactions()) == ([], [0, 0, 0])
    assert store.nodes["n1"].kernel.storage.disk.health.compaction == ""
    store.control("resume")
    store.cluster.until(lambda: store.count_compactions()[0], "n1 compacts")


def test_a_corrupt_row_is_reported_and_the_compaction_follows_its_repair(store):
    engine = store.nodes["n1"].engine
    row, value = next(engine.view().scan("bodies", b""))
    store.control("pause", "scrub")
    engine.tables["bodies"].set(row, value + b"!")
    store.leave_free_pages("n1")
    store.cluster.pass_time(25)
    (problem,) = store.problems()
    assert problem["code"] == "compaction_blocked"
    assert problem["do"][0]["command"].startswith("dynamo scrub")
    store.control("hurry", "scrub")
    store.cluster.until(lambda: store.count_compactions()[0], "n1 compacts")
    store.cluster.until(lambda: not store.problems(), "the problem ends", 1)


def test_a_copy_that_cannot_be_written_is_no_fault_of_the_disk(store, monkeypatch):
    def refuse(*arguments, **options):
        raise StorageFault("The spare directory is read-only.")

    storage = store.nodes["n1"].kernel.storage
    monkeypatch.setattr(storage.engine, "begin_copy", refuse)
    watched = storage.disk.health.watch("store", storage.disk.run)
    monkeypatch.setattr(storage.committer, "between_commits", watched)
    store.leave_free_pages("n1")
    store.cluster.pass_time(25)
    (problem,) = store.problems()
    assert problem["means"].endswith("has changed nothing. The spare directory is read-only.")
    assert storage.disk.health.recent_errors == ()


def test_a_copy_that_does_not_fit_is_not_begun_and_a_spare_directory_helps(store, monkeypatch):
    engine = store.nodes["n1"].engine
    usage = StoreUsage(1000 * MIB, 500 * MIB, 500 * MIB, RESERVE_BYTES)
    monkeypatch.setattr(engine, "measure_usage", lambda: usage)
    store.leave_free_pages("n1")
    store.cluster.pass_time(20)
    (problem,) = store.problems()
    assert (problem["code"], problem["severity"]) == ("compaction_blocked", "warn")
    assert "524 MB of unused space" in problem["says"]
    assert problem["do"][0]["command"].endswith("/store/spare")
    assert engine._copy is None

    hold = store.ask("PUT", "/v1/snapshot/hold", b'{"seconds": 20}', port=API_PORT)
    assert hold.status == 200, hold
    usage = usage._replace(spare_free_bytes=600 * MIB)
    store.cluster.pass_time(15)
    assert store.problems()[0]["do"][0]["command"].startswith("dynamo snapshot release")
    assert engine._copy is None
    store.cluster.until(lambda: store.count_compactions()[0], "n1 compacts after the hold")
