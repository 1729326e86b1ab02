"""Checks reads and listings while hints are undelivered (I1, I3).

The checks run during a partition and right after it heals, with the default R and with R=1.
"""

from collections.abc import Callable, Sequence
from functools import partial

import attrs

from sim.oracle import causality
from sim.oracle.listings import ListingChecker
from sim.oracle.operations import effective_quorums, keeps_siblings
from sim.oracle.quiescent import FinalCheckerBase
from sim.world.history import FileId, Write
from sim.world.schedule import START_S

IN_FLIGHT_MAX_S = 6.0
"""Time after an acknowledgement until none of the write's messages is still in flight."""

FILES_MAX = 24
"""Maximum number of keys read during a partition."""


@attrs.frozen
class VisibleVersions:
    """The versions of a key that one read or listing returned."""

    node: str
    file: FileId
    r: int
    ids: frozenset[str]

    is_listing: bool
    """True if this is from a listing, which shows only the newest version."""

    @property
    def description(self) -> str:
        """A description for violation messages."""
        source = "the listing" if self.is_listing else "a read"
        return f"{source} by {self.node} at R={self.r}, which shows {sorted(self.ids)}"


class PendingHintChecker(FinalCheckerBase):
    # When all nodes are back.

    def hinted_rows(self, rows: Sequence[bytes]) -> list[bytes]:
        """Return the rows that have a pending hint for one of their owners."""
        return [
            row
            for row in rows
            if self.registry.locate(row) is not None
            and any(
                self.registry.find_hint_holders(row, owner)
                for owner in self.idle_checks.owners(row)
            )
        ]

    def check_readable(self, rows: Sequence[bytes]) -> None:
        """Check that acknowledged writes are visible before their hints are delivered.

        A returning owner reports that it may be stale, so fallbacks are queried too.
        """
        files = self._sibling_files(rows)
        nodes = self.world.running()
        # Compute this first, since read repair changes records and hints.
        expected_ids = {
            v.id for file in files for v in self._file_writes(file) if self.is_expected_by_owners(v)
        }
        for observation in self._read_and_list(files, nodes):
            self.check_current(observation, expected_ids)

    def check_current(self, observation: VisibleVersions, expected_ids: set[str]) -> None:
        """Check that a response has all required versions, and no superseded one."""
        file = observation.file
        r = observation.r
        missing_write = self._find_missing_write(
            observation, lambda write: self._quorums_overlap(write, r) or write.id in expected_ids
        )
        if missing_write:
            self._report_lost_write(missing_write, observation, "as soon as all nodes were back")
        writes = self._file_writes(file)
        strict_writes = [
            w for w in writes if w.id in observation.ids or self._quorums_overlap(w, r)
        ]
        now = self.registry.now() + START_S
        pair = causality.find_stale_version(
            observation.ids, strict_writes, now, self.live_checks.excuse_reappearance
        )
        if (
            pair is not None
            and self._quorums_overlap(pair[0], r)
            and not self.registry.losses.excuse("disk lost", self.idle_checks.was_lost(pair[1]))
        ):
            newer, older = pair
            self.record_violation(
                "I3",
                f"{older.label} is in {observation.description} as soon as all nodes were back, "
                f"although {newer.id} had replaced it; "
                f"{self.live_checks.describe_locations(newer, older)}; "
                f"{self.idle_checks.describe_records(file)}",
            )

    def _quorums_overlap(self, write: Write, r: int) -> bool:
        """Return True if R + W > N for this write."""
        n, _, w = effective_quorums(write.bucket, self.live_checks.member_count, w=write.w)
        return r + w > n

    def is_expected_by_owners(self, write: Write) -> bool:
        """Return True if each owner has the write, or was down and expects hints.

        Such an owner counts toward a quorum only once the hint holders have responded. An owner
        that merely timed out is unaware of its hints.
        """
        if write.ended_at + IN_FLIGHT_MAX_S > self.world.schedule.now:
            return False
        for dot in sorted(self.registry.dots.get(write.id, ())):
            holders = self.registry.find_holders(dot)
            owners = self.idle_checks.owners(dot[0])
            if owners and all(
                owner in holders or self.registry.is_hinted_while_down(dot, owner)
                for owner in owners
            ):
                return True
        return False

    # During a partition.

    def check_reachable(self, rows: Sequence[bytes], isolated_nodes: Sequence[str]) -> None:
        """Check that empty responses from fallbacks never hide a reachable owner's version."""
        split_rows = [row for row in rows if self._has_split_owners(row, isolated_nodes)]
        nodes = [node for node in self.world.running() if node not in isolated_nodes]
        started_at = self.world.schedule.now
        for observation in self._read_and_list(self._sibling_files(split_rows)[:FILES_MAX], nodes):
            r = observation.r
            if r != self._default_r(observation.file):
                continue
            is_required = partial(
                self.must_be_visible, isolated_nodes=isolated_nodes, started_at=started_at, r=r
            )
            if missing_write := self._find_missing_write(observation, is_required):
                self._report_lost_write(
                    missing_write, observation, f"while {', '.join(isolated_nodes)} are partitioned"
                )

    def _has_split_owners(self, row: bytes, isolated_nodes: Sequence[str]) -> bool:
        """Return True if some, but not all, of a row's owners are partitioned away."""
        owners = self.idle_checks.owners(row)
        return 0 < sum(owner not in isolated_nodes for owner in owners) < len(owners)

    def must_be_visible(
        self, write: Write, isolated_nodes: Sequence[str], started_at: float, r: int
    ) -> bool:
        """Return True if a read that started at the time `started_at` must return `write`.

        It must if a reachable owner stored the write, and fewer than R reachable owners lacked it.
        """
        if write.ended_at + IN_FLIGHT_MAX_S > started_at:
            return False
        arrivals = self.registry.arrivals
        data_lost_at = self.live_checks.data_lost_at
        for dot in sorted(self.registry.dots.get(write.id, ())):
            owners = [
                (owner,) for owner in self.idle_checks.owners(dot[0]) if owner not in isolated_nodes
            ]
            missing_count = sum(
                not arrivals.is_on_all_owners(dot, owner, started_at, data_lost_at)
                for owner in owners
            )
            delivered_at = write.ended_at + IN_FLIGHT_MAX_S
            if missing_count < r and any(
                arrivals.is_on_all_owners(dot, owner, delivered_at, data_lost_at)
                for owner in owners
            ):
                return True
        return False

    # Shared helpers.

    def _default_r(self, file: FileId) -> int:
        return effective_quorums(file[0], self.live_checks.member_count)[1]

    def _file_writes(self, file: FileId) -> list[Write]:
        return self.history.writes_by_file.get(file, [])

    def _sibling_files(self, rows: Sequence[bytes]) -> list[FileId]:
        locations = [self.registry.locate(row) for row in rows]
        files = sorted({location.file for location in locations if location is not None})
        return [file for file in files if keeps_siblings(file[0])]

    def _read_and_list(
        self, files: Sequence[FileId], nodes: Sequence[str]
    ) -> list[VisibleVersions]:
        """Read and list the keys through each of the nodes. Requests that fail are left out."""
        reads = [(file, r) for file in files for r in dict.fromkeys((self._default_r(file), 1))]
        listings: list[tuple[str, str, int, dict[str, str]]] = []

        async def list_through(node: str, bucket: str, r: int) -> None:
            etags = await ListingChecker(self.idle_checks).list_bucket(
                node, bucket, must_succeed=False, r=r
            )
            if etags is not None:
                listings.append((node, bucket, r, etags))

        for bucket, r in sorted({(file[0], r) for file, r in reads}):
            for node in nodes:
                self.world.schedule.spawn(list_through(node, bucket, r))
        jobs = [(node, file, r) for file, r in reads for node in nodes]
        observations = [
            VisibleVersions(read.coordinator, read.file, read.r or 0, read.visible_writes, False)
            for read in self.idle_checks.run_reads(jobs, must_succeed=False)
        ]
        for node, bucket, r, etags in listings:
            for file in [file for file in files if file[0] == bucket]:
                etag = etags.get(file[1])
                if etag == "":
                    continue  # Too few owners can read the file now.
                write = None if etag is None else self.history.by_etag.get(etag)
                ids = frozenset((write.id,)) if write is not None else frozenset()
                observations.append(VisibleVersions(node, file, r, ids, True))
        return observations

    def _find_missing_write(
        self, observation: VisibleVersions, is_required: Callable[[Write], bool]
    ) -> Write | None:
        """Return a write that satisfies `is_required` but is not in the response, or None."""
        writes = self._file_writes(observation.file)
        excuse = self.registry.losses.excuse_write
        required_writes = [
            v for v in causality.required_writes(writes) if is_required(v) and not excuse(v.id)
        ]
        if required_writes:
            self.record_pass("I1")
        if observation.is_listing and observation.ids:
            return None  # A listing shows one version of the key. Any of them will do.
        return next((v for v in required_writes if v.id not in observation.ids), None)

    def _report_lost_write(self, write: Write, observation: VisibleVersions, occasion: str) -> None:
        self.record_violation(
            "I1",
            f"{write.acked_label} by {write.coordinator}, is not in {observation.description} "
            f"{occasion}; {self.live_checks.describe_locations(write)}; "
            f"{self.idle_checks.describe_records(observation.file)}",
        )
