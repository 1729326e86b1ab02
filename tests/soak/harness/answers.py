"""Requests to a store, and the rules by which their answers are judged.

A client knows only its requests and their answers. From these follows what a read may show:

- A stored file is there until a later request replaces or deletes it.
- What was replaced or deleted stays away.
- A request without an answer took effect once or never, and not after its client had gone.

This module uses no code of the store.
"""

import asyncio
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

NEVER = float("inf")
LATE_S = 1.0
"""Seconds for which a node may still execute a request after its client has gone."""


@dataclass(eq=False)
class Write:
    """A request that stores or deletes a file. Times are in seconds."""

    id: str
    """The first bytes of the stored file."""

    deletes: bool

    seen: frozenset[str] | None
    """Ids of the versions whose context the client sent. None if it sent none, and means all."""

    begun: float
    ended: float = NEVER

    outcome: Literal["open", "done", "refused", "unknown"] = "open"
    """What the client knows. It is `unknown` if the client got no answer, or an error 5xx."""

    is_doubtful: bool = False
    """True if one of several tries had no answer."""

    @property
    def over(self) -> float:
        """The time from which no node may begin to execute the request."""
        return self.ended + (LATE_S if self.is_doubtful else 0.0)

    def may_replace(self, other: Write, latest: bool) -> bool:
        """Return True if another write may be gone because of this one.

        `latest` is true for a bucket that keeps only the latest version of each file.
        """
        if self is other or self.outcome == "refused":
            return False
        if self.seen is None or latest:
            return other.begun < self.over
        return other.id in self.seen

    def must_replace(self, other: Write, latest: bool) -> bool:
        """Return True if another write must be gone because of this one.

        A PUT without a context may keep an older version as a sibling, if its node did not notice
        that it missed that version.
        """
        if self is other or self.outcome != "done":
            return False
        if latest or (self.seen is None and self.deletes):
            return other.over < self.begun
        return self.seen is not None and other.id in self.seen


def find_errors(
    writes: Sequence[Write], shown: Sequence[str], begun: float, ended: float, *, latest: bool
) -> Iterator[str]:
    """Yield what is wrong with a read that took place from `begun` to `ended`.

    `writes` are all writes of the file, and `shown` has the ids of the versions that were read.
    """
    known = {write.id: write for write in writes if write.begun < ended}
    if len(set(shown)) < len(shown):
        yield "a request became several versions"
    for write in known.values():
        if write.outcome != "done" or write.deletes or write.ended >= begun or write.id in shown:
            continue
        if not any(other.may_replace(write, latest) for other in known.values()):
            yield f"{write.id} is lost"
    for name in shown:
        if name not in known or known[name].deletes or known[name].outcome == "refused":
            yield f"{name} was never stored"
            continue
        for newer in known.values():
            if newer.ended < begun and newer.must_replace(known[name], latest):
                yield f"{name} came back, although {newer.id} had replaced or deleted it"


@dataclass
class Answer:
    """An answer to a request."""

    status: int
    """The HTTP status, or 0 if the connection broke or the client gave up."""

    headers: dict[str, str] = field(default_factory=dict)
    """Header values by lower-case name."""

    body: bytes = b""

    def json(self) -> Any:
        return json.loads(self.body)


class Http:
    """The connections of one client to servers on this machine."""

    def __init__(self) -> None:
        self._idle: dict[int, tuple[asyncio.StreamReader, asyncio.StreamWriter]] = {}

    async def ask(
        self,
        port: int,
        method: str,
        path: str,
        body: bytes = b"",
        headers: dict[str, str] | None = None,
        *,
        patience: float = 30.0,
    ) -> Answer:
        """Send a request. If there is no answer after `patience` seconds, close the connection."""
        reader, writer = self._idle.pop(port, (None, None))
        fields = {"Host": f"127.0.0.1:{port}", "Content-Length": str(len(body)), **(headers or {})}
        lines = [f"{method} {path} HTTP/1.1", *(f"{name}: {fields[name]}" for name in fields)]
        try:
            async with asyncio.timeout(patience):
                if reader is None or writer is None or reader.at_eof():
                    reader, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.write("\r\n".join([*lines, "\r\n"]).encode() + body)
                answer = await _read(reader)
        except OSError, EOFError, TimeoutError:
            if writer is not None:
                writer.close()
            return Answer(0)
        if answer.headers.get("connection") == "close":
            writer.close()
        else:
            self._idle[port] = (reader, writer)
        return answer


async def _read(reader: asyncio.StreamReader) -> Answer:
    head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
    first, *lines = head.rstrip().split("\r\n")
    pairs = (line.partition(": ") for line in lines)
    headers = {name.lower(): value for name, _, value in pairs}
    status, size = int(first.split()[1]), int(headers.get("content-length", 0))
    return Answer(status, headers, await reader.readexactly(0 if status == 204 else size))
