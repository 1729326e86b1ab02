"""Checks of what nodes show while hints still wait to be delivered (I1, I3).

They run once while some nodes are cut off and only the others answer, and once as soon as all nodes
see each other again. Keys are read and buckets are listed, with the bucket's own R and with R=1.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import attrs

from dynamo.kernel.model.bucket import BucketProperties
from dynamo.sim.clients.workload import BUCKETS
from dynamo.sim.oracle import causality
from dynamo.sim.oracle.listings import WHOLE, ListingChecks
from dynamo.sim.oracle.operations import n_r_w, name
from dynamo.sim.oracle.quiescent import QuiescentChecks
from dynamo.sim.world.history import Place, Write
from dynamo.sim.world.schedule import START_S

LATEST = BucketProperties(conflicts="latest")
"""Stands for a bucket that is unknown. Buckets that keep only the newest version are not
checked."""

OVER_S = 6.0
"""Time after an acknowledgement until no message about the write is on its way any more."""

PLACES_MAX = 24
"""Number of keys that are read while some nodes are cut off."""


@attrs.frozen
class Shown:
    """The versions of a key that a node shows if R nodes are asked."""

    node: str
    place: Place
    r: int
    ids: frozenset[str]
    """Ids of the writes."""

    newest: bool
    """True if this is from a listing, which shows only the newest version."""

    @property
    def told(self) -> str:
        """Return this answer as text."""
        what = "the listing" if self.newest else "a read"
        return f"{what} by {self.node} at R={self.r}, which shows {sorted(self.ids)}"


@attrs.define(eq=False)
class PendingHintChecks:
    """The reads and listings that are sent while hints wait."""

    rest: QuiescentChecks
    """Gives access to the cluster and the clients."""

    listing: ListingChecks

    # When all nodes are back.

    def hinted(self, rows: Sequence[bytes]) -> list[bytes]:
        """Return those of the rows for which some node keeps a hint for an owner."""
        registry = self.rest.registry
        return [
            row
            for row in rows
            if registry.locate(row) is not None
            and any(registry.hinted(row, owner) for owner in self.rest.owners(row))
        ]

    def readable(self, rows: Sequence[bytes]) -> None:
        """Check that reads and listings show what W nodes acknowledged, before hints are delivered.

        An owner that was down says that it may have missed something. Then the fallbacks are asked
        too.
        """
        places = self._places(rows)
        nodes = self.rest.world.running()
        # This must be known before the reads, because they repair records and change hints.
        known = {v.id for p in places for v in self._writes(p) if self._is_known_of(v)}
        for shown in self._ask(places, nodes):
            self._abreast(shown, known)

    def _abreast(self, shown: Shown, known_of: set[str]) -> None:
        """Check that an answer shows the versions it must, and none that was replaced."""
        place, r = shown.place, shown.r
        lacking = self._lacking(shown, lambda v: self._met(v, r) or v.id in known_of)
        if lacking:
            self._lost(lacking, shown, "as soon as all nodes were back")
        writes = self._writes(place)
        known = [w for w in writes if w.id in shown.ids or self._met(w, r)]
        now = self.rest.live.now() + START_S
        pair = causality.stale(shown.ids, known, now, self.rest.live.uncovered)
        if pair is not None and self._met(pair[0], r) and not self.rest.forgotten(pair[1]):
            u, v = pair
            self._broken(
                "I3",
                f"{v.id} of {name(place)} is in {shown.told} as soon as all nodes were back, "
                f"although {u.id} had replaced it; {self.rest.live._dots(u, v)}; "
                f"{self.rest.records(place)}",
            )

    def _met(self, write: Write, r: int) -> bool:
        """Return True if any R nodes include one of the W nodes that acknowledged the write."""
        n, _, w = n_r_w(write.bucket, self.rest.live.members, w=write.w)
        return r + w > n

    def _is_known_of(self, v: Write) -> bool:
        """Return True if each owner has the version, or was down and knows that a hint of it may
        wait.

        Such an owner does not count in a quorum until the nodes with hints for it have answered. An
        owner that was up but did not answer in time knows nothing of its hints.
        """
        if v.ended + OVER_S > self.rest.world.schedule.now:
            return False
        registry = self.rest.registry
        for dot in sorted(registry.dots.get(v.id, ())):
            have, owners = registry.holders(dot), self.rest.owners(dot[0])
            if owners and all(o in have or registry.missed(dot, o) for o in owners):
                return True
        return False

    # While some nodes are cut off.

    def reachable(self, rows: Sequence[bytes], away: Sequence[str]) -> None:
        """Check that reads and listings show every version that a reachable owner has.

        This holds however many fallbacks answer that never heard of the version.
        """
        few = [row for row in rows if self._few(row, away)]
        nodes = [node for node in self.rest.world.running() if node not in away]
        began = self.rest.world.schedule.now
        for shown in self._ask(self._places(few)[:PLACES_MAX], nodes):
            if shown.r != n_r_w(shown.place[0], self.rest.live.members)[1]:
                continue
            lacking = self._lacking(
                shown, partial(self._is_there, away=away, began=began, r=shown.r)
            )
            if lacking:
                self._lost(lacking, shown, f"while {', '.join(away)} are cut off")

    def _few(self, row: bytes, away: Sequence[str]) -> bool:
        """Return True if some owners are cut off, but not all.

        Then fallbacks could make up a quorum without the other owners.
        """
        owners = self.rest.owners(row)
        return 0 < sum(owner not in away for owner in owners) < len(owners)

    def _is_there(self, v: Write, away: Sequence[str], began: float, r: int) -> bool:
        """Return True if an owner that can be reached had the version when the reads `began`, and
        fewer than `r` such owners lacked it. So many would be a quorum without any fallback."""
        if v.ended + OVER_S > began:
            return False
        arrivals, spoiled = self.rest.registry.arrivals, self.rest.live.spoiled
        for dot in sorted(self.rest.registry.dots.get(v.id, ())):
            owners = [(owner,) for owner in self.rest.owners(dot[0]) if owner not in away]
            lacking = sum(not arrivals.everywhere(dot, one, began, spoiled) for one in owners)
            since = v.ended + OVER_S
            if lacking < r and any(arrivals.everywhere(dot, o, since, spoiled) for o in owners):
                return True
        return False

    # For both.

    def _writes(self, place: Place) -> list[Write]:
        return self.rest.live.history.at.get(place, [])

    def _places(self, rows: Sequence[bytes]) -> list[Place]:
        found = [self.rest.registry.locate(row) for row in rows]
        places = sorted({located.place for located in found if located is not None})
        return [p for p in places if BUCKETS.get(p[0], LATEST).conflicts != "latest"]

    def _ask(self, places: Sequence[Place], nodes: Sequence[str]) -> list[Shown]:
        """Read and list the keys through each of the nodes. Requests that fail are left out."""
        live = self.rest.live
        rs = {place: n_r_w(place[0], live.members)[1] for place in places}
        listings: list[tuple[str, str, int, dict[str, str] | None]] = []
        for bucket, r in sorted({(p[0], r) for p, own in rs.items() for r in (own, 1)}):
            for node in nodes:
                self.listing.list_bucket(node, bucket, WHOLE, must=False, r=r).addCallback(
                    lambda listed, *of: listings.append((*of, listed)), node, bucket, r
                )
        work = [(node, p, r) for p, own in rs.items() for r in {own: 0, 1: 0} for node in nodes]
        found = [
            Shown(read.entry, read.place, read.r or 0, read.shown, False)
            for read in self.rest.reads(work, must=False)
        ]
        for node, bucket, r, listed in listings:
            for place in [p for p in places if p[0] == bucket and listed is not None]:
                etag = (listed or {}).get(place[1])
                if etag == "":
                    continue  # Too few owners can read the file now.
                write = None if etag is None else live.history.by_etag.get(etag)
                ids = frozenset((write.id,)) if write is not None else frozenset()
                found.append(Shown(node, place, r, ids, True))
        return found

    def _lacking(self, shown: Shown, due: Callable[[Write], bool]) -> Write | None:
        """Return a version that the answer should contain but does not, or None.

        `due` tells which versions it should contain.
        """
        writes = self._writes(shown.place)
        lost = self.rest.registry.losses.unkeepable
        owed = [v for v in causality.owed(writes) if v.id not in lost and due(v)]
        if owed:
            self.rest.live.tally.held("I1")
        if shown.newest and shown.ids:
            return None  # A listing shows one version of the key. Any of them will do.
        return next((v for v in owed if v.id not in shown.ids), None)

    def _lost(self, v: Write, shown: Shown, when: str) -> None:
        self._broken(
            "I1",
            f"{v.id} of {name(shown.place)}, acknowledged at {v.ended:.3f} by {v.entry}, is not in "
            f"{shown.told} {when}; {self.rest.live._dots(v)}; {self.rest.records(shown.place)}",
        )

    def _broken(self, invariant: str, text: str) -> None:
        self.rest.live.tally.broken(invariant, self.rest.live.now(), text)
