"""The commit numbers seen from other members are on disk as early as the data of their messages."""

from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records.commit_summary import WATERMARK_PREFIX, CommitWatermarkStore
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from sim.world.memory_engine import MemoryEngine


def origin(commit: int, name: str = "n2", boot: str = "b") -> MessageOrigin:
    return MessageOrigin(name, 7, boot, commit)


def loaded(engine: MemoryEngine) -> dict[str, dict[str, MessageOrigin]]:
    book = CommitWatermarkStore()
    book.load(engine.view())
    assert not book.sightings.unsaved
    return book.sightings.by_name


def test_the_latest_commit_number_of_each_member_survives_a_restart() -> None:
    engine, book = MemoryEngine(), CommitWatermarkStore()
    for seen in (origin(3), origin(5), origin(4), origin(1, "n3")):
        book.sightings.record_message(seen)
    engine.commit([book.write])
    assert loaded(engine) == {"n2": {"b": origin(5)}, "n3": {"b": origin(1, "n3")}}
    book.sightings.record_message(origin(2, boot="c"))
    engine.commit([book.write])
    assert loaded(engine)["n2"] == {"c": origin(2, boot="c")}


def test_numbers_of_a_failed_commit_are_stored_by_the_next_one() -> None:
    engine, book = MemoryEngine(), CommitWatermarkStore()
    book.sightings.record_message(origin(3))

    def undone(txn: Transaction) -> None:
        book.write(txn)
        raise RuntimeError("it comes to nothing")

    engine.commit([undone])
    assert loaded(engine) == {}
    engine.commit([book.write])
    assert loaded(engine) == {"n2": {"b": origin(3)}}


def test_a_stored_number_is_not_written_again() -> None:
    engine, book = MemoryEngine(), CommitWatermarkStore()
    book.sightings.record_message(origin(3))
    engine.commit([book.write])
    engine.commit([book.write])
    engine.commit([lambda txn: txn.delete("meta", WATERMARK_PREFIX + b"n2")])
    engine.commit([book.write])
    assert loaded(engine) == {}


def test_a_corrupt_row_is_ignored() -> None:
    engine, book = MemoryEngine(), CommitWatermarkStore()
    for name in ("n2", "n3"):
        book.sightings.record_message(origin(3, name))
    engine.commit([book.write])
    engine.commit([lambda txn: txn.put("meta", WATERMARK_PREFIX + b"n2", b"?")])
    assert list(loaded(engine)) == ["n3"]
