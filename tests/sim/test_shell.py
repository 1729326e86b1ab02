"""Tests of the simulated cluster for a Python prompt, by the steps in its documentation."""

import pytest

from sim.shell import Cluster, RequestFailed
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


def test_a_file_survives_the_death_of_a_node() -> None:
    """The dead node gets the new version after it returns."""
    cluster = Cluster(3)
    cluster.put("greeting", "hello")
    cluster.kill("n2")
    assert "n2 down" in repr(cluster)
    seen = cluster.get("greeting")
    cluster.put("greeting", b"hello again", context=seen.context)
    cluster.start("n2")
    cluster.run(10)
    assert cluster.get("greeting", at="n2").siblings == [b"hello again"]
    held = {r["name"] for r in cluster.ask("/v1/ring/b/greeting")["replicas"] if r["versions"]}
    assert held == {"n1", "n2", "n3"}


def test_writes_on_both_sides_of_a_partition_become_siblings() -> None:
    """A write with the context of the read that showed both replaces both."""
    cluster = Cluster(3)
    cluster.cut("n3")
    cluster.run(3)
    cluster.put("k", "left", at="n1")
    cluster.put("k", "right", at="n3", w=1)
    cluster.heal()
    cluster.run(20)
    found = cluster.get("k")
    assert sorted(found.siblings) == [b"left", b"right"]
    cluster.put("k", "both", context=found.context)
    assert cluster.get("k", r=3).siblings == [b"both"]
    cluster.delete("k")
    assert cluster.get("k").siblings == []


def test_error_names_the_paused_node(capsys: pytest.CaptureFixture[str]) -> None:
    """After `trace()`, the shell also prints what the nodes do."""
    cluster = Cluster(3)
    cluster.pause("n1")
    with pytest.raises(RequestFailed, match="n1 did not answer: timeout"):
        cluster.get("k", at="n1")
    cluster.resume("n1")
    cluster.stop("n1")
    assert capsys.readouterr().out == ""
    cluster.trace()
    cluster.run(2)
    assert " n2 " in capsys.readouterr().out
    with pytest.raises(RequestFailed, match="There is no node n9"):
        cluster.get("k", at="n9")
    with pytest.raises(RequestFailed, match="n2 answered 400"):
        cluster.put("k", "x", n="many")
