"""Tests that a request takes effect once, even if a node slept when it arrived.

A sleeping node's sockets still accept requests. The other nodes give up on it, ask others and
answer their clients. When the node wakes, it reads requests that were finished or undone long ago.
There are five nodes with three copies of each object, so that some requests enter at a node that is
no owner.

To repeat each test, run `REPEAT=20 .venv/bin/pytest tests/live/test_paused_nodes.py`.
"""

import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial

import pytest
import pytest_twisted

from tests.support.processes import Answer, Cluster, NoAnswer, gather, reactor

pytestmark = [pytest.mark.live, pytest.mark.long]

REPEAT = int(os.environ.get("REPEAT", "1"))
"""Number of times that each test runs."""

NAMES = ("n1", "n2", "n3", "n4", "n5")
SLEEPER = "n2"
"""The node that sleeps while objects are written. Clients mostly use n1."""
KEYS = 6
"""Objects in each bucket. Several are needed because not every late request does harm."""
KEYS_TRIED = 1000
BUCKETS_TRIED = 50
CHANGE_S = 30.0
"""Seconds that a change of a bucket may take if the first node that is asked does not answer."""
IMPATIENT_S = 1.0
"""Seconds after which a client gives up on a node."""
QUIET_S = 2.0
"""Seconds for which nothing may change once all nodes are healthy. Late requests end sooner."""


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """Five nodes. Each test leaves them running and complete."""
    made = Cluster(tmp_path_factory.mktemp("sleeping"), NAMES)
    try:
        await made.start()
        yield made
        assert made.tracebacks() == ""
    finally:
        await made.close()


@pytest.fixture(params=range(REPEAT))
def turn(request: pytest.FixtureRequest) -> int:
    """Return how often the test has run already. It is part of the names of buckets."""
    number: int = request.param
    return number


@asynccontextmanager
async def asleep(cluster: Cluster, name: str) -> AsyncIterator[None]:
    """Stop a node with SIGSTOP. Afterwards let it go on, and wait until all nodes are healthy."""
    cluster[name].send(signal.SIGSTOP)
    try:
        yield
    finally:
        cluster[name].send(signal.SIGCONT)
    await cluster.together()
    await cluster.no_hints()


async def make_bucket(cluster: Cluster, bucket: str, properties: bytes = b"{}") -> Answer:
    """Create a bucket through n1."""
    path = f"/v1/buckets/{bucket}"
    return await cluster.ask("n1", "PUT", path, properties, seconds=CHANGE_S)


async def bucket_of_another(cluster: Cluster, prefix: str) -> tuple[str, str]:
    """Make a bucket whose changes another node than n1 coordinates.

    Return its name and that node.
    """
    for number in range(BUCKETS_TRIED):
        made = await make_bucket(cluster, f"{prefix}{number}")
        assert made.status == 201
        if made.headers["x-dynamo-coordinator"] != "n1":
            return f"{prefix}{number}", made.headers["x-dynamo-coordinator"]
    raise AssertionError("n1 coordinates every bucket")


async def objects_in(cluster: Cluster, bucket: str, conflicts: str = "siblings") -> dict[str, str]:
    """Make a bucket. Return paths of objects in it of which the `SLEEPER` is the first owner.

    n1 owns none of them. Each path comes with the name of another owner.
    """
    await make_bucket(cluster, bucket, b'{"conflicts": "%s"}' % conflicts.encode())
    found: dict[str, str] = {}
    for number in range(KEYS_TRIED):
        told = await cluster.ask("n1", "GET", f"/v1/ring/{bucket}/{number}")
        first, _, last = told.json()["preference"]
        if first == SLEEPER and "n1" not in told.json()["preference"]:
            found[f"/v1/buckets/{bucket}/objects/{number}"] = last
            if len(found) == KEYS:
                return found
    raise AssertionError(f"{SLEEPER} is not the first owner of enough objects")


async def objects_in_both(cluster: Cluster, name: str) -> dict[str, str]:
    """Return such objects in two new buckets, one for each way to treat conflicts."""
    ways = ("siblings", "latest")
    return {
        path: owner
        for way in ways
        for path, owner in (await objects_in(cluster, f"{name}-{way}", way)).items()
    }


async def all_put(cluster: Cluster, paths: dict[str, str], body: bytes) -> None:
    """Store every object through the node that `paths` gives for it."""
    answers = await gather(cluster.ask(node, "PUT", p, body) for p, node in paths.items())
    assert [answer.status for answer in answers] == [200] * len(paths)


async def wrong(
    cluster: Cluster, paths: Iterable[str], status: int, body: bytes
) -> set[tuple[str, str, int, bytes]]:
    """Read all copies of the objects through every node.

    Return the answers that are not the expected one: node, path, status and body.
    """

    async def ask(name: str, path: str) -> tuple[str, str, int, bytes]:
        answer = await cluster.ask(name, "GET", f"{path}?r=3")
        return name, path, answer.status, answer.body if answer.status == 200 else b""

    answers = await gather(ask(name, path) for path in paths for name in NAMES)
    return {answer for answer in answers if answer[2:] != (status, body)}


async def stays_right(look: Callable[[], Awaitable[object]]) -> None:
    """Check again and again that `look` finds nothing wrong, until late requests must be done."""
    end = reactor.seconds() + QUIET_S
    while reactor.seconds() < end:
        assert not await look()


@pytest_twisted.ensureDeferred
async def test_a_late_write_does_not_replace_a_newer_one(cluster: Cluster, turn: int) -> None:
    """A client stores a file twice. The first owner slept during the first write."""
    paths = await objects_in_both(cluster, f"twice-{turn}")
    async with asleep(cluster, SLEEPER):
        await all_put(cluster, dict.fromkeys(paths, "n1"), b"old")
        await all_put(cluster, paths, b"new")
    await stays_right(partial(wrong, cluster, paths, 200, b"new"))


@pytest_twisted.ensureDeferred
async def test_a_write_that_its_client_gave_up_does_not_replace_a_newer_one(
    cluster: Cluster, turn: int
) -> None:
    """A client gives up on a node that sleeps, and stores something newer through another."""
    paths = await objects_in_both(cluster, f"given-up-{turn}")

    async def give_up(path: str) -> None:
        with pytest.raises(NoAnswer):
            await cluster.ask(SLEEPER, "PUT", path, b"old", seconds=IMPATIENT_S)

    async with asleep(cluster, SLEEPER):
        await gather(give_up(path) for path in paths)
        await all_put(cluster, paths, b"new")
    await stays_right(partial(wrong, cluster, paths, 200, b"new"))


@pytest_twisted.ensureDeferred
async def test_a_late_write_does_not_resurrect_a_version_that_was_deleted_or_replaced(
    cluster: Cluster, turn: int
) -> None:
    """A client stores files, reads them, and deletes or replaces the versions that it read.

    The first owner slept all the time.
    """
    deleted = await objects_in(cluster, f"deleted-{turn}")
    replaced = await objects_in(cluster, f"replaced-{turn}")
    paths = [*deleted, *replaced]
    async with asleep(cluster, SLEEPER):
        await all_put(cluster, dict.fromkeys(paths, "n1"), b"old")
        for path in paths:
            read = await cluster.ask("n1", "GET", path)
            context = {"X-Dynamo-Context": read.headers["x-dynamo-context"]}
            assert (read.status, read.body) == (200, b"old")
            if path in deleted:
                assert (await cluster.ask("n1", "DELETE", path, None, context)).status == 204
            else:
                assert (await cluster.ask("n1", "PUT", path, b"new", context)).status == 200

    async def brought_back() -> set[tuple[str, str, int, bytes]]:
        found = await wrong(cluster, deleted, 404, b"")
        return found | await wrong(cluster, replaced, 200, b"new")

    await stays_right(brought_back)


@pytest_twisted.ensureDeferred
async def test_a_late_delete_does_not_affect_a_new_bucket_of_the_same_name(
    cluster: Cluster, turn: int
) -> None:
    """A bucket is deleted and made again while the node that was asked first sleeps."""
    bucket, first = await bucket_of_another(cluster, f"anew-{turn}-")
    paths = [f"/v1/buckets/{bucket}/objects/{number}" for number in range(KEYS)]
    async with asleep(cluster, first):
        deleted = await cluster.ask(
            "n1", "DELETE", f"/v1/buckets/{bucket}?recursive=true", seconds=CHANGE_S
        )
        assert deleted.status == 204
        assert (await make_bucket(cluster, bucket)).status == 201
        await all_put(cluster, dict.fromkeys(paths, "n1"), b"new")
    await stays_right(partial(wrong, cluster, paths, 200, b"new"))


@pytest_twisted.ensureDeferred
async def test_a_late_change_of_a_bucket_does_not_undo_a_newer_one(
    cluster: Cluster, turn: int
) -> None:
    """The properties of a bucket are changed twice while the node that was asked first sleeps."""
    bucket, first = await bucket_of_another(cluster, f"changed-{turn}-")

    async def undone() -> list[str]:
        asked = (cluster.ask(name, "GET", f"/v1/buckets/{bucket}") for name in NAMES)
        return [found for answer in await gather(asked) if (found := answer.json())["r"] != 3]

    async with asleep(cluster, first):
        for change in (b'{"r": 1}', b'{"r": 3}'):
            path = f"/v1/buckets/{bucket}"
            assert (await cluster.ask("n1", "PATCH", path, change, seconds=CHANGE_S)).status == 200
    await stays_right(undone)
