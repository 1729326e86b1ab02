"""Tests of a node that gets signals, loses its output or log, or is started a second time."""

import os
import signal
import socket
import subprocess
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest
import pytest_twisted

from tests.support.processes import ASK_S, ROOT, TWISTD, Cluster, Process, until

pytestmark = [pytest.mark.live, pytest.mark.long]

BODY = os.urandom(300_000)


@pytest_twisted.async_yield_fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    """One node that is not started yet."""
    made = Cluster(tmp_path, ["n1"])
    try:
        yield made
        assert made.tracebacks() == ""
    finally:
        await made.close()


def begun_upload(node: Process) -> socket.socket:
    """Return a connection that has sent the first part of `BODY` as an upload.

    The node has begun with it. A node that stops closes connections whose request it has not read.
    """
    upload = socket.create_connection(("127.0.0.1", node.api), timeout=ASK_S)
    head = f"PUT /v1/buckets/b/objects/k HTTP/1.1\r\nHost: n1\r\nContent-Length: {len(BODY)}\r\n"
    upload.sendall(head.encode() + b"Connection: close\r\nExpect: 100-continue\r\n\r\n")
    assert upload.recv(1000) == b"HTTP/1.1 100 Continue\r\n\r\n"
    upload.sendall(BODY[:-200_000])
    return upload


@pytest_twisted.ensureDeferred
async def test_sighup_and_user_signals_do_not_interrupt_an_upload(cluster: Cluster) -> None:
    """The node runs in the foreground, where twistd does not handle these signals."""
    await cluster.start()
    node = cluster["n1"]
    await cluster.ask("n1", "PUT", "/v1/buckets/b")
    with begun_upload(node) as upload:
        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
            node.send(number)
            assert (await cluster.ask("n1", "GET", "/healthz")).status == 200
        upload.sendall(BODY[-200_000:])
        assert upload.recv(1000).startswith(b"HTTP/1.1 200 ")
    assert (await cluster.ask("n1", "GET", "/v1/buckets/b/objects/k")).body == BODY


@pytest_twisted.ensureDeferred
async def test_a_second_sigterm_does_not_interrupt_an_upload(cluster: Cluster) -> None:
    await cluster.start()
    node = cluster["n1"]
    await cluster.ask("n1", "PUT", "/v1/buckets/b")
    with begun_upload(node) as upload:
        for told in ("shutting down", "already stopping"):
            node.send(signal.SIGTERM)
            await until(partial(logged, node, told), f"the node logs {told!r}")
        upload.sendall(BODY[-200_000:])
        assert upload.recv(1000).startswith(b"HTTP/1.1 200 ")
    assert await node.ended() in (0, -signal.SIGTERM)


@pytest_twisted.ensureDeferred
async def test_several_signals_at_once_stop_a_node_in_order(cluster: Cluster) -> None:
    """A user presses Ctrl-C, the terminal is closed, and a service manager sends TERM."""
    await cluster.start()
    node = cluster["n1"]
    for number in (signal.SIGSTOP, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCONT):
        node.send(number)
    assert await node.ended() in (0, -signal.SIGTERM, -signal.SIGINT)
    assert "already stopping" in node.log_text()


async def logged(node: Process, text: str) -> bool:
    return text in node.log_text()


@pytest_twisted.ensureDeferred
async def test_a_node_that_cannot_write_its_log_keeps_serving_and_reports_it(
    cluster: Cluster,
) -> None:
    cluster["n1"].command = [*TWISTD, "--logfile=/dev/full"]
    await cluster.start()
    assert (await cluster.ask("n1", "PUT", "/v1/buckets/b")).status == 201

    async def told() -> bool:
        problems = (await cluster.ask("n1", "GET", "/v1/problems")).json()["problems"]
        return any(problem["code"] == "log_fails" for problem in problems)

    await until(told, "the log's fault is told")
    assert (await cluster.ask("n1", "GET", "/readyz")).status == 200
    cluster["n1"].send(signal.SIGTERM)
    assert await cluster["n1"].ended() in (0, -signal.SIGTERM)


@pytest.mark.parametrize("closed", ["at the start", "later"])
@pytest_twisted.ensureDeferred
async def test_a_node_keeps_running_when_its_standard_output_is_closed(
    cluster: Cluster, closed: str
) -> None:
    """This happens after `| head -1`, or with `>&-`."""
    node = cluster["n1"]
    shell = 'exec "$@" >&-' if closed == "at the start" else 'exec "$@"'
    command = ["sh", "-c", shell, "sh", *TWISTD, "-n", "--pidfile=", "dynamo", "--conf"]
    process = subprocess.Popen(
        [*command, str(node.conf)],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        process.stdout.readline()
        process.stdout.close()

        async def ready() -> bool:
            assert process.poll() is None
            return (await cluster.ask("n1", "GET", "/readyz")).status == 200

        await until(ready, "the node is ready")
        assert (await cluster.ask("n1", "PUT", "/v1/buckets/b")).status == 201
        process.terminate()
        assert process.wait(timeout=ASK_S) in (0, -signal.SIGTERM)
        assert process.stderr.read() == b""
    finally:
        process.kill()
        process.wait()


@pytest_twisted.ensureDeferred
async def test_a_second_node_on_the_same_port_or_data_directory_refuses_to_start(
    cluster: Cluster, tmp_path: Path
) -> None:
    """It explains this in one line. The first node is not affected."""
    await cluster.start()
    node = cluster["n1"]
    others = Cluster(tmp_path, ["n2", "n3"], {"node": {"data_dir": str(node.data_dir)}})
    same_directory = f"in use by another process (pid {node.pid})"
    starts = (
        (["-n", "--pidfile="], node.conf, "is in use by another process"),
        (["-n", "--pidfile="], others["n2"].conf, same_directory),
        (
            ["--pidfile=n3.pid", "--logfile=/dev/null"],
            others["n3"].conf,
            "n3 cannot start: The data",
        ),
    )
    processes = [
        subprocess.Popen(
            [*TWISTD, *options, "dynamo", "--conf", str(conf)],
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        for options, conf, _ in starts
    ]
    for process, (_, _, why) in zip(processes, starts, strict=True):
        said, _ = process.communicate(timeout=60)
        assert (process.returncode, said.count(why), "Traceback" in said) == (1, 1, False)
    assert not (tmp_path / "n3.pid").exists()
    assert (await cluster.ask("n1", "GET", "/readyz")).status == 200
