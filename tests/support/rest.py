"""The REST API of a real node in memory, for tests that send it bytes.

    cluster = RestCluster()
    cluster.file("k", b"body")
    assert cluster.connect().ask("GET", "/file/b/k").body == b"body"

The nodes work whenever a client sends or looks. The server has a clock of its own, which only
tests move.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from dynamo.http.site import Site, site
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.record import Version
from dynamo.rest.apps import rest_apps
from tests.support.cluster import TestCluster
from tests.support.http import Client

WALL_S = 1_700_000_000.0
"""The time of all writes: Tue, 14 Nov 2023 22:13:20 GMT."""

WORK_S = 0.2
"""Seconds in which the nodes finish all that they can do."""


class RestCluster(TestCluster):
    """Nodes with the bucket "b", of which n1 serves clients. Each request waits for all nodes."""

    def __init__(self, size: int = 1, **properties: Any) -> None:
        super().__init__(size, n=size, partitions=8, **properties)

    def _set_up(self, *args: Any) -> None:
        super()._set_up(*args)
        self.wall = lambda: WALL_S

    def _config(self, name: str, address: str, seeds: Any, settings: dict[str, Any]) -> Any:
        everybody = {"r": len(self.names), "w": len(self.names)}
        return super()._config(name, address, seeds, {"replication": everybody, **settings})

    def site(self, **options: Any) -> Site:
        """Return a server with the forms and `/v1`. `options` are those of `site`."""
        apps = rest_apps(self.nodes["n1"].coordinator)
        options = {"reactor": Clock(), "body_limit": 1 << 24, **options}
        return site(*apps, wall_clock=lambda: 0.0, **options)

    def connect(self, server: Site | None = None, **options: Any) -> Client:
        """Return a connection to a server, or to a new one with these options."""
        return Client(server or self.site(**options), work=self.work)

    def work(self) -> None:
        """Let the nodes do all that they can."""
        self.pass_time(WORK_S)

    def add_bucket(self, name: str) -> None:
        """Let all nodes know another bucket."""
        made = Bucket(name).create(1, 1, BucketProperties())
        for node in self.nodes.values():
            self.wait(node.buckets.merge([made]))

    def file(self, key: str, data: bytes, *, at: str = "n1", **upload: Any) -> Version:
        """Store a file with an empty context, so that other versions stay as its siblings."""
        version: Version = self.put(at, key, data, context={}, upload=upload).version
        return version

    def content(self, key: str) -> list[bytes]:
        """Return the bodies of a file's siblings, newest first."""
        return self.bodies("n1", key)


class Calls(list[tuple[str, RequestOptions | None]]):
    """The operations that coordinators were asked for, with their options."""

    OPERATIONS = (
        *("create_bucket", "put_bucket", "delete_bucket", "list_buckets"),
        *("put", "stage", "delete", "get", "list"),
    )

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cancelled = self.streams_closed = 0
        self._held: list[Deferred[None]] | None = None
        for name in self.OPERATIONS:
            monkeypatch.setattr(Coordinator, name, self._noted(name, getattr(Coordinator, name)))
        monkeypatch.setattr(Coordinator, "stream", self._counted(Coordinator.stream))

    @property
    def names(self) -> list[str]:
        return [name for name, _ in self]

    @contextmanager
    def held(self) -> Iterator[None]:
        """Let the operations that begin in this block wait for its end."""
        held = self._held = []
        yield
        self._held = None
        for waiting in held:
            waiting.callback(None)

    def _noted(self, name: str, operation: Any) -> Any:
        async def noted(*args: Any, **more: Any) -> Any:
            options = args[1].options if name == "put" else more.get("options")
            self.append((name, options))
            try:
                if self._held is not None:
                    self._held.append(Deferred())
                    await self._held[-1]
                return await operation(*args, **more)
            except CancelledError:
                self.cancelled += 1
                raise

        return noted

    def _counted(self, stream: Any) -> Any:
        async def counted(*args: Any) -> AsyncIterator[bytes]:
            pieces = stream(*args)
            try:
                async for piece in pieces:
                    yield piece
            finally:
                await pieces.aclose()
                self.streams_closed += 1

        return counted
