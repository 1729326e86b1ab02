"""The types and query parameters that several areas share."""

from typing import Annotated, Literal, TypedDict

import msgspec
from msgspec import Meta

from .limits import BUCKET_BYTES_MAX, KEY_BYTES_MAX, REPLICAS_MAX, TIMEOUT_SECONDS_MAX

ReplicaCountParam = Annotated[int, Meta(ge=1, le=REPLICAS_MAX)]

BucketName = Annotated[
    str,
    Meta(
        description="The name of a bucket: at most 255 bytes, without slashes.",
        max_length=BUCKET_BYTES_MAX,
        min_length=1,
        pattern=r"^[^/\x00-\x1f\x7f-\x9f]+$",
    ),
]

FileName = Annotated[
    str,
    Meta(
        description="The name of a file: at most 1024 bytes, slashes allowed. Most clients "
        "normalize `.` and `..` in URL paths, so use the form API for such names.",
        max_length=KEY_BYTES_MAX,
        min_length=1,
        pattern=r"^[^\x00]+$",
    ),
]

Timestamp = Annotated[str, Meta(extra_json_schema={"format": "date-time"})]
"""An RFC 3339 timestamp in a response."""

Binary = Annotated[str, Meta(extra_json_schema={"format": "binary"})]


class SilentNode(msgspec.Struct, frozen=True):
    """A node or process whose results are missing from the response."""

    node: str
    why: str


class ReadQuery(TypedDict, total=False):
    n: ReplicaCountParam
    """The replication factor. Each option defaults to the bucket's setting."""

    r: ReplicaCountParam | Literal["quorum"]
    """The read quorum: replicas that must respond. `quorum` is a majority."""

    quorum: Literal["sloppy", "strict"]
    """`strict` counts only the key's owners; `sloppy` also counts fallback nodes."""

    timeout: Annotated[float, Meta(gt=0, le=TIMEOUT_SECONDS_MAX)]
    """Seconds to wait for the replicas."""


class WriteQuery(ReadQuery, total=False):
    w: ReplicaCountParam | Literal["quorum"]
    """The write quorum: replicas that must have the write on disk."""


class PartOptions(TypedDict, total=False):
    w: ReplicaCountParam | Literal["quorum"]
    """The write quorum: replicas that must have the write on disk."""

    timeout: Annotated[float, Meta(gt=0, le=TIMEOUT_SECONDS_MAX)]
    """Seconds to wait for the replicas."""


class Prefix(TypedDict, total=False):
    prefix: str
    """List only names with this prefix."""


class NextPage(TypedDict, total=False):
    start_after: str
    """The `next` value of the previous page."""


class PageLimit(TypedDict, total=False):
    limit: Annotated[int, Meta(ge=1, lt=10**9)]
    """Maximum number of entries per page, capped at 1000."""


class Cursor(TypedDict, total=False):
    cursor: str
    """The `cursor` of the last response."""


class FileAndKey(TypedDict, total=False):
    file: str
    """Filter by file (`BUCKET/KEY`), bucket (`BUCKET/`) or `BUCKET/PREFIX/`."""

    key: str
    """Filter by access key ID or name."""


class Keepalive(TypedDict, total=False):
    keepalive: bool
    """Send status 202 and whitespace if the result takes long."""
