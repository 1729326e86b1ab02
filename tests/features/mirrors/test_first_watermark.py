"""A mirror from before watermarks may open several times before it stores its first."""

from dynamo.features.mirrors.rules.audit_findings import AuditFindings


def test_a_missing_watermark_is_the_time_since_which_copies_name_their_source():
    assert AuditFindings(foreign_after_ms=5100).assume_watermark_ms(100) == 5000
    assert AuditFindings().assume_watermark_ms(100) == 0
