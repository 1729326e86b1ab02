"""Compaction in a running cluster: turns, problems and the operator's controls."""

import json
import re

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import formatEvent, globalLogPublisher

from dynamo.errors import StorageFault
from dynamo.features.compaction import copier, runs, turns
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
            self.nodes[name].engine.store.unused_bytes = 1000 * MIB

    def count_compactions(self):
        return [node.engine.store.compactions for node in self.nodes.values()]

    def list_copying(self):
        copies = {name: node.engine.current_copy for name, node in self.nodes.items()}
        return [name for name, copy in copies.items() if copy and copy.changes]

    def problems(self):
        problems = json.loads(self.ask("GET", "/v1/problems", port=API_PORT).body)["problems"]
        return [problem for problem in problems if problem["code"].startswith("compaction")]

    def hold(self):
        return self.ask("PUT", "/v1/snapshot/hold", b'{"seconds": 20}', port=API_PORT)

    def control(self, action, task="compaction"):
        answer = self.ask("POST", f"/v1/background/{task}/{action}", port=API_PORT)
        assert answer.status == 200


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(copier, "BATCH_BYTES", 1)
    return Store()


@pytest.fixture
def messages():
    """The log messages of the task."""
    texts = []

    def observe(event):
        if event["log_namespace"].endswith("compaction.task"):
            texts.append(formatEvent(event))

    globalLogPublisher.addObserver(observe)
    yield texts
    globalLogPublisher.removeObserver(observe)


class Disk:
    """What a node measures: a file of 1,000 MiB, of which 500 MiB are used."""

    def __init__(self, store, name, monkeypatch, capacity, spare=None):
        self.engine = store.nodes[name].engine
        self.capacity, self.spare, self.spare_dir = capacity, spare, "/spare"
        self.attempts = []
        self.fault = None
        self._begin_copy = self.engine.begin_copy
        for method in ("measure_usage", "measure_free_bytes", "begin_copy"):
            monkeypatch.setattr(self.engine, method, getattr(self, method))
        store.leave_free_pages(name)

    def measure_free_bytes(self):
        return RESERVE_BYTES + self.capacity * MIB

    def measure_usage(self):
        file_bytes = (1000 if self.engine.bytes_used() > 100 * MIB else 500) * MIB
        spare = () if self.spare is None else (self.spare * MIB, self.spare_dir)
        return StoreUsage(file_bytes, 500 * MIB, 500 * MIB, self.measure_free_bytes(), *spare)

    def begin_copy(self, changes, size, **options):
        self.attempts.append(options)
        if self.fault:
            raise self.fault
        return self._begin_copy(changes, size, **options)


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
        store.cluster.pass_time(0.05)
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
    assert engine.current_copy is None

    assert store.hold().status == 200
    usage = usage._replace(spare_free_bytes=600 * MIB)
    store.cluster.pass_time(15)
    assert store.problems()[0]["do"][0]["command"].startswith("dynamo snapshot release")
    assert engine.current_copy is None
    store.cluster.until(lambda: store.count_compactions()[0], "n1 compacts after the hold")


def test_an_optional_copy_gives_way_at_once_and_does_not_start_again(store, monkeypatch):
    disk = Disk(store, "n1", monkeypatch, capacity=600)
    store.cluster.until(store.list_copying, "n1 begins")
    disk.capacity = 11
    store.cluster.pass_time(0.1)
    assert store.list_copying() == []
    disk.capacity = 600
    store.cluster.pass_time(90)
    assert disk.attempts == [{"uses_spare": False, "is_optional": True}]
    (problem,) = store.problems()
    assert (problem["severity"], "Uploads needed" in problem["means"]) == ("note", True)
    store.control("hurry")
    store.cluster.until(lambda: not store.problems(), "n1 compacts", 10)


def test_no_copy_begins_if_uploads_have_taken_its_space_since_the_measurement(store, monkeypatch):
    disk = Disk(store, "n1", monkeypatch, capacity=600)
    monkeypatch.setattr(disk.engine, "measure_free_bytes", lambda: RESERVE_BYTES + 520 * MIB)
    store.cluster.pass_time(25)
    assert disk.attempts == []
    assert "Uploads needed" in store.problems()[0]["means"]


def test_a_hurried_compaction_that_fails_leaves_a_log_line_and_a_problem(
    store, monkeypatch, messages
):
    disk = Disk(store, "n1", monkeypatch, capacity=10**6)
    usage = disk.measure_usage()._replace(file_bytes=520 * MIB)
    monkeypatch.setattr(disk.engine, "measure_usage", lambda: usage)
    disk.fault = StorageFault("Input/output error.")
    store.control("hurry")
    store.cluster.pass_time(45)
    assert messages == ["The compaction of the database has failed. Input/output error."]
    (problem,) = store.problems()
    assert (problem["code"], problem["severity"]) == ("compaction_blocked", "warn")
    assert len(disk.attempts) == 2


def test_a_hurried_compaction_that_does_not_fit_says_so(store, monkeypatch, messages):
    Disk(store, "n1", monkeypatch, capacity=100)
    store.control("hurry")
    store.cluster.pass_time(10)
    (message,) = messages
    assert "has failed. Its copy needs 549 MB" in message
    assert store.problems()[0]["do"][0]["command"].endswith("/store/spare")


def test_another_spare_directory_is_tried_at_once(store, monkeypatch):
    disk = Disk(store, "n1", monkeypatch, capacity=100, spare=600)
    disk.fault = StorageFault("The spare directory is in memory.")
    store.cluster.until(lambda: disk.attempts, "n1 is refused")
    disk.fault, disk.spare_dir = None, "/other"
    store.cluster.until(store.list_copying, "n1 begins", 6)


def test_the_way_back_waits_for_no_turn_and_is_neither_throttled_nor_paused(
    store, monkeypatch, messages
):
    disk = Disk(store, "n1", monkeypatch, capacity=100, spare=600)
    store.cluster.until(lambda: disk.engine.spare_file, "the database leaves")
    assert not any("compacted" in message.lower() for message in messages)
    store.nodes["n2"].kernel.storage.disk.health.compaction = "active"
    runner = store.nodes["n1"].kernel.background.runner
    monkeypatch.setattr(runner, "throttle", lambda name: pytest.fail(f"{name} is throttled"))
    begin_copy = disk.engine.begin_copy

    def pause_and_begin(*arguments, **options):
        runner.pause("compaction")
        return begin_copy(*arguments, **options)

    monkeypatch.setattr(disk.engine, "begin_copy", pause_and_begin)
    disk.capacity = 600
    store.cluster.until(lambda: "Compacted" in "".join(messages), "it returns", 3)
    assert disk.engine.spare_file == ""
    assert {key: store.get(key).body for key in FILES} == FILES


def test_no_advice_names_a_restart_while_the_database_is_away(store, monkeypatch):
    disk = Disk(store, "n1", monkeypatch, capacity=100, spare=600)
    store.cluster.until(lambda: disk.engine.spare_file, "the database leaves")
    store.control("pause")
    health = store.nodes["n1"].kernel.storage.disk.health
    health.record_fault("check", StorageFault("data.mdb was moved or deleted."))
    answer = store.ask("GET", "/v1/problems?scope=node", port=API_PORT).body.decode()
    assert all(code in answer for code in ("disk_fails", "task_paused", "compaction_pending"))
    assert not re.search(r"restart|stop n1", answer, re.IGNORECASE)
    assert "whose pause delays the return" in answer


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_a_hold_fails_while_a_database_is_away(name, store, monkeypatch):
    disk = Disk(store, name, monkeypatch, capacity=100, spare=600)
    store.cluster.until(lambda: disk.engine.spare_file, "the database leaves")
    refusal = store.hold()
    assert refusal.status == 503
    assert f"The database of {name} " in json.loads(refusal.body)["detail"]
    disk.capacity = 600
    store.cluster.until(lambda: not disk.engine.spare_file, "it returns despite the hold", 5)
    assert store.hold().status == 200


def test_a_hold_fails_if_it_comes_too_late_to_prevent_the_move(store, monkeypatch):
    disk = Disk(store, "n2", monkeypatch, capacity=100, spare=600)
    swap, copy_runs = Deferred(), []
    committer = store.nodes["n2"].kernel.storage.committer
    between_commits, begin_run = committer.between_commits, runs.CopyRun.replace_file
    monkeypatch.setattr(
        runs.CopyRun,
        "replace_file",
        lambda run, size: copy_runs.append(run) or begin_run(run, size),
    )

    def delay_swap(call):
        if copy_runs and copy_runs[-1].is_swapping:
            return swap.addCallback(lambda _: between_commits(call))
        return between_commits(call)

    monkeypatch.setattr(committer, "between_commits", delay_swap)
    store.cluster.until(lambda: copy_runs and copy_runs[-1].is_swapping, "the swap is queued")
    assert (store.hold().status, disk.engine.spare_file) == (503, "")


def test_a_hold_ends_a_copy_into_the_spare_directory(store, monkeypatch):
    disk = Disk(store, "n1", monkeypatch, capacity=100, spare=600)
    store.cluster.until(store.list_copying, "n1 begins")
    assert store.hold().status == 200
    store.cluster.pass_time(15)
    assert (store.list_copying(), disk.engine.spare_file) == ([], "")


def test_a_finished_copy_in_the_spare_directory_is_named(store, monkeypatch, messages):
    engine, folders = store.nodes["n1"].engine, ["/spare/dynamo-store-a b"]
    engine.has_spare_copies = True
    monkeypatch.setattr(engine, "remove_unfinished_copies", lambda: tuple(folders))
    store.cluster.pass_time(12)
    (problem,) = store.problems()
    assert problem["do"][0]["command"] == "rm -r '/spare/dynamo-store-a b'"
    assert [folders[0] in message for message in messages] == [True]
    folders.clear()
    store.cluster.until(lambda: not store.problems(), "the note ends", 6)


def test_a_copy_that_cannot_catch_up_gives_way_and_is_repeated(store, monkeypatch):
    collect_changes = copier.RowCopier.collect_changes
    store.leave_free_pages("n1")
    with monkeypatch.context() as patch:
        patch.setattr(
            copier.RowCopier, "collect_changes", lambda self: collect_changes(self) + 10**5
        )
        store.cluster.pass_time(35)
        assert store.count_compactions() == [0, 0, 0]
        (problem,) = store.problems()
        assert (problem["code"], problem["severity"]) == ("compaction_blocked", "note")
    store.cluster.pass_time(90)
    assert store.count_compactions() == [1, 0, 0]
