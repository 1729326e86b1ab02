"""Mirrors, and the remotes to which they copy."""

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ..text.values import RATE
from .route import ALWAYS_SENT, Body, route

Difference = Literal["missing", "different", "partial", "extra", "kept", "newer", "failed"]
"""`partial`: only metadata differs. `kept`: the target retains what the source has deleted or
overwritten. `failed`: copying or comparing failed."""

Decision = Literal["fetch", "overwrite"]
"""How to resolve conflicts when the target is ahead: import its files, or discard them."""

Depth = Literal["listing", "headers", "content"]
"""Verification depth. Each level includes the previous ones."""

RATE_MIN = 10_000
"""Lowest bandwidth limit, in bytes per second. Slower requests would time out."""


class NewMirror(Body):
    """A mirror to create. If remote, bucket and prefix match an existing mirror, omitted fields are
    unchanged."""

    remote: str
    bucket: str = ""
    """The target bucket. Defaults to the name of the source bucket."""

    prefix: str = ""
    deletes: bool | Literal["markers"] | UnsetType = UNSET
    """Whether to replicate deletes (default: true). "markers" replicates only delete markers."""


class Verification(Body):
    after: str = ""
    """`next` from the previous page."""

    repair: bool = False
    """Update the target to match the source. This overwrites and deletes without confirmation."""

    depth: Depth = "headers"
    """"listing" compares only files whose listing entries differ. "content" compares every byte."""


class Resumption(Body):
    decision: Decision | None = None
    """How to resolve the current conflicts: "fetch" imports the target's copies, "overwrite"
    discards them, and null leaves them unresolved."""

    verified: bool = False
    """Clear the warning about omitted metadata, and that about deleted files which the target may
    have sent back. A verification rules out only the first."""


class Mirror(msgspec.Struct):
    """A mirror."""

    bucket: str
    id: str
    remote: str
    url: str | None
    prefix: str

    deletes: bool
    """True if all deletes are copied."""

    markers: bool
    """True if delete markers are copied."""

    enabled: bool
    bytes_per_second: int | None

    delivery: str
    """The id of this mirror's entry in `/v1/deliveries`."""


class AddedMirror(Mirror):
    """The created or updated mirror."""

    loses_versions: bool
    """True if the source bucket is versioned and the target is not."""

    limits: list[str]
    """One sentence for each feature that the target cannot replicate."""


class MirrorsJson(msgspec.Struct):
    """The mirrors that the client may see."""

    mirrors: list[Mirror]

    partial: Annotated[bool, ALWAYS_SENT] | UnsetType = UNSET
    """True if there are others, which the client may not see."""


class DifferenceJson(msgspec.Struct):
    key: str
    difference: Difference
    mended: bool
    reason: str | None

    risk: Literal["lost", "foreign"] | None
    """Set if the target may have the last copy: the source has lost it, or never had it."""

    held: bool
    """True if the mirror skips this file until an operator resolves the conflict."""

    due: bool
    """True if the mirror would repair this difference automatically."""

    hidden: bool
    """True if the target serves a retained version instead of the current one."""


class VerifiedPage(msgspec.Struct):
    """One page of verification results."""

    files: int
    differences: list[DifferenceJson]

    kept: int
    """Number of deleted files that the target retains because deletes are not replicated."""

    unread: int
    """Number of SSE-C versions, whose content cannot be compared."""

    next: str | None
    """The value to pass as `after` to get the next page, or null on the last page."""


class NewRemote(Body):
    """A remote S3 store. When updating a remote, omitted fields are unchanged."""

    url: Annotated[str, Meta(max_length=1000)]
    """The S3 endpoint URL, without a path."""

    key_id: Annotated[str, Meta(max_length=255)] | UnsetType = UNSET
    """The access key id, or "" for anonymous access."""

    secret: str = ""
    session_token: str = ""
    """The session token, for temporary credentials."""

    region: str | UnsetType = UNSET
    """The signing region. Defaults to us-east-1."""

    ca: str | UnsetType = UNSET
    """CA certificates in PEM format, or "" for the system trust store."""

    bytes_per_second: Annotated[int, RATE, Meta(ge=RATE_MIN, le=10**15)] | UnsetType | None = UNSET
    """Bandwidth limit per mirror, or null for no limit."""

    only_for: str | None = None
    """Restricts the remote to one mirror, as `SOURCE_BUCKET/TARGET_BUCKET`. Access is tested
    first."""

    prefix: str = ""
    """The key prefix used to test access."""


class RemoteJson(msgspec.Struct):
    """A remote, without its secret."""

    name: str
    url: str
    region: str
    key_id: str | None
    bytes_per_second: int | None
    only_for: str | None


class Remotes(msgspec.Struct):
    """All remotes, by name."""

    remotes: list[RemoteJson]


@route("GET", "/v1/mirrors")
def list_mirrors() -> MirrorsJson:
    """List the mirrors of the client's buckets. The admin and observers see all."""


@route("POST", "/v1/buckets/<bucket>/mirrors")
def add_mirror(bucket: str, body: NewMirror) -> AddedMirror:
    """Create or update a mirror, and rescan all files."""


@route("DELETE", "/v1/buckets/<bucket>/mirrors/<mirror_id>")
def remove_mirror(bucket: str, mirror_id: str) -> None:
    """Remove a mirror. Files on the target are kept."""


@route("POST", "/v1/buckets/<bucket>/mirrors/<mirror_id>/resume")
def resume_mirror(bucket: str, mirror_id: str, body: Resumption) -> Mirror:
    """Rescan all files of a mirror, and optionally resolve its conflicts."""


@route("POST", "/v1/buckets/<bucket>/mirrors/<mirror_id>/verify")
def verify_mirror(bucket: str, mirror_id: str, body: Verification) -> VerifiedPage:
    """Compare one page of files with the target, and optionally repair differences."""


@route("GET", "/v1/remotes")
def list_remotes() -> Remotes:
    """List the remotes that mirrors can replicate to."""


@route("PUT", "/v1/remotes/<name>")
def put_remote(name: str, body: NewRemote) -> RemoteJson:
    """Create or update a remote."""


@route("POST", "/v1/remotes")
def post_remote(body: NewRemote) -> RemoteJson:
    """Create a remote with a name derived from `url` and `only_for`."""


@route("DELETE", "/v1/remotes/<name>", "The remote was removed.")
def delete_remote(name: str) -> None:
    """Delete a remote and its credentials. Its mirrors stop, and replicated files are kept."""
