"""The parts that `dynamo.tap` passes to the node and to twistd."""

import os
import random
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from twisted.application.service import Application, IService, MultiService
from twisted.internet import reactor  # noqa: TID251
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.task import Clock
from twisted.logger import FilteringLogObserver, ILogObserver

from dynamo import log, node, tap
from dynamo.config import Config, build
from dynamo.errors import StorageFault
from dynamo.process.restart import Restarter


@pytest.fixture(autouse=True)
def _level_of_others() -> Iterator[None]:
    before = log.level()
    yield
    log.set_level(before)


@pytest.fixture
def made(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[tuple[Config, dict[str, Any]]]:
    """Record the arguments of each node that is made. The current folder has a file n.yaml."""
    calls: list[tuple[Config, dict[str, Any]]] = []

    def make_node(config: Config, **parts: Any) -> MultiService:
        calls.append((config, parts))
        return MultiService()

    monkeypatch.setattr(node, "makeNode", make_node)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "n.yaml").write_text("listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}\n")
    return calls


def options(**twistd: Any) -> tap.Options:
    """Return the options as twistd would parse them."""
    parsed = tap.Options()
    vars(parsed)["parent"] = twistd
    parsed.parseOptions(["--conf", "n.yaml"])
    return parsed


def test_the_node_gets_the_global_reactor_and_clock_and_a_new_seed(
    made: list[tuple[Config, dict[str, Any]]], tmp_path: Path
) -> None:
    """Its paths are absolute, so they survive a change of folder."""
    tap.makeService(options(nodaemon=True))
    tap.makeService(options(nodaemon=True))
    (config, parts), (_, again) = made
    assert config.node.data_dir.parent == tmp_path / "data"
    assert (parts["reactor"], parts["wall_clock"]) == (reactor, time.time)  # noqa: TID251
    assert isinstance(parts["rng"], random.Random)
    assert parts["rng"].random() != again["rng"].random()
    assert parts["aside"].args == (reactor, reactor.getThreadPool())  # type: ignore[attr-defined]
    if sys.platform == "linux":
        # Other clocks stand still while the machine sleeps.
        assert vars(reactor)["seconds"].args == (time.CLOCK_BOOTTIME,)


def test_a_node_can_leave_the_ring_while_it_is_stopping(
    made: list[tuple[Config, dict[str, Any]]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """It then asks the reactor to stop once more. The handlers of signals make that harmless."""
    node: Any
    (node,) = tap.makeService(options(nodaemon=True))  # type: ignore[misc]
    calls, stops = list[Any](), list[str]()
    monkeypatch.setattr(reactor, "callLater", lambda delay, call: calls.append(call))
    monkeypatch.setattr(reactor, "stop", lambda: stops.append("harmless"))
    node.on_left()
    assert stops == []
    calls.pop()()
    assert stops == ["harmless"]


def test_timers_that_are_already_set_move_to_monotonic_time() -> None:
    """They keep their order and can be reset."""
    reactor, come = SelectReactor(), list[str]()
    reactor.seconds = lambda: 1.8e9
    later = reactor.callLater(7200.0, come.append, "later")
    reactor.callLater(3600.0, come.append, "in an hour")
    reactor.callLater(0.0, come.append, "now")
    tap.use_monotonic_time(reactor)
    reactor.runUntilCurrent()
    assert come == ["now"]
    assert reactor.timeout() == pytest.approx(3600.0, abs=60.0)
    later.reset(1800.0)
    assert reactor.timeout() == pytest.approx(1800.0, abs=60.0)
    later.reset(0.0)
    reactor.runUntilCurrent()
    assert come == ["now", "later"]


@pytest.mark.usefixtures("made")
@pytest.mark.parametrize(
    ("twistd", "ours"),
    [
        ({"nodaemon": True}, True),
        ({"nodaemon": True, "logfile": "-"}, True),
        ({"nodaemon": False, "logfile": "n.log"}, True),
        ({"nodaemon": False, "logfile": "-"}, False),
        ({"nodaemon": True, "syslog": True}, False),
    ],
)
def test_the_log_goes_where_twistd_was_told_to_write_it(twistd: dict[str, Any], ours: bool) -> None:
    """It has the configured format, unless it goes to syslog or twistd will refuse the options."""
    application = Application("dynamo")
    service = tap.makeService(options(**twistd))
    service.setServiceParent(application)
    assert isinstance(application.getComponent(ILogObserver), FilteringLogObserver) is ours
    assert service.parent is IService(application)
    assert Path("n.log").exists() is (twistd.get("logfile") == "n.log")


@pytest.mark.parametrize(
    ("twistd", "pidfile"),
    [
        ({"nodaemon": True, "pidfile": "twistd.pid"}, ""),
        ({"nodaemon": True, "pidfile": "n1.pid"}, "n1.pid"),
        ({"nodaemon": False, "pidfile": "twistd.pid"}, "twistd.pid"),
    ],
)
def test_nodes_in_the_foreground_can_share_a_directory(
    twistd: dict[str, Any], pidfile: str
) -> None:
    """They write twistd's default pid file only as daemons."""
    parent: Any = options(**twistd).parent
    assert parent["pidfile"] == pidfile


def test_the_command_hears_why_a_daemon_ends_also_if_the_pid_file_stays(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """With `twistd --uid`, the node may have no right to remove the file. A folder has the same
    effect."""

    class Refusing(MultiService):
        def startService(self) -> None:
            raise SystemExit("n1 cannot start: its port is in use")

    answer, pipe = os.pipe()
    twistd = {"statusPipe": pipe, "pidfile": str(tmp_path), "syslog": True}
    config = build({"listen": {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}})
    clock: Any = Clock()
    monkeypatch.setattr(tap, "install_signal_handlers", lambda *_: None)
    monkeypatch.setattr(Restarter, "handle_fatal_signals", lambda _: None)
    service = tap.NodeService(Refusing(), config, twistd, clock, lambda: None)
    with pytest.raises(SystemExit):
        service.startService()
    assert os.read(answer, 100) == b"1 n1 cannot start: its port is in use"
    os.close(answer)
    os.close(pipe)


@pytest.mark.usefixtures("made")
def test_a_storage_fault_at_the_start_is_reported_in_one_line(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The line names the configuration file and the reason."""

    def make_node(config: Config, **parts: Any) -> MultiService:
        raise StorageFault("the disk is on fire")

    monkeypatch.setattr(node, "makeNode", make_node)
    with pytest.raises(SystemExit) as end:
        tap.makeService(options(nodaemon=True))
    assert end.value.code == "n.yaml: the disk is on fire"


@pytest.mark.usefixtures("made")
def test_only_a_daemon_prints_where_it_listens_and_logs(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    tap.makeService(options(nodaemon=True))
    assert capfd.readouterr().out == ""
    tap.makeService(options(nodaemon=False, pidfile="twistd.pid"))
    assert capfd.readouterr().out.endswith(
        " in the background on 127.0.0.1:8001 (api), 127.0.0.1:7001 (cluster).\n"
        f"Log: {tmp_path}/twistd.log\nTo stop it: kill $(cat {tmp_path}/twistd.pid)\n"
    )
