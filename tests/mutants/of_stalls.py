"""Mutants of writes that go on while the disk of their entry node stalls."""

from functools import partial

from tests.mutants.patch import Edit, Mutant
from tests.support.cluster import TestCluster
from tests.support.hanging_sync import HangingSync

WRITES = "dynamo.kernel.coordinator.local_writes:LocalWrites"

MUTANTS = (
    Mutant(
        "sent-dot-outlives-its-commit",
        "After a commit has failed, a node gives out the dots again that it has sent from it.",
        ("I1", "I5"),
        (Edit(f"{WRITES}.end", "self.reserver.records.retire_epoch()", "pass"),),
    ),
    Mutant(
        "sent-dot-outlives-a-stop",
        "A node removes its marker at a stop, although it has sent dots that its disk lacks.",
        ("I1", "I5"),
        (Edit(f"{WRITES}._fail_over", "reserver.retain_marker()", "True"),),
    ),
)


def _next_write_is_kept(*, stops: bool) -> bool:
    """A record is sent, and its commit fails. The same node then takes a second write."""
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    cluster.wait(node.kernel.replica.reserver.persist_crash_marker())
    sync = HangingSync(cluster)
    cluster.put("n1", "key", b"first")
    node.records.committer.queue.clear()  # Its own copy is refused too.
    sync.fail()
    if stops:
        cluster.wait(node.kernel.replica.reserver.close())
        cluster.restart("n1")
    cluster.put("n1", "key", b"second", context={})
    return b"second" in cluster.bodies("n2", "key")


SITUATIONS_OF = {
    "sent-dot-outlives-its-commit": partial(_next_write_is_kept, stops=False),
    "sent-dot-outlives-a-stop": partial(_next_write_is_kept, stops=True),
}
