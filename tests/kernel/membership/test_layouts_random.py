"""Random failures during ring changes end in one ring."""

import pytest

from tests.support.cluster import GossipCluster
from tests.support.cluster_node import TestNode
from tests.support.random_seeds import make_seeds
from tests.support.rings import Asked, Ledger, changes, one_ring, watched

FIRST = ("n1", "n2", "n3")
MISHAPS = 30


class Story:
    """A simulated cluster, and all the random events in it."""

    def __init__(self, seed: int, ledger: Ledger) -> None:
        self.cluster = GossipCluster(seed)
        self.rng = self.cluster.rng
        self.ledger = ledger
        self.asked: list[tuple[TestNode, Asked]] = []
        for name in FIRST:
            self._start(name)
        self.cluster.until(lambda: one_ring(self.cluster, *FIRST), "founded")

    def tell(self) -> None:
        acts = (self._kill, self._start_again, self._join, self._leave, self._remove, self._cut)
        for _ in range(MISHAPS):
            self.rng.choices(acts, (4, 6, 3, 3, 4, 2))[0]()
            self.cluster.pass_time(self.rng.choice((0.05, 0.5, 2.0, 8.0)) * self.rng.random())
            self.ledger.check()

    def end(self) -> None:
        """Repair all links, start all members of the ring, and check that they agree on
        one ring."""
        cluster = self.cluster
        cluster.heal()
        for name in sorted(cluster.nodes):
            if not cluster.nodes[name].alive and not cluster.nodes[name].layout_store.has_left:
                self._start(name)
        cluster.until(lambda: one_ring(cluster), "one ring", 120)
        cluster.pass_time(40)
        assert one_ring(cluster)
        assert all(asked.done for node, asked in self.asked if node.alive)
        founded = {birth for birth, version in self.ledger.adopted if version == 1}
        assert {node.view.layout.lineage for node in cluster.up} == founded, "it was founded once"

    def _start(self, name: str) -> None:
        nodes = self.cluster.nodes
        known = {
            n
            for n in nodes
            if nodes[n].layout_store.layout.version and not nodes[n].layout_store.has_left
        }
        seeds = sorted((known or {*FIRST}) - {name})
        node = self.cluster.start(name, *seeds)
        node.on_left = lambda: self.cluster.clock.callLater(0, node.kill)

    def _some(self) -> TestNode:
        return self.rng.choice(sorted(self.cluster.up, key=lambda node: node.name))

    def _kill(self) -> None:
        if len(self.cluster.up) > 2:
            self._some().kill()

    def _start_again(self) -> None:
        down = [
            s for s in self.cluster.nodes.values() if not s.alive and not s.layout_store.has_left
        ]
        if down:
            self._start(self.rng.choice(sorted(down, key=lambda node: node.name)).name)

    def _join(self) -> None:
        """Start a new member. One that left or was removed comes back under another name."""
        inside = [
            name for name, node in self.cluster.nodes.items() if not node.layout_store.has_left
        ]
        if len(inside) < 7:
            self._start(f"n{len(self.cluster.nodes) + 1}")

    def _leave(self) -> None:
        node = self._some()
        again = self.rng.random() < 0.3
        change = changes(node).cancel_leave() if again else changes(node).leave(force=True)
        self.asked.append((node, Asked(change)))

    def _remove(self) -> None:
        """Remove a member that is believed dead.

        In a ring of two it must really be down, because there the other member decides alone.
        """
        node = self._some()
        gone = sorted(n for n, word in node.liveness().items() if word == "dead")
        if len(node.ring()) == 2:
            gone = [name for name in gone if not self.cluster.nodes[name].alive]
        if gone:
            change = changes(node).remove(self.rng.choice(gone), force=True)
            self.asked.append((node, Asked(change)))

    def _cut(self) -> None:
        if self.rng.random() < 0.5:
            self.cluster.heal()
        else:
            self.cluster.apart(*self.rng.sample(sorted(self.cluster.nodes), self.rng.randint(1, 3)))


@pytest.mark.parametrize("seed", make_seeds(range(30), 5, in_ci=5))
@pytest.mark.long
def test_random_failures_end_in_one_ring(seed: int) -> None:
    """No layout version is ever decided twice, and in the end all members use the same
    steady layout."""
    with watched() as ledger:
        story = Story(seed, ledger)
        story.tell()
        story.end()


@pytest.mark.long
def test_the_random_events_do_change_the_ring() -> None:
    """Otherwise the test above would prove nothing."""
    versions = []
    for seed in range(2):
        with watched() as ledger:
            Story(seed, ledger).tell()
            versions.append(max(version for _, version in ledger.adopted))
    assert sum(versions) > 20
