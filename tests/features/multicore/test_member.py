"""A process of a host reports to its supervisor."""

import os
import sys
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from dynamo.config.first_start import prepare_secrets
from dynamo.config.member_settings import member_config
from dynamo.features.multicore import member
from dynamo.features.multicore.directories import is_handed_over
from dynamo.features.multicore.supervisor_messages import Left, Start
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from dynamo.kernel.storage.records.set_aside import ASIDE
from dynamo.kernel.storage.row_codec import LAYOUT, ROW_FORMAT
from dynamo.kernel.storage.state.layout_store import LAYOUT_ROW, OUT_ROW
from dynamo.node import makeNode, open_data_directory
from tests.kernel.storage.test_directory_opening import config_of
from tests.support.disk import now


@pytest.mark.parametrize(
    ("in_ring", "table"), [("n1", ""), ("n2", ""), ("n1", FRAGMENTS), ("n1", ASIDE)]
)
def test_a_process_that_has_left_the_ring_reports_it_at_its_next_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_ring: str, table: str
) -> None:
    host, reactor = config_of(tmp_path / "n1", "n1"), Mock(seconds=lambda: 0.0)
    config, reports = member_config(host, 1), []
    monkeypatch.setattr(os, "_exit", sys.exit)

    def leave(txn) -> None:
        write_fact(txn, LAYOUT_ROW, LAYOUT.encode(Layout(3, 1, (RingMember(in_ring),))))
        write_fact(txn, OUT_ROW, ROW_FORMAT)
        if table:  # It may be the last copy, although the member owns no record.
            txn.put(table, bytes(64), b"row")

    disk = open_data_directory(config, reactor)
    try:
        disk.engine.commit([leave])
        node = makeNode(
            config, reactor=reactor, rng=Random(0), wall_clock=float, open_disk=lambda: disk
        )
        start = Start(prepare_secrets(host, os.urandom), 1, False, "token")
        with pytest.raises(SystemExit, match="0"):
            member.SupervisedMember(node, start, reactor, Mock(report=reports.append)).start()
    finally:
        disk.engine.close()
        now(disk.stop())
    assert reports == [Left(has_handed_over=not table, is_host_in_ring=in_ring == "n1")]
    assert is_handed_over(config.node.data_dir) == (in_ring == "n1" and not table)
