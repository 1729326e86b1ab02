"""The audit log: who changed access, buckets or the ring, and who was refused.

Each line is a JSON object:

    time       when the answer was sent
    key        the access key, or "admin", "metrics", "nobody", or "everybody" if `access` is open
    address    the client's address
    action     the method and the route, or the name that S3 has for the action
    target     the bucket, the file, the key or the member that the request was about
    outcome    "done", "refused" or "failed"
    status     the HTTP status

An attacker could fill the disk with refusals, so only some of them are written in each second. The
next line then says in `left_out` how many are missing.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal
from urllib.parse import unquote

import attrs
import msgspec

from dynamo.http.request import AuditNote, Request
from dynamo.http.request_head import SAFE_METHODS
from dynamo.text.moments import timestamp

REFUSALS_MAX = 10
"""Refusals that are written in one second."""

TARGET_CHARS_MAX = 1024

_REFUSED = (401, 403)
_OF_CHANGES = ("admin", "own bucket", "make bucket", "configure", "DeleteBucket")
"""The rights for routes that change more than files."""


@attrs.define(eq=False)
class AuditLog:
    """Writes a line for each request that matters."""

    write: Callable[[str], object]
    """Stores a line."""

    scope: Literal["changes", "all"]
    """Record only changes and refusals, or also requests for files."""

    wall_clock: Callable[[], float]
    """Returns seconds since the epoch."""

    _second: int = 0
    _refusals: int = 0
    """Refusals that were written in this second."""

    _left_out: int = 0

    def record(self, request: Request) -> None:
        """Write a line for a request that was answered, if it matters."""
        status = request.code
        if status in _REFUSED:
            if not self._has_room():
                self._left_out += 1
                return
        elif self.scope != "all" and not _is_change(request):
            return
        note = request.audit_note or AuditNote()
        line: dict[str, Any] = {
            "time": timestamp(int(self.wall_clock() * 1000)),
            "key": request.access.key_id or request.access.kind,
            "address": getattr(request.client, "host", ""),
            "action": note.action or f"{request.method.decode('ascii')} {request.route}".strip(),
            "target": (note.target or unquote(request.path.decode("ascii")))[:TARGET_CHARS_MAX],
            "outcome": _outcome(status),
            "status": status,
        }
        if self._left_out:
            line["left_out"], self._left_out = self._left_out, 0
        self.write(msgspec.json.encode(line).decode() + "\n")

    def _has_room(self) -> bool:
        """Return True if another refusal may be written in this second."""
        second = int(self.wall_clock())
        if second != self._second:
            self._second, self._refusals = second, 0
        self._refusals += 1
        return self._refusals <= REFUSALS_MAX


def _is_change(request: Request) -> bool:
    """Return True if a request is meant to change access, buckets or the ring."""
    if request.audit_note is not None:
        return request.audit_note.is_change
    return request.method not in SAFE_METHODS and request.description.needs in _OF_CHANGES


def _outcome(status: int) -> str:
    return "refused" if status in _REFUSED else "failed" if status >= 400 else "done"
