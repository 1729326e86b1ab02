"""Tests of nodes whose settings are valid but unusual, or differ from those of other nodes."""

from pathlib import Path
from typing import Any

import pytest
import pytest_twisted

from tests.support.processes import Cluster, until

pytestmark = pytest.mark.live


@pytest_twisted.ensureDeferred
async def test_names_of_nodes_and_clusters_can_have_any_alphabet(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, ["büro", "龟 2"], {"cluster": {"name": "größe"}})
    try:
        await cluster.start()
        assert (await cluster.ask("büro", "PUT", "/v1/buckets/b")).status == 201
        assert (await cluster.ask("龟 2", "PUT", "/v1/buckets/b/objects/k", b"x")).status == 200
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_a_node_with_other_cluster_settings_names_the_setting_in_its_log(
    tmp_path: Path,
) -> None:
    """The first node keeps working."""
    says = {
        "n2": "has another cluster.secret",
        "n3": "belongs to another cluster.name",
        "n4": "has cluster.partitions 1024 and this node 512",
    }
    wrong: dict[str, dict[str, Any]] = {
        "n2": {"secret": "x"},
        "n3": {"name": "other"},
        "n4": {"partitions": 512},
    }
    own = {name: {"cluster": section} for name, section in wrong.items()}
    cluster = Cluster(tmp_path, ["n1", *wrong], own=own)
    seed = cluster["n1"].cluster
    for name, node in cluster.nodes.items():
        node.configure([seed] if name in wrong else [])
    try:
        cluster["n1"].start()
        await cluster.ready("n1")
        for name in wrong:
            cluster[name].start()

        async def all_said() -> bool:
            return all(text in cluster[name].log_text() for name, text in says.items())

        await until(all_said, "each node names its setting")
        for name, text in says.items():
            ready = (await cluster.ask(name, "GET", "/readyz")).json()
            assert (ready["problem"], text in ready["detail"]) == ("configuration_differs", True)
        assert (await cluster.ask("n1", "GET", "/readyz")).status == 200
    finally:
        await cluster.close()


@pytest_twisted.ensureDeferred
async def test_a_node_that_cannot_make_its_data_directory_names_it(tmp_path: Path) -> None:
    """A dangling link passes the check of the settings, and stops root like any other user."""
    link = tmp_path / "link"
    link.symlink_to(tmp_path / "unmounted" / "data")
    cluster = Cluster(tmp_path, ["n1"], {"node": {"data_dir": str(link)}})
    try:
        cluster["n1"].start()
        assert await cluster["n1"].ended() == 1
        assert f"n1 cannot start: {link} cannot be used" in cluster["n1"].log_text()
    finally:
        await cluster.close()
