"""Tests of `dynamo scrub`, and of what the other commands say about damage, on simulated nodes."""

import json
from unittest.mock import Mock

import pytest

from dynamo.client.node_client import Timing
from dynamo.client.node_list import NodeList
from dynamo.features.scrub import service
from dynamo.kernel.storage.disk.engine import TABLES
from sim.shell import BUCKET
from tests.cli.conftest import _own_environment  # noqa: F401
from tests.features.erasure_coding.cluster import CHUNK, content
from tests.support.scripted_node import run_command
from tests.support.served_cluster import ServedCluster

pytestmark = pytest.mark.long

KEYS = [f"film{number}" for number in range(8)]


class Store(ServedCluster):
    """Three nodes with eight files. A command that sleeps lets their virtual time pass."""

    def __init__(self):
        super().__init__(3)
        self.timing = Timing(lambda: self.time, self.sleep, lambda: self.time)
        for name in self.world.names:
            bodies = self.world.node(name).coordinator.bodies
            bodies.inline_max, bodies.chunk_bytes = CHUNK - 1, CHUNK
        for key in KEYS:
            self.put(key, content(4 * CHUNK, key), w=3)

    def sleep(self, seconds):
        with self:
            self.run(seconds)

    def dynamo(self, *arguments):
        return run_command(*arguments, url=self.url, time=self)

    def encode(self):
        done = self.dynamo("bucket", "set", BUCKET, "--code", "2+1", "--code-after", "0", "--force")
        assert done.exit_code == 0, done.output
        with self:
            assert self.world.run_until(
                lambda: all(len(self.chunks(n).live) == 16 for n in self.world.names), 0.5, 60
            )

    def chunks(self, name):
        return self.world.hosts[name].drive.chunk_files

    def rot(self, *names):
        with self:
            for chunks in map(self.chunks, names):
                for digest in list(chunks.live):
                    chunks.corrupt(digest, b"bit rot")

    def scrub(self, *arguments):
        result = self.dynamo("scrub", "--json", *arguments)
        return result.exit_code, {f["key"]: f["state"] for f in json.loads(result.stdout)["files"]}


@pytest.fixture
def store(monkeypatch):
    # The nodes' own addresses exist only in the simulation.
    monkeypatch.setattr(
        "dynamo.cli.support.session.Session.client_of", lambda self, *_: self.client()
    )
    monkeypatch.setattr(
        NodeList, "failover_urls", lambda self, silent: list({self.current_url} - silent)
    )
    cluster = Store()
    cluster.open()
    yield cluster
    cluster.close()


def test_every_table_is_verified():
    assert {*service.STAGES, "bodies"} == set(TABLES)


def test_each_chunk_is_read_once_however_short_the_slices_are(store, monkeypatch):
    monkeypatch.setattr(service, "SLICE_S", 1e-6)
    result = store.dynamo("scrub", "n2", "--json")
    assert (result.exit_code, json.loads(result.stdout)["bytes"]) == (0, len(KEYS) * 4 * CHUNK)


def test_the_row_of_a_huge_file_is_not_read_again_for_each_slice(store, monkeypatch):
    monkeypatch.setattr(service, "SLICE_S", 1e-6)
    monkeypatch.setattr(service, "PAGE_CHUNKS", 2)
    read_page = Mock(wraps=service.read_page)
    monkeypatch.setattr(service, "read_page", read_page)
    result = store.dynamo("scrub", "n2", "--json")
    assert (result.exit_code, json.loads(result.stdout)["bytes"]) == (0, len(KEYS) * 4 * CHUNK)
    assert read_page.call_count < len(KEYS)


@pytest.mark.parametrize("is_coded", [False, True])
def test_damage_is_listed_and_repaired(store, is_coded):
    if is_coded:
        store.encode()
    before = dict(store.chunks("n2").live)
    store.rot("n2")
    assert store.scrub("n1") == (0, {})
    assert store.scrub() == (10, dict.fromkeys(KEYS, "repaired"))
    assert store.chunks("n2").live == before
    assert store.scrub() == (0, {})


def test_no_command_calls_lost_files_healthy(store):
    store.encode()
    store.rot("n2", "n3")
    assert store.scrub("--bucket", BUCKET) == (11, dict.fromkeys(KEYS, "lost"))
    last_line = store.dynamo("scrub", "--bucket", BUCKET).stdout.splitlines()[-1]
    assert "`dynamo doctor` says whether and how" in last_line, "only it knows of object lock"
    where = store.dynamo("where", f"{BUCKET}/film0")
    assert (where.exit_code, where.stdout.count("damaged")) == (11, 2)
    assert "cannot be read" in " ".join(where.stdout.split())
    for command in ("wait", "status", "doctor"):
        result = store.dynamo(command)
        assert (result.exit_code, "Too few intact" in result.output) == (11, True)
    assert store.dynamo("rm", "-r", f"{BUCKET}/", "--yes").exit_code == 0
    store.sleep(10)
    assert store.dynamo("wait").exit_code == 0


def test_a_node_that_is_down_is_not_verified(store):
    with store:
        store.stop("n3")
    result = store.dynamo("scrub", "--bucket", BUCKET)
    assert result.exit_code == 10
    assert "n3 was not fully verified. n3 is down." in result.stdout


def test_a_corrupt_bucket_state_is_rewritten(store):
    with store:
        committer = store.world.node("n2").kernel.storage.committer
        committer.submit(lambda txn: txn.put("buckets", BUCKET.encode(), b"bit rot"))
        store.run(1)
    result = store.dynamo("scrub")
    assert (result.exit_code, "1 corrupt row in table buckets" in result.stdout) == (10, True)
    assert store.scrub() == (0, {})


def test_unknown_names_are_rejected(store):
    assert store.dynamo("scrub", "n9").exit_code == 3
    assert store.dynamo("scrub", "--bucket", "nothing").exit_code == 3
    assert store.dynamo("scrub", "--bucket", "").exit_code == 2


def test_an_expedited_background_scrub_begins_a_new_pass(store):
    task = store.world.node("n2").background.scrub
    for passes in (1, 2):
        store.rot("n2")
        with store:
            store.ask("/v1/background/scrub/hurry", at="n2", method="POST")
            store.run(5)
        assert (task.passes, task.corruption_repair.repaired) == (passes, passes * 32)


def test_the_last_replica_is_removed_only_with_consent(store):
    assert store.dynamo("bucket", "make", "single", "--n", "1").exit_code == 0
    with store:
        store.stop("n3")
    remove = ("ring", "remove", "n3", "--yes", "--force", "--json")
    refused = store.dynamo(*remove)
    assert (refused.exit_code, "use --accept-loss" in refused.stderr) == (1, True)
    assert store.dynamo(*remove, "--accept-loss").exit_code == 0
