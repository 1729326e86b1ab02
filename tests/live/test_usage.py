"""The counts of a node whose processes forward requests to each other."""

import re
import socket
from pathlib import Path
from time import monotonic

import pytest
import pytest_twisted

from dynamo.features.multicore.forwarding.sender import OVERDUE_S
from tests.live.test_hosts import running
from tests.support.processes import ASK_S, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]

FILES = 8
LARGE = bytes(8_000_000)


class SlowReads:
    """Counts the reads that both processes may have served, because the machine has stalled."""

    count = 0

    def __enter__(self) -> None:
        self._began = monotonic()

    def __exit__(self, *_: object) -> None:
        self.count += monotonic() - self._began >= OVERDUE_S


def add_samples(page: str, start: str) -> float:
    return sum(map(float, re.findall(rf"^dynamo_{re.escape(start)}.* (\S+)$", page, re.M)))


@pytest_twisted.ensureDeferred
async def test_forwarded_and_aborted_requests_count_once(tmp_path: Path) -> None:
    slow = SlowReads()

    async def read_row() -> list[int]:
        rows = (await cluster.ask("n1", "GET", "/v1/usage")).json()["buckets"]
        (row,) = (row for row in rows if row["bucket"] == "c")
        return [row[field] for field in ("requests", "errors", "received_bytes", "sent_bytes")]

    async def read_idle_page() -> str:
        page = (await cluster.ask("n1", "GET", "/metrics")).body.decode()
        return page if add_samples(page, 'requests_in_progress{port="api"') == 1 else ""

    async with running(Cluster(tmp_path, ["n1"], {"node": {"processes": 2}}, seeds=[])) as cluster:
        sent_bytes = len((await cluster.ask("n1", "PUT", "/v1/buckets/c")).body)
        paths = [f"/v1/buckets/c/objects/{number}" for number in range(FILES)]
        for path in paths:
            sent_bytes += len((await cluster.ask("n1", "PUT", path, bytes(1000))).body)
            for method in "HEAD", "GET":
                with slow:
                    sent_bytes += len((await cluster.ask("n1", method, path)).body)
        requests, errors, received, sent = await read_row()
        assert 0 <= requests - (1 + 3 * FILES) <= slow.count
        assert 0 <= sent - sent_bytes <= 1000 * slow.count
        assert (errors, received) == (0, 1000 * FILES)

        await cluster.ask("n1", "PUT", paths[0], LARGE)
        for _ in range(FILES):
            client = socket.create_connection(("127.0.0.1", cluster["n1"].api), ASK_S)
            with client, client.makefile("rb") as stream, slow:
                client.sendall(f"GET {paths[0]} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
                stream.read(300_000)
        page = await until(read_idle_page, "the downloads have ended", ASK_S)
        requests, errors, *_ = await read_row()
        assert 0 <= requests - (2 + 4 * FILES) <= slow.count
        assert add_samples(page, 'bucket_requests_total{bucket="c",process=') == requests
        assert add_samples(page, "key_errors_total") == errors == 0
