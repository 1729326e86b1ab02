"""What the evidence of a purge keeps of a tombstone, and what it leaves of an outdated record."""

import pytest
from msgspec.structs import replace

from dynamo.errors import Corrupt
from dynamo.kernel.model import purge_evidence
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.formats.merge_attributes import SETTLED
from dynamo.kernel.model.purge_evidence import apply_evidence, make_evidence
from dynamo.kernel.model.record import Record, Version


def test_evidence_keeps_only_what_orders_a_version():
    notes = make_documents({SETTLED: "true"})
    kept = Version("n1", 2, 5, b"", 0, "e", deleted=True, notes=notes, follows=(3, "n2", 1))
    full = replace(kept, write=b"w", size=9, notes=make_documents({SETTLED: "true", "tags": "a"}))
    assert make_evidence(Record({"n1": 2}, (full,))).versions == (kept,)


def test_a_directory_that_took_part_in_a_round_loses_only_the_versions_that_it_covered():
    covered, concurrent = (Version(actor, 1, 5, actor.encode(), 1, "e") for actor in ("n1", "n2"))
    record = Record({"n1": 1, "n2": 1}, (covered, concurrent), {b"earlier write id": 4})
    result = apply_evidence(record, Record({"n1": 1}), 9, latest=False, was_absent=False)
    assert result == replace(record, versions=(concurrent,))


def test_a_round_beyond_the_limit_is_not_unpacked(monkeypatch):
    data = purge_evidence.pack_entries([(b"bucket", b"k" * 100, Record())])
    monkeypatch.setattr(purge_evidence, "ENTRIES_BYTES_MAX", 100)
    with pytest.raises(Corrupt):
        purge_evidence.unpack_entries(data)
