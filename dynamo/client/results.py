"""The results and errors of `Client`, and how they are parsed from responses."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from email.message import Message
from email.parser import HeaderParser
from email.utils import parsedate_to_datetime

from .. import api
from ..text.cache_control import is_stored_cache_control
from .failure import EXIT_TEMPFAIL, Failure
from .paths import StoredPath
from .request_headers import META_PREFIX

_STORED_HEADER = re.compile(
    rf"content-(type|encoding|language|disposition)|cache-control|expires|{META_PREFIX}.*", re.I
)


class NotFound(Failure):
    """The bucket, file or version does not exist. `code` says which."""

    context: str | None = None
    """From `get`: a `put` with this context keeps a file that is created in the meantime."""


class Conflict(Failure):
    """The file has several siblings, and the caller expected one."""


class ConditionFailed(Failure):
    """The condition of a write did not hold. Nothing was changed."""


ERROR_CLASSES: dict[str, type[Failure]] = {
    **dict.fromkeys(("no_such_bucket", "no_such_file", "no_such_version"), NotFound),
    "precondition_failed": ConditionFailed,
    "siblings": Conflict,
    "concurrent_versions": Conflict,
}


@contextmanager
def specific_errors() -> Iterator[None]:
    """Raise each `Failure` as the class that belongs to its code."""
    try:
        yield
    except Failure as error:
        if type(error) is Failure and error.code in ERROR_CLASSES:
            raise ERROR_CLASSES[error.code](error.message, error.exit_code, error.code) from None
        raise


def contention_error(file: StoredPath) -> Failure:
    message = f"Other clients changed {file} during the request. Try again."
    return Failure(message, EXIT_TEMPFAIL, "contended")


@dataclass(frozen=True)
class FetchedSibling:
    """A concurrent version of a file, with its content."""

    data: bytes
    version: str
    etag: str
    content_type: str
    headers: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    """The headers stored with it, with names in lower case."""

    @property
    def metadata(self) -> dict[str, str]:
        """The user metadata, with names in lower case."""
        return {
            name.removeprefix(META_PREFIX): value.encode("latin-1").decode(errors="replace")
            for name, value in self.headers.items()
            if name.startswith(META_PREFIX)
        }


@dataclass(frozen=True)
class FetchedFile:
    """The result of a read."""

    siblings: tuple[FetchedSibling, ...]
    """Newest first. There are several only after concurrent writes."""

    context: str
    """A write with this context replaces exactly these siblings. Empty if a version was named."""

    @property
    def data(self) -> bytes:
        """The content. Raises `Conflict` if there are several siblings."""
        return self._single_sibling().data

    @property
    def etag(self) -> str:
        """The value for `if_match`. Raises `Conflict` if there are several siblings."""
        return self._single_sibling().etag

    @property
    def metadata(self) -> dict[str, str]:
        """The user metadata. Raises `Conflict` if there are several siblings."""
        return self._single_sibling().metadata

    def _single_sibling(self) -> FetchedSibling:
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


@dataclass(frozen=True)
class CommonPrefix:
    """A group of files in a listing, like a folder. `key` ends with the delimiter."""

    key: str


@dataclass(frozen=True)
class FileStat(FileInfo):
    """A file without its content, described by its newest sibling."""

    version: str
    content_type: str
    metadata: Mapping[str, str] = field(hash=False)


@dataclass(frozen=True)
class FileVersion:
    """A version of a file, or a delete marker, which has no size and no ETag."""

    key: str
    version: str
    size: int | None
    etag: str | None
    modified: datetime
    is_latest: bool
    is_delete_marker: bool


@dataclass(frozen=True)
class PutResult:
    """The result of a write."""

    version: str
    etag: str
    size: int
    is_replaced: bool = False
    """True if a retry found the write stored and already overwritten. The rest is then empty."""


def stored_headers(headers: Message) -> dict[str, str]:
    """Return those headers of a response that belong to the stored file."""
    stored = {
        name.lower(): value for name, value in headers.items() if _STORED_HEADER.fullmatch(name)
    }
    if not is_stored_cache_control(stored.get("cache-control", "")):
        stored.pop("cache-control", None)
    return stored


def parse_stat(key: str, headers: Message) -> FileStat:
    """Return the file in the response to a HEAD request."""
    sibling = parse_sibling(headers, b"")
    return FileStat(
        key=key,
        size=int(headers["Content-Length"]),
        etag=sibling.etag,
        modified=parsedate_to_datetime(headers["Last-Modified"]),
        sibling_count=int(headers.get("X-Dynamo-Siblings", 1)),
        version=sibling.version,
        content_type=sibling.content_type,
        metadata=sibling.metadata,
    )


def parse_entry(entry: api.files.ListedFileJson) -> FileInfo:
    """Return the file in an entry of a listing."""
    modified = datetime.fromisoformat(entry.modified)
    return FileInfo(entry.key, entry.size, entry.etag, modified, entry.versions)


def parse_version(entry: api.versions.ListedVersionJson) -> FileVersion:
    """Return the version in an entry of a listing."""
    return FileVersion(
        key=entry.key,
        version=entry.id,
        size=entry.size,
        etag=entry.etag,
        modified=datetime.fromisoformat(entry.modified),
        is_latest=entry.latest,
        is_delete_marker=entry.deleted,
    )


def parse_put_result(receipt: api.files.StoredFileJson) -> PutResult:
    return PutResult(receipt.id, receipt.etag, receipt.size)


def parse_sibling(headers: Message, data: bytes) -> FetchedSibling:
    """Return the sibling in a response, or in one part of a multipart response."""
    version = headers.get("X-Dynamo-Version", "")
    etag = headers.get("ETag", "")
    return FetchedSibling(
        data, version, etag.strip('"'), headers.get("Content-Type", ""), stored_headers(headers)
    )


def parse_multipart(body: bytes, boundary: str) -> tuple[FetchedSibling, ...]:
    """Return the siblings in a multipart/mixed body. Raise `Failure` if it is incomplete."""
    *parts, end = (b"\r\n" + body).split(b"\r\n--" + boundary.encode())
    if len(parts) < 2 or not end.startswith(b"--"):
        raise Failure("The response with the file's siblings is incomplete. Read the file again.")
    return tuple(
        parse_sibling(HeaderParser().parsestr(head.lstrip().decode("latin-1")), data)
        for head, _, data in (part.partition(b"\r\n\r\n") for part in parts[1:])
    )
