"""Checks the buckets with versioning: a version stays until somebody deletes it (I23)."""

from __future__ import annotations

from collections import Counter

import attrs
from twisted.internet.defer import Deferred

from dynamo.kernel.model.formats.versions import NULL, version_id_of
from dynamo.sim.clients.races import EXACT
from dynamo.sim.oracle.operations import name
from dynamo.sim.oracle.quiescent import QuiescentChecks
from dynamo.sim.world.history import Place, VersionListing


@attrs.define(eq=False)
class VersionChecks:
    """The checks at rest of all files that keep their versions."""

    rest: QuiescentChecks

    def check(self) -> None:
        """List the versions of each file, and judge this listing and all earlier ones."""
        history, nodes = self.rest.live.history, self.rest.world.running()
        keeping = {bucket for bucket, about in EXACT.items() if about.versioning == "Enabled"}
        for number, place in enumerate(sorted(p for p in history.at if p[0] in keeping)):
            last = self._list(nodes[number % len(nodes)], place)
            if last is not None:
                self._require_stored(last)
            for listing in history.version_listings.get(place, ()):
                self._require_acknowledged(listing)
                self._require_no_others(listing)

    def _list(self, node: str, place: Place) -> VersionListing | None:
        schedule, got = self.rest.world.schedule, list[VersionListing | None]()
        Deferred.fromCoroutine(self.rest.clients.list_versions(node, place)).addCallback(got.append)
        schedule.run_while(lambda: not got, schedule.now + 60.0)
        if got[0] is None:
            self._broken("I15", f"{node} does not list the versions of {name(place)} at rest")
        return got[0]

    def _require_stored(self, listing: VersionListing) -> None:
        """Check that every version which any disk ever had is there, under its id.

        So this does not depend on which of the tries of a write has given the client its answer.
        """
        registry = self.rest.registry
        named = {each.version_id for each in self.rest.live.history.removals.get(listing.place, ())}
        for dot in registry.versions:
            found = registry.locate(dot[0])
            if found is None or found.place[0] != listing.place[0]:
                continue
            key, version_id = found.place[1].partition("\0")[0], version_id_of(found.place[1])
            if key != listing.place[1] or version_id in (NULL, *named):
                continue
            if version_id in listing.etags:
                self.rest.live.held("I23")
            elif registry.losses.is_lost(dot):
                self.rest.live.excused["disk lost"] += 1
            else:
                told = f"The version {version_id} of {name(listing.place)} is gone"
                self._broken("I23", f"{told}, although nobody deleted it")

    def _require_acknowledged(self, listing: VersionListing) -> None:
        """Check that a listing has all that was acknowledged before it, and was not deleted."""
        history = self.rest.live.history
        removals = history.removals.get(listing.place, ())
        excused = {each.etag for each in removals if each.begun < listing.ended}
        for write in history.at[listing.place]:
            if write.outcome != "acked" or write.deletes or write.ended >= listing.begun:
                continue
            if write.etag in (*listing.etags.values(), *excused):
                self.rest.live.held("I23")
            elif write.id in self.rest.registry.losses.unkeepable:
                self.rest.live.excused["disk lost"] += 1
            else:
                told = f"{write.id} of {name(write.place)}, acknowledged at {write.ended:.3f}"
                self._broken("I23", f"{told}, is not among the versions at {listing.begun:.3f}")

    def _require_no_others(self, listing: VersionListing) -> None:
        """Check that no try has made two versions (I11), and that no deleted one is back (I3)."""
        history = self.rest.live.history
        for etag, count in Counter(filter(None, listing.etags.values())).items():
            write = history.by_etag.get(etag)
            if write is None or write.place != listing.place:
                self._broken("I2", f"Nobody wrote a version of {name(listing.place)}, ETag {etag}")
            elif count > write.tries:
                told = f"{write.id} of {name(write.place)} has {count} versions"
                self._broken("I24" if write.is_recalled else "I11", told)
        for removal in history.removals.get(listing.place, ()):
            if removal.is_acked and removal.ended < listing.begun:
                if removal.version_id in listing.etags:
                    told = f"The deleted version {removal.version_id} of {name(listing.place)}"
                    self._broken("I3", f"{told} is listed at {listing.begun:.3f}")
                else:
                    self.rest.live.held("I3")

    def _broken(self, invariant: str, text: str) -> None:
        self.rest.live.wrong(invariant, text)
