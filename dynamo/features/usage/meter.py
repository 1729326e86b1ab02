"""Counts the client requests of one process, by access key and by bucket."""

from collections.abc import Iterator
from operator import attrgetter
from urllib.parse import unquote

from dynamo.errors import DynamoError
from dynamo.features.access.service import AccessControl
from dynamo.features.usage.messages import (
    UsageHistoryRead,
    UsageHistoryReply,
    UsageRead,
    UsageReply,
)
from dynamo.features.usage.rules import (
    ADMIN,
    ANONYMOUS,
    LABELS_MAX,
    OTHER_BUCKETS,
    OTHER_KEYS,
    STEP_S,
    Counts,
    UsageTable,
    fold_rows,
)
from dynamo.http.connections import ADMIN_KEY, ANONYMOUS_KEY
from dynamo.http.request import Request
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.storage.bucket_table import BucketTable

_UNCOUNTED_ROUTES = frozenset(
    ("/", "/v1", "/healthz", "/readyz", "/metrics", "/console", "/console/<rest:file>")
)
"""Probes, scrapes and the console's own files, which would look like a busy client."""

_TOO_EARLY = 425
"""The status with which a request goes back to the load balancer, which sends it again."""

_LABELS_BY_KIND = {"admin": ADMIN, "metrics": OTHER_KEYS}
_LABELS_BY_CHARGED_KEY = {ADMIN_KEY: ADMIN, ANONYMOUS_KEY: ANONYMOUS}


class UsageMeter:
    """Implements the HTTP server's `UsageCounter` hook."""

    def __init__(self, env: Environment, buckets: BucketTable, access: AccessControl) -> None:
        self._read_clock = env.reactor.seconds
        self._bucket_table = buckets
        self._stored_keys = access.keys.table.keys
        self._gate = access.gate
        self._keys = UsageTable(OTHER_KEYS, self._stored_keys.__contains__, (ANONYMOUS, ADMIN))
        self._buckets = UsageTable(OTHER_BUCKETS, self._has_bucket)
        self._key_names: dict[str, str] = {}
        """The names at the last scrape, so that a revoked key's series keeps its labels."""
        self._pending: dict[tuple[str, str], Counts] = {}
        """The counts by key and bucket that the tables lack yet. A request needs one lookup."""
        self._started_at = self._read_clock()
        # The steps of all members begin at the same time, if their wall clocks agree.
        self._step_ends_at = self._started_at + STEP_S - env.wall_clock() % STEP_S

    def count_progress(self, request: Request) -> None:
        """Count the bytes of a running transfer, once its key and its bucket are certain."""
        bucket = _find_bucket(request)
        kind = request.access.kind
        # A form has its credentials in the body.
        is_anonymous = kind == "nobody" and request.method != b"POST"
        is_identified = kind in ("key", "admin") or is_anonymous or self._gate is None
        is_certain = request.startedWriting or (bucket and is_identified)
        if is_certain and request.route not in _UNCOUNTED_ROUTES:
            self._count(request, bucket)
            request.counted_bytes = request.received_bytes, request.sent_bytes

    def count_end(self, request: Request, is_error: bool) -> None:
        if request.route in _UNCOUNTED_ROUTES or request.operation == "HealthCheck":
            return
        if request.code != _TOO_EARLY:
            self._count(request, _find_bucket(request)).errors += is_error

    def _count(self, request: Request, bucket: str) -> Counts:
        """Add what is not counted yet of a request, and return the counts that have it."""
        if self._read_clock() >= self._step_ends_at:
            self._update_tables()
        key = request.access.key_id or self._find_key(request)
        counts = self._pending.get((key, bucket)) or self._add_pending(key, bucket)
        counts.received_bytes += request.received_bytes
        counts.sent_bytes += request.sent_bytes
        if request.counted_bytes is None:
            counts.requests += 1
        else:
            counts.received_bytes -= request.counted_bytes[0]
            counts.sent_bytes -= request.counted_bytes[1]
        return counts

    def _add_pending(self, key: str, bucket: str) -> Counts:
        if len(self._pending) >= LABELS_MAX:
            self._update_tables()
        if bucket and not self._has_bucket(bucket):
            bucket = OTHER_BUCKETS
        return self._pending.setdefault((key, bucket), Counts())

    def _find_key(self, request: Request) -> str:
        """Return the label for a request that has not been admitted with an access key."""
        if self._gate is None:
            return ANONYMOUS
        kind = request.access.kind
        if kind != "everybody" and not request.is_shed:
            return _LABELS_BY_KIND.get(kind, ANONYMOUS)
        # The request ended before its authentication, or its key has exceeded a limit.
        if request.charged_key:
            return _LABELS_BY_CHARGED_KEY.get(request.charged_key, request.charged_key)
        try:
            client = self._gate.credentials.identify(request, host_bucket="")
        except DynamoError:
            return ANONYMOUS
        return client.key_id or _LABELS_BY_KIND.get(client.kind, ANONYMOUS)

    def _has_bucket(self, name: str) -> bool:
        bucket = self._bucket_table.states.get(name)
        return bucket is not None and bucket.exists and not bucket.is_system_entry

    def _update_tables(self) -> None:
        """Move the pending counts into the tables, and begin a new step if it is due."""
        for (key, bucket), counts in self._pending.items():
            self._keys.add(key, counts)
            if bucket:
                self._buckets.add(bucket, counts)
        self._pending = {}
        steps = int((self._read_clock() - self._step_ends_at) // STEP_S) + 1
        if steps > 0:
            self._step_ends_at += steps * STEP_S
            self._keys.advance(steps)
            self._buckets.advance(steps)

    def read(self, query: UsageRead) -> UsageReply:
        self._update_tables()
        return UsageReply(
            fold_rows(self._keys.read_window(), query.limit, OTHER_KEYS),
            fold_rows(self._buckets.read_window(), query.limit, OTHER_BUCKETS),
            self._read_clock() - self._started_at,
        )

    def read_history(self, query: UsageHistoryRead) -> UsageHistoryReply:
        self._update_tables()
        return UsageHistoryReply(
            self._keys.read_history(query.keys), self._buckets.read_history(query.buckets)
        )

    def find_key_name(self, key_id: str) -> str:
        """Return the name of an access key, or "" if it is unknown."""
        key = self._stored_keys.get(key_id)
        return self._key_names.get(key_id, "") if key is None else key.name

    def readings(self) -> Iterator[Gauge]:
        """Yield the totals as Prometheus counters."""
        self._update_tables()
        names = self._key_names = {key: self.find_key_name(key) for key in self._keys.totals}
        keys = {(key, names[key]): counts for key, counts in self._keys.totals.items()}
        buckets = {(bucket,): counts for bucket, counts in self._buckets.totals.items()}
        for field in Counts.__struct_fields__:
            read_field = attrgetter(field)
            by_key = {labels: read_field(counts) for labels, counts in keys.items()}
            yield Gauge(f"key_{field}", by_key, ("key", "name"), counter=True)
            by_bucket = {labels: read_field(counts) for labels, counts in buckets.items()}
            yield Gauge(f"bucket_{field}", by_bucket, ("bucket",), counter=True)


def _find_bucket(request: Request) -> str:
    """Return the name of the bucket that a request is about, or "". It may not exist."""
    if name := request.path_variables.get("bucket"):
        return unquote(name) if "%" in name else name
    note = request.audit_note
    if note is None:
        return ""
    if request.operation or request.description.tag == "Forms":
        return note.target.partition("/")[0]
    return note.bucket
