"""The counts of a node whose processes forward requests to each other."""

import re
import socket
from itertools import count
from pathlib import Path

import pytest
import pytest_twisted

from tests.live.test_hosts import running
from tests.support.processes import ASK_S, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]

FILES = 8
LARGE = bytes(8_000_000)


async def check_counts(cluster: Cluster, bucket: str) -> None:
    """Send requests for a new bucket, abort some, and compare the counts."""
    created = await cluster.ask("n1", "PUT", f"/v1/buckets/{bucket}")
    sent_bytes = len(created.body)
    paths = [f"/v1/buckets/{bucket}/objects/{number}" for number in range(FILES)]
    for path in paths:
        for method, body in ("PUT", bytes(1000)), ("HEAD", None), ("GET", None):
            sent_bytes += len((await cluster.ask("n1", method, path, body)).body)

    async def read_row() -> list[int]:
        rows = (await cluster.ask("n1", "GET", "/v1/usage")).json()["buckets"]
        row = next(row for row in rows if row["bucket"] == bucket)
        return [row[field] for field in ("requests", "errors", "received_bytes", "sent_bytes")]

    assert await read_row() == [1 + 3 * FILES, 0, 1000 * FILES, sent_bytes]

    await cluster.ask("n1", "PUT", paths[0], LARGE)
    for _ in range(FILES):
        address = "127.0.0.1", cluster["n1"].api
        with socket.create_connection(address, ASK_S) as client, client.makefile("rb") as stream:
            client.sendall(f"GET {paths[0]} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
            stream.read(300_000)

    async def read_idle_page() -> str:
        page = (await cluster.ask("n1", "GET", "/metrics")).body.decode()
        return page if add_samples(page, 'requests_in_progress{port="api"') == 1 else ""

    page = await until(read_idle_page, "the downloads have ended", ASK_S)
    assert (await read_row())[:2] == [2 + 4 * FILES, 0]
    assert add_samples(page, f'bucket_requests_total{{bucket="{bucket}",process=') == 2 + 4 * FILES
    assert add_samples(page, "key_errors_total") == 0


def add_samples(page: str, start: str) -> float:
    return sum(map(float, re.findall(rf"^dynamo_{re.escape(start)}.* (\S+)$", page, re.M)))


@pytest_twisted.ensureDeferred
async def test_forwarded_and_aborted_requests_count_once(tmp_path: Path) -> None:
    async with running(Cluster(tmp_path, ["n1"], {"node": {"processes": 2}}, seeds=[])) as cluster:
        # If the machine stalls, both processes may really serve a read, and count it.
        for attempt in count(1):
            try:
                await check_counts(cluster, f"b{attempt}")
                return
            except AssertionError:
                if attempt == 3:
                    raise
