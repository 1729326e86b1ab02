"""Changes of the cluster's secret in a simulated cluster, whose members talk over real TLS."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from dynamo.config import Config
from dynamo.config.first_start import Preparation, with_effective_secret
from dynamo.config.secret_folder import SecretFolder
from dynamo.errors import OperationRefused
from dynamo.features.encryption.rules.sealing import unwrap
from dynamo.features.secret_rotation.rules import ACCEPT, DROP, USE
from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.hosts import host_of
from dynamo.kernel.wire.protocol import OLDEST
from sim.shell import Cluster
from tests.support.simulated import finish

OLD = "the secret in the settings of all nodes"
NAMES = ("n1", "n2", "n3")


class Rotating(Cluster):
    """Three nodes whose folders of secrets are real."""

    def __init__(
        self, folder: Path, monkeypatch: pytest.MonkeyPatch, processes: Any = 1, **cluster: Any
    ) -> None:
        self.folder = folder
        monkeypatch.setattr("sim.world.world.Preparation", self._prepare)
        super().__init__(
            3, processes=processes, cluster={"partitions": 8, "secret": OLD, **cluster}
        )
        keys = self.world.node("n1").access_setup.keys
        self.key = finish(self.world, keys.make("k", None, create_buckets=False))

    def _prepare(self, config: Config) -> Preparation:
        folder = SecretFolder(self.folder / host_of(config.node.name))
        found = with_effective_secret(
            replace(config, node=replace(config.node, data_dir=folder.data_dir))
        )
        return Preparation(
            replace(config, cluster=found.cluster),
            folder=folder,
            rotated=folder.read_rotated(),
            configured_secrets=config.cluster.secrets,
        )

    def part(self, name: str) -> Any:
        return self.world.node(name).features.secret

    def begin(self, *without: str) -> None:
        finish(self.world, self.part("n2").start_rotation(without))

    def reach(self, step: int) -> None:
        assert self.world.run_until(lambda: self.part("n2").latest.step >= step, 0.01, 60)

    def check_end(self, *names: str) -> str:
        """Return the new secret, which these nodes have alone, and which opens all others."""
        assert self.world.run_until(lambda: not self.ask("/v1/secret", at="n2")["waits_for"], 1, 30)
        new = (self.folder / "n2/secrets/cluster").read_text().strip()
        for name in names:
            keys = self.world.node(name).access_setup.keys
            assert self.part(name).local_secrets.current.secrets == (new,) != (OLD,)
            assert keys.secrets_of(self.key.id, 0)[0] == self.key.secret
            assert all(unwrap(each, [new]) for each in keys.sealing.wrapped_keys)
        return new


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Rotating:
    return Rotating(tmp_path, monkeypatch)


@pytest.mark.long
def test_no_request_fails_and_contexts_stay_valid(cluster: Rotating) -> None:
    cluster.put("k", "0")
    before = cluster.get("k").context
    cluster.begin()
    for _ in range(20):
        for name in NAMES:
            cluster.put("other", "1", at=name, w=3)
        cluster.run(0.1)
    assert cluster.part("n1").latest.step == DROP
    cluster.check_end(*NAMES)
    cluster.put("k", "1", context=before, w=3)
    assert cluster.get("k", r=3).siblings == [b"1"]
    assert [each.code for each in cluster.part("n1").problems()] == ["former_secret"]


@pytest.mark.parametrize(
    ("name", "step"),
    [
        ("n1", USE),
        *(
            pytest.param(*each, marks=pytest.mark.long)
            for each in (("n1", ACCEPT), ("n1", DROP), ("n3", ACCEPT), ("n3", USE), ("n3", DROP))
        ),
    ],
)
@pytest.mark.long
def test_rotation_completes_when_a_killed_node_returns(
    cluster: Rotating, name: str, step: int
) -> None:
    cluster.begin()
    cluster.reach(step)
    cluster.kill(name)
    cluster.run(5)
    assert name in cluster.ask("/v1/secret", at="n2")["waits_for"]
    cluster.put("k", "1", at="n2")
    cluster.start(name)
    cluster.reach(DROP)
    cluster.check_end(*NAMES)
    assert cluster.get("k", at=name, r=3).siblings == [b"1"]


@pytest.mark.long
def test_a_node_that_is_left_out_needs_the_new_secret_by_hand(cluster: Rotating) -> None:
    cluster.kill("n1")
    cluster.run(10)
    for without, why in (((), "no response from n1"), (("n3",), "n3 is up"), (("n9",), "no node")):
        with pytest.raises(OperationRefused, match=why):
            cluster.begin(*without)
    cluster.begin("n1")
    cluster.reach(DROP)
    new = cluster.check_end("n2", "n3")
    cluster.world.start("n1")
    cluster.run(10)
    assert not cluster.world.node("n2").view.is_healthy("n1")
    assert cluster.part("n1").latest is None
    cluster.kill("n1")
    cluster.world.settings["cluster"]["secret"] = new
    cluster.world.set_weight("n1", 1.0)
    cluster.start("n1")
    cluster.run(10)
    cluster.check_end(*NAMES)
    assert cluster.part("n1").local_secrets.current.for_clients == OLD


@pytest.mark.long
def test_a_node_stays_left_out_if_a_second_one_follows(
    cluster: Rotating, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster.part("n2"), "_require_down", lambda host: None)
    cluster.begin("n1")
    cluster.begin("n3")
    assert cluster.part("n2").latest.without == ("n1", "n3")


@pytest.mark.long
def test_a_node_that_cannot_store_the_secret_holds_the_change_up(cluster: Rotating) -> None:
    (cluster.folder / "n3/secrets/rotated").mkdir(parents=True)
    cluster.begin()
    cluster.run(3)
    state = cluster.ask("/v1/secret")
    assert (state["step"], "cannot be written" in state["waits_for"]["n3"]) == (ACCEPT, True)
    (cluster.folder / "n3/secrets/rotated").rmdir()
    cluster.reach(DROP)
    cluster.check_end(*NAMES)


def readable_by(cluster: Rotating, name: str) -> set[str]:
    """Return the secrets that a node has, or could decrypt from its copy of the entry."""
    part = cluster.part(name)
    change, own = part.latest, part.local_secrets.current
    sealed = (change.sealed_new, change.sealed_for_clients, *change.sealed_linked)
    return {*own.secrets, *own.former, part.delivered_secret, *map(part.unseal, sealed)}


@pytest.mark.parametrize("restarted", ["n1", pytest.param("n2", marks=pytest.mark.long)])
@pytest.mark.long
def test_an_excluded_node_that_returns_in_step_1_cannot_read_the_secret(
    cluster: Rotating, restarted: str
) -> None:
    cluster.kill("n3")
    cluster.run(10)
    obstacle = cluster.folder / restarted / "secrets/rotated"
    obstacle.mkdir(parents=True)
    cluster.begin("n3")
    cluster.start("n3")
    cluster.run(3)
    assert cluster.part("n3").latest.step == ACCEPT
    assert readable_by(cluster, "n3") == {OLD, ""}
    cluster.begin("n3")  # Repeating the command only waits, although n3 is up by now.
    cluster.kill(restarted)
    obstacle.rmdir()
    cluster.start(restarted)
    cluster.reach(DROP)
    cluster.check_end("n1", "n2")
    assert readable_by(cluster, "n3") == {OLD, ""}


@pytest.mark.parametrize("step", [ACCEPT, USE])
@pytest.mark.long
def test_a_secret_that_a_node_had_before_its_exclusion_is_replaced(
    cluster: Rotating, step: int
) -> None:
    cluster.put("k", "0")
    context = cluster.get("k").context
    cluster.begin()
    cluster.reach(step)
    assert cluster.world.run_until(
        lambda: len(cluster.part("n1").local_secrets.current.secrets) == 2, 0.001, 5
    )
    exposed = readable_by(cluster, "n1")
    cluster.kill("n1")
    cluster.run(10)
    assert cluster.part("n2").latest.step == step
    cluster.begin("n1")
    cluster.world.start("n1")
    cluster.reach(DROP)
    assert cluster.check_end("n2", "n3") not in exposed | readable_by(cluster, "n1")
    assert cluster.ask("/v1/secret", at="n2")["is_withheld"]
    cluster.put("k", "1", at="n2", context=context)


@pytest.mark.long
def test_each_authority_stays_valid_until_it_is_dropped(cluster: Rotating) -> None:
    secrets, own = [OLD], cluster.part("n3").local_secrets
    for _ in range(2):
        cluster.begin()
        cluster.reach(DROP)
        secrets.append(cluster.check_end(*NAMES))
    assert own.current.certificate_secrets(own.current.secrets) == (*secrets,)
    finish(cluster.world, cluster.part("n2").retire_former_ca())
    cluster.run(1)
    assert own.current.certificate_secrets(own.current.secrets) == (secrets[-1],)


@pytest.mark.long
@pytest.mark.parametrize("without", [(), ("n3",)])
def test_an_evicted_node_is_excluded_and_named(cluster: Rotating, without: tuple[str, ...]) -> None:
    view = cluster.world.node("n2").view
    cluster.kill("n3")
    finish(cluster.world, view.layouts.propose(lambda base: base.evict(["n3"]), 5))
    assert cluster.world.run_until(lambda: view.layout.list_fully_evicted(), 1, 60)
    cluster.begin(*without)
    cluster.reach(DROP)
    cluster.check_end("n1", "n2")
    assert cluster.ask("/v1/secret", at="n2")["without"] == ["n3"]


@pytest.mark.long
def test_a_refused_member_blocks_a_rotation_until_it_is_excluded(
    cluster: Rotating, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A member that is really too old does not know that it should stop.
    monkeypatch.setattr("dynamo.kernel.membership.refusal.majority", lambda count: count + 1)
    cluster.kill("n3")
    with monkeypatch.context() as patch:
        patch.setattr(ClusterParts, "speaks", (1, OLDEST - 1))
        cluster.world.start("n3")
    cluster.run(10)
    with pytest.raises(OperationRefused, match=r"n3 is running, but .* too old"):
        cluster.begin()
    cluster.begin("n3")
    cluster.reach(DROP)
    cluster.check_end("n1", "n2")
    assert cluster.part("n3").local_secrets.current.secrets == (OLD,)
    assert cluster.ask("/v1/secret", at="n2")["without"] == ["n3"]
