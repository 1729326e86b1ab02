"""The verification of stored data on demand."""

from typing import Annotated, TypedDict

import msgspec
from msgspec import Meta

from .fields import Cursor
from .model import FileState
from .route import Body, route


class DamagedFile(msgspec.Struct):
    """A file with a damaged or missing replica or fragment."""

    id: str
    """The id to pass to `POST /v1/scrub/files`."""

    bucket: str
    key: str
    version_id: str | None
    is_internal: bool
    """True for auxiliary data of the key, such as a part of a multipart upload."""

    fault: str


class ScrubbedSlice(msgspec.Struct):
    """The result of about one second of scrubbing."""

    cursor: str | None
    """The cursor for the next request, or null when the scrub is complete."""

    rows: int
    bytes: int
    files: list[DamagedFile]
    tables: dict[str, int]
    """The number of corrupt rows that belong to no file, by table."""

    refilling: bool
    """True if the member does not have all its replicas yet."""


class FileIds(Body):
    ids: Annotated[list[str], Meta(max_length=100)]


class FileStates(msgspec.Struct):
    """The current state of each file, in request order."""

    states: list[FileState]


class _Scope(TypedDict, total=False):
    member: str
    """A node or process in `/v1/cluster`. By default the one that answers."""

    bucket: str
    """The only bucket to verify."""


class ScrubQuery(_Scope, Cursor):
    pass


@route("GET", "/v1/scrub")
def scrub_slice(query: ScrubQuery) -> ScrubbedSlice:
    """Verify the next part of a member's disk, and queue any damage for repair."""


@route("POST", "/v1/scrub/files")
def get_file_states(body: FileIds) -> FileStates:
    """Get the current redundancy of files that a scrub has found damaged."""
