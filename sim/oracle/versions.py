"""Checks that versioned buckets retain every object version until it is deleted (I23)."""

from collections import Counter

from dynamo.kernel.model.formats.versions import NULL, version_id_of
from sim.clients.races import LINEARIZABLE_BUCKETS
from sim.oracle.quiescent import FinalCheckerBase
from sim.world.history import VersionListing, format_file_id


class VersionListingChecker(FinalCheckerBase):
    def check(self) -> None:
        """List each file's versions, and check that listing and all earlier ones."""
        nodes = self.world.running()
        buckets = {
            n for n, bucket in LINEARIZABLE_BUCKETS.items() if bucket.versioning == "Enabled"
        }
        files = sorted(file for file in self.history.writes_by_file if file[0] in buckets)
        for number, file in enumerate(files):
            node = nodes[number % len(nodes)]
            final_listing = self.world.schedule.wait(self.clients.list_versions(node, file))
            if final_listing is None:
                self.record_violation(
                    "I15", f"{node} does not list the versions of {format_file_id(file)} at rest"
                )
            else:
                self._check_stored_are_listed(final_listing)
            for listing in self.history.version_listings.get(file, ()):
                self.check_acked_are_listed(listing)
                self.check_no_extra_versions(listing)

    def _check_stored_are_listed(self, listing: VersionListing) -> None:
        """Check that every version ever stored is listed, including those of unanswered
        attempts."""
        removed_ids = {
            removal.version_id for removal in self.history.removals.get(listing.file, ())
        }
        for dot in self.registry.versions:
            location = self.registry.locate(dot[0])
            if location is None or location.file[0] != listing.file[0]:
                continue
            key = location.file[1].partition("\0")[0]
            version_id = version_id_of(location.file[1])
            if key != listing.file[1] or version_id in (NULL, *removed_ids):
                continue
            if version_id in listing.etags:
                self.record_pass("I23")
            elif self.registry.losses.is_lost(dot):
                self.live_checks.exemptions["disk lost"] += 1
            else:
                message = f"The version {version_id} of {format_file_id(listing.file)} is gone"
                self.record_violation("I23", f"{message}, although nobody deleted it")

    def check_acked_are_listed(self, listing: VersionListing) -> None:
        """Check that a listing includes all previously acknowledged, undeleted versions."""
        removals = self.history.removals.get(listing.file, ())
        removed_etags = {
            removal.etag for removal in removals if removal.started_at < listing.ended_at
        }
        for write in self.history.writes_by_file[listing.file]:
            if write.outcome != "acked" or write.is_delete or write.ended_at >= listing.started_at:
                continue
            if write.etag in (*listing.etags.values(), *removed_etags):
                self.record_pass("I23")
            elif write.id in self.registry.losses.lost_writes:
                self.live_checks.exemptions["disk lost"] += 1
            else:
                message = f"is not among the versions at {listing.started_at:.3f}"
                self.record_violation("I23", f"{write.acked_label}, {message}")

    def check_no_extra_versions(self, listing: VersionListing) -> None:
        """Check for duplicate versions from one attempt (I11), and for resurrected ones (I3)."""
        for etag, count in Counter(filter(None, listing.etags.values())).items():
            write = self.history.by_etag.get(etag)
            if write is None or write.file != listing.file:
                self.record_violation(
                    "I2", f"Nobody wrote a version of {format_file_id(listing.file)}, ETag {etag}"
                )
            elif count > write.attempt_count:
                message = f"{write.label} has {count} versions"
                self.record_violation("I24" if write.is_idempotent_resend else "I11", message)
        for removal in self.history.removals.get(listing.file, ()):
            if removal.is_acked and removal.ended_at < listing.started_at:
                if removal.version_id in listing.etags:
                    message = (
                        f"The deleted version {removal.version_id} of "
                        f"{format_file_id(listing.file)}"
                    )
                    self.record_violation("I3", f"{message} is listed at {listing.started_at:.3f}")
                else:
                    self.record_pass("I3")
