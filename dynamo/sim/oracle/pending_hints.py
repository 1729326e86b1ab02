"""Checks reads and listings while hints are undelivered (I1, I3).

The checks run during a partition and right after it heals, with the default R and with R=1.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import attrs

from dynamo.sim.oracle import causality
from dynamo.sim.oracle.listings import ListingChecks
from dynamo.sim.oracle.operations import keeps_siblings, n_r_w
from dynamo.sim.oracle.quiescent import FinalChecks
from dynamo.sim.world.history import FileId, Write, path
from dynamo.sim.world.schedule import START_S

IN_FLIGHT_MAX_S = 6.0
"""Time after an acknowledgement until none of the write's messages is still in flight."""

FILES_MAX = 24
"""Maximum number of keys read during a partition."""


@attrs.frozen
class Shown:
    """The versions of a key that one read or listing returned."""

    node: str
    file: FileId
    r: int
    ids: frozenset[str]

    newest: bool
    """True if this is from a listing, which shows only the newest version."""

    @property
    def told(self) -> str:
        """A description for violation messages."""
        what = "the listing" if self.newest else "a read"
        return f"{what} by {self.node} at R={self.r}, which shows {sorted(self.ids)}"


class PendingHintChecks(FinalChecks):
    # When all nodes are back.

    def hinted(self, rows: Sequence[bytes]) -> list[bytes]:
        """Return the rows that have a pending hint for one of their owners."""
        return [
            row
            for row in rows
            if self.registry.locate(row) is not None
            and any(self.registry.hinted(row, owner) for owner in self.rest.owners(row))
        ]

    def readable(self, rows: Sequence[bytes]) -> None:
        """Check that acknowledged writes are visible before their hints are delivered.

        A returning owner reports that it may be stale, so fallbacks are queried too.
        """
        files = self._files(rows)
        nodes = self.world.running()
        # Compute this first, since read repair changes records and hints.
        known = {v.id for p in files for v in self._writes(p) if self._is_known_of(v)}
        for shown in self._ask(files, nodes):
            self._check_current(shown, known)

    def _check_current(self, shown: Shown, known_of: set[str]) -> None:
        """Check that a response has all required versions, and no superseded one."""
        file = shown.file
        r = shown.r
        lacking = self._lacking(shown, lambda v: self._quorums_overlap(v, r) or v.id in known_of)
        if lacking:
            self._lost(lacking, shown, "as soon as all nodes were back")
        writes = self._writes(file)
        known = [w for w in writes if w.id in shown.ids or self._quorums_overlap(w, r)]
        now = self.registry.now() + START_S
        pair = causality.stale(shown.ids, known, now, self.live.uncovered)
        if (
            pair is not None
            and self._quorums_overlap(pair[0], r)
            and not self.rest.forgotten(pair[1])
        ):
            u, v = pair
            self.broken(
                "I3",
                f"{v.id} of {path(file)} is in {shown.told} as soon as all nodes were back, "
                f"although {u.id} had replaced it; {self.live.locations(u, v)}; "
                f"{self.rest.records(file)}",
            )

    def _quorums_overlap(self, write: Write, r: int) -> bool:
        """Return True if R + W > N for this write."""
        n, _, w = n_r_w(write.bucket, self.live.members, w=write.w)
        return r + w > n

    def _is_known_of(self, v: Write) -> bool:
        """Return True if each owner has the write, or was down and expects hints.

        Such an owner counts toward a quorum only once the hint holders have responded. An owner
        that merely timed out is unaware of its hints.
        """
        if v.ended + IN_FLIGHT_MAX_S > self.world.schedule.now:
            return False
        for dot in sorted(self.registry.dots.get(v.id, ())):
            have = self.registry.holders(dot)
            owners = self.rest.owners(dot[0])
            if owners and all(o in have or self.registry.missed(dot, o) for o in owners):
                return True
        return False

    # During a partition.

    def reachable(self, rows: Sequence[bytes], away: Sequence[str]) -> None:
        """Check that empty responses from fallbacks never hide a reachable owner's version."""
        few = [row for row in rows if self._few(row, away)]
        nodes = [node for node in self.world.running() if node not in away]
        began = self.world.schedule.now
        for shown in self._ask(self._files(few)[:FILES_MAX], nodes):
            if shown.r != n_r_w(shown.file[0], self.live.members)[1]:
                continue
            lacking = self._lacking(
                shown, partial(self._is_there, away=away, began=began, r=shown.r)
            )
            if lacking:
                self._lost(lacking, shown, f"while {', '.join(away)} are partitioned")

    def _few(self, row: bytes, away: Sequence[str]) -> bool:
        """Return True if some, but not all, of a row's owners are partitioned away."""
        owners = self.rest.owners(row)
        return 0 < sum(owner not in away for owner in owners) < len(owners)

    def _is_there(self, v: Write, away: Sequence[str], began: float, r: int) -> bool:
        """Return True if a read that started at the time `began` must return the write `v`.

        It must if a reachable owner stored the write, and fewer than R reachable owners lacked it.
        """
        if v.ended + IN_FLIGHT_MAX_S > began:
            return False
        arrivals = self.registry.arrivals
        spoiled = self.live.spoiled
        for dot in sorted(self.registry.dots.get(v.id, ())):
            owners = [(owner,) for owner in self.rest.owners(dot[0]) if owner not in away]
            lacking = sum(not arrivals.everywhere(dot, one, began, spoiled) for one in owners)
            since = v.ended + IN_FLIGHT_MAX_S
            if lacking < r and any(arrivals.everywhere(dot, o, since, spoiled) for o in owners):
                return True
        return False

    # Shared helpers.

    def _writes(self, file: FileId) -> list[Write]:
        return self.history.at.get(file, [])

    def _files(self, rows: Sequence[bytes]) -> list[FileId]:
        found = [self.registry.locate(row) for row in rows]
        files = sorted({located.file for located in found if located is not None})
        return [p for p in files if keeps_siblings(p[0])]

    def _ask(self, files: Sequence[FileId], nodes: Sequence[str]) -> list[Shown]:
        """Read and list the keys through each of the nodes. Requests that fail are left out."""
        rs = {file: n_r_w(file[0], self.live.members)[1] for file in files}
        listings: list[tuple[str, str, int, dict[str, str]]] = []

        async def list_at(node: str, bucket: str, r: int) -> None:
            listed = await ListingChecks(self.rest).list_bucket(node, bucket, must=False, r=r)
            if listed is not None:
                listings.append((node, bucket, r, listed))

        for bucket, r in sorted({(p[0], r) for p, own in rs.items() for r in (own, 1)}):
            for node in nodes:
                self.world.schedule.spawn(list_at(node, bucket, r))
        work = [(node, p, r) for p, own in rs.items() for r in {own: 0, 1: 0} for node in nodes]
        found = [
            Shown(read.entry, read.file, read.r or 0, read.shown, False)
            for read in self.rest.reads(work, must=False)
        ]
        for node, bucket, r, listed in listings:
            for file in [p for p in files if p[0] == bucket]:
                etag = listed.get(file[1])
                if etag == "":
                    continue  # Too few owners can read the file now.
                write = None if etag is None else self.history.by_etag.get(etag)
                ids = frozenset((write.id,)) if write is not None else frozenset()
                found.append(Shown(node, file, r, ids, True))
        return found

    def _lacking(self, shown: Shown, due: Callable[[Write], bool]) -> Write | None:
        """Return a write that satisfies the predicate `due` but is not in the response, or None."""
        writes = self._writes(shown.file)
        lost = self.registry.losses.lost_writes
        owed = [v for v in causality.owed(writes) if v.id not in lost and due(v)]
        if owed:
            self.held("I1")
        if shown.newest and shown.ids:
            return None  # A listing shows one version of the key. Any of them will do.
        return next((v for v in owed if v.id not in shown.ids), None)

    def _lost(self, v: Write, shown: Shown, when: str) -> None:
        self.broken(
            "I1",
            f"{v.id} of {path(shown.file)}, acknowledged at {v.ended:.3f} by {v.entry}, is not in "
            f"{shown.told} {when}; {self.live.locations(v)}; {self.rest.records(shown.file)}",
        )
