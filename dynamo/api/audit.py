"""The audit log. Its files store `AuditEntry` too."""

from typing import Annotated, Literal

import msgspec

from ..text.setting_changes import SettingChange
from .fields import FileAndKey, NextPage, PageLimit, SilentNode, Timestamp
from .route import expected, route

Kind = Literal["delete", "change", "refusal", "expiry", "request"]
Outcome = Literal["done", "refused", "failed", "unknown"]


class AuditEntry(msgspec.Struct, omit_defaults=True, kw_only=True):
    """An audit log entry. Empty fields are omitted."""

    time: str = ""
    """The time at which the request ended."""

    key: str
    """The id of the access key, or `admin`, `metrics`, `nobody`, `lifecycle`, `rebuild`, or
    `everybody` if `access` is open."""

    name: str = ""
    """The key's display name at the time of the request."""

    address: str
    action: str
    """The HTTP method and route, or the S3 action."""

    target: str
    """The path, or the bucket, the file, the key or the member that the request was about."""

    outcome: Outcome
    """`unknown` if the client disconnected before the response. In that case, and after a 5xx
    status, the request may still have taken effect."""

    status: int
    """The HTTP status, 0 if there is none."""

    kind: Kind

    file: str = ""
    """`BUCKET/KEY`, or `BUCKET/` if the request was about a whole bucket."""

    version: str = ""
    """The version ID, if a version was permanently deleted, or its lock was changed."""

    left_out: int = 0
    """The number of entries dropped before this one."""

    number: int = 0
    """Sequence number: microseconds since the epoch, incremented if needed to be unique."""

    node: str = ""
    """The process that recorded the entry. Set only in search results."""

    subject: str = ""
    """The holder of temporary credentials. Without `issuer`, the key's holder chose this name."""

    issuer: str = ""
    """The identity provider that confirmed the subject."""

    issuer_name: str = ""
    display_name: str = ""
    """The subject's name at the time of the login. People may be able to change it."""

    changes: tuple[SettingChange, ...] = ()
    """The settings that the request changed. Large values are shortened."""

    warnings: tuple[str, ...] = ()

    action_text: str = ""
    """The action in the words of `dynamo audit`, such as `delete`. Set only in search results."""

    target_text: str = ""
    """What `action_text` was done to."""

    claimed_key: str = ""
    """The id of the key that `nobody` has named, but not proved. Anyone may know an id."""

    claimed_name: str = ""

    target_key: str = ""
    """The id of the key that the request creates, changes or revokes, or whose grants it edits."""

    target_name: str = ""

    received_bytes: int | None = None
    """The size of the request's body. Of a request with several entries, the first has it."""

    sent_bytes: int | None = None
    """The part of the response's body that was sent."""

    seconds: float | None = None
    """The duration of the request."""


class DroppedJson(msgspec.Struct):
    """Old entries that a node has deleted, to stay within `log.audit_bytes`."""

    node: str
    kind: Kind
    before: Timestamp


class LogJson(msgspec.Struct):
    """The log of a node that has responded."""

    node: str
    since: Timestamp | None
    """When the log begins. None if that is unknown."""


class GapJson(msgspec.Struct):
    """Entries of a node that may be lost for good."""

    node: str
    cause: str
    """The node has `left`, its data directory was `emptied` or `restored`, its log was `disabled`,
    or writing has `failed`."""

    before: Timestamp
    """Later entries are not affected."""


class AuditPageJson(msgspec.Struct):
    """Entries of the audit log, the newest first."""

    entries: list[AuditEntry]
    next: str | None
    """The `start_after` for the next page, None on the last one. A page may be short, or empty."""

    silent: list[SilentNode]
    dropped: list[DroppedJson]
    logs: list[LogJson]
    gaps: list[GapJson]
    """The permanent gaps that can affect the searched period."""

    mixed: bool
    """Always false, because all members search alike."""


Selection = Literal["deletes", "changes", "refusals"]


class AuditFilter(FileAndKey, total=False):
    issuer: str
    """Filter by the name or URL of the issuer that confirmed the subject."""

    since: str
    """Start of the time range, such as `2026-12-24T18:00:00Z`, or `2h` ago."""

    until: str
    """End of the time range."""

    only: Annotated[Selection, expected("deletes, changes or refusals")]
    """Only deletes of files, versions and buckets, only other changes, or only refusals."""


class AuditPageQuery(AuditFilter, NextPage, PageLimit):
    pass


@route("GET", "/v1/audit")
def search_audit_log(query: AuditPageQuery) -> AuditPageJson:
    """Search the audit logs of all nodes."""


@route("GET", "/v1/buckets/<bucket>/audit")
def search_bucket_audit_log(bucket: str, query: AuditPageQuery) -> AuditPageJson:
    """Search the audit entries of a bucket, since its creation."""
