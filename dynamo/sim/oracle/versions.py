"""Checks that versioned buckets retain every object version until it is deleted (I23)."""

from __future__ import annotations

from collections import Counter

from dynamo.kernel.model.formats.versions import NULL, version_id_of
from dynamo.sim.clients.races import EXACT
from dynamo.sim.oracle.quiescent import FinalChecks
from dynamo.sim.world.history import VersionListing, path


class VersionChecks(FinalChecks):
    def check(self) -> None:
        """List each file's versions, and check that listing and all earlier ones."""
        nodes = self.world.running()
        keeping = {bucket for bucket, about in EXACT.items() if about.versioning == "Enabled"}
        for number, file in enumerate(sorted(p for p in self.history.at if p[0] in keeping)):
            node = nodes[number % len(nodes)]
            last = self.world.schedule.wait(self.clients.list_versions(node, file))
            if last is None:
                self.broken("I15", f"{node} does not list the versions of {path(file)} at rest")
            else:
                self._require_stored(last)
            for listing in self.history.version_listings.get(file, ()):
                self._require_acknowledged(listing)
                self._require_no_others(listing)

    def _require_stored(self, listing: VersionListing) -> None:
        """Check that every version ever stored is listed, including those of unanswered
        attempts."""
        named = {each.version_id for each in self.history.removals.get(listing.file, ())}
        for dot in self.registry.versions:
            found = self.registry.locate(dot[0])
            if found is None or found.file[0] != listing.file[0]:
                continue
            key = found.file[1].partition("\0")[0]
            version_id = version_id_of(found.file[1])
            if key != listing.file[1] or version_id in (NULL, *named):
                continue
            if version_id in listing.etags:
                self.held("I23")
            elif self.registry.losses.is_lost(dot):
                self.live.excused["disk lost"] += 1
            else:
                message = f"The version {version_id} of {path(listing.file)} is gone"
                self.broken("I23", f"{message}, although nobody deleted it")

    def _require_acknowledged(self, listing: VersionListing) -> None:
        """Check that a listing includes all previously acknowledged, undeleted versions."""
        removals = self.history.removals.get(listing.file, ())
        excused = {each.etag for each in removals if each.begun < listing.ended}
        for write in self.history.at[listing.file]:
            if write.outcome != "acked" or write.deletes or write.ended >= listing.begun:
                continue
            if write.etag in (*listing.etags.values(), *excused):
                self.held("I23")
            elif write.id in self.registry.losses.lost_writes:
                self.live.excused["disk lost"] += 1
            else:
                message = f"{write.id} of {path(write.file)}, acknowledged at {write.ended:.3f}"
                self.broken("I23", f"{message}, is not among the versions at {listing.begun:.3f}")

    def _require_no_others(self, listing: VersionListing) -> None:
        """Check for duplicate versions from one attempt (I11), and for resurrected ones (I3)."""
        for etag, count in Counter(filter(None, listing.etags.values())).items():
            write = self.history.by_etag.get(etag)
            if write is None or write.file != listing.file:
                self.broken("I2", f"Nobody wrote a version of {path(listing.file)}, ETag {etag}")
            elif count > write.tries:
                message = f"{write.id} of {path(write.file)} has {count} versions"
                self.broken("I24" if write.is_recalled else "I11", message)
        for removal in self.history.removals.get(listing.file, ()):
            if removal.is_acked and removal.ended < listing.begun:
                if removal.version_id in listing.etags:
                    message = f"The deleted version {removal.version_id} of {path(listing.file)}"
                    self.broken("I3", f"{message} is listed at {listing.begun:.3f}")
                else:
                    self.held("I3")
