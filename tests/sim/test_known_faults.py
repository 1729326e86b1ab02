"""Seeds that fail because of a known fault of the product. Nothing excuses their violations."""

from __future__ import annotations

import re

import pytest

from dynamo.sim.combined.plan import draw
from dynamo.sim.run import run

pytestmark = pytest.mark.long


def test_a_merge_keeps_the_wrong_store_if_only_the_other_has_the_named_node_in_its_ring():
    """Known fault: n1 has yet to join its store's ring, so `keep` selects the stand-in."""
    lines: list[str] = []
    tally = run(draw(1799092604), traced=True, write=lines.append).tally
    *_, consent = (line for line in lines if "POST /v1/cluster/merge {" in line)
    assert 'n1 POST /v1/cluster/merge {"keep":"n1"' in consent
    assert '"hosts":["n2","n3"]' in consent
    assert '"kept_hosts":["n1","n2","n3"]' in consent
    assert {violation.invariant for violation in tally.violations} == {"I29"}


def test_a_version_without_an_intact_record_cannot_be_deleted_under_object_lock():
    """Known fault: the status advises a delete, which is refused because a lock may apply."""
    lines: list[str] = []
    (violation,) = run(draw(1799092615), traced=True, write=lines.append).tally.violations
    assert (violation.invariant, "[files_lost]" in violation.message) == ("I15", True)
    statuses = re.findall(r"DELETE /versions/f005\?versionId=\w+: (\d+)", "\n".join(lines))
    assert set(statuses) == {"503"}
