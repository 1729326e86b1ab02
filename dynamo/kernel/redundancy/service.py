"""Builds this member's redundancy report, and collects all members' reports into a `Survey`."""

import json
from collections.abc import Iterable
from functools import partial
from hashlib import blake2b
from typing import Protocol

import attrs
from msgspec.structs import replace

from dynamo.errors import DynamoError
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.model.formats.versions import supports_object_lock
from dynamo.kernel.redundancy.availability import AvailabilityCache
from dynamo.kernel.redundancy.comparison import ReplicaComparisonTracker
from dynamo.kernel.redundancy.inventory import FINDINGS_MAX, Inventory
from dynamo.kernel.redundancy.locator import list_members
from dynamo.kernel.redundancy.rules.survey import Survey
from dynamo.kernel.redundancy.s3_usage import S3UsageTracker
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.state.standing_store import PurgeStandingStore
from dynamo.kernel.wire.message import AnyRequest
from dynamo.kernel.wire.redundancy_messages import (
    InspectFiles,
    MemberReport,
    OrphanedShards,
    ReadRedundancy,
)
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.runtime.outcomes import gather_results

REPORT_TIMEOUT_S = 2.5
"""Timeout for a member's report."""

HINTS_READ = 64
"""A member with this many pending hints is treated as stale in all its partitions."""


class UnownedRecords(Protocol):
    def list_possible_last_copies(self) -> dict[int, tuple[int, ...]]:
        """Return, by replication factor, the partitions whose owners may lack this node's files."""


class OrphanProvider:
    """The extension point for fragments without a record. The default knows of none."""

    def list_shards(self) -> OrphanedShards:
        """Return where the orphaned fragments are, of the keys that this member answers for."""
        return {}


class MemberHealthProvider:
    """The extension point for the node's self-check. The default finds nothing wrong."""

    def can_serve(self) -> bool:
        """Return False if this member is stopping, or a fault fails its readiness check."""
        return True

    def is_disk_hung(self) -> bool:
        return False

    def speed_report(self) -> SpeedReport:
        return SpeedReport()


@attrs.define(eq=False, repr=False, slots=False)
class RedundancyService:
    """The service that reports on the cluster's redundancy."""

    view: Membership
    inventory: Inventory
    dependencies: ReadDependencies
    disk: DiskHealthTracker
    comparison: ReplicaComparisonTracker
    unowned: UnownedRecords
    standing: PurgeStandingStore
    health: MemberHealthProvider = attrs.field(factory=MemberHealthProvider, init=False)
    orphans: OrphanProvider = attrs.field(factory=OrphanProvider, init=False)

    def __attrs_post_init__(self) -> None:
        self.locator = self.inventory.locator
        self._records = self.locator.repair.records
        self._clock = self.locator.repair.clock
        self.s3_usage = S3UsageTracker(self._clock)
        self.speeds: dict[str, tuple[float, SpeedReport]] = {}
        """The members' speed in the last survey, each after the time of its request."""
        defaults = self.locator.repair.defaults
        self.availability = AvailabilityCache(
            self.view, self._records.buckets, defaults, self.locator, self.s3_usage
        )

    def handlers(self) -> dict[type[AnyRequest], Handler]:
        return {InspectFiles: self.locator.handle_inspect, ReadRedundancy: self._build_report}

    async def survey(self) -> Survey:
        """Collect reports from all running members. Takes at most twice `REPORT_TIMEOUT_S`."""
        layout = self.view.layout
        survey = await self._gather_survey()
        is_steady = layout.stage == "steady" and layout == self.view.layout
        is_unverified = self.view.readiness.history.is_merge_unverified
        if is_unverified and is_steady and survey.proves_handover(self.view.name):
            self.standing.end_merge().addErrback(lambda failure: failure.trap(DynamoError))
        return survey

    async def has_unfinished_merge(self) -> bool:
        """Return True if the owners may lack files that a member has brought from another store."""
        view = self.view
        names = [name for name in view.peers.by_name if view.peers.has_foreign_files(name)]
        if view.readiness.history.is_merge_unverified:
            names.append(view.name)
        if not names:
            return False
        survey = await self.survey()
        return view.layout.stage != "steady" or not all(map(survey.proves_handover, names))

    async def _gather_survey(self) -> Survey:
        requested_at = self._clock.seconds()
        reports = await self._collect_reports(list_members(self.view), ReadRedundancy())
        for report in reports.values():
            self.s3_usage.merge(report.s3_ages, requested_at)
        self.speeds = {
            name: (requested_at, report.speed) for name, report in reports.items() if report.speed
        }
        stores = {name: report.store_epoch for name, report in reports.items()}
        reports = _expand_inspected(reports, stores)
        epoch = self._compute_epoch(reports)
        first_survey = self.assess(reports)
        uncompared_members = {name for name, report in reports.items() if report.compared != epoch}
        recovering = {
            name: report.incomplete for name, report in reports.items() if report.incomplete
        }
        peers = tuple(sorted(reports.keys() - recovering.keys()))
        all_partitions = dict.fromkeys(
            first_survey.copy_counts, tuple(range(self.view.ring.partitions))
        )
        # These members stay among the `peers`, so that the epoch cannot finish without them.
        recovering |= {name: all_partitions for name in reports if reports[name].is_catching_up}
        groups = (
            (True, first_survey.outdated),
            (False, sorted(uncompared_members.difference(first_survey.outdated))),
        )
        for new_reports in await gather_results(
            self._collect_reports(names, ReadRedundancy(is_outdated, epoch, peers, recovering))
            for is_outdated, names in groups
            if names
        ):
            reports |= _expand_inspected(new_reports, stores)
        for name, report in reports.items():
            if report.compared != epoch:
                reports[name] = replace(report, behind={}, uncompared=all_partitions)
        return self.assess(reports)

    def _compute_epoch(self, reports: dict[str, MemberReport]) -> bytes:
        """Return a value that changes whenever a hint may have been lost, or the owners change."""
        members = {
            name: (report.boot, report.ring, report.unstored_hints, bool(report.incomplete))
            for name, report in reports.items()
        }
        return _digest([members, sorted(self._records.buckets.copy_counts(self.view.ring.copies))])

    def assess(self, reports: dict[str, MemberReport]) -> Survey:
        """Combine member reports with the current ring and liveness into a `Survey`."""
        view = self.view
        buckets = self._records.buckets
        names = list_members(self.view)
        live_members = set(filter(view.is_healthy, names))
        copy_counts = {bucket.properties.n or view.ring.copies for bucket in buckets.by_id.values()}
        return Survey(
            ring=view.ring,
            copy_counts=sorted({view.ring.copies, *copy_counts}),
            is_default_unused=bool(copy_counts) and view.ring.copies not in copy_counts,
            reports={name: report for name, report in reports.items() if name in live_members},
            schemes=self.locator.coded.schemes(),
            deleted_buckets={
                bucket_id: retained.generation for bucket_id, retained in buckets.retained.items()
            },
            bucket_names={bucket_id: bucket.name for bucket_id, bucket in buckets.by_id.items()},
            locked_buckets=frozenset(
                bucket_id
                for bucket_id, bucket in buckets.live.items()
                if supports_object_lock(bucket.properties)
            ),
            down=frozenset(names) - live_members,
            silent=frozenset(live_members - reports.keys()),
            availability=self.availability.assess(reports),
        )

    async def _collect_reports(
        self, names: Iterable[str], op: ReadRedundancy
    ) -> dict[str, MemberReport]:
        live_members = filter(self.view.is_healthy, names)
        return (await query_members(self.view, self._clock, live_members, op, REPORT_TIMEOUT_S))[0]

    async def _build_report(self, op: ReadRedundancy) -> MemberReport:
        view = self.view
        inventory = self.inventory
        records = self._records
        if not view.joined:
            return MemberReport(self.locator.boot, "", "has not joined the cluster yet")
        comparison = self.comparison
        if op.epoch:
            await comparison.advance(op.epoch, {name: {} for name in op.peers} | op.recovering)
        await inventory.refresh(op.is_outdated)
        targets = dict.fromkeys(filter(view.is_healthy, sorted(records.hints.counts)))
        hints = await records.preloader.call(partial(self._read_hints, targets)) if targets else {}
        last_scan = inventory.last_scan
        unverified_reason = inventory.unverified_reason()
        handovers = self.unowned.list_possible_last_copies()
        if not unverified_reason and handovers:
            unverified_reason = "is still handing files over to their owners"
        if is_cut_short := len(last_scan.findings) >= FINDINGS_MAX:
            unverified_reason = "has too many degraded or moving files to report them all"
        inspected = last_scan.inspected if inventory.covers_placement and not is_cut_short else {}
        is_disk_hung = self.health.is_disk_hung()
        return MemberReport(
            boot=self.locator.boot,
            ring=view.ring.version,
            unverified=unverified_reason,
            is_failing=bool(self.disk.recent_errors) or is_disk_hung,
            incomplete=self.list_incomplete(),
            hints=hints,
            awaits=tuple(filter(self._may_have_missed_writes, list_members(view))),
            inspected=inspected if op.is_outdated else {},
            inspected_digest=_digest(inspected),
            findings=tuple(last_scan.findings),
            lost=tuple(last_scan.lost.values()),
            unstored_hints=records.hints.failed_stores + records.hints.finished_backlogs,
            compared=comparison.epoch if op.epoch else comparison.finished_epoch,
            behind=comparison.behind,
            uncompared=comparison.uncompared,
            store_epoch=inventory.node_state.store_epoch,
            hinted_by=tuple(filter(self._has_stranded_hints, list_members(view))),
            s3_ages=self.s3_usage.list_ages(),
            handovers=handovers,
            is_ready=self.health.can_serve(),
            rejects_writes=self.disk.rejects_writes or is_disk_hung,
            devices=self.disk.devices,
            speed=self.health.speed_report(),
            is_catching_up=comparison.check_postponed(),
            merging=tuple(filter(self._has_stranded_files, list_members(view))),
            orphans=self.orphans.list_shards(),
        )

    def _read_hints(self, targets: Iterable[str]) -> dict[str, tuple[int, ...]]:
        records = self._records
        ring = self.view.ring
        by_target = {}
        for target in targets:
            if rows := records.hints.read_batch(records.engine.view(), target, b"", HINTS_READ):
                partitions = {ring.partition(hint.bucket_id, hint.key) for _, hint in rows}
                by_target[target] = tuple(sorted(partitions)) if len(rows) < HINTS_READ else ()
        return by_target

    def _may_have_missed_writes(self, name: str) -> bool:
        """Return True for a member that is down, and may have writes that this one lacks."""
        if self.view.is_healthy(name):
            return False
        if self.comparison.may_have_missed_writes(name):
            return True
        peer = self.view.peers.by_name.get(name)
        return peer is None or peer.info is None or self._has_stranded_hints(name)

    def _has_stranded_hints(self, name: str) -> bool:
        """Return True for a member that is down, and last reported hints for this one."""
        peer = self.view.peers.by_name.get(name)
        has_hints = peer and peer.info and peer.info.hints.get(self.view.name)
        return bool(has_hints) and not self.view.is_healthy(name)

    def _has_stranded_files(self, name: str) -> bool:
        return not self.view.is_healthy(name) and self.view.peers.has_foreign_files(name)

    def list_incomplete(self) -> dict[int, tuple[int, ...]]:
        ring = self.view.ring
        buckets = self._records.buckets
        if self.dependencies.node_state.has_all_data and not buckets.previous_copies:
            return {}
        by_copies = {
            copies: tuple(
                partition
                for partition in range(ring.partitions)
                if self._is_filling(partition, copies)
            )
            for copies in sorted(buckets.copy_counts(ring.copies))
        }
        return {copies: partitions for copies, partitions in by_copies.items() if partitions}

    def _is_filling(self, partition: int, copies: int) -> bool:
        dependencies = self.dependencies
        owners = self.view.ring.owners(partition, copies)
        if any(missing for _, missing in dependencies.new_owners.sources(partition, copies)):
            return True
        sources = dependencies.state.owners_with_missed_writes(partition, copies, owners)
        return bool(sources) and not dependencies.node_state.has_all_data


def _expand_inspected(
    reports: dict[str, MemberReport], stores: dict[str, str]
) -> dict[str, MemberReport]:
    digest = _digest(stores)
    return {
        name: replace(report, inspected=stores) if report.inspected_digest == digest else report
        for name, report in reports.items()
    }


def _digest(state: object) -> bytes:
    return blake2b(json.dumps(state, sort_keys=True).encode(), digest_size=16).digest()
