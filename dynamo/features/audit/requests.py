"""Builds audit entries from HTTP requests."""

import re
from collections.abc import Iterator
from urllib.parse import unquote

from msgspec.structs import replace

from dynamo.api.audit import AuditEntry, Kind
from dynamo.features.audit.rules import REFUSED_STATUSES, outcome_of
from dynamo.features.audit.values import shorten_changes, shorten_warnings
from dynamo.http.request import Request
from dynamo.http.request_head import SAFE_METHODS
from dynamo.rest.permissions import permissions_of
from dynamo.text.redaction import HIDDEN, can_be_secret

TARGET_CHARS_MAX = 1400
"""Long enough for a route, a bucket name and a key."""

SLOW_S = 1.0
"""A request that lasts this long has its duration in the log, whatever the scope. It may have
outlived its bucket, and must then be hidden from the owner of the next one with that name."""

_KEY_PATH = re.compile(r"(/v1(?:/buckets/[^/]+)?/keys/)([^/]+)(.*)")

_BUCKET_DELETE_ACTIONS = (
    "DeleteBucket",
    "DELETE /v1/buckets/<bucket>",
    "POST /delete/bucket/",
    "POST /v1/deleted-buckets/<bucket>/purge",
)


def is_audit_worthy(request: Request) -> bool:
    """Return True for deletes, denied requests, and all changes whose route is not exempt."""
    if request.is_shed:
        return False  # An overload would displace the real history.
    if request.deletions or request.changes or request.code in REFUSED_STATUSES:
        return True
    note = request.audit_note
    # The operations of S3 share one route, so their note decides.
    if note is not None and (note.is_change or note.is_dry_run or request.operation):
        return note.is_change
    return request.method not in SAFE_METHODS and not request.description.unaudited


def entries_of(request: Request, *, is_access_log: bool) -> list[AuditEntry]:
    """Return one audit entry per deleted file, or a single entry for any other request.

    An access log has sizes and durations, and an entry for the target of a move.
    """
    entry = describe_request(request)
    seconds = request.site.reactor.seconds() - request.started
    if is_access_log or seconds >= SLOW_S:
        entry.seconds = round(seconds, 6)
    entries = list(_split_by_file(request, entry, includes_writes=is_access_log))
    if is_access_log:  # Only once, so that they can be added up.
        entries[0].received_bytes = request.received_bytes
        entries[0].sent_bytes = request.sent_bytes
    return entries


def _split_by_file(
    request: Request, entry: AuditEntry, *, includes_writes: bool
) -> Iterator[AuditEntry]:
    if not request.deletions:
        if entry.kind != "refusal":
            entry.changes = shorten_changes(request.changes)
            entry.warnings = shorten_warnings(request.warnings)
        yield entry
    elif includes_writes and entry.kind == "change" and _names_undeleted_file(request):
        yield replace(entry, kind="request")
    for deletion in request.deletions:
        file = deletion.file[:TARGET_CHARS_MAX]
        status = deletion.status
        yield replace(
            entry,
            target=file if entry.target == entry.file else entry.target,
            file=file,
            version=deletion.version_id[:TARGET_CHARS_MAX],
            outcome=outcome_of(status),
            status=status,
            kind="refusal" if 400 <= status < 500 else "delete",
        )


def describe_request(request: Request) -> AuditEntry:
    """Build a request's audit entry. The query is omitted, because it may contain secrets."""
    note = request.audit_note
    status = request.code if request.startedWriting else 0
    action = (note and note.action) or f"{request.method.decode('ascii')} {request.route}".strip()
    kind: Kind = "change" if is_audit_worthy(request) else "request"
    # An anonymous client that disconnects before being denied must not evict real changes.
    is_anonymous_change = request.access.kind == "nobody" and kind == "change"
    if 400 <= status < 500 or (is_anonymous_change and outcome_of(status) != "done"):
        kind = "refusal"
    elif action in _BUCKET_DELETE_ACTIONS:
        kind = "delete"
    client = permissions_of(request)
    claimed_key = client.find_claimed_key()
    target, target_key = _describe_target(request, action, status)

    def name_of(key_id: str) -> str:
        return (key_id and client.find_key_name(key_id)) or ""

    return AuditEntry(
        key=request.access.key_id or request.access.kind,
        name=name_of(client.key_id),
        subject=client.subject,
        issuer=client.issuer,
        issuer_name=client.issuer_name,
        display_name=client.display_name,
        address=request.source.address,
        action=action,
        target=target[:TARGET_CHARS_MAX],
        outcome=outcome_of(status),
        status=status,
        kind=kind,
        file=_file_of(request)[:TARGET_CHARS_MAX],
        version="" if note is None else note.version_id[:TARGET_CHARS_MAX],
        claimed_key=claimed_key,
        claimed_name=name_of(claimed_key),
        target_key=target_key,
        target_name=name_of(target_key),
    )


def _describe_target(request: Request, action: str, status: int) -> tuple[str, str]:
    """Return the target, and the ID of the key that it names. An unknown ID may be a secret."""
    path = request.path.decode("ascii")
    noted_target = request.audit_note.target if request.audit_note else ""
    if action == "POST /v1/keys":
        start, key_id, end = "", noted_target, ""
    elif not request.operation and (key_match := _KEY_PATH.fullmatch(path)):
        start, key_id, end = map(unquote, key_match.groups())
    else:
        return noted_target or unquote(path), ""
    has_changed_key = request.changes and outcome_of(status) == "done"
    if has_changed_key or permissions_of(request).find_key_name(key_id) is not None:
        return noted_target or unquote(path), key_id
    if can_be_secret(key_id):
        return start + HIDDEN + end, ""
    return noted_target or unquote(path), ""


def _names_undeleted_file(request: Request) -> bool:
    file = _file_of(request)
    key = file.partition("/")[2]
    return bool(key) and all(deletion.file != file for deletion in request.deletions)


def _file_of(request: Request) -> str:
    """Return `BUCKET/KEY` or `BUCKET/`, or "" if a request is about neither."""
    note = request.audit_note
    if note is not None and note.bucket:
        return f"{note.bucket}/{note.key}"
    parts = request.route.split("/")
    if "<bucket>" in parts:
        variables = dict(
            zip(parts, request.path.decode("ascii").split("/", len(parts) - 1), strict=False)
        )
        bucket = variables.get("<bucket>", "").rstrip(
            "/"
        )  # Routes also match with a trailing slash.
        return unquote(f"{bucket}/{variables.get('<rest:key>', '')}")
    if note is None or not (request.operation or request.description.tag == "Forms"):
        return ""
    bucket, _, key = note.target.partition("/")
    return f"{bucket}/{key}" if bucket else ""
