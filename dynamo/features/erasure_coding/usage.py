"""Measures the disk usage of this member's fragments per bucket, on demand.

A measurement reads the fragment rows, then the sizes of a sample of chunk files. Large buckets are
measured in the background, and the previous result is served meanwhile.
"""

from collections import Counter
from itertools import islice
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.features.erasure_coding.messages import FragmentUsage
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rules.placement import CodePlan, Terms
from dynamo.features.erasure_coding.rules.sampling import ChunkSample
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import fragment_rows, record_rows
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.runtime.locks import Lock

# Limits per step: rows or files read, and chunks listed in those rows.
READS_PER_STEP = 64
CHUNKS_PER_STEP = 10_000

# How long a caller waits for a new result, in steps and in seconds.
PROMPT_STEPS = 16
PROMPT_S = 0.5

REST_PER_STEP_S = 0.5
"""Seconds for which a result is reused, for each step that it took beyond `PROMPT_STEPS`."""


class UsageResult(NamedTuple):
    """The measured disk usage of one bucket."""

    terms: Terms
    usage: FragmentUsage


@attrs.define(eq=False, repr=False)
class _Measurement:
    """A measurement in progress."""

    plan: CodePlan
    records: RecordStore
    commits: int
    """The store's commit count when the measurement began."""

    steps: int = 0
    _cursor: bytes | None = b""
    _fragments: ChunkSample[bool] = attrs.field(factory=ChunkSample)
    """Sampled fragment chunks: whether each is data."""

    _replicas: ChunkSample[float] = attrs.field(factory=ChunkSample)
    """The chunks that this member would keep without erasure coding, with their lengths."""

    _sums: Counter[str] = attrs.field(factory=Counter)

    def step(self) -> UsageResult | None:
        """Do a bounded piece of work, in any thread. Return the result when it is complete."""
        self.steps += 1
        if self._cursor is not None:
            self._cursor = self._read_rows(self._cursor)
            return None
        sample = self._fragments
        sums = self._sums
        for digest in list(islice(sample.values, READS_PER_STEP)):
            is_data = sample.values.pop(digest)
            stored_bytes, content_bytes = (
                sample.weight * n for n in self.records.chunks.measure(digest)
            )
            sums.update(stored=stored_bytes)
            if is_data:
                sums.update(data_stored=stored_bytes, data=content_bytes)
        if sample.values:
            return None
        replica_bytes = round(self._replicas.weight * sum(self._replicas.values.values()))
        is_exact = sample.weight == self._replicas.weight == 1
        sizes = sums["stored"], sums["data"], sums["data_stored"], replica_bytes
        free_bytes = self.records.chunks.free_bytes()
        return UsageResult(
            self.plan.terms, FragmentUsage(*sizes, is_exact, sums["referenced"], free_bytes)
        )

    def _read_rows(self, start: bytes) -> bytes | None:
        view = self.records.engine.view()
        chunk_count = 0
        rows = fragment_rows.scan_row_keys(view, self.plan.bucket_id, start)
        for number, row in enumerate(list(islice(rows, READS_PER_STEP + 1))):
            if number == READS_PER_STEP or chunk_count > CHUNKS_PER_STEP:
                return row
            if (fragment := fragment_rows.read_intact_row(view, row)) is not None:
                self._add_fragment(view, row, fragment)
                chunk_count += len(fragment.chunks)
        return None

    def _add_fragment(self, view: View, row: bytes, fragment: Fragment) -> None:
        plan = self.plan
        for digest in fragment.own_chunks:
            self._fragments.add(digest, fragment.index < fragment.k)
        if row != next(iter(fragment_rows.scan_row_keys(view, row[:-2]))):
            return  # The file was counted with its first local fragment.
        record = record_rows.read_stored(
            view, record_rows.RECORDS, plan.bucket_id, fragment.key
        ).record
        for version in record.versions:
            if version.coded and version.chunks == fragment.chunks:
                self._sums["referenced"] += version.size
                for digest in version.chunks:
                    self._replicas.add(digest, version.size / len(version.chunks))


@attrs.define(eq=False, repr=False)
class UsageMeter:
    """Runs and caches this member's usage measurements."""

    plans: CodePlanRegistry
    clock: IReactorTime
    _results: dict[bytes, UsageResult] = attrs.field(factory=dict)
    _validity: dict[bytes, tuple[int, float]] = attrs.field(factory=dict)
    """For each result, the number of commits that it reflects, and until when it is reused."""

    _measurements: dict[bytes, _Measurement] = attrs.field(factory=dict)
    _lock: Lock = attrs.field(factory=Lock)

    def latest_result(self, plan: CodePlan) -> UsageResult | None:
        """Return the latest result under this plan, or None if there is none yet."""
        result = self._results.get(plan.bucket_id)
        return result if result is not None and result.terms == plan.terms else None

    async def refresh(self, plans: list[CodePlan]) -> None:
        """Measure those of the buckets whose results are out of date, and wait briefly for it."""
        records = self.plans.records
        now = self.clock.seconds()
        for bucket_id in self._results.keys() - self.plans.watched_buckets.keys():
            del self._results[bucket_id], self._validity[bucket_id]
        free_bytes = await records.preloader.call(records.chunks.free_bytes)
        for plan in plans:
            commits, valid_until = self._validity.get(plan.bucket_id, (0, 0.0))
            last_result = self.latest_result(plan)
            is_current = last_result and (commits, last_result.usage.free) == (
                records.committer.commits,
                free_bytes,
            )
            if last_result is None or (not is_current and now >= valid_until):
                measurement = _Measurement(plan, records, records.committer.commits)
                self._measurements.setdefault(plan.bucket_id, measurement)
        for _ in range(PROMPT_STEPS * len(plans)):
            if self.clock.seconds() >= now + PROMPT_S or not await self.step():
                break

    async def step(self) -> bool:
        """Advance the measurement that has had the fewest steps. Return False if there is none."""
        async with self._lock:
            if not self._measurements:
                return False
            bucket_id, measurement = min(self._measurements.items(), key=lambda item: item[1].steps)
            if (result := await self.plans.records.preloader.call(measurement.step)) is not None:
                rest_s = REST_PER_STEP_S * max(measurement.steps - PROMPT_STEPS, 0)
                self._results[bucket_id] = result
                self._validity[bucket_id] = measurement.commits, self.clock.seconds() + rest_s
                del self._measurements[bucket_id]
            return True
