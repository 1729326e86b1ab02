"""Clients that use the forms and `/v1` through a balancer, and never retry."""

import hashlib
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from random import Random

import attrs
from twisted.internet.task import deferLater

from tests.support.balancers import BalancedCluster
from tests.support.processes import POLL_S, Answer, NoAnswer, form, gather, reactor, until

BUCKET = "load"
SHARED_FILES = 8
WAIT_S = 120.0
HAPROXY_BUFFER_BYTES = 65536
ROUND_S = 0.6
"""Minimum duration of a client's seven requests. It bounds the data that a fast machine writes."""


@attrs.define
class Exchange:
    """One request and its outcome."""

    line: str
    sent_bytes: int
    began: float
    seconds: float = 0.0
    status: int = 0
    """0 if no complete response arrived."""

    failure: str = ""

    def was_streaming(self, program: str, outages: Iterable[tuple[float, float]]) -> bool:
        """Return True if it failed with a body that streamed when a node crashed or froze.

        No balancer can resend that. An outage is the period within which the node failed.
        """
        is_upload = program == "haproxy" and self.sent_bytes > HAPROXY_BUFFER_BYTES
        is_download = self.line.startswith("GET") and self.status == 0
        return (is_download or (is_upload and self.status in (0, 408, 502, 504))) and any(
            self.began <= latest and earliest <= self.began + self.seconds
            for earliest, latest in outages
        )


@attrs.define
class Load:
    """Each client updates and reads shared files, and creates and deletes its own."""

    cluster: BalancedCluster
    clients: int
    body_bytes_max: int
    has_downloads: bool = True
    """No balancer can retry a download whose node fails after the response has begun."""

    exchanges: list[Exchange] = attrs.field(factory=list)
    _random: Random = attrs.field(factory=lambda: Random(1))
    _is_over: bool = False

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        await self._post("/create/bucket/", name=BUCKET)
        for number in range(SHARED_FILES):
            await self._post("/create/file/", bucket=BUCKET, name=str(number), file=self._body())
        clients = gather(self._run_client() for _ in range(self.clients))
        try:
            yield
        finally:
            self._is_over = True
            await clients

    async def wait_for(self, more: int, seconds: float = WAIT_S) -> None:
        goal = len(self.exchanges) + more

        async def is_reached() -> bool:
            return len(self.exchanges) >= goal

        await until(is_reached, f"{more} more requests", seconds, pause=POLL_S)

    async def _run_client(self) -> None:
        while not self._is_over:
            pace = deferLater(reactor, ROUND_S)
            shared = str(self._random.randrange(SHARED_FILES))
            own = {"bucket": BUCKET, "name": self._random.randbytes(8).hex()}
            with suppress(NoAnswer):
                await self._post("/create/file/", **own, file=self._body())
                context = (await self._post("/read/file/", **own)).json()["context"]
                await self._post("/update/file/", **own, context=context, file=self._body())
                await self._post("/delete/file/", **own)
                await self._post("/update/file/", bucket=BUCKET, name=shared, file=self._body())
                if self.has_downloads:
                    await self._ask("GET", f"/file/{BUCKET}/{shared}")
                await self._ask("PUT", f"/v1/buckets/{BUCKET}/objects/{shared}", self._body())
            await pace

    def _body(self) -> bytes:
        """Return random content that begins with its digest. One body in ten is large."""
        limit = self.body_bytes_max if self._random.random() < 0.1 else 2000
        content = self._random.randbytes(self._random.randrange(limit))
        return hashlib.sha256(content).digest() + content

    async def _post(self, path: str, **fields: str | bytes) -> Answer:
        return await self._ask("POST", path, *form(fields))

    async def _ask(
        self, method: str, path: str, body: bytes | None = None, kind: str = "text/plain"
    ) -> Answer:
        """Send and record a request. Raise `NoAnswer` if it fails."""
        exchange = Exchange(f"{method} {path}", len(body or b""), reactor.seconds())
        try:
            answer = await self.cluster.ask(
                "n1", method, path, body, {"Content-Type": kind}, WAIT_S
            )
            exchange.status = answer.status
            if answer.status != 200:
                raise NoAnswer(repr(answer.body[:400]))
            if method == "GET" and hashlib.sha256(answer.body[32:]).digest() != answer.body[:32]:
                raise NoAnswer("wrong content")
        except NoAnswer as error:
            exchange.failure = str(error)
            raise
        finally:
            exchange.seconds = reactor.seconds() - exchange.began
            self.exchanges.append(exchange)
        return answer
