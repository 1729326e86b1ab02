"""The results and errors of `Client`, and how they are parsed from responses."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from email.message import Message
from email.parser import HeaderParser

from dynamo.client.failure import Failure


class NotFound(Failure):
    """The bucket, file or version does not exist. `code` says which."""

    context: str | None = None
    """From `get`: a `put` with this context keeps a file that is created in the meantime."""


class Conflict(Failure):
    """The file has several siblings, and the caller expected one."""


class ConditionFailed(Failure):
    """The condition of a write did not hold. Nothing was changed."""


@dataclass(frozen=True)
class FetchedSibling:
    """A concurrent version of a file, with its content."""

    data: bytes
    version: str
    etag: str
    content_type: str


@dataclass(frozen=True)
class FetchedFile:
    """The result of a read."""

    siblings: tuple[FetchedSibling, ...]
    """Newest first. There are several only after concurrent writes."""

    context: str
    """A write with this context replaces exactly these siblings."""

    @property
    def data(self) -> bytes:
        """The content. Raises `Conflict` if there are several siblings."""
        return self._only().data

    @property
    def etag(self) -> str:
        """The value for `if_match`. Raises `Conflict` if there are several siblings."""
        return self._only().etag

    def _only(self) -> FetchedSibling:
        if len(self.siblings) > 1:
            advice = "Read them from `siblings`, or give `update` a merge function."
            raise Conflict(f"The file has {len(self.siblings)} siblings. {advice}", code="siblings")
        return self.siblings[0]


@dataclass(frozen=True)
class FileInfo:
    """A file in a listing, described by its newest sibling."""

    key: str
    size: int
    etag: str
    modified: datetime
    sibling_count: int


def parse_sibling(headers: Message, data: bytes) -> FetchedSibling:
    """Return the sibling in a response, or in one part of a multipart response."""
    version, etag = headers.get("X-Dynamo-Version", ""), headers.get("ETag", "")
    return FetchedSibling(data, version, etag.strip('"'), headers.get("Content-Type", ""))


def parse_multipart(body: bytes, boundary: str) -> tuple[FetchedSibling, ...]:
    """Return the siblings in a multipart/mixed body. Raise `Failure` if it is incomplete."""
    *parts, end = (b"\r\n" + body).split(b"\r\n--" + boundary.encode())
    if len(parts) < 2 or not end.startswith(b"--"):
        raise Failure("The response with the file's siblings is incomplete. Read the file again.")
    return tuple(
        parse_sibling(HeaderParser().parsestr(head.lstrip().decode("latin-1")), data)
        for head, _, data in (part.partition(b"\r\n\r\n") for part in parts[1:])
    )
