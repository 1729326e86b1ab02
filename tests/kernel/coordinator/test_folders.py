"""Nodes jump over folders by what they know themselves. Listings are still those of a model."""

from collections import Counter
from itertools import count as numbers
from random import Random
from typing import Any

import pytest

from dynamo.kernel.coordinator import listing, node_scan, scans, skipping_scan
from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.record import Record, make_draft
from dynamo.kernel.replica import dead_range_search, scanning
from dynamo.kernel.wire.peer_messages import Scan
from sim.world.random_lag import RandomLagTracker
from tests.kernel.coordinator.test_listing import oracle, page, whole
from tests.support.cluster import TestCluster
from tests.support.random_seeds import limit_seeds
from tests.support.transfers import count
from tests.support.versioned_bucket import VersionedBucket

LONG = "l" * 470
KEYS = ("a", "a/", "a/1", "a/2", "a/b/1", "a/b/2", "a0", "b/1", "b/2", f"{LONG}/1", f"{LONG}/2")
QUERIES = (("", "/"), ("a/", "/"), ("a", "/b"), ("", ""))


class Story:
    """Random writes to a strict bucket, most of which some node misses, and their plain model."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = Random(seed)
        self.cluster = TestCluster(
            rng.choice((4, 7)), partitions=8, conflicts="latest", quorum="strict"
        )
        self.members = list(self.cluster.names[:-1])
        self.cluster.found(*self.members)
        self.bucket, self.versioning = VersionedBucket(self.cluster, ""), ""
        self.model: dict[str, list[tuple[str, bool]]] = {key: [] for key in KEYS}
        """The versions of each file, the newest first: the id, and if it is a delete marker."""

    def switch(self, versioning: str) -> None:
        self.versioning = versioning
        self.bucket.switch(versioning)
        self.cluster.pass_time(1)

    def write(self) -> None:
        rng, key = self.rng, self.rng.choice(KEYS)
        at, away = rng.sample(self.members, 2)
        versions, die = self.model[key], rng.random()
        self.cluster.cut(away)
        if die < 0.2 and versions and self.versioning:
            self.bucket.delete(key, versions.pop(rng.randrange(len(versions)))[0], at)
        else:
            deletes = die < 0.6
            made = self.bucket.delete(key, at=at) if deletes else self.bucket.put(key, b"x", at)
            if self.versioning != "Enabled":
                made, versions[:] = NULL, [each for each in versions if each[0] != NULL]
            if self.versioning or not deletes:
                versions.insert(0, (made, deletes))
        self.cluster.pass_time(0.1)
        self.cluster.heal(away)
        if rng.random() < 0.1:
            self.cluster.hand_off()

    def grow(self) -> None:
        """Let a node join, and check the listings in each stage."""
        cluster = self.cluster
        cluster.change(*cluster.names)
        self.check()
        cluster.hand_off()
        count(cluster)
        for node in cluster.nodes.values():
            while cluster.run(node.transfer.step()):
                pass
        self.members = list(cluster.names)
        cluster.switch()
        self.check()
        cluster.end()

    def check(self) -> None:
        at, limit = self.rng.choice(self.members), self.rng.choice((1, 2, 1000))
        files = {key for key, versions in self.model.items() if versions and not versions[0][1]}
        for prefix, delimiter in QUERIES:
            listed = whole(self.cluster, at, prefix=prefix, delimiter=delimiter, limit=limit)
            assert listed == oracle(files, prefix, delimiter)
            keys, folders = oracle(set(filter(self.model.get, KEYS)), prefix, delimiter)
            versions = [(key, version_id) for key in keys for version_id, _ in self.model[key]]
            assert self._versions(at, limit, prefix, delimiter) == (versions, folders)

    def _versions(self, at: str, limit: int, prefix: str, delimiter: str) -> Any:
        versions, folders = list[tuple[str, str]](), list[str]()
        after: tuple[str, str] | None = ("", "")
        while after is not None:
            found = self.bucket.page(limit, after, at, prefix=prefix, delimiter=delimiter)
            versions += [(each.key, each.id) for each in found.versions]
            folders += found.prefixes
            after = found.next
        return versions, folders


@pytest.mark.parametrize("seed", limit_seeds(range(40), in_ci=6))
@pytest.mark.long
def test_listings_are_those_of_a_model_while_replicas_disagree(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if seed % 2:
        monkeypatch.setattr(scanning, "SCAN_LIMIT", 1 + seed % 5)
        monkeypatch.setattr(node_scan, "FETCH_KEYS", 1 + seed % 3)
        monkeypatch.setattr(dead_range_search, "BATCH_KEYS", 1)
        monkeypatch.setattr(dead_range_search, "BATCHES_MAX", 1)
    if seed % 3:
        monkeypatch.setattr(skipping_scan, "UNLISTED_MIN", 0)  # Search at every record.
        monkeypatch.setattr(listing, "UNLISTED_MIN", 1)
    story = Story(seed)
    if seed % 6 >= 3:
        monkeypatch.setattr(scans, "STALE_RECORDS_MIN", 1)  # Restart at the first stale record.
        for name, node in story.cluster.nodes.items():
            replication = node.coordinator.replicas.replication
            replication.lag = RandomLagTracker(replication, Random(f"{seed}:{name}"))
    for stage, versioning in enumerate(("", "Enabled", "Suspended", "Enabled")):
        story.switch(versioning)
        for _ in range(3):
            for _ in range(8):
                story.write()
            story.check()
        if stage == seed % 4:
            story.grow()


def store(cluster: TestCluster, keys: list[str], record: Record, *names: str) -> None:
    """Write a record under these keys to their owners, or to those of them that are named."""
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    for name in names or cluster.names:
        owned = [key for key in keys if name in cluster.ranking(key)[:3]]
        many = [(bucket_id, key.encode(), record, False) for key in owned]
        cluster.wait(cluster.nodes[name].records.merge_all(many))


def most_scans(cluster: TestCluster) -> int:
    """Return the most scans that one node has got since the last call."""
    asked = Counter(there for _, there, op in cluster.sent if isinstance(op, Scan))
    cluster.sent.clear()
    return max(asked.values())


FILE = Record().put(make_draft(write=b"w", size=0, etag=""), actor="z", stamp=1)
TOMBSTONE = FILE.put(None, actor="z", stamp=2)


@pytest.mark.parametrize("size", [3, 8])
def test_page_takes_one_round_regardless_of_nested_file_count(
    size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scanning, "SCAN_LIMIT", 70)
    cluster = TestCluster(size)
    store(cluster, [f"{folder:02}/{file}" for folder in range(40) for file in range(20)], FILE)
    found = page(cluster, "n1", delimiter="/", limit=30)
    assert (len(found.prefixes), found.next, most_scans(cluster)) == (30, "29/", 1)
    found = page(cluster, "n1", delimiter="/", start_after="29/")
    assert (len(found.prefixes), found.next, most_scans(cluster)) == (10, None, 1)


@pytest.mark.parametrize("size", [3, 8])
def test_a_page_of_files_takes_one_round(size: int) -> None:
    cluster = TestCluster(size)
    store(cluster, [f"{file:03}" for file in range(500)], FILE)
    assert (len(page(cluster, "n1", limit=400).objects), most_scans(cluster)) == (400, 1)


def test_old_versions_are_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    """The version `null` comes first, but does not tell if the file is there."""
    bucket = VersionedBucket(versioning="")
    for key in ("a/1", "a/2", "b/1", "b/2", "c"):
        bucket.put(key, b"null")
    bucket.switch("Enabled")
    for key in ("a/1", "b/1", "c") * 6:
        bucket.put(key, b"x")
    for key in ("a/1", "a/2", "b/1"):
        bucket.delete(key)
    bucket.cluster.pass_time(1)
    bucket.cluster.sent.clear()
    monkeypatch.setattr(scanning, "SCAN_LIMIT", 14)
    assert (bucket.files(delimiter="/"), most_scans(bucket.cluster)) == (["c", "b/"], 1)


@pytest.mark.parametrize("stale", ["n1", "n2", "n3"])
def test_a_node_that_has_missed_deletes_neither_shows_nor_hides_a_folder(stale: str) -> None:
    """Only the stale node and one other have the last file of `b/`, and both leave it out."""
    cluster = TestCluster(3)
    deleted = [f"{folder}/{file}" for folder in "ab" for file in range(5)]
    fresh = [name for name in cluster.names if name != stale]
    store(cluster, [*deleted, "c/1"], FILE)
    store(cluster, deleted, TOMBSTONE, *fresh)
    store(cluster, ["b/9"], FILE, stale, fresh[0])
    for at in cluster.names:
        assert page(cluster, at, delimiter="/").prefixes == ("b/", "c/")


def test_a_node_with_a_slow_disk_answers_a_page_in_parts() -> None:
    """A thousand jumps on a cold disk would stop the node, and outlast the listing's patience."""
    cluster = TestCluster(3)
    store(cluster, [f"{folder:02}/{file}" for folder in range(20) for file in range(3)], FILE)
    for node in cluster.nodes.values():
        node.records.preloader.seconds = numbers(0.0, 0.01).__next__
    assert len(page(cluster, "n1", delimiter="/").prefixes) == 20
    assert 2 < most_scans(cluster) < 20


@pytest.mark.long
def test_a_page_fetches_only_each_members_part_of_the_keys() -> None:
    cluster = TestCluster(30, partitions=256)
    keys = [f"k{number:04}" for number in range(400)]
    store(cluster, keys, Record().put(make_draft(write=b"w", size=0, etag=""), actor="z", stamp=1))
    cluster.sent.clear()
    assert [each.key for each in page(cluster, "n1", limit=100).objects] == keys[:100]
    limits = [op.limit for _, _, op in cluster.sent if isinstance(op, Scan)]
    assert sum(limits) + limits[0] <= 600  # The local scan is not among the sent messages.
