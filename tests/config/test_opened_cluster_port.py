"""A node that has run on loopback opens its cluster port only with a secret."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from dynamo.config import Config, ConfigError, build
from dynamo.config.first_start import refuse_opening_without_secret
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.row_codec import LAYOUT
from dynamo.kernel.storage.state.layout_store import LAYOUT_ROW
from dynamo.node import makeNode, open_data_directory
from tests.support.disk import now

LOCAL = ["127.0.0.1:7001", "localhost:7002", "[::1]:7003"]
REMOTE = "192.0.2.1:7001"


def make_config(folder: Path, address: str = REMOTE, secret: Any = None) -> Config:
    listen = {"api": "127.0.0.1:8001", "cluster": address}
    node = {"name": "n1", "data_dir": str(folder)}
    return build({"node": node, "listen": listen, "cluster": {"secret": secret}})


@pytest.mark.parametrize(("addresses", "host_count"), [(LOCAL, 3), (LOCAL[:1], 1), ([], 1)])
def test_a_local_cluster_needs_a_secret_or_an_explicit_null(
    tmp_path: Path, addresses: list[str], host_count: int
) -> None:
    with pytest.raises(ConfigError, match="Run `dynamo expand`"):
        refuse_opening_without_secret(make_config(tmp_path), addresses, host_count)
    for address, secret in ((REMOTE, "a secret"), (REMOTE, [None]), (LOCAL[0], None)):
        refuse_opening_without_secret(make_config(tmp_path, address, secret), addresses, host_count)


@pytest.mark.parametrize(
    ("addresses", "host_count"), [([*LOCAL, REMOTE], 3), ([REMOTE], 1), ([], 3), ([], 0)]
)
def test_a_cluster_that_was_reachable_keeps_starting_and_growing(
    tmp_path: Path, addresses: list[str], host_count: int
) -> None:
    refuse_opening_without_secret(make_config(tmp_path), addresses, host_count)


def test_the_node_refuses_before_it_listens(tmp_path: Path) -> None:
    config, reactor = make_config(tmp_path / "n1"), Mock(seconds=lambda: 0.0)
    layout = LAYOUT.encode(Layout(3, 1, (RingMember("n1"),)))
    disk = open_data_directory(config, reactor)
    try:
        disk.engine.commit([lambda txn: write_fact(txn, LAYOUT_ROW, layout)])
        node = makeNode(
            config, reactor=reactor, rng=Random(0), wall_clock=float, open_disk=lambda: disk
        )
        with pytest.raises(ConfigError, match=f"listen.cluster is now {REMOTE}"):
            node.start()
    finally:
        disk.engine.close()
        now(disk.stop())
    reactor.listenTCP.assert_not_called()
    reactor.listenUDP.assert_not_called()
