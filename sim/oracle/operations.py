"""Checks each client write, read, listing and bucket change as it completes."""

from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from types import SimpleNamespace

import attrs

from dynamo.errors import BadRequest
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.record import Context
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.layout.layout import NONE
from dynamo.kernel.wire.context_token import ContextTokenCodec
from sim.clients.workload import BUCKETS
from sim.oracle import causality
from sim.oracle.disk_registry import DiskRegistry
from sim.oracle.liveness import LivenessViewTracker
from sim.world.history import (
    BucketChange,
    FileId,
    History,
    HistoryObserver,
    Listing,
    ObservedRead,
    RequestResult,
    Write,
    format_file_id,
)
from sim.world.tally import InvariantTally

FAULT_FREE_S = 20.0
"""Time after the last fault from which every operation has to succeed."""

PROPAGATION_S = 6.0
"""Bucket changes are checked for propagation only after the cluster has been healthy this long.

By then, earlier changes have propagated and liveness views are current.
"""

TIMEOUT_MIN_S = 3.0
"""Operations with a shorter timeout may fail even in a healthy cluster."""

_BEFORE_FOUNDING = ContextTokenCodec([None], SimpleNamespace(layout=NONE))


@attrs.define(eq=False)
class ClientOperationChecker(HistoryObserver):
    """Checks client-visible results against the history and the drives."""

    history: History
    registry: DiskRegistry
    tally: InvariantTally
    nodes: LivenessViewTracker

    member_count: int
    """Number of nodes, which limits N."""

    data_lost_at: dict[str, float] = attrs.field(factory=dict)
    """Time at which a drive last lost or damaged durable data, by node."""

    damaged_starts: dict[str, int] = attrs.field(factory=dict)
    """For each node that has had a corrupt row, its start count when the corruption occurred."""

    removed_at: dict[str, float] = attrs.field(factory=dict)
    """The removal time of each node that was removed while down."""

    wiped_at: dict[str, float] = attrs.field(factory=dict)
    """When each drive was last wiped or rolled back. Excludes bit flips, which checksums detect and
    which therefore never justify a stale read."""

    _bucket_deletions: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """Start and end of each bucket's last fully propagated deletion."""

    tokens: ContextTokenCodec = _BEFORE_FOUNDING
    """Decodes the context tokens of the cluster."""

    owners: Callable[[bytes], tuple[str, ...]] = lambda row: ()
    """Returns the owners of a row under all layouts in use."""

    departed_at: dict[str, float] = attrs.field(factory=dict)
    """When each former member left the ring."""

    check_ring_quorums: Callable[[Write, list[str], int], None] = (
        lambda write, holders, lost_count: None
    )
    """Checks that a write reached enough owners of each ring. The arguments are the write, the
    nodes that have it, and the number of drives that may have lost it."""

    check_availability: Callable[[RequestResult], None] = lambda outcome: None
    """Checks a request that has ended during a fault."""

    @property
    def exemptions(self) -> Counter[str]:
        return self.registry.losses.exemptions

    # Writes.

    def on_write(self, write: Write) -> None:
        """Check that W nodes have an acknowledged write on disk at this moment (I10)."""
        if write.outcome != "acked" or write.bucket not in BUCKETS:
            return
        if any(
            write.id in (rival.covered_writes or ())
            for rival in self.history.writes_by_file.get(write.file, ())
        ):
            return  # Another client read and superseded the version before the response arrived.
        n, _, w = effective_quorums(write.bucket, self.member_count, w=write.w)
        lost_count = sum(
            len(hosts_of(node for node, lost_at in losses.items() if lost_at >= write.started_at))
            for losses in (self.data_lost_at, self.departed_at)
        )
        holders = self.find_holders(write)
        if holders is None:
            return
        self.check_ring_quorums(write, holders, lost_count)
        if len(hosts_of(holders)) + lost_count >= w:
            if not self.registry.losses.excuse("disk lost", len(hosts_of(holders)) < w):
                self.tally.record_pass("I10")
            return
        self.record_violation(
            "I10" if len(holders) + lost_count < w else "I20",
            f"{write.label} was acknowledged by {write.coordinator} with W={w} of {n}, but "
            f"{', '.join(holders) or 'nobody'} has it on disk",
        )

    def find_holders(self, write: Write) -> list[str] | None:
        """Return the nodes whose drives have a write, or None if this cannot be known."""
        registry = self.registry
        if write.is_delete:
            row, context = self._decode_context(write)
            return registry.find_covering_nodes(row, context) if context else None
        # An attempt superseded within its own commit never appears on a drive, but the response may
        # contain its dot.
        actor, _, counter = write.version.rpartition(".")
        dots = registry.dots.get(write.id, set())
        rows = {row for row, _, _ in dots} or {row for _, row in registry.file_rows(write.file)}
        dots = dots | {(row, actor, int(counter)) for row in rows if actor}
        if not dots:
            return None
        return list(
            dict.fromkeys(node for dot in sorted(dots) for node in registry.find_holders(dot))
        )

    def _decode_context(self, write: Write) -> tuple[bytes, Context]:
        """Return a write's row key and causal context, or empty values if it carried no context."""
        for bucket, row in self.registry.file_rows(write.file) if write.context else ():
            with suppress(BadRequest):
                return row, self.tokens.decode(write.context, bucket.bucket_id, write.key)
        return b"", {}

    def excuse_reappearance(self, newer: Write, older: Write) -> bool:
        """Return True if `older` may legally reappear after `newer` superseded it.

        That is so if a retry of `older` created a version unknown to `newer`, or after a disk
        rollback.
        """
        dots = self.registry.dots.get(older.id, ())
        if older.attempt_count > 1 and len(dots) > 1:
            _, context = self._decode_context(newer)
            if any(counter > context.get(actor, 0) for _, actor, counter in dots):
                return True
        if older.id in self.registry.losses.restored_writes:
            self.exemptions["put back"] += 1
            return True
        return False

    # Reads.

    def on_read(self, read: ObservedRead) -> None:
        """Check a read for resurrected, stale or missing versions (I3, I8, I9, I11, I22)."""
        writes = self.history.writes_by_file.get(read.file, [])
        pair = causality.find_false_siblings(read.visible_writes, writes, self.excuse_reappearance)
        if pair is not None:
            newer, older = pair
            self.record_violation(
                "I8",
                f"{read.coordinator} showed {older.label} as a sibling of {newer.id}, which "
                f"replaced it, because client {newer.client} had seen it: "
                f"{self.describe_locations(newer, older)}",
            )
        elif read.visible_writes:
            self.tally.record_pass("I8")
        if len(read.visible_writes) > 1:
            self.tally.record_pass("I11")
        self._check_not_resurrected(read, writes)
        if read.newest:
            return
        if self._is_strict_read(read):
            self._check_strict_read(read, writes)
            self.check_not_vanished(
                read, [w for w in writes if w.is_delete or self._must_strict_read_see(w, read.r)]
            )
        self._check_replicated_writes(read, writes)

    def check_not_vanished(self, read: ObservedRead, writes: list[Write]) -> None:
        """Check that a read returns some version if any of `writes` was never deleted (I22)."""
        surviving_write = causality.find_undeleted_write(writes, read.started_at, read.ended_at)
        if surviving_write is None:
            return
        later_ids = {
            w.id
            for w in self.history.writes_by_file[read.file]
            if w.execution_deadline() >= surviving_write.started_at
        }
        is_lost = not later_ids.isdisjoint(self.registry.losses.lost_writes)
        if read.visible_writes:
            self.tally.record_pass("I22")
        elif is_lost or self._is_excused_by_loss(surviving_write, read):
            self.exemptions["disk lost"] += 1
        else:
            self.record_violation(
                "I22",
                f"{read.coordinator} shows nothing of {format_file_id(read.file)} at "
                f"{read.started_at:.3f}, although nobody deleted it after "
                f"{surviving_write.id}; {self.describe_locations(surviving_write)}",
            )

    def _check_replicated_writes(self, read: ObservedRead, writes: list[Write]) -> None:
        """Check that a read with any R returns the versions that all owners already had (I9).

        Skipped unless all nodes see each other, since a partitioned node may reach only fallbacks.
        An owner that has lost data must detect this and consult the others.
        """
        up_since = self.nodes.all_up_since if self.nodes.is_all_up(read.coordinator) else None
        if not keeps_siblings(read.bucket) or up_since is None or up_since > read.started_at:
            return
        for write in causality.missing_writes(
            read.visible_writes, writes, read.started_at, read.ended_at
        ):
            if self._is_on_all_owners(write, read.started_at):
                self.record_violation(
                    "I9",
                    f"{write.acked_label} by {write.coordinator}, is on every owner's disk, "
                    f"but not in the read begun at {read.started_at:.3f} through "
                    f"{read.coordinator} at R={read.r}, which shows "
                    f"{sorted(read.visible_writes)}; {self.describe_locations(write)}",
                )
                return
        self.tally.record_pass("I9")

    def _is_on_all_owners(self, write: Write, since: float) -> bool:
        """Return True if all owners have had the version on disk since `since`."""
        arrivals = self.registry.arrivals
        return any(
            arrivals.is_on_all_owners(dot, self.owners(dot[0]), since, self.data_lost_at)
            for dot in sorted(self.registry.dots.get(write.id, ()))
        )

    def _is_strict_read(self, read: ObservedRead | Listing) -> bool:
        """Return True if a read uses a strict quorum with R + W > N, for the bucket's default W."""
        bucket = read.bucket
        n, r, w = effective_quorums(bucket, self.member_count, r=read.r)
        is_strict = keeps_siblings(bucket) and (read.quorum or BUCKETS[bucket].quorum) == "strict"
        return is_strict and r + w > n

    def is_strict(self, write: Write) -> bool:
        """Return True if reads with the bucket's default R must see this write."""
        return self._must_strict_read_see(write, None)

    def _check_strict_read(self, read: ObservedRead, writes: list[Write]) -> None:
        """Check that a strict-quorum read is consistent with all strict-quorum writes (I9)."""
        for write in causality.missing_writes(
            read.visible_writes, writes, read.started_at, read.ended_at
        ):
            if not self._must_strict_read_see(write, read.r):
                continue
            if self._is_excused_by_loss(write, read):
                self.exemptions["disk lost"] += 1
                continue
            self.record_violation(
                "I9",
                f"{write.acked_label} by {write.coordinator}, is not in the strict read "
                f"begun at {read.started_at:.3f} through {read.coordinator}, which shows "
                f"{sorted(read.visible_writes)}; {self.describe_locations(write)}",
            )
            return
        if not self._report_if_stale(read, read.file, read.visible_writes):
            self.tally.record_pass("I9")

    def _report_if_stale(
        self, read: ObservedRead | Listing, file: FileId, visible_ids: Collection[str]
    ) -> bool:
        """Report a violation and return True if a strict-quorum read returned a stale version."""
        pair = self._find_stale_read_proof(read, file, visible_ids)
        if pair is None:
            return False
        newer, older = pair
        self.record_violation(
            "I9",
            f"{older.label} is shown by {read.coordinator}, asked at {read.started_at:.3f}, "
            f"although {newer.id}, acknowledged at {newer.ended_at:.3f}, had replaced it; "
            f"{self.describe_locations(newer, older)}",
        )
        return True

    def _find_stale_read_proof(
        self, read: ObservedRead | Listing, file: FileId, visible_ids: Collection[str]
    ) -> tuple[Write, Write] | None:
        """Return a (newer, older) pair proving that a strict-quorum read was stale, or None."""
        writes = self.history.writes_by_file.get(file, [])
        strict_writes = [
            w for w in writes if self._must_strict_read_see(w, read.r) or w.id in visible_ids
        ]
        pair = causality.find_stale_version(
            visible_ids, strict_writes, read.started_at, self.excuse_reappearance
        )
        if pair is None or not self._must_strict_read_see(pair[0], read.r):
            return None
        is_lost = self._is_excused_by_loss(pair[0], read)
        return None if self.registry.losses.excuse("disk lost", is_lost) else pair

    def _must_strict_read_see(self, write: Write, r: int | None) -> bool:
        """Return True if a strict read of R nodes, or of the default R, must find this write."""
        n, r, w = effective_quorums(write.bucket, self.member_count, r=r, w=write.w)
        return (write.quorum or BUCKETS[write.bucket].quorum) == "strict" and r + w > n

    def _is_excused_by_loss(self, write: Write, read: ObservedRead | Listing) -> bool:
        """Return True if disk losses explain why a read missed `write`.

        This requires that no replica is left, or that nodes holding replicas were removed. One
        wiped disk is not enough, since its node must query the other owners.
        """
        n, r, _ = effective_quorums(read.bucket, self.member_count, r=read.r)
        holders = self.find_holders(write) or ()
        if any(wiped_at >= write.started_at for wiped_at in self.wiped_at.values()) and not holders:
            return True
        return (
            any(removed_at >= write.started_at for removed_at in self.removed_at.values())
            and len(holders) + r <= n
        )

    def on_listing(self, listing: Listing) -> None:
        """Check a listing's ETags, order and freshness (I2, I9, I12)."""
        previous_key = ""
        for key, etag in listing.entries:
            write = self.history.by_etag.get(etag)
            if not etag and self.registry.was_damaged((listing.bucket, key)):
                self.exemptions["listed after damage"] += 1
            elif write is None or write.file != (listing.bucket, key):
                self.record_violation(
                    "I2",
                    f"{listing.coordinator} listed {format_file_id((listing.bucket, key))} "
                    f"with ETag {etag[:12]}, but {write.id if write else 'nobody'} wrote the "
                    "content with this ETag",
                )
            if key.encode() <= previous_key.encode() and previous_key:
                self.record_violation(
                    "I12",
                    f"{listing.coordinator} listed {key!r} after {previous_key!r}, out of order",
                )
            if listing.folder_of(key):
                self.record_violation(
                    "I12", f"{listing.coordinator} listed {key!r} in place of its folder"
                )
            previous_key = key
        if list(listing.folders) != sorted(set(listing.folders), key=str.encode):
            self.record_violation(
                "I12", f"{listing.coordinator} listed the folders {listing.folders} out of order"
            )
        for folder in listing.folders:
            self._check_folder(listing, folder)
        if self._is_strict_read(listing):
            self._check_freshness(listing)

    def _check_freshness(self, listing: Listing) -> None:
        """Check that a strict listing has no stale entry and omits no file (I9)."""
        keys = {key for key, _ in listing.entries}
        for key, etag in listing.entries:
            if write := self.history.by_etag.get(etag):
                self._report_if_stale(listing, (listing.bucket, key), [write.id])
        for file, writes in self.history.writes_by_file.items():
            if file[0] != listing.bucket or file[1] in keys:
                continue
            if listing.folder_of(file[1]) in listing.folders:
                continue
            strict_writes = [w for w in writes if self.is_strict(w) or w.is_delete]
            surviving_write = causality.find_undeleted_write(
                strict_writes, listing.started_at, listing.ended_at
            )
            if surviving_write and not self.registry.losses.excuse(
                "disk lost", self._is_excused_by_loss(surviving_write, listing)
            ):
                self.record_violation(
                    "I9",
                    f"{surviving_write.acked_label}, is not in the listing begun at "
                    f"{listing.started_at:.3f} through {listing.coordinator}",
                )
        self.tally.record_pass("I9")

    def _check_folder(self, listing: Listing, folder: str) -> None:
        """Check that a listed common prefix contains a file that may still exist (I2, I9)."""
        files = [file for file in self.history.writes_by_file if file[0] == listing.bucket]
        files = [file for file in files if listing.folder_of(file[1]) == folder]
        description = (
            f"{listing.coordinator} listed the folder {format_file_id((listing.bucket, folder))}"
        )
        if not files:
            self.record_violation("I2", f"{description}, but nobody wrote a file in it")
            return
        if not self._is_strict_read(listing) or any(
            not self._find_stale_read_proof(listing, file, [write.id])
            for file in files
            for write in reversed(self.history.writes_by_file[file])
            if write.may_have_executed and not write.is_delete
        ):
            return
        if any(map(self.registry.was_damaged, files)):
            self.exemptions["listed after damage"] += 1
        else:
            self.record_violation(
                "I9",
                f"{description} at {listing.started_at:.3f}, although all its files were deleted",
            )

    def on_bucket_change(self, change: BucketChange) -> None:
        """Check that an acknowledged bucket change is on a majority, and visible on all nodes (I9).

        Applies only in a healthy cluster, without concurrent changes to the bucket.
        """
        recovered_since = self.nodes.recovered_since if self.nodes.is_recovered() else None
        calm_since = change.started_at - PROPAGATION_S
        if (
            change.outcome != "acked"
            or not change.is_uncontended
            or recovered_since is None
            or recovered_since > calm_since
        ):
            return
        if any(lost_at >= calm_since for lost_at in self.data_lost_at.values()):
            self.tally.record_skip("I9", "bucket change beside a disk fault")
            return
        states = {
            host: mirror.buckets.get(change.bucket)
            for host, mirror in self.registry.mirrors.items()
        }
        stale_hosts = [
            host
            for host, state in states.items()
            if (state is not None and state.exists) == change.is_delete
        ]
        for host in stale_hosts:
            if 2 * len(stale_hosts) > len(states) or self.nodes.is_outdated(host, change):
                action = "deleted" if change.is_delete else "made"
                self.record_violation(
                    "I9",
                    f"bucket {change.bucket} was {action}, acknowledged at "
                    f"{change.ended_at:.3f}, but {host} does not know it",
                )
                return
        self.tally.record_pass("I9")
        if change.is_delete:
            self._bucket_deletions[change.bucket] = (change.started_at, change.ended_at)

    def _check_not_resurrected(self, read: ObservedRead, writes: list[Write]) -> None:
        """Check that files do not come back if their bucket is deleted and created again (I3)."""
        started_at, ended_at = self._bucket_deletions.get(read.bucket, (0.0, float("inf")))
        if read.started_at < ended_at:
            return
        resurrected_ids = [
            w.id
            for w in writes
            if w.id in read.visible_writes and w.execution_deadline() < started_at
        ]
        if resurrected_ids:
            self.record_violation(
                "I3",
                f"{read.coordinator} showed {', '.join(resurrected_ids)} of "
                f"{format_file_id(read.file)}, although the bucket was deleted afterwards, "
                f"acknowledged at {ended_at:.3f}",
            )
        else:
            self.tally.record_pass("I3")

    # Failures.

    def on_result(self, outcome: RequestResult) -> None:
        """Check that a request succeeded if the cluster was fault-free for `FAULT_FREE_S` (I15)."""
        self.check_availability(outcome)
        fault_free_since = self.nodes.world.calm_since
        if (
            fault_free_since is None
            or outcome.stale
            or outcome.started_at - fault_free_since < FAULT_FREE_S
            or outcome.timeout_s < TIMEOUT_MIN_S
            or not self.nodes.is_member_since(
                outcome.coordinator, outcome.started_at - FAULT_FREE_S
            )
        ):
            return
        bucket, _, key = outcome.target.partition("/")
        if self.registry.fragment_checks.is_unreadable((bucket, key)):
            self.exemptions["put back"] += 1
        elif outcome.transport_error or outcome.status >= 502 or outcome.status == 500:
            self.record_violation(
                "I15",
                f"{outcome.kind} of {outcome.target[:60]} through {outcome.coordinator}, "
                f"begun at {outcome.started_at:.3f}, ended with "
                f"{outcome.transport_error or outcome.status} after "
                f"{outcome.ended_at - outcome.started_at:.3f} s, although no fault is active "
                f"since {fault_free_since:.3f}: {outcome.error_body}",
            )
        else:
            self.tally.record_pass("I15")

    def record_violation(self, invariant: str, message: str) -> None:
        self.registry.record_violation(invariant, message)

    def record_pass(self, invariant: str) -> None:
        self.tally.record_pass(invariant)

    def describe_locations(self, *writes: Write) -> str:
        """Describe where writes are stored, for example `w7 is n1.3 on n1+n2`."""
        descriptions = []
        for write in writes:
            dots = sorted(self.registry.dots.get(write.id, ()))
            placement = ", ".join(
                f"{actor}.{counter} on "
                f"{'+'.join(self.registry.find_holders((row, actor, counter)))}"
                for row, actor, counter in dots
            )
            descriptions.append(f"{write.id} is {placement or 'nowhere'}")
        return "; ".join(descriptions)


def keeps_siblings(bucket: str) -> bool:
    """Return True for a permanent workload bucket that keeps siblings."""
    return bucket in BUCKETS and BUCKETS[bucket].conflicts != "latest"


def effective_quorums(
    bucket: str, member_count: int, *, r: int | None = None, w: int | None = None
) -> tuple[int, int, int]:
    """Return the effective N, R and W, given the cluster size and any per-request overrides."""
    properties = BUCKETS.get(bucket, BucketProperties())
    n = min(properties.n or 3, member_count)

    def resolve_quorum(override: int | None, bucket_setting: int | str | None) -> int:
        if override is not None:
            return override
        return min(bucket_setting, n) if isinstance(bucket_setting, int) else majority(n)

    return n, resolve_quorum(r, properties.r), resolve_quorum(w, properties.w)
