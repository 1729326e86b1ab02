"""A copied data directory gets a new actor name, and only one of two processes with one
name goes on."""

from copy import deepcopy
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, fail, succeed
from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from dynamo.errors import PeerUnreachable
from dynamo.kernel.membership.duplicate_node import TIED_S, check_for_clone, must_yield_to_clone
from dynamo.kernel.storage.directory.identity import detect_copied_directory
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.wire.node_info import NodeInfo
from tests.support.cluster import GossipCluster
from tests.support.cluster_node import Drive
from tests.support.logs import hearing
from tests.support.swim_network import SwimNetwork

MINE = NodeInfo("n3", "c", 64, "z", 1.0, "a", "c", "n3", "boot", True, {}, {}, "", 0, 0)


def signs_as(folder: Path) -> str:
    """Start a node on this directory and return the actor name of its next version."""
    engine = LmdbEngine(folder / "store", map_bytes=1 << 24)
    try:
        detect_copied_directory(engine, folder, Random(folder.name))
        return actor_epochs.current_actor(engine.view(), "n3")
    finally:
        engine.close()


def test_a_copied_directory_gets_a_new_actor_name(tmp_path: Path) -> None:
    """This works even if nothing was written since the copy was made, so that no counter tells the
    two apart."""
    original, copy = tmp_path / "original", tmp_path / "copy"
    assert signs_as(original) == signs_as(original) == "n3"
    (copy / "store").mkdir(parents=True)
    data = (original / "store" / "data.mdb").read_bytes()
    (copy / "store" / "data.mdb").write_bytes(data)
    name = signs_as(copy)
    assert name.startswith("n3~1~")
    assert signs_as(copy) == name, "once"
    assert signs_as(original) == "n3"


@given(st.floats(0, 1e6), st.floats(0, 1e6), st.booleans())
def test_exactly_one_of_two_duplicate_nodes_stops(one: float, other: float, swapped: bool) -> None:
    boots = ("a", "b") if swapped else ("b", "a")
    first = msgspec.structs.replace(MINE, uptime=one, boot=boots[0])
    second = msgspec.structs.replace(MINE, uptime=other, boot=boots[1])
    assert must_yield_to_clone(first, second) != must_yield_to_clone(second, first)
    if abs(one - other) > TIED_S:
        assert must_yield_to_clone(first, second) == (one < other)


def is_yielding(mine: NodeInfo, there: Any) -> bool:
    asked = check_for_clone(Mock(info=lambda: mine), there, "old:1")
    return SynchronousTestCase().successResultOf(asked)


@pytest.mark.parametrize(
    ("there", "yields"),
    [
        (msgspec.structs.replace(MINE, boot="other", uptime=100.0), True),
        (msgspec.structs.replace(MINE, boot="other", uptime=1.0), False),
        (MINE, False),
        (msgspec.structs.replace(MINE, boot="other", uptime=100.0, name="n4"), False),
        (msgspec.structs.replace(MINE, boot="other", uptime=100.0, cluster_name="d"), False),
        (None, False),
    ],
)
def test_a_node_yields_only_to_an_older_duplicate_of_itself(
    there: NodeInfo | None, yields: bool
) -> None:
    """It does not yield to itself, to another node at its old address, or if nobody
    answers there."""

    class There:
        def hello(self, timeout: float) -> Deferred[Any]:
            return succeed(there) if there else fail(PeerUnreachable("n3", "is not there"))

    assert is_yielding(msgspec.structs.replace(MINE, uptime=50.0), There()) == yields


@pytest.mark.parametrize("boot", ["a", "z"])
def test_each_of_two_duplicate_nodes_says_which_one_stops(boot: str) -> None:
    """If both started at the same time, neither is the older one."""
    other = msgspec.structs.replace(MINE, boot=boot)
    there: Any = Mock(hello=lambda timeout: succeed(other))
    lines: list[str] = []
    with hearing(lambda event: lines.append(formatEvent(event))):
        yielded = is_yielding(MINE, there)
    (line,) = lines
    assert f"{'This' if yielded else 'That'} process stops serving" in line


def test_both_duplicate_nodes_learn_of_each_other() -> None:
    """Each gets a notice with the other's address."""
    net = SwimNetwork(1)
    net.cluster(5)
    net.add("n3", ["n0:7000"], address="copy:1", disk=dict(net.nodes["n3"].disk))
    net.run(10)
    told = {notice.detail for _, _, notice in net.notices if notice.code == "elsewhere"}
    assert told == {"copy:1", "n3:7000"}


def test_a_copy_of_a_node_that_is_alone_finds_it_through_its_seed() -> None:
    """No other member could tell them of each other."""
    cluster = GossipCluster()
    (original,) = cluster.form("n1")
    cluster.pass_time(5)
    tables = deepcopy(original.drive.tables)
    copy = cluster.start("n1", "n1", address="10.0.9.9:7000", drive=Drive(tables=tables))
    cluster.pass_time(30)
    assert original.view.joined
    assert not copy.view.joined
    assert "belongs to another node at 10.0.0.1:7000" in copy.view.not_joined_reason()
