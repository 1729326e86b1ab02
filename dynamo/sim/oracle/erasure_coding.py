"""Final check that large versions are erasure-coded, with no surplus replica or fragment (I25)."""

from __future__ import annotations

from collections.abc import Iterator

from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.rules.scheme import large_versions
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.sim.oracle.fragments import Place, RowContent, content_of, describe_places
from dynamo.sim.oracle.quiescent import FinalChecks
from dynamo.sim.world.schedule import EPOCH_S, START_S


class ErasureCodingChecks(FinalChecks):
    """Final erasure coding checks. They require a stable ring."""

    def has_recovered(self) -> bool:
        """Return True if all lost fragments have been rebuilt."""
        coded = self.registry.coded
        if not coded.spare:
            return True
        for content in coded.gone.keys() - coded.revived:
            found = self._plan_of(content[0])
            if found and coded.is_coded(content) and not _wanted(*found) <= coded.places[content]:
                return False
        if any(self._damaged()):
            return False
        coded.gone.clear()
        return True

    def faults(self) -> Iterator[str]:
        """Describe each missing, surplus or corrupt fragment, and each replica not yet encoded."""
        coded = self.registry.coded
        allowed = dict[RowContent, set[Place]]()
        for name, row, plan, key, version in self._large_versions():
            content = (row, content_id(version.chunks))
            label = self.registry.told(row)
            allowed[content], places = _wanted(plan, key), coded.places.get(content, set())
            if content in coded.revived and not coded.survives(content, 0):
                allowed[content] = places
            elif version.coded and not allowed[content] <= places:
                yield f"{label} lacks fragments: {describe_places(places)}"
            elif not version.coded and plan.k > 1 and self._is_due(version):
                yield f"{name} still has a full replica of {label}: {describe_places(places)}"
        for content, places in coded.places.items():
            if left := places - allowed.get(content, set()):
                label = self.registry.told(content[0])
                yield f"fragments of {label} are left: {describe_places(left)}"
        yield from self._damaged()
        for name in self.world.running():
            if self.world.node(name).erasure_coding.builder.builds:
                yield f"{name} is still building a fragment"

    def check(self) -> None:
        """Report the first deviation from the expected fragment placement, if any."""
        if fault := next(self.faults(), ""):
            self.broken("I25", f"At rest, {fault}")
        else:
            self.held("I25", sum(map(len, self.registry.coded.places.values())))

    def _large_versions(self) -> Iterator[tuple[str, bytes, CodePlan, bytes, Version]]:
        for name, mirror in self.registry.mirrors.items():
            for row, record in mirror.records.items():
                if any(v.chunks for v in record.versions) and (found := self._plan_of(row)):
                    yield from ((name, row, *found, v) for v in large_versions(found[1], record))

    def _plan_of(self, row: bytes) -> tuple[CodePlan, bytes] | None:
        """Return a row's fragment placement and key, or None if its bucket is deleted."""
        found = self.registry.locate(row)
        rings = self.rest.rings
        if found is None or self.registry.is_gone(row):
            return None
        bucket = self.registry.buckets[found.file[0]][found.bucket.generation]
        copies = self.world.hosts[self.world.names[0]].config.replication.n
        plan = CodePlan.make(bucket, copies, rings.latest.version, rings.rings()[0])
        return plan, found.file[1].encode()

    def _is_due(self, version: Version) -> bool:
        """Return False if clock skew has given the version a future timestamp."""
        return wall_ms_of(version.stamp) / 1000 < EPOCH_S + self.world.schedule.now - START_S

    def _damaged(self) -> Iterator[str]:
        for name, mirror in self.registry.mirrors.items():
            stored = self.world.hosts[name].drive.chunks_durable
            is_spoiled = name in self.live.spoiled
            for row, fragment in mirror.fragments.items():
                content = content_of(row, fragment)
                for digest in () if content in self.registry.coded.revived else fragment.own_chunks:
                    data = stored.get(digest)
                    if data is None or (is_spoiled and digest_of(data) != digest):
                        yield f"{name} lacks a chunk of {self.registry.told(content[0])}"


def _wanted(plan: CodePlan, key: bytes) -> set[Place]:
    return {(name, plan.k, index) for name, index in plan.holders(key).items()}
