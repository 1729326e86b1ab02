"""Corrects the tags and locks in MinIO's listing where some of its drives have missed a change."""

import attrs
from msgspec.structs import replace

from dynamo.cli.migrate.engine.inventory import Inventory
from dynamo.cli.migrate.engine.report import Report
from dynamo.cli.migrate.engine.source import SourceError
from dynamo.cli.migrate.rules.drives import Agreement, DriveState, compare_drives
from dynamo.cli.migrate.rules.inspection import read_headers
from dynamo.features.migration.rules.entries import SourceEntry
from dynamo.kernel.model.formats.versions import NULL


@attrs.frozen(repr=False)
class DriveComparison:
    bucket: str
    inventory: Inventory
    report: Report
    is_finish: bool
    may_have_locks: bool

    def run(self) -> int:
        """Correct the inventory, and return how many versions are undecided.

        Raises `SourceError` if a finish must wait for drives.
        """
        undecided_count = 0
        for entry, set_size, rows in self.inventory.list_unconfirmed(self.bucket):
            if entry.is_marker:
                continue
            agreement = _compare(rows, set_size)
            if agreement.attributes is not None:
                corrected = replace(entry, attributes=agreement.attributes, is_from_drives=True)
                self.inventory.replace_entry(self.bucket, corrected)
            elif agreement.is_disputed or (self.is_finish and self.may_have_locks):
                # The plan then reads the version itself.
                self.inventory.replace_entry(self.bucket, replace(entry, attributes=None))
            if agreement.is_disputed and agreement.attributes is None:
                undecided_count += 1
                self._name_undecided(entry, agreement)
            elif agreement.is_disputed and self.is_finish:  # Earlier, a writer may be the cause.
                self.report.warn(
                    "Some of MinIO's drives have missed changes of tags or locks, so MinIO may "
                    "show outdated ones. The copies get those that most drives have."
                )
        return undecided_count

    def _name_undecided(self, entry: SourceEntry, agreement: Agreement) -> None:
        version = "" if entry.version_id == NULL else f" (version {entry.version_id})"
        message = (
            f"MinIO's drives disagree about the tags, locks or metadata of {entry.key!r}{version}, "
            "so those of its copy may be outdated."
        )
        if not self.is_finish:  # A writer may have changed them between two drives.
            self.report.warn(f"{message} If that lasts, it blocks the finish.")
        elif agreement.lacks_drives:
            raise SourceError(f"{message} Start the servers and drives that are offline.")
        else:
            self.report.add_loss(f"{message} Set them again in MinIO.", entry.key)


def _compare(rows: list[tuple[bytes, int]], set_size: int) -> Agreement:
    try:
        states = [DriveState(read_headers(metadata), count) for metadata, count in rows]
        return compare_drives(states, set_size)
    except ValueError:
        return Agreement(None, is_disputed=len(rows) > 1, lacks_drives=False)
