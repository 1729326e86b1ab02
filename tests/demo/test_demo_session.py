"""The demo's session: what each key does, and what the terminal says about it."""

import io
import json
from collections.abc import Coroutine, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from blake3 import blake3
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.demo.client import DemoResponse
from dynamo.demo.cluster import POLL_SECONDS, DemoCluster
from dynamo.demo.node_files import find_configurations, load_node
from dynamo.demo.output import ConsolePrinter
from dynamo.demo.processes import LauncherConnection, NodeProcess
from dynamo.demo.samples import draw_large_sample_svg
from dynamo.demo.session import DemoSession
from dynamo.demo.status import DemoStatus, status_lines

CONF = "node: {{name: n{0}, data_dir: data/n{0}}}\nlisten: {{api: 'h:{0}', cluster: 'h:1{0}'}}\n"

REPORTS = {
    "start": "started",
    "SIGSTOP": "frozen",
    "SIGCONT": "thawed",
    "SIGTERM": "exit status 0",
    "SIGKILL": "signal 9",
}
"""The launcher's report after each request."""


class FakeNodes:
    """A launcher that starts and ends nodes at once, and the answers of these nodes over HTTP."""

    def __init__(self, reactor: Clock) -> None:
        self._reactor = reactor
        self.events: list[dict[str, str]] = []
        self.members: dict[str, dict[str, Any]] = {}
        self.asked: list[str] = []

    def connect(self, launcher: LauncherConnection) -> None:
        """Carry out what the demo asks its launcher for."""

        def carry_out(parts: Sequence[bytes]) -> None:
            what, name, *_ = json.loads(parts[0])
            report = json.dumps([name, 100, REPORTS[what]]).encode()
            self._reactor.callLater(0, launcher.lineReceived, report)

        launcher.makeConnection(SimpleNamespace(writeSequence=carry_out))

    async def request(
        self, method: str, url: str, body: bytes | None = None, timeout_s: float = 1
    ) -> DemoResponse:
        self.asked.append(url)
        if "/v1/events" in url:
            return DemoResponse(200, json.dumps({"events": self.events[::-1]}).encode())
        if url.endswith("/v1/cluster"):
            return DemoResponse(200, json.dumps({"members": list(self.members.values())}).encode())
        return DemoResponse(200, draw_large_sample_svg() if url.endswith(".svg") else b"{}")


class Demo:
    """A session with three running nodes, whose output is a text."""

    def __init__(self, folder: Path) -> None:
        for number in (1, 2, 3):
            (folder / f"n{number}.yaml").write_text(CONF.format(number))
        paths = [str(folder / f"n{number}.yaml") for number in (1, 2, 3)]
        self.reactor, self.out = Clock(), io.StringIO()
        self.nodes = FakeNodes(self.reactor)
        processes = [NodeProcess(path, load_node(path)) for path in find_configurations(paths)]
        client: Any = self.nodes
        self.cluster = DemoCluster(self.reactor, processes, client)
        self.nodes.connect(self.cluster.launcher)
        traffic: Any = SimpleNamespace()
        screen = ConsolePrinter(self.out, self.reactor.seconds, 0.0)
        self.session = DemoSession(self.reactor, screen, self.cluster, traffic, client)
        for node in processes:
            self.nodes.members[node.name] = {
                "name": node.name,
                "partitions": 9,
                "liveness": "alive",
            }
            self.do(self.cluster.start(node))
        self.session.begin("http://127.0.0.1:8000")

    def do(self, action: Coroutine[Any, Any, object]) -> None:
        done = Deferred.fromCoroutine(action)
        self.pass_time(2 * POLL_SECONDS)
        assert done.called
        done.addErrback(lambda failure: failure.raiseException())

    def press(self, key: str) -> str:
        """Press a key. Return what is printed in the next second."""
        before = len(self.out.getvalue())
        self.session.handle_key(key)
        self.pass_time(1)
        return self.out.getvalue()[before:]

    def pass_time(self, seconds: float) -> None:
        self.reactor.pump([POLL_SECONDS] * round(seconds / POLL_SECONDS))

    def states(self) -> list[str]:
        return [node.state for node in self.cluster.nodes]

    def happen(self, kind: str, node: str, text: str) -> None:
        self.nodes.events.append({"kind": kind, "node": node, "text": text})


@pytest.fixture
def demo(tmp_path: Path) -> Demo:
    return Demo(tmp_path)


def test_k_kills_the_last_node_and_s_starts_it_again(demo: Demo) -> None:
    assert "n3 was killed" in demo.press("k")
    assert demo.states() == ["running", "running", "killed"]
    assert "n3 is back after 1 s" in demo.press("s")
    assert demo.states() == ["running"] * 3
    assert "All nodes are running." in demo.press("s")


@pytest.mark.parametrize("key", ["k", "f"])
def test_fault_that_breaks_availability_needs_a_second_keypress(demo: Demo, key: str) -> None:
    demo.press("f")
    told = demo.press(key)
    assert "Without n2, only n1 is left, and a write needs 2." in told
    assert demo.states() == ["running", "running", "frozen"]
    demo.press(key)
    assert demo.states()[1] != "running"
    demo.press("s")
    demo.press("k")
    demo.press(key)
    assert demo.states() == ["running", "running", "killed"]


def test_b_changes_a_byte_on_a_disk_and_reads_the_file(demo: Demo) -> None:
    assert "n3 has no replica of galaxy.svg" in demo.press("b")
    name = blake3(draw_large_sample_svg()).hexdigest()
    for node in demo.cluster.nodes[:2]:
        path = node.config.node.data_dir / "chunks" / name[:2] / name
        path.parent.mkdir(parents=True)
        path.write_bytes(draw_large_sample_svg())
    assert "n2 now has a corrupt byte in its replica of galaxy.svg" in demo.press("b")
    changed = path.read_bytes()
    assert sum(a != b for a, b in zip(changed, draw_large_sample_svg(), strict=True)) == 1
    assert any(url.startswith("http://h:2/") and url.endswith(".svg") for url in demo.nodes.asked)


def test_a_adds_a_node_that_the_next_run_starts_too(demo: Demo, tmp_path: Path) -> None:
    assert "n4 starts" in demo.press("a")
    demo.nodes.members["n4"] = {"name": "n4", "partitions": 9, "liveness": "alive"}
    given = [str(tmp_path / "n1.yaml")]
    both = [*given, str(tmp_path / "data" / "n4.yaml")]
    assert find_configurations(given) == both
    assert find_configurations(both) == both


def test_a_node_that_has_left_the_ring_starts_over(demo: Demo, tmp_path: Path) -> None:
    """The cluster would refuse its old data."""
    for node in demo.cluster.nodes:
        node.config.node.data_dir.mkdir(parents=True)
    demo.press("k")
    demo.press("s")
    assert (tmp_path / "data" / "n3").exists()
    demo.nodes.members["n3"]["liveness"] = "left"
    demo.press("k")
    demo.press("s")
    assert (tmp_path / "data" / "n3").exists()  # It was only stopped, and still owns partitions.
    del demo.nodes.members["n3"]
    demo.press("k")
    demo.press("s")
    assert not (tmp_path / "data" / "n3").exists()
    assert (tmp_path / "data" / "n2").exists()


def test_the_next_run_forgets_an_added_node_that_has_left(demo: Demo, tmp_path: Path) -> None:
    demo.press("a")
    demo.press("k")
    Deferred.fromCoroutine(demo.cluster.stop())
    assert not (tmp_path / "data" / "n4.yaml").exists()
    assert (tmp_path / "n3.yaml").exists()


def test_repairs_are_reported_once_with_the_node_messages(demo: Demo) -> None:
    got = "n3 has received 7 hints from n1 in 0.1 s."
    demo.happen("hints_delivered", "n3", got)
    demo.happen("bucket_made", "n1", "The bucket demo was created.")
    demo.pass_time(2)
    assert got not in demo.out.getvalue()  # n3 was never away. It was only slow.
    demo.press("k")
    demo.press("s")
    demo.happen("joined", "n4", "n4 has joined the cluster. About 2 MB moved in 2 s.")
    demo.pass_time(2)
    demo.happen("joined", "n4", "n4 has joined the cluster. About 2 MB moved in 3 s.")
    demo.pass_time(2)
    told = demo.out.getvalue()
    assert told.count(got) == 1
    assert told.count("has joined") == 1
    assert "was made" not in told


def test_h_explains_each_key(demo: Demo) -> None:
    lines = demo.press("h").splitlines()
    assert [line[2] for line in lines] == list("kfbaslq")
    assert all(len(line) < 80 for line in lines)


@pytest.mark.parametrize("width", [30, 60, 80, 200])
def test_the_block_fits_the_terminal(demo: Demo, width: int) -> None:
    demo.press("k")
    status = DemoStatus(
        url="http://127.0.0.1:8000",
        nodes=demo.cluster.nodes,
        remarks={"n3": "1 write is kept."},
        outage_impact="",
        per_second=1.2,
        failed=0,
    )
    lines = [line.plain for line in status_lines(status, demo.reactor.seconds(), width)]
    keys = " ".join(lines[-4:])
    assert all(word in keys for word in ("k kill", "h help", "q quit"))
    assert all(len(line) <= width for line in lines if line.startswith(("k ", "h ", "  n")))
    assert any("n3" in line and "killed 1 s ago" in line for line in lines)
    assert "1 file written and read each second, 0 failed" in lines


def test_a_node_that_was_never_started_is_not_called_stopped(tmp_path: Path) -> None:
    (tmp_path / "n1.yaml").write_text(CONF.format(1))
    path = str(tmp_path / "n1.yaml")
    nodes = [NodeProcess(path, load_node(path))]
    status = DemoStatus(url="", nodes=nodes, remarks={}, outage_impact="", per_second=0, failed=0)
    assert status_lines(status, 5000.0, 60)[-1].plain == "  n1  is about to start"
