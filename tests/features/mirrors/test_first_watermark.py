"""A mirror from before watermarks may open several times before it stores its first."""

from types import SimpleNamespace

import pytest

from dynamo.features.mirrors.rules.audit_findings import AuditFindings
from dynamo.features.mirrors.rules.last_copies import BlindSpot
from dynamo.features.mirrors.sender import MirrorSender


@pytest.mark.parametrize(
    ("deletes_since_ms", "foreign_after_ms", "watermark_ms", "spots"),
    [
        (0, None, 0, ()),
        (0, 5100, 0, (BlindSpot(5000, 9000),)),
        (0, 5100, 7000, (BlindSpot(7000, 9000),)),
        (1000, 5100, 0, (BlindSpot(0, 9000),)),
    ],
)
def test_only_a_new_mirror_takes_all_earlier_copies_for_foreign(
    deletes_since_ms, foreign_after_ms, watermark_ms, spots
):
    findings = AuditFindings(foreign_after_ms=foreign_after_ms, on_time_ms=8000)
    mirror = SimpleNamespace(deletes_since_ms=deletes_since_ms, resumed_ms=0)
    sender = SimpleNamespace(
        _findings=findings, replicator=SimpleNamespace(mirror=mirror), _begin_round=lambda: None
    )
    target = SimpleNamespace(greeting=None, now_ms=9000, offset_ms=100)
    MirrorSender._start_audit(sender, target, watermark_ms)
    assert findings.spots == spots
