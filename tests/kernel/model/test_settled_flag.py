"""The flag of a settled record can be removed without any other change."""

from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.record import Record, Version


def test_unsettling_removes_only_the_flag():
    version = Version("n1", 2, 5, b"w", 1, "e", notes=make_documents({"tags": "a=b"}))
    record = Record({"n1": 2}, (version,), {b"earlier write id": 4})
    settled = record.as_settled()
    assert settled != record
    assert settled.as_unsettled() == record
