"""Tests of the stop of a node behind a load balancer, and as the first process of a container."""

import shutil
import signal
import subprocess
import sys
from http.client import HTTPConnection
from pathlib import Path

import pytest
import pytest_twisted

from tests.support.processes import ASK_S, POLL_S, ROOT, Answer, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long]

AS_INIT = ("unshare", "--map-root-user", "--pid", "--kill-child")
HANG = """
import ctypes, os, signal, time
from dynamo.process import restart

restart.HANDLER_TIMEOUT_S = 1
restart.install_pid1_handlers()
hang = ctypes.PyDLL(None).pause  # It keeps the interpreter's lock.
restart.Restarter((), time.monotonic, hang).handle_fatal_signals()
os.kill(1, signal.{name})
"""


@pytest.mark.parametrize("processes", [1, 2])
@pytest_twisted.ensureDeferred
async def test_node_serves_and_drains_clients_during_its_shutdown_delay(
    tmp_path: Path, processes: int
) -> None:
    settings = {"node": {"processes": processes}, "limits": {"shutdown_delay": 3}}
    cluster = Cluster(tmp_path, ["n1"], settings, seeds=[])

    async def find_not_ready() -> Answer | None:
        answer = await cluster.ask("n1", "GET", "/readyz")
        return answer if answer.status == 503 else None

    def is_told_to_close() -> bool:
        kept.request("GET", "/healthz")
        answer = kept.getresponse()
        answer.read()
        return answer.will_close

    kept = HTTPConnection("127.0.0.1", cluster["n1"].api, timeout=ASK_S)
    try:
        await cluster.start()
        await cluster.ask("n1", "PUT", "/v1/buckets/b")
        assert not is_told_to_close()
        cluster["n1"].send(signal.SIGTERM)
        told = await until(find_not_ready, "the node is not ready", pause=POLL_S)
        assert told.json()["problem"] == "stopping"
        for number in range(8):
            path = f"/v1/buckets/b/objects/{number}"
            assert (await cluster.ask("n1", "PUT", path, b"text")).status == 200
            assert (await cluster.ask("n1", "GET", path)).body == b"text"
        assert is_told_to_close()
        assert await cluster["n1"].ended() in (0, -signal.SIGTERM)
        assert cluster.tracebacks() == ""
    finally:
        kept.close()
        await cluster.close()


@pytest.mark.parametrize(("sent", "status"), [("SIGTERM", 15), ("SIGBUS", 14)])
def test_container_pid_1_exits_even_while_starting_or_hung(sent: str, status: int) -> None:
    """TERM comes before Twisted handles it. The handler of BUS hangs, and so ALRM has to end it."""
    if not shutil.which("unshare") or subprocess.run([*AS_INIT, "true"], check=False).returncode:
        pytest.skip("This system gives no namespace for process ids.")
    command = [*AS_INIT, sys.executable, "-c", HANG.format(name=sent)]
    assert subprocess.run(command, cwd=ROOT, check=False, timeout=ASK_S).returncode == status
