"""Builds audit entries from HTTP requests."""

import re
from collections.abc import Iterator
from urllib.parse import unquote

from msgspec.structs import replace

from dynamo.features.audit.rules import REFUSED_STATUSES, AuditEntry, Kind, outcome_of
from dynamo.features.audit.values import shorten_changes, shorten_warnings
from dynamo.http.request import Request
from dynamo.http.request_head import SAFE_METHODS
from dynamo.kernel.model.formats.authors import decode_author
from dynamo.rest.permissions import permissions_of
from dynamo.text.redaction import redact_key_id

TARGET_CHARS_MAX = 1400
"""Long enough for a route, a bucket name and a key."""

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


def entries_of(request: Request, *, includes_writes: bool) -> Iterator[AuditEntry]:
    """Yield one audit entry per deleted file, or a single entry for any other request.

    With `includes_writes`, the target of a move gets an entry too.
    """
    entry = describe_request(request)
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
    author = decode_author(client.author())
    return AuditEntry(
        key=request.access.key_id or request.access.kind,
        name="" if author is None else author.name,
        subject=client.subject,
        issuer=client.issuer,
        issuer_name=client.issuer_name,
        display_name=client.display_name,
        address=request.source.address,
        action=action,
        target=((note and note.target) or _describe_path(request, status))[:TARGET_CHARS_MAX],
        outcome=outcome_of(status),
        status=status,
        kind=kind,
        file=_file_of(request)[:TARGET_CHARS_MAX],
        version="" if note is None else note.version_id[:TARGET_CHARS_MAX],
    )


def _describe_path(request: Request, status: int) -> str:
    """Return the decoded path. If it names an access key in vain, that may be ID.SECRET."""
    path = request.path.decode("ascii")
    key_match = _KEY_PATH.fullmatch(path)
    if key_match is None or (request.changes and outcome_of(status) == "done"):
        return unquote(path)
    start, key_id, end = map(unquote, key_match.groups())
    return start + redact_key_id(key_id) + end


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
