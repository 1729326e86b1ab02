"""Test that nothing stops when a node's wall clock is set by an hour."""

import os
import sys
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path

import pytest
import pytest_twisted

from tests.support.processes import NO_TIMEOUT, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long]

HOUR_S = 3600.0
KEYS, WRITES = 5, 40
BUCKETS = {"all": b"siblings", "newest": b"latest"}
"""The buckets, with the rule by which each resolves conflicts."""
SETTINGS = {
    "cluster": {"secret": "requests between nodes carry the time they were signed at"},
}
PINGS = 'dynamo_gossip_packets_total{direction="out",kind="ping"} '


class WallClock:
    """The wall clock of one node. `file` contains how many seconds it is ahead."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.set(0.0)

    def set(self, ahead: float) -> None:
        """Set the clock to so many seconds ahead of the right time, in one step."""
        fresh = self._file.with_suffix(".new")
        fresh.write_text(str(ahead))
        os.replace(fresh, self._file)

    def command(self) -> list[str]:
        """Return the command that runs `twistd` by this clock."""
        return [sys.executable, "-m", "tests.support.stepped_twistd", str(self._file)]


@pytest.fixture
def wall_clock(tmp_path: Path) -> WallClock:
    """The wall clock of n3."""
    return WallClock(tmp_path / "n3.ahead")


@pytest_twisted.async_yield_fixture
async def cluster(tmp_path: Path, wall_clock: WallClock) -> AsyncIterator[Cluster]:
    """Three nodes that sign their requests to each other."""
    made = Cluster(tmp_path, settings=SETTINGS | NO_TIMEOUT)
    made["n3"].command = wall_clock.command()
    try:
        await made.start()
        yield made
        assert made.tracebacks() == ""
    finally:
        await made.close()


async def pings(cluster: Cluster) -> float:
    """Return how many pings n3 has sent."""
    lines = (await cluster.ask("n3", "GET", "/metrics")).body.decode().splitlines()
    return sum(float(line.removeprefix(PINGS)) for line in lines if line.startswith(PINGS))


async def more_pings(cluster: Cluster, sent: float) -> bool:
    """Return True once n3 has sent five pings more than `sent`."""
    return await pings(cluster) >= sent + 5


async def store(cluster: Cluster, turn: str) -> None:
    """Replace every object through n1 and n3 in turn. The other node returns the newest body."""
    for number in range(WRITES):
        writer, reader = ("n1", "n3") if number % 2 else ("n3", "n1")
        for bucket in BUCKETS:
            path, body = f"/v1/buckets/{bucket}/objects/{number % KEYS}", f"{turn} {number}"
            written = await cluster.ask(writer, "PUT", path, body.encode())
            assert written.status == 200, written.body
            found = await cluster.ask(reader, "GET", path)
            assert (written.status, found.status, found.body) == (200, 200, body.encode())


@pytest.mark.parametrize("step", [HOUR_S, -HOUR_S], ids=["forward", "back"])
@pytest_twisted.ensureDeferred
async def test_setting_the_wall_clock_stops_neither_gossip_nor_requests_nor_handoff(
    cluster: Cluster, wall_clock: WallClock, step: float
) -> None:
    """The clock is first set to a wrong time, and later to the right one."""
    for bucket, conflicts in BUCKETS.items():
        properties = b'{"conflicts": "%s"}' % conflicts
        assert (await cluster.ask("n1", "PUT", f"/v1/buckets/{bucket}", properties)).status == 201
    for ahead in (step, 0.0):
        await cluster.steady()  # while a ring changes, a write needs W owners in both rings
        cluster["n2"].kill()
        await cluster.sees("n3", "n2", "dead")
        await store(cluster, f"before {ahead}")
        wall_clock.set(ahead)
        sent = await pings(cluster)
        await store(cluster, f"after {ahead}")
        await until(partial(more_pings, cluster, sent), "n3 goes on sending pings")
        date = parsedate_to_datetime((await cluster.ask("n3", "GET", "/healthz")).headers["date"])
        assert (date - datetime.now(UTC)).total_seconds() == pytest.approx(ahead, abs=60.0)
        cluster["n2"].start()
        await cluster.together()
        await cluster.no_hints()
        for bucket in BUCKETS:
            for key in range(KEYS):
                path = f"/v1/buckets/{bucket}/objects/{key}"
                last = WRITES - KEYS + key
                assert (await cluster.own_copy("n2", path)).body == f"after {ahead} {last}".encode()
