"""Final check that large versions are erasure-coded, with no surplus replica or fragment (I25)."""

from collections.abc import Iterator

from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.rules.scheme import large_versions
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records import row_keys, set_aside
from sim.oracle.fragments import (
    FragmentPlace,
    RowContent,
    describe_fragment_places,
    fragment_content_id,
)
from sim.oracle.quiescent import FinalCheckerBase
from sim.world.schedule import EPOCH_S, START_S


class ErasureCodingChecker(FinalCheckerBase):
    """Final erasure coding checks. They require a stable ring."""

    def confirm_fragments_rebuilt(self) -> bool:
        """Return True if all lost fragments have been rebuilt."""
        fragment_checks = self.registry.fragment_checks
        if not fragment_checks.min_parity:
            return True
        for content in fragment_checks.lost_places.keys() - fragment_checks.revived_bodies:
            placement = self._find_placement(content[0])
            if (
                placement
                and fragment_checks.is_coded(content)
                and not _expected_places(*placement) <= fragment_checks.places[content]
            ):
                return False
        if any(self._describe_damage()):
            return False
        fragment_checks.lost_places.clear()
        return True

    def describe_problems(self) -> Iterator[str]:
        """Describe each missing, surplus or corrupt fragment, and each replica not yet encoded."""
        fragment_checks = self.registry.fragment_checks
        allowed_places = dict[RowContent, set[FragmentPlace]]()
        for node, row, plan, key, version in self._large_versions():
            content = (row, content_id(version.chunks))
            label = self.registry.describe_row(row)
            allowed_places[content] = _expected_places(plan, key)
            places = fragment_checks.places.get(content, set())
            is_revived = content in fragment_checks.revived_bodies
            if is_revived and not fragment_checks.can_survive(content, 0):
                allowed_places[content] = places
            elif version.coded and not allowed_places[content] <= places:
                yield f"{label} lacks fragments: {describe_fragment_places(places)}"
            elif not version.coded and plan.k > 1 and self._is_due(version):
                yield (
                    f"{node} still has a full replica of {label}: "
                    f"{describe_fragment_places(places)}"
                )
        for content, places in fragment_checks.places.items():
            surplus_places = places - allowed_places.get(content, set())
            if surplus_places and not (self._is_set_aside(content) or self.is_orphan(content)):
                label = self.registry.describe_row(content[0])
                yield f"fragments of {label} are left: {describe_fragment_places(surplus_places)}"
        yield from self._describe_damage()
        for node in self.world.running():
            if self.world.node(node).erasure_coding.builder.builds:
                yield f"{node} is still building a fragment"

    def check(self) -> None:
        """Report the first deviation from the expected fragment placement, if any."""
        if problem := next(self.describe_problems(), ""):
            self.record_violation("I25", f"At rest, {problem}")
        else:
            places = self.registry.fragment_checks.places
            self.record_pass("I25", sum(map(len, places.values())))
            for content in filter(places.get, places):
                self.registry.losses.excuse("disk lost", self.is_orphan(content))
            for _ in self.registry.fragment_checks.revived_bodies:
                self.live_checks.tally.record_skip("I25", "put back")

    def is_orphan(self, content: RowContent) -> bool:
        """Return True if it is reported, and a lost disk or member may have had the evidence."""
        checks = self.live_checks
        has_lost_rows = bool(checks.wiped_at or checks.damaged_starts or checks.removed_at)
        return has_lost_rows and any(
            content == (row_keys.row_key(bucket_id, key), digest)
            for node in self.world.running()
            for bucket_id, key, digest in self.world.node(node).erasure_coding.freeing.orphans
        )

    def _is_set_aside(self, content: RowContent) -> bool:
        return any(
            content == (row_keys.row_key(file.bucket_id, file.key), content_id(file.version.chunks))
            for node in self.world.running()
            for _, file in set_aside.walk_files(self.world.hosts[node].drive.view())
        )

    def _large_versions(self) -> Iterator[tuple[str, bytes, CodePlan, bytes, Version]]:
        for node, mirror in self.registry.mirrors.items():
            for row, record in mirror.records.items():
                has_chunks = any(version.chunks for version in record.versions)
                if has_chunks and (placement := self._find_placement(row)):
                    for version in large_versions(placement[1], record):
                        yield node, row, *placement, version

    def _find_placement(self, row: bytes) -> tuple[CodePlan, bytes] | None:
        """Return a row's fragment placement and key, or None if its bucket is deleted."""
        location = self.registry.locate(row)
        rings = self.idle_checks.rings
        if location is None or self.registry.is_bucket_deleted(row):
            return None
        bucket = self.registry.buckets[location.file[0]][location.bucket.generation]
        replicas = self.world.hosts[self.world.names[0]].config.replication.n
        plan = CodePlan.make(bucket, replicas, rings.latest.version, rings.active_rings()[0])
        return plan, location.file[1].encode()

    def _is_due(self, version: Version) -> bool:
        """Return False if clock skew has given the version a future timestamp."""
        return wall_ms_of(version.stamp) / 1000 < EPOCH_S + self.world.schedule.now - START_S

    def _describe_damage(self) -> Iterator[str]:
        for node, mirror in self.registry.mirrors.items():
            chunks = self.world.hosts[node].drive.chunks_durable
            is_damaged = node in self.live_checks.data_lost_at
            for row, fragment in mirror.fragments.items():
                content = fragment_content_id(row, fragment)
                if content in self.registry.fragment_checks.revived_bodies:
                    continue
                for digest in fragment.own_chunks:
                    data = chunks.get(digest)
                    if data is None or (is_damaged and digest_of(data) != digest):
                        yield f"{node} lacks a chunk of {self.registry.describe_row(content[0])}"


def _expected_places(plan: CodePlan, key: bytes) -> set[FragmentPlace]:
    return {(node, plan.k, index) for node, index in plan.holders(key).items()}
