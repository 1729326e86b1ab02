"""Buffers one process's audit entries, and writes them in a worker thread.

Requests never wait for the log, so a full or stalled disk does not block clients. A crash loses the
buffered entries.
"""

import errno
import os
from collections.abc import Iterable
from functools import partial

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from dynamo.api.audit import AuditEntry, Kind
from dynamo.api.problems import Remedy
from dynamo.config import Config, ConfigError
from dynamo.errors import StorageFault
from dynamo.features.audit.coverage import LogCoverage
from dynamo.features.audit.coverage_tracker import CoverageTracker
from dynamo.features.audit.messages import AuditReply, AuditSearch
from dynamo.features.audit.requests import entries_of, is_audit_worthy
from dynamo.features.audit.segments import AuditSegmentStore
from dynamo.http.request import Request
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.formats.authors import LIFECYCLE_RULE
from dynamo.kernel.storage.disk.files import suggest_remedy
from dynamo.log import LogFile
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.rest.permissions import permissions_of
from dynamo.runtime.locks import Lock
from dynamo.runtime.systemd_sandbox import explain_protection
from dynamo.text.timestamps import timestamp

REFUSALS_MAX = 10
"""Rate limit per second for logging denied requests, which any client can trigger. As many keys
again get one entry each, so that a flood does not hide that a leaked key is still tried."""

FLUSH_DELAY_S = 0.02
BUFFERED_MAX = 20_000
"""Maximum number of buffered entries."""

_US_PER_S = 1_000_000


@attrs.define(eq=False, repr=False)
class AuditLog:
    """The audit log of one process. Raises `ConfigError` if `log.audit` cannot be written."""

    config: Config
    env: Environment

    coverage: CoverageTracker = attrs.field(init=False)
    _segments: AuditSegmentStore = attrs.field(init=False)
    _external_file: LogFile | None = attrs.field(init=False)
    """The optional file `log.audit`, for external log collectors."""

    _buffer: list[AuditEntry] = attrs.field(factory=list)
    _timer: IDelayedCall | None = None
    _write_lock: Lock = attrs.field(factory=Lock)
    _search_lock: Lock = attrs.field(factory=Lock)
    _last_number: int = 0
    _refusal_second: int = 0
    _refusal_count: int = 0
    _refused_keys: set[str] = attrs.field(factory=set)
    """The keys that have had an entry beyond the rate limit in this second."""

    _dropped_count: int = 0
    _fault: str = ""
    """The last write error, or ""."""

    _error_number: int | None = None
    _has_unmarked_loss: bool = False

    def __attrs_post_init__(self) -> None:
        log = self.config.log
        node = self.config.node
        self._segments = AuditSegmentStore(
            self.env.audit_folder, log.audit_bytes, node.name, node.processes
        )
        self.coverage = CoverageTracker(node.name, self.env, has_log=bool(log.audit_bytes))
        try:
            self._external_file = None if log.audit is None else LogFile(str(log.audit))
        except OSError as error:
            raise explain_unwritable_file(str(log.audit), error) from None

    def record(self, request: Request) -> None:
        """Log a completed request if it is within the audit scope."""
        records_all = self.config.log.audit_scope == "all"
        if is_audit_worthy(request) or _is_notable(request) or records_all:
            for entry in entries_of(request, is_access_log=records_all):
                self._add(entry)

    def record_expiry(self, file: str, version_id: str) -> None:
        """Record that a lifecycle rule has deleted `BUCKET/KEY`, or one of its versions."""
        self.record_automatic_change(
            LIFECYCLE_RULE, "Expiration", file, kind="expiry", file=file, version_id=version_id
        )

    def record_automatic_change(
        self,
        author: str,
        action: str,
        target: str,
        *,
        kind: Kind = "change",
        file: str = "",
        version_id: str = "",
    ) -> None:
        """Record a change that the cluster has made without a request."""
        entry = AuditEntry(
            key=author,
            address="",
            action=action,
            target=target,
            outcome="done",
            status=0,
            kind=kind,
            file=file,
            version=version_id,
        )
        self._add(entry)

    def flush(self) -> Deferred[None]:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        return self._write_lock.run(self._write)

    async def search(self, request: AuditSearch) -> AuditReply:
        """Search the local audit log. Raise `StorageFault` if it cannot be read."""
        segments = self._segments
        if not segments.limit:
            raise StorageFault("keeps no audit log, because its log.audit_bytes is 0")

        def search_segments(coverage: LogCoverage | None) -> AuditReply:
            entries = segments.search(request.query, request.limit)
            return AuditReply(entries, segments.first_retained_numbers(), coverage)

        await self.flush()
        try:
            work = partial(search_segments, await self.coverage.read())
            return await self._search_lock.run(self.env.in_thread, work)
        except OSError as error:
            raise StorageFault(f"cannot read its audit log ({error.strerror})") from error

    def problems(self) -> Iterable[Problem]:
        """Report a problem while audit entries are being dropped."""
        if self._fault:
            node = host_of(self.config.node.name)
            remedy = suggest_remedy(self._error_number or errno.EIO)
            yield Problem(
                "log_fails",
                "warn",
                node,
                f"The audit log of {node} cannot be written: {self._fault}.",
                "No file is affected, but `dynamo audit` lacks entries.",
                (Remedy(f"{remedy.capitalize()}."),),
            )

    def _add(self, entry: AuditEntry) -> None:
        now_us = int(self.env.wall_clock() * _US_PER_S)
        is_rate_limited = entry.outcome == "refused" or (entry.kind, entry.key) == (
            "refusal",
            "nobody",
        )
        if is_rate_limited and not self._claim_refusal_slot(entry, now_us // _US_PER_S):
            self._dropped_count += 1
            return
        if len(self._buffer) >= BUFFERED_MAX:
            self._dropped_count = self._dropped_count + 1
            self._fault = "its disk does not keep up"
            self._has_unmarked_loss = True
            return
        self._last_number = (
            self._last_number + 1 if 0 <= self._last_number - now_us < _US_PER_S else now_us
        )
        entry.number = self._last_number
        entry.time = timestamp(self._last_number // 1000)
        entry.left_out, self._dropped_count = self._dropped_count, 0
        if self._timer is None or not (self._timer.active() or self._buffer):
            self._timer = self.env.reactor.callLater(FLUSH_DELAY_S, self.flush)
        self._buffer.append(entry)

    def _claim_refusal_slot(self, entry: AuditEntry, second: int) -> bool:
        if second != self._refusal_second:
            self._refusal_second = second
            self._refusal_count = 0
            self._refused_keys.clear()
        self._refusal_count += 1
        if self._refusal_count <= REFUSALS_MAX:
            return True
        key = entry.claimed_key or entry.key
        if key == "nobody" or key in self._refused_keys or len(self._refused_keys) >= REFUSALS_MAX:
            return False
        self._refused_keys.add(key)
        return True

    async def _write(self) -> None:
        entries, self._buffer = self._buffer, []
        if not entries:
            return
        try:
            await self.env.in_thread(lambda: self._store(entries))
            self._fault, self._error_number = "", None
        except OSError as error:
            self._dropped_count += sum(1 + entry.left_out for entry in entries)
            self._fault = error.strerror or type(error).__name__
            self._error_number = error.errno
            self._has_unmarked_loss = True
        if self._has_unmarked_loss and self._segments.limit:
            self._has_unmarked_loss = False
            await self.coverage.record_failure()

    def _store(self, entries: list[AuditEntry]) -> None:
        if self._external_file is not None:
            self._external_file.write(msgspec.json.Encoder().encode_lines(entries).decode())
        if self._segments.limit:
            self._segments.append(entries)


def _is_notable(request: Request) -> bool:
    """Return True if a handler asks for an entry, or S3 refuses a credential with 400."""
    if request.audit_note is not None and request.audit_note.is_notable:
        return True
    if request.code != 400 or request.access.kind != "nobody":
        return False
    client = permissions_of(request)
    return bool(client.subject or client.find_claimed_key())


def explain_unwritable_file(path: str, error: OSError) -> ConfigError:
    """Return the error for a `log.audit` that cannot be opened."""
    advice = explain_protection(os.path.dirname(path)) or (
        "give a file in a folder that exists and that this user can write to"
    )
    return ConfigError("log.audit", f"{path} cannot be written ({error.strerror}); {advice}")
