"""Fills the inventory with all versions of one of the source's buckets."""

import attrs

from dynamo.cli.migrate.engine.files import SourceFiles
from dynamo.cli.migrate.engine.hidden_keys import BlindSpot, HiddenKeySearch
from dynamo.cli.migrate.engine.inventory import Inventory
from dynamo.cli.migrate.engine.report import Progress, Report
from dynamo.cli.migrate.engine.source import SourceError
from dynamo.cli.migrate.engine.stale_drives import DriveComparison
from dynamo.cli.support.threads import run_calls
from dynamo.text.phrases import format_names


@attrs.define(eq=False, repr=False)
class SourceListing:
    """One reading of a bucket."""

    files: SourceFiles
    inventory: Inventory
    progress: Progress
    report: Report
    is_finish: bool

    has_read_drives: bool = attrs.field(default=False, init=False)
    undecided_count: int = attrs.field(default=0, init=False)
    """The versions about whose tags, locks or metadata the drives disagree without a majority."""

    _is_empty: bool = attrs.field(default=True, init=False)
    _blind_spot: BlindSpot = attrs.field(factory=BlindSpot, init=False)

    def read(self) -> None:
        """Raises `SourceError`."""
        bucket = self.files.bucket
        self.inventory.clear_entries(bucket)
        if self.files.store.identity.is_minio:
            self.progress.begin(f"Listing {bucket} and searching its drives")
            self._read_with_drives()
        else:
            self.progress.begin(f"Listing {bucket}")
            self._read_pages()
        self._check_uploads()

    def _check_uploads(self) -> None:
        try:
            keys = self.files.store.list_upload_keys(self.files.bucket)
        except SourceError as error:
            if error.is_temporary:
                raise
            self.report.add_loss(
                f"Unfinished uploads may stay behind, since they could not be listed. {error} "
                "Check that the key has the permission s3:ListBucketMultipartUploads."
            )
            return
        if keys:
            names = format_names(set(keys))
            self.report.add_loss(f"Unfinished uploads stay behind, such as {names}.")

    def _read_pages(self) -> None:
        for page in self.files.list_pages():
            self.inventory.add_entries(self.files.bucket, page)
            self.progress.advance(len(page))
            self._is_empty &= not page
            self._blind_spot.add_keys(entry.key for entry in page)

    def _read_with_drives(self) -> None:
        """Search during the listing. MinIO reads one drive after the other, which takes longer."""
        files = self.files
        search = HiddenKeySearch(files, self.inventory, self.progress)

        def read_pages() -> None:
            try:
                self._read_pages()
            except Exception:
                search.cancellation.set()
                raise

        listed, searched = run_calls([read_pages, search.read_drives])
        listed.result()
        try:
            searched.result()
            for key, reason in search.add_unlisted(is_listing_empty=self._is_empty):
                self.report.add_loss(reason, key)
        except SourceError as error:
            if error.is_temporary:
                raise SourceError(f"The search of MinIO's drives failed. {error}") from None
            advice = "" if files.store.is_root else " Use MinIO's root key."
            self.report.add_loss(
                "Could not search for the keys that MinIO does not list, such as a/b beside a, "
                f"or for changes of tags and locks that a drive has missed. {error}{advice}"
            )
            return
        self.has_read_drives = True
        self._blind_spot.report_to(self.report)
        self.undecided_count = DriveComparison(
            files.bucket, self.inventory, self.report, self.is_finish, files.may_have_locks
        ).run()
