"""Sums up the members' erasure coding reports for each bucket."""

from collections.abc import Iterable, Mapping

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.features.erasure_coding.messages import BucketCoding, FragmentUsage, ReadCoding
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.replica.fan_out import query_members

TIMEOUT_S = 2.0
"""The timeout of status requests, in seconds."""


@attrs.frozen
class CodedTotal:
    """The large files of a bucket on all members, in bytes. Each file counts once."""

    coded_bytes: int
    saved_bytes: int
    """The disk space saved compared with replication."""

    is_measured: bool
    """False if `saved_bytes` is an estimate."""

    waiting_bytes: int
    is_exact: bool
    is_busy: bool
    wait_reason: str
    is_checking: bool
    owned_bytes: Mapping[str, int]
    """The size of the coded files whose records each member owns."""

    usages: Mapping[str, FragmentUsage]
    """The fragments of each member that has measured them."""

    is_counted: bool
    """False while a member that has responded knows none of its totals."""

    @property
    def content_on_disk(self) -> float:
        """The estimated size of the coded files after deduplication and compression."""
        usages = [usage for usage in self.usages.values() if usage.referenced and usage.data]
        if not usages:
            return self.coded_bytes
        stored_bytes = sum(usage.replicas * usage.data_stored / usage.data for usage in usages)
        return self.coded_bytes * stored_bytes / sum(usage.referenced for usage in usages)


async def read_totals(
    view: ClusterView, clock: IReactorTime, plans: Iterable[CodePlan], *, measures: bool = True
) -> dict[bytes, CodedTotal]:
    """Return cluster totals by bucket id, extrapolating for unresponsive members."""
    ring = view.ring
    partition_counts = {member.name: ring.partitions_owned(member.name) for member in ring.members}
    healthy_members = filter(view.is_healthy, partition_counts)
    replies, _ = await query_members(view, clock, healthy_members, ReadCoding(measures), TIMEOUT_S)
    share = sum(partition_counts[name] for name in replies) / max(sum(partition_counts.values()), 1)
    reports_by_bucket: dict[bytes, dict[str, BucketCoding]] = {}
    for name, reply in replies.items():
        for report in reply.buckets:
            reports_by_bucket.setdefault(report.bucket_id, {})[name] = report
    totals = {}
    for plan in plans:
        reports_by_member = reports_by_bucket.get(plan.bucket_id, {})
        reports = reports_by_member.values()
        copies_seen = max(min(plan.copies, len(ring.hosts)) * share, 1.0)
        totals[plan.bucket_id] = CodedTotal(
            coded_bytes=round(sum(report.coded for report in reports) / copies_seen),
            saved_bytes=_saved_bytes(
                plan, list(reports), min(plan.copies, len(ring.hosts)), copies_seen
            ),
            is_measured=measures
            and all(report.usage and report.usage.is_exact for report in reports),
            waiting_bytes=round(sum(report.waiting for report in reports) / copies_seen),
            is_exact=sum(report.is_counted for report in reports) == len(partition_counts),
            is_busy=any(report.is_busy for report in reports),
            wait_reason=next((report.why for report in reports if report.why), ""),
            is_checking=any(report.is_checking for report in reports),
            owned_bytes={name: report.coded for name, report in reports_by_member.items()},
            usages={
                name: report.usage for name, report in reports_by_member.items() if report.usage
            },
            is_counted=all(report.is_counted or report.coded for report in reports),
        )
    return totals


def _saved_bytes(
    plan: CodePlan, reports: list[BucketCoding], copies: int, copies_seen: float
) -> int:
    """Return the disk space that erasure coding saves in a bucket.

    The members in `reports` have `copies_seen` of the `copies` records of each file. If one of them
    has not measured its fragments, the result is calculated from the sizes of the files.
    """
    usages = [report.usage for report in reports if report.usage is not None]
    if len(usages) < len(reports):
        return round(sum(copies * report.coded - report.stored for report in reports) / copies_seen)
    compression = sum(u.data_stored for u in usages) / max(sum(u.data for u in usages), 1)
    # Only the owners that hold a fragment have counted their replica.
    replicas = sum(u.replicas for u in usages) * max(copies / plan.terms.holders, 1)
    return round((replicas * compression - sum(u.stored for u in usages)) * copies / copies_seen)
