"""Random clients and faults on the cluster of `tests.support.cluster`, and checks of the result.

Each write has a unique body. It carries the context of a read, or an empty one. So the checks know
exactly which older writes it may replace. These are the writes that its client has read.
"""

from random import Random
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from tests.support.cluster import Body, TestCluster
from tests.support.cluster_node import TestNode
from tests.support.disk import sweep_chunks

KEYS = ("alpha", "beta", "gamma")


class Story:
    """A run of one seed. If `crashes` is true, nodes may also crash. If `big` is true, some bodies
    need chunks."""

    def __init__(self, seed: int, size: int = 5, *, crashes: bool = False, big: bool = False):
        self.seed, self.crashes, self.big = seed, crashes, big
        self.rng = Random(f"{seed}:story")
        self.cluster = TestCluster(size, seed=seed)
        self.submitted: dict[bytes, tuple[str, frozenset[bytes]]] = {}
        """The key of each write, and the older writes that it may replace."""
        self.acked: dict[bytes, tuple[str, frozenset[bytes]]] = {}
        """The same for the acknowledged writes only."""
        self.gone: dict[str, set[bytes]] = {key: set() for key in KEYS}
        """The writes of each key that acknowledged writes and deletes have replaced."""
        self.bodies: dict[bytes, bytes] = {}
        self.faults: list[str] = []
        self._under_way: list[Deferred[None]] = []
        self._handing: dict[str, tuple[TestNode, Deferred[Any]]] = {}

    def tell(self, steps: int) -> None:
        """Let clients read and write while faults come and go. At the end all links work again."""
        for _ in range(steps):
            for _ in range(self.rng.randrange(3)):
                self._begin()
            if self.rng.random() < 0.3:
                self._fault()
            if self.rng.random() < 0.3:
                self._hand_off(self.cluster.nodes[self.rng.choice(self.cluster.names)])
            self.cluster.pass_time(self.rng.choice([0.001, 0.01, 0.1, 0.4]))
        self.heal()

    def _hand_off(self, node: TestNode) -> None:
        """Start a step of hinted handoff, unless the node is still busy with the last one."""
        before = self._handing.get(node.name)
        if before is None or before[0] is not node or before[1].called:
            step = Deferred.fromCoroutine(node.hinted_handoff.step())
            step.addErrback(lambda f: f.trap(DynamoError))
            self._handing[node.name] = (node, step)

    def heal(self) -> None:
        cluster = self.cluster
        for here in cluster.names:
            for there in cluster.names:
                link = cluster.link(here, there)
                link.down = link.hang = link.deaf = False
                link.drop = link.jitter = 0.0
            cluster.heal(here)
        cluster.pass_time(25)
        self._under_way.clear()

    def _begin(self) -> None:
        rng, node = self.rng, self.cluster.nodes[self.rng.choice(self.cluster.names)]
        key = rng.choice(KEYS)
        kind = rng.choice(["create", "update", "update", "delete", "read"])
        work = self._client(
            node.coordinator, key, kind, b"%d:%d" % (self.seed, len(self.submitted))
        )
        done = Deferred.fromCoroutine(work)
        done.addErrback(lambda f: f.trap(DynamoError))
        self._under_way.append(done)

    async def _client(self, door: Any, key: str, kind: str, write: bytes) -> None:
        context: Any = {}
        seen: frozenset[bytes] = frozenset()
        done = frozenset(self.acked)
        if kind != "create":
            found = await door.get("b", key, options=RequestOptions())
            seen = frozenset(v.meta["id"].encode() for v in found.record.siblings())
            self._check_phantoms(key, seen)
            context = found.record.context
        if kind == "read":
            return
        write += b":" + kind.encode() + b":%d" % len(self.submitted)
        self.submitted[write] = (key, seen)
        if kind == "delete":
            await door.delete("b", key, context=context, options=RequestOptions())
        else:
            body = write * (20_000 if self.big and self.rng.random() < 0.3 else 1)
            self.bodies[write] = body
            upload = Upload(body=Body(body), meta={"id": write.decode()})
            await door.put(PutRequest("b", key, upload, context=context, options=RequestOptions()))
        self.acked[write] = self.submitted[write]
        # A write that was read before it was acknowledged may still arrive through another
        # coordinator, so it does not count as gone.
        self.gone[key] |= seen & done

    def _fault(self) -> None:
        rng, cluster = self.rng, self.cluster
        name = rng.choice(cluster.names)
        kind = rng.choice(["cut", "cut", "hang", "deaf", "lossy", "pair", "heal", "heal", "crash"])
        if kind == "crash" and not self.crashes:
            kind = "heal"
        self.faults.append(f"{cluster.clock.seconds():.3f} {kind} {name}")
        if kind == "cut":
            cluster.cut(name, known=rng.random() < 0.5)
        elif kind in ("hang", "deaf"):
            for link in cluster.around(name):
                setattr(link, kind, True)
        elif kind == "lossy":
            for link in cluster.around(name):
                link.drop, link.jitter = 0.2, 0.2
        elif kind == "pair":
            other = rng.choice([n for n in cluster.names if n != name])
            cluster.link(name, other).down = cluster.link(other, name).down = True
            cluster.told(name, other, rng.choice(["alive", "suspect", "dead"]))
        elif kind == "crash":
            cluster.restart(name)
        else:
            for link in cluster.around(name):
                link.drop = link.jitter = 0.0
            cluster.heal(name)

    # Checks. The numbers I1 to I11 are those of `sim.oracle.INVARIANTS`.

    def _check_phantoms(self, key: str, shown: frozenset[bytes]) -> None:
        """Check I2: each version that a client reads was submitted for that key."""
        for write in shown:
            assert self.submitted.get(write, ("",))[0] == key, f"phantom {write!r}, {self}"

    def check_readable(self) -> None:
        """Check I1 while hints still wait. All nodes are up, so reads through each of them must
        show all acknowledged writes that were not replaced."""
        for name in self.cluster.names:
            for key in KEYS:
                shown = self.shown(name, key)
                lost = self.owed(key) - shown
                assert not lost, f"{name} does not show {lost} of {key}, {self}"

    def check_drained(self) -> None:
        """Check I1, I2, I3 and I11 after all hints were delivered, on each node and with each R."""
        for name in self.cluster.names:
            for key in KEYS:
                for r in (1, 2, 3):
                    shown = self.shown(name, key, r=r)
                    back = shown & self.gone[key]
                    assert not self.owed(key) - shown, f"{name} lost some of {key}, {self}"
                    assert not back, f"{back} of {key} came back at {name}, {self}"

    def check_converged(self) -> None:
        """Check I6: All owners of a key hold equal records, and no other node has a copy."""
        cluster = self.cluster
        assert cluster.hints() == {}, f"hints are left, {self}"
        for key in KEYS:
            owned = [cluster.nodes[n].owned(key) for n in cluster.ranking(key)[:3]]
            assert owned[0] == owned[1] == owned[2], f"owners of {key} differ, {self}"
            for name in cluster.ranking(key)[3:]:
                assert not cluster.nodes[name].held(key).has_history(), f"{name} kept {key}, {self}"
        for name in cluster.names:
            node = cluster.nodes[name]
            named = {digest for key in KEYS for digest in node.owned(key).chunk_digests()}
            assert named <= set(node.chunks.stored), f"{name} lacks chunks, {self}"
            # A failed upload may have left chunks on a node that was cut off. The node removes them
            # after its next start.
            node = cluster.restart(name)
            cluster.run(sweep_chunks(node.records))
            assert set(node.chunks.stored) == named, f"chunks of {name}, {self}"

    def shown(self, name: str, key: str, **options: Any) -> frozenset[bytes]:
        versions = self.cluster.live(name, key, **options)
        ids = [v.meta["id"].encode() for v in versions]
        assert len(set(ids)) == len(ids), f"one write is shown twice, {self}"
        self._check_phantoms(key, frozenset(ids))
        for number, write in enumerate(ids):
            if options.get("r") == 1 and self.big:
                body = self.cluster.stream(name, key, number, **options)
                assert body == self.bodies[write], f"half a write, {self}"
        return frozenset(ids)

    def owed(self, key: str) -> set[bytes]:
        """Return the acknowledged writes of a key that no other write may have replaced."""
        seen = {w for at, shown in self.submitted.values() if at == key for w in shown}
        made = {w for w, (at, _) in self.acked.items() if at == key and w in self.bodies}
        return made - seen

    def __str__(self) -> str:
        return f"seed {self.seed}; " + "; ".join(self.faults)
