"""Applies the availability rules to this node's buckets and its view of the members."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import attrs
from msgspec.structs import replace

from dynamo.kernel.coordinator.quorum_options import Defaults, max_replicas, resolve_options
from dynamo.kernel.coordinator.requests import STRICT, RequestOptions
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import has_versions
from dynamo.kernel.redundancy.locator import ShardLocator, list_members
from dynamo.kernel.redundancy.rules.availability import (
    BucketGroup,
    BucketRequirements,
    ClusterAvailability,
    LowerQuorumSuggestion,
    Replica,
    RingOutage,
)
from dynamo.kernel.redundancy.rules.failure_domains import FailureDomains
from dynamo.kernel.redundancy.rules.participants import Impairment
from dynamo.kernel.redundancy.rules.shards import FragmentPlacement
from dynamo.kernel.redundancy.s3_usage import S3UsageTracker
from dynamo.kernel.replica.read_dependencies import is_abandoned
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.wire.redundancy_messages import MemberReport

_DEFAULT_OPTIONS = RequestOptions()


class BucketSettings(NamedTuple):
    """The part of a bucket's configuration that affects its availability."""

    properties: BucketProperties
    is_versioned: bool = False
    scheme: FragmentPlacement | None = None
    is_used_through_s3: bool = False


@attrs.define(eq=False, repr=False)
class AvailabilityCache:
    """Computes the availability again when the members' health, the ring or a bucket changes."""

    view: Membership
    buckets: BucketTable
    defaults: Defaults
    locator: ShardLocator
    s3_usage: S3UsageTracker
    _inputs: object = None
    _availability: ClusterAvailability = attrs.field(factory=ClusterAvailability)

    def assess(self, reports: Mapping[str, MemberReport]) -> ClusterAvailability:
        """Return which requests fail now. `reports` are those of the last survey, if any."""
        view = self.view
        recovering = {
            name: report.incomplete for name, report in reports.items() if report.incomplete
        }
        revisions = view.revision, self.buckets.digest(), self.locator.coded.revision
        live_members = list(filter(view.is_healthy, list_members(view))) if reports else []
        impairments = {
            name: impairment
            for name in live_members
            if (impairment := self._find_impairment(name, reports.get(name)))
        }
        domains = FailureDomains.from_devices(
            {name: self._list_devices(name, reports.get(name)) for name in live_members}
        )
        inputs = revisions, view.ring, recovering, self.s3_usage.revision, impairments, domains
        if inputs != self._inputs and view.ring.members:
            down_members = frozenset(
                name for name in list_members(view) if not view.is_healthy(name)
            )
            stalled = frozenset(self._list_stalled(recovering, down_members))
            outage = RingOutage(
                view.ring, view.second_ring, down_members, stalled, impairments, domains
            )
            self._availability = self._assess_outage(outage)
            self._inputs = inputs
        return self._availability

    def group_buckets(self) -> dict[BucketSettings, list[str]]:
        """Return the names of the existing buckets by their settings."""
        schemes = self.locator.coded.schemes()
        groups: dict[BucketSettings, list[str]] = {}
        for bucket_id, bucket in self.buckets.live.items():
            bucket_properties = bucket.properties
            properties = BucketProperties(
                bucket_properties.n,
                bucket_properties.r,
                bucket_properties.w,
                bucket_properties.conflicts,
                bucket_properties.quorum,
            )
            settings = BucketSettings(
                properties,
                has_versions(bucket_properties),
                schemes.get(bucket_id),
                self.s3_usage.is_used(bucket_id),
            )
            groups.setdefault(settings, []).append(bucket.name)
        return groups

    def resolve_requirements(
        self, settings: BucketSettings, options: RequestOptions = _DEFAULT_OPTIONS
    ) -> BucketRequirements:
        """Return what requests with these options need in such a bucket."""
        rings = self.view.ring, self.view.second_ring
        read, write = (
            resolve_options(
                options, settings.properties, self.defaults, max_replicas(*rings, kind), kind
            )
            for kind in ("read", "write")
        )
        return BucketRequirements(read, write, settings.is_versioned, settings.scheme)

    def _find_impairment(self, name: str, report: MemberReport | None) -> Impairment:
        if report is None:
            return Impairment.UNRELIABLE
        if report.rejects_writes:
            return Impairment.UNWRITABLE
        is_reliable = report.ring and report.is_ready and not report.is_failing
        return Impairment.NONE if is_reliable else Impairment.UNRELIABLE

    def _list_devices(self, name: str, report: MemberReport | None) -> tuple[str, ...]:
        if report is not None and report.ring:
            return report.devices
        peer = self.view.peers.by_name.get(name)
        return (peer.info.disk.id,) if peer and peer.info and peer.info.disk else ()

    def _list_stalled(
        self, recovering: Mapping[str, Mapping[int, tuple[int, ...]]], down_members: frozenset[str]
    ) -> Iterator[Replica]:
        awaited_members = {name for name in down_members if not is_abandoned(self.view, name)}
        for name in recovering.keys() - down_members if awaited_members else ():
            for copies, partitions in recovering[name].items():
                for partition in partitions:
                    if awaited_members.intersection(self.view.ring.owners(partition, copies)):
                        yield name, copies, partition

    def _assess_outage(self, outage: RingOutage) -> ClusterAvailability:
        buckets = self.group_buckets() or {BucketSettings(BucketProperties()): []}
        return ClusterAvailability(
            tuple(self._assess_group(outage, *bucket) for bucket in buckets.items()),
            outage.can_change_buckets,
            outage.unwritable_members,
            outage.domains,
            self._assess_outage(attrs.evolve(outage, domains=FailureDomains()))
            if outage.domains.shared
            else None,
        )

    def _assess_group(
        self, outage: RingOutage, settings: BucketSettings, names: list[str]
    ) -> BucketGroup:
        reliefs: list[LowerQuorumSuggestion] = []
        # S3 clients cannot lower a quorum themselves, so their relief must change the bucket.
        if settings.is_used_through_s3 and outage.can_change_buckets:
            reliefs += self._suggest_lower_quorums(outage, settings, STRICT)
        return BucketGroup(
            names=tuple(sorted(names)),
            rest_outlook=outage.assess(self.resolve_requirements(settings)),
            s3_outlook=outage.assess(self.resolve_requirements(settings, STRICT)),
            is_used_through_s3=settings.is_used_through_s3,
            reliefs=tuple(
                reliefs or self._suggest_lower_quorums(outage, settings, _DEFAULT_OPTIONS)
            ),
        )

    def _suggest_lower_quorums(
        self, outage: RingOutage, settings: BucketSettings, options: RequestOptions
    ) -> Iterator[LowerQuorumSuggestion]:
        """Yield the largest R with which all reads and listings succeed, and the W for writes."""
        needs = self.resolve_requirements(settings, options)
        outlook = outage.assess(needs)
        properties = settings.properties
        r = needs.read.r
        for count in range(r - 1, 0, -1) if outlook.unreadable or not outlook.can_list else ():
            lowered_settings = settings._replace(properties=replace(properties, r=count))
            lowered_outlook = outage.assess(self.resolve_requirements(lowered_settings, options))
            if lowered_outlook.can_list and not lowered_outlook.unreadable:
                is_stale = count + needs.write.w <= needs.read.n
                yield LowerQuorumSuggestion("r", count, str(properties.r or "default"), is_stale)
                settings = lowered_settings
                outlook = lowered_outlook
                r = count
                break
        for count in range(needs.write.w - 1, 0, -1) if outlook.unwritable else ():
            lowered_settings = settings._replace(properties=replace(settings.properties, w=count))
            if not outage.assess(self.resolve_requirements(lowered_settings, options)).unwritable:
                is_stale = r + count <= needs.read.n
                yield LowerQuorumSuggestion("w", count, str(properties.w or "default"), is_stale)
                break
