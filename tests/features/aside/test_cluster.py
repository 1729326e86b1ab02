"""Set-aside erasure-coded files, while the cluster and the state of their node change."""

import pytest

from dynamo.client.failure import EXIT_WARNING
from dynamo.kernel.rebalance.outdated_recovery import OutdatedNodeRecovery
from dynamo.kernel.storage.records import fragment_rows, record_rows
from dynamo.kernel.storage.records.set_aside import set_aside
from sim.clients.erasure_coding import CHUNK_BYTES
from tests.features.erasure_coding.cluster import content
from tests.support.commanded_cluster import CommandedCluster
from tests.support.rebuild_fleet import RebuildScenarioCluster

BODY = content(4 * CHUNK_BYTES)


class AsideCluster(RebuildScenarioCluster, CommandedCluster):
    """Has the encoded files `key`, which n4 has set aside, and "other" in bucket "b"."""

    transcript = ""

    def __init__(self, **options):
        super().__init__(1, 4, **options)
        self.create_bucket(1, "b", quorum="strict")
        self.say("bucket set b --code 2+1 --code-after 0s --force")
        self.bucket_id = self.world.node("n1").records.buckets.get("b").bucket_id
        self.key = next(key for key in "abcdefgh" if "n4" in self.list_owners(key))
        for key in (self.key, "other"):
            self.put(1, f"b/{key}", BODY if key == self.key else BODY[::-1], w="3")
        self.wait_until(lambda: self.count_fragments("other") == 3, "Nothing was encoded")
        self.run(5)
        for name in self.list_owners(self.key):
            self.remove_record(name, set_aside if name == "n4" else record_rows.delete_record)
        self.run(6)

    def list_owners(self, key):
        ring = self.view(1).ring
        return ring.owners(ring.partition(self.bucket_id, key.encode()), 3)

    def remove_record(self, name, remove):
        def job(txn, effects):
            row = (record_rows.RECORDS, self.bucket_id, self.key.encode())
            stored = record_rows.read_stored(txn, *row)
            assert stored.record.versions[0].coded
            remove(txn, effects, *row, stored)

        self.world.node(name).records.submit(job, frees_space=True)

    def say(self, line, status=0, at="n1"):
        result = self.dynamo(line, at)
        assert result.exit_code == status, self.transcript
        return " ".join(result.output.split())

    def count_fragments(self, key):
        prefix = fragment_rows.row_key_prefix(self.bucket_id, key.encode())
        views = (self.world.hosts[name].drive.view() for name in self.world.running())
        return sum(len(list(fragment_rows.scan_row_keys(view, prefix))) for view in views)

    def await_freed(self, key):
        self.wait_until(lambda: not self.count_fragments(key), f"Fragments of {key} stay")

    def check_restore(self):
        assert "Restored 1 file." in self.say("aside restore n4")
        assert self.get(1, f"b/{self.key}").body == BODY

    def check_export(self, folder, at="n1"):
        self.say(f"aside export n4 {folder}", at=at)
        assert (folder / "files/b" / self.key).read_bytes() == BODY


@pytest.fixture(autouse=True)
def _no_sync(monkeypatch):
    monkeypatch.setattr("os.sync", lambda: None)


@pytest.mark.parametrize("is_purged", [False, True])
def test_only_set_aside_fragments_stay_until_the_discard(tmp_path, is_purged):
    cluster = AsideCluster()
    status = cluster.say("status", EXIT_WARNING)
    assert "dynamo aside restore n4" in status
    assert "discard" not in status
    cluster.say("bucket rm b --purge --yes" if is_purged else "rm b/other")
    cluster.await_freed("other")
    cluster.run(5)
    assert cluster.count_fragments(cluster.key) == 3
    nodes = map(cluster.world.node, cluster.world.names)
    assert not any(node.erasure_coding.freeing.candidates for node in nodes)
    cluster.check_export(tmp_path / "out")
    cluster.say("aside discard n4 --yes")
    cluster.await_freed(cluster.key)
    cluster.say("status")


@pytest.mark.long
def test_fragments_follow_a_new_scheme_and_ring():
    cluster = AsideCluster()
    cluster.say("bucket set b --code 3+1 --force")
    cluster.wait_until(lambda: cluster.count_fragments(cluster.key) == 4, "It was not converted")
    cluster.say("wait")
    cluster.say("ring leave n3 --yes")
    cluster.await_ring(cluster.members_except("n3"))
    cluster.check_restore()
    cluster.delete(1, f"b/{cluster.key}")
    cluster.await_freed(cluster.key)


@pytest.mark.long
@pytest.mark.parametrize("ending", ["rejoins", "stays evicted", "is removed"])
def test_fragments_stay_while_the_node_is_evicted(ending, monkeypatch):
    cluster = AsideCluster()
    cluster.fail("n4")
    cluster.await_ring(cluster.members_except("n4"))
    cluster.put(1, "b/other", b"replaced")
    cluster.await_freed("other")
    cluster.run(10)
    assert cluster.count_fragments(cluster.key) >= 2
    assert "n4 is evicted and down" in cluster.say("aside list n4", 1)
    if ending == "is removed":
        cluster.say("ring remove n4 --yes")
        cluster.run(10)
        assert f"b/{cluster.key}" in cluster.say("orphans list")
        cluster.say("orphans discard --yes")
        cluster.await_freed(cluster.key)
        return
    cluster.revive("n4")
    if ending == "rejoins":
        cluster.await_ring(cluster.world.names)
    else:
        monkeypatch.setattr(type(cluster.view(4).layouts), "_next_proposal", lambda *_: None)
        cluster.run(10)
        assert cluster.layout.is_evicted("n4")
    cluster.check_restore()


@pytest.mark.long
def test_a_node_that_waits_as_outdated_is_reached_and_not_called_down(tmp_path, monkeypatch):
    async def wait(_):
        return None

    monkeypatch.setattr(OutdatedNodeRecovery, "_step", wait)
    cluster = AsideCluster(rebuild_after=None)
    cluster.view(4).admission.mark_outdated()
    cluster.run(15)
    status = " ".join(cluster.dynamo("status", "n1").output.split())
    advice = status + cluster.dynamo("doctor", "n1").output
    assert "The data directory of n4 is outdated" in status
    assert "Start " not in advice
    assert "down" not in advice.lower()
    assert "n4 z1 outdated" in status
    for node in ("n1", "n4"):
        cluster.check_export(tmp_path / node, at=node)
    cluster.check_restore()
    cluster.view(3).admission.mark_outdated()
    cluster.run(15)
    assert "Start " not in cluster.dynamo("doctor", "n1").output
