"""A long upload survives a rolling restart, and needs space only for its new chunks."""

import pytest
from twisted.internet.defer import DeferredQueue

from dynamo.errors import QuorumNotMet, StorageFull
from tests.support.cluster import Body, TestCluster, body_of

CHUNK = 128 * 1024
DATA = body_of(20 * CHUNK)


class SlowUpload(Body):
    """An upload whose body arrives as the test releases it."""

    def __init__(self, cluster, at, **options) -> None:
        super().__init__(DATA)
        self.cluster = cluster
        self.released = DeferredQueue()
        cluster.nodes[at].coordinator.bodies.chunk_bytes = CHUNK
        self.done = cluster.begin(cluster.put_later(at, "k", upload={"body": self}, **options))
        self.send()

    async def read(self, size: int) -> bytes:
        await self.released.get()
        return await super().read(size)

    def send(self, chunks=2, seconds=5) -> None:
        for _ in range(chunks):
            self.released.put(None)
        self.cluster.pass_time(seconds)

    def finish(self) -> None:
        self.send(30, 0)
        self.cluster.wait(self.done)


@pytest.mark.parametrize("w", [1, 2])
@pytest.mark.parametrize("is_down_at_first", [False, True])
def test_an_upload_survives_the_loss_of_each_replica_in_turn(is_down_at_first, w) -> None:
    cluster = TestCluster(4, partitions=8, quorum="strict")
    *owners, entry = cluster.ranking("k")
    if is_down_at_first:
        cluster.cut(owners[0])
    upload = SlowUpload(cluster, entry, options={"w": w})
    for name in owners[:2]:
        cluster.cut(name)
        upload.send()
        cluster.restart(name).drive.chunks.clear()
        cluster.heal()
        upload.send()
    cluster.cut(owners[2])
    upload.finish()
    assert cluster.bodies(entry, "k") == [DATA]
    assert [len(cluster.nodes[name].drive.chunks) for name in owners[:2]] == [20, 20]


def test_a_replica_that_restarts_between_two_chunks_is_backfilled() -> None:
    cluster = TestCluster(3, partitions=8)
    upload = SlowUpload(cluster, "n1")
    replica = cluster.restart("n2")
    replica.drive.chunks.clear()
    cluster.until(lambda: bool(replica.drive.chunks), "the backfill")
    upload.finish()
    assert cluster.bodies("n2", "k") == [DATA]


def test_a_replica_does_not_count_unless_its_backfill_succeeds() -> None:
    cluster = TestCluster(3, partitions=8)
    cluster.cut("n2")
    upload = SlowUpload(cluster, "n1")
    cluster.nodes["n1"].drive.chunks.clear()
    cluster.heal()
    cluster.cut("n3")
    upload.send(0)
    with pytest.raises(QuorumNotMet):
        upload.finish()


@pytest.fixture
def tight() -> TestCluster:
    """A cluster with space for one copy of `DATA`, but not for two."""
    cluster = TestCluster(3, partitions=8)
    for node in cluster.nodes.values():
        node.records.chunks.bytes_max = len(DATA) + CHUNK
    return cluster


def test_an_upload_that_fits_by_deduplication_is_accepted(tight) -> None:
    for key in ("key", "key", "other key"):
        tight.put("n1", key, DATA)
        assert set(tight.bodies("n2", key)) == {DATA}


def test_an_upload_that_fits_because_it_repeats_itself_is_accepted(tight) -> None:
    tight.put("n1", "zeros", bytes(17 << 20))
    assert tight.bodies("n2", "zeros") == [bytes(17 << 20)]


def test_an_upload_that_does_not_fit_leaves_its_space_to_others(tight) -> None:
    with pytest.raises(StorageFull):
        tight.put("n1", "large", DATA[::-1] + DATA)
    tight.pass_time(1)
    tight.put("n1", "key", DATA)
    assert tight.bodies("n2", "key") == [DATA]


def test_the_chunks_of_an_interrupted_upload_do_not_block_its_retry(tight) -> None:
    SlowUpload(tight, "n1").send(10, 1)
    tight.put("n1", "k", DATA)
    assert tight.bodies("n2", "k") == [DATA]
