"""The extensions of the commit, and the rows of features in a store that runs without them."""

from collections.abc import Sequence

from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import actor_epochs, proposal_rows
from dynamo.kernel.storage.records.hooks import RecordChange
from sim.world.memory_engine import MemoryEngine
from tests.support.disk import BUCKET_ID, Disk, Steps, build_records, now, record
from tests.support.memory_chunks import MemoryChunks


class KeyLog:
    """A hook that stores the keys of each commit in one row, and remembers those that are done."""

    def __init__(self) -> None:
        self.done: list[bytes] = []

    def before_commit(self, txn: Transaction, changes: Sequence[tuple[RecordChange, bool]]) -> None:
        keys = [change[1] + b"?" * is_pulled for change, is_pulled in changes]
        txn.put("feeds", b",".join(keys), b"")

    def after_commit(self, changes: Sequence[RecordChange]) -> None:
        self.done += [key for _, key, _, _ in changes]


def test_hook_writes_in_the_record_commit_and_is_notified_when_durable() -> None:
    engine, steps, log = MemoryEngine(), Steps(), KeyLog()
    records = build_records(engine, MemoryChunks(), steps)
    records.hooks.append(log)
    records.merge(BUCKET_ID, b"a", record("1"))
    records.merge(BUCKET_ID, b"b", record("2"), is_pulled=True)
    records.merge(BUCKET_ID, b"a", record("1"))  # This changes nothing.
    records.store_fallback("n2", BUCKET_ID, b"held", record("3"))
    records.merge(BUCKET_ID, b"c", record("4"))
    assert log.done == []
    steps.step()
    assert log.done == [b"a"]
    steps.step()
    assert log.done == [b"a", b"b", b"c"]
    assert list(engine.view().keys("feeds", b"")) == [b"a", b"b?,c"]


def test_a_store_without_conditional_writes_keeps_the_chunks_of_their_proposals() -> None:
    """It counts all references again, and then deletes the chunks that have none."""
    disk = Disk()
    proposed, left = disk.chunk(b"proposed"), disk.chunk(b"left over")
    proposal = Proposal(BUCKET_ID, b"k", 2, record("1", "if/version", 1, proposed))

    def job(txn, effects):
        proposal_rows.put_proposal(txn, effects, None, proposal)
        actor_epochs.request_recount(txn)

    now(disk.records.submit(job, frees_space=False))
    again = Disk(disk)
    assert again.sweep() == 1
    assert again.references(proposed, left) == [1, 0]
    assert again.chunks.has(proposed)
