"""Simulated clusters for tests (`sim.world`), with requests straight to their coordinators.

`sim.shell.Cluster` has the same nodes, but sends its requests over HTTP.
"""

from collections.abc import Coroutine, Iterable
from typing import Any

from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.model.bucket import BucketProperties
from sim.world.network import Link
from sim.world.world import World
from tests.support.cluster import Body

BUCKET = "b"
"""The bucket that all functions here use."""

PATIENCE_S = 30.0
"""Longest virtual time in seconds for one request."""


def start_world(seed: int, size: int, *, seconds: float = 5.0, **settings: Any) -> World:
    """Return a cluster whose nodes have run for some seconds, so that they know each other."""
    world = World(seed, size, settings=settings)
    for name in world.names:
        world.start(name)
    world.run_for(seconds)
    return world


def stall(world: World, path: Link, seconds: float) -> None:
    """Block the streams on a link for some seconds. Datagrams still pass."""
    path.stalled = True
    world.schedule.callLater(seconds, world.network.open, path)


def finish(world: World, work: Coroutine[Any, Any, Any]) -> Any:
    """Let time pass until a coroutine of a node has ended, and return its result."""
    (result,) = finish_all(world, [work])
    if isinstance(result, Failure):
        result.raiseException()
    return result


def finish_all(world: World, works: Iterable[Coroutine[Any, Any, Any]]) -> list[Any]:
    """Let time pass until coroutines that run together have ended.

    Return their results in order, with a `Failure` for each that failed. Together they need much
    less computing than one after the other, because nodes send many requests in one.
    """
    running = [Deferred.fromCoroutine(work) for work in works]
    ended: list[list[Any]] = []
    DeferredList(running, consumeErrors=True).addCallback(ended.append)
    assert world.schedule.run_while(lambda: not ended, world.schedule.now + PATIENCE_S)
    return [result for _, result in ended[0]]


def make_bucket(world: World, **properties: Any) -> None:
    """Create the bucket."""
    made = world.node("n1").coordinator.create_bucket(BUCKET, BucketProperties(**properties))
    finish(world, made)


def put(
    world: World, name: str, key: str, body: bytes, context: Any = None, *, w: int | None = None
) -> Any:
    """Write a key with `name` as the entry node."""
    return finish(world, putting(world, name, key, body, context, w=w))


def putting(
    world: World, name: str, key: str, body: bytes, context: Any = None, *, w: int | None = None
) -> Coroutine[Any, Any, Any]:
    """Return a coroutine that does the same as `put`."""
    upload = Upload(body=Body(body), meta={})
    options = RequestOptions(w=w)
    coordinator = world.node(name).coordinator
    return coordinator.put(PutRequest(BUCKET, key, upload, context=context, options=options))


def delete(world: World, name: str, key: str, *, w: int | None = None) -> None:
    """Delete all versions of a key that a read through the entry node `name` shows."""
    finish(world, deleting(world, name, key, w=w))


def deleting(
    world: World, name: str, key: str, *, w: int | None = None
) -> Coroutine[Any, Any, Any]:
    """Return a coroutine that does the same as `delete`."""
    return world.node(name).coordinator.delete(BUCKET, key, options=RequestOptions(w=w))


def read(world: World, name: str, key: str, *, r: int | None = None) -> set[bytes]:
    """Return the bodies that a client of the node `name` sees."""
    result: set[bytes] = finish(world, reading(world, name, key, r=r))
    return result


async def reading(world: World, name: str, key: str, *, r: int | None = None) -> set[bytes]:
    """Return the same as `read`, as a coroutine."""
    coordinator = world.node(name).coordinator
    found = await coordinator.get(BUCKET, key, options=RequestOptions(r=r))
    seen = set()
    for version in found.record.siblings():
        pieces = [p async for p in coordinator.stream(found, version, 0, version.size)]
        seen.add(b"".join(pieces))
    return seen
