"""A cluster in memory with tiny chunks and a code, whose tasks run when a test says so."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from blake3 import blake3
from msgspec.structs import replace

from dynamo.errors import StorageFull
from dynamo.features.erasure_coding.rules.scheme import CODE, parse_code_setting
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.storage.records import fragment_rows, superseded_contents
from tests.support.cluster import TestCluster
from tests.support.cluster_node import TestNode

CHUNK = 100
TASKS = ("coding", "rebuilding", "rebalance", "freeing")


def content(size: int = 950, seed: str = "") -> bytes:
    """Return bytes whose chunks all differ."""
    return blake3(seed.encode()).digest(length=size)


BODY = content()


class CodedCluster(TestCluster):
    """`size` nodes, of which the first `members` are the ring. The bucket "b" has the `code`."""

    def __init__(
        self, size: int = 6, code: str = "4+2", *, members: int = 0, **properties: Any
    ) -> None:
        super().__init__(size, partitions=8, **properties)
        self.found(*self.names[: members or size])
        self._stamp = 1
        if code:
            self.set_code(code)

    def _launch(self, node: TestNode) -> None:
        super()._launch(node)
        bodies = node.coordinator.bodies
        bodies.inline_max, bodies.chunk_bytes = CHUNK - 1, CHUNK

    def set_code(self, code: str, at: Iterable[str] = (), after_s: int = 0) -> None:
        """Give the bucket a code, on all nodes or on some."""
        self._stamp += 1
        state = self.nodes[self.names[0]].buckets.get("b")
        texts = {CODE: parse_code_setting(code, after_s).text}
        self.latest = replace(state, properties=state.properties.with_documents(self._stamp, texts))
        self.spread_code(at)

    def spread_code(self, at: Iterable[str] = ()) -> None:
        """Tell some nodes, or all, the last code."""
        for name in at or self.names:
            self.wait(self.nodes[name].buckets.merge([self.latest]))

    def work(self, *tasks: str, at: Iterable[str] = ()) -> None:
        """Run these tasks, or all, until none has more to do. Some seconds pass."""
        nodes = [self.nodes[name] for name in at] or self.up
        chosen = [getattr(node.erasure_coding, task) for node in nodes for task in tasks or TASKS]
        for _ in range(2):
            self.pass_time(2.1)
            for _ in range(200):
                if not sum(self.run(task.step()) for task in chosen):
                    break
            else:
                raise AssertionError("the tasks do not come to an end")
        self.pass_time(0.5)

    def store(self, key: str = "k", body: bytes = BODY) -> None:
        """Write a file, and have it coded."""
        self.put(self.ranking(key)[0], key, body)
        self.work()

    def replace_disks(self, *names: str) -> None:
        """Give nodes empty disks. They recover their records, but no fragments yet."""
        for name in names:
            self.believe(name, "dead")
        self.work("rebuilding")
        for name in names:
            before = self.nodes[name].view
            node = self.wipe(name)
            node.view.layout = before.layout
        self.heal()
        self.compare_all()

    def forget_evidence(self, *names: str) -> None:
        """Let nodes lose their evidence of deletes."""

        def forget(txn: Any, _: object) -> None:
            for prefix in superseded_contents.list_prefixes(txn):
                superseded_contents.withdraw_evidence(txn, prefix)

        for name in names:
            self.wait(self.nodes[name].records.submit(forget, frees_space=True))

    @contextmanager
    def filled(self, name: str) -> Iterator[None]:
        """Let the disk of a node refuse all chunks."""
        full = self.nodes[name].chunks
        usual = type(full).write

        def write(chunks: Any, *given: Any, **named: Any) -> Any:
            if chunks is full:
                raise StorageFull("The disk is full.")
            return usual(chunks, *given, **named)

        with patch.object(type(full), "write", write):
            yield

    def holders(self, key: str = "k") -> list[str]:
        """Return the holders of a key, in the order of their fragments."""
        node = self.nodes[self.names[0]]
        plan = node.erasure_coding.plans.plan_for(node.buckets.get("b").bucket_id)
        assert plan is not None
        return list(plan.holders(key.encode()))

    def fragments(self, name: str) -> list[Fragment]:
        view = self.nodes[name].engine.view()
        rows = view.keys(fragment_rows.FRAGMENTS, b"")
        return [each for row in rows if (each := fragment_rows.read_intact_row(view, row))]

    def placed(self) -> dict[str, list[tuple[int, int]]]:
        """Return k and index of all fragments, by node."""
        found = {name: [(f.k, f.index) for f in self.fragments(name)] for name in self.names}
        return {name: fragments for name, fragments in found.items() if fragments}

    def marks(self, key: str = "k") -> list[bool]:
        """Return for each version on each owner if it is coded."""
        return [v.coded for node in self.up for v in node.owned(key).versions if not v.deleted]

    def stored_bytes(self) -> int:
        """Return the size of all chunks on all disks."""
        return sum(len(data) for node in self.up for data in node.drive.chunks.values())

    def read_without(self, lost: Iterable[str], key: str = "k") -> list[bytes]:
        """Read a file while some nodes are down."""
        lost = list(lost)
        for name in lost:
            self.cut(name)
        entry = next(name for name in self.ranking(key) if name not in lost)
        try:
            return self.bodies(entry, key, r=1)
        finally:
            self.heal(*lost)
            self.pass_time(11)  # Nothing stays in memory for the next read.
