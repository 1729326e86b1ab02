"""Predicts from the local rows alone which of them a listing's page needs.

A wrong prediction costs a further request, but never changes the listing. So where the keys show a
run of ordinary files, only the last one is decoded, and the others are assumed to be live. That
ends as soon as a decoded row is a tombstone or a delete marker.
"""

from collections.abc import Sequence

import attrs

from dynamo.kernel.model.folders import AFTER_ALL, common_prefix_of
from dynamo.kernel.model.formats.versions import VERSION_PREFIX, is_delete_marker, stamp_of
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.row_codec import ScannedRow, decode_as_stored
from dynamo.kernel.wire.peer_messages import Scan

LIVE_SHARE = 0.97
"""The share of undecoded rows that counts toward the page. The rest makes up for tombstones."""

FEW_VERSIONS = 4
"""Sending up to this many rows of a file costs less than a gap, which needs a seek and a merge."""

TRIAL_FILES = 4
"""If files with more versions lead by this number, gaps begin at the first old version."""


@attrs.define(eq=False, repr=False)
class PagePredictor:
    """Predicts a page in an unversioned bucket."""

    _op: Scan
    is_full: bool = False
    spare_rows: int = 0
    """The old versions that replace a gap. They count toward no limit on rows."""

    _unlisted_count: int = 0
    """The number of records since the last one that counted toward the page."""

    _files: float = 0
    _folders: int = 0
    _has_seen_deletes: bool = False

    def add_undecoded(self, keys: Sequence[bytes]) -> int:
        """Process the first keys, whose rows need no decoding, and return their number."""
        if self._has_seen_deletes:
            return 0
        op = self._op
        names = AFTER_ALL.join(keys)
        has_folders = op.delimiter and (
            names.count(op.delimiter) > len(keys) * op.prefix.count(op.delimiter)
        )
        row_count, file_count = (0, 0) if has_folders else self._count_ordinary(keys, names)
        if file_count:
            self._files += LIVE_SHARE * file_count
            self.spare_rows += max(row_count - 2 * file_count, 0)  # A gap would follow two rows.
            self._unlisted_count = 0
        return row_count

    def add(self, key: bytes, row: ScannedRow) -> bytes:
        """Process the next row. Return the key prefix to skip after it, or b""."""
        self._unlisted_count += 1
        skip_prefix = self._process(key, row)
        if 0 < self._op.unlisted_max <= self._unlisted_count:
            self.is_full = True
        return skip_prefix

    def _count_ordinary(self, keys: Sequence[bytes], names: bytes) -> tuple[int, int]:
        """Count the rows and the page's entries before the last entry. `names` joins the keys.

        Return zeros if the keys call for a gap.
        """
        count = 0 if b"\0" in names else len(keys) - 1
        return count, count

    def _process(self, key: bytes, row: ScannedRow) -> bytes:
        file, is_companion, _ = key.partition(b"\0")
        if is_companion:  # A multipart upload may have thousands of part records.
            return file + is_companion
        return self._count_file(key) if self._live_version(row) else b""

    def _live_version(self, row: ScannedRow) -> Version | None:
        """Decode a row, and return its newest live version."""
        record = decode_as_stored(row)
        if record is not None and (siblings := record.siblings()):
            return siblings[0]
        self._has_seen_deletes = True
        return None

    def _count_file(self, file: bytes) -> bytes:
        """Count a file toward the page. Return the common prefix that it rolls up into, or b""."""
        op = self._op
        self._unlisted_count = 0
        folder = op.delimiter and common_prefix_of(file, op.prefix, op.delimiter)
        if folder:
            self._folders += 1
        else:
            self._files += 1
        self.is_full = self._files >= op.limit or self._files + self._folders >= op.page
        return folder


@attrs.define(eq=False, repr=False)
class VersionedPagePredictor(PagePredictor):
    """Predicts a page in a versioned bucket.

    A separate version record may be newer than the file's main record, so a file is only counted
    after the following record, which the coordinator needs too.
    """

    _file: bytes = b""
    """The file to which the last record belongs."""

    _main_version: Version | None = None
    """The version in the current file's main record, until it is counted."""

    _skip_prefix: bytes = b""
    """The key prefix to skip."""

    _old_rows: int = 0
    """The rows of the current file that followed its newest version."""

    _gap_lead: int = 0
    """The recent files with a gap for their old versions, minus those without."""

    def _count_ordinary(self, keys: Sequence[bytes], names: bytes) -> tuple[int, int]:
        if names.count(b"\0") != names.count(b"\0" + VERSION_PREFIX):
            return 0, 0
        if self._op.all_versions:
            return len(keys) - 1, len(keys) - 1
        files = [key.partition(b"\0")[0] for key in keys]
        distinct_files = set(files)
        if len(keys) > FEW_VERSIONS * len(distinct_files):
            return 0, 0
        return files.index(files[-1]), len(distinct_files - {self._file, files[-1]})

    def _process(self, key: bytes, row: ScannedRow) -> bytes:
        file, is_companion, name = key.partition(b"\0")
        if file != self._file:
            if self._main_version is not None:
                self._count_version(None)
            self._file = file
            if self._gap_lead > -TRIAL_FILES:
                self._gap_lead -= 1
            self._old_rows = 0
        if self._skip_prefix and key.startswith(self._skip_prefix):
            is_old_version = name[:1] == VERSION_PREFIX and self._skip_prefix[-1] == 0
            return self._process_old_version() if is_old_version else self._skip_prefix
        if name[:1] > VERSION_PREFIX:  # No version of this file follows.
            self._skip_prefix = file + b"\0"
            self._count_version(None)
        elif version := self._live_version(row):
            if not is_companion:
                self._main_version = version
            elif name.startswith(VERSION_PREFIX):
                is_older = self._main_version is not None and self._main_version.stamp > stamp_of(
                    name[1:].decode()
                )
                self._count_version(None if is_older else version)
        return b""

    def _process_old_version(self) -> bytes:
        """Begin a gap once a file has many versions, or at once if most files had many."""
        if self._old_rows:  # The first is sent even before a gap.
            self.spare_rows += 1
            self._unlisted_count -= 1
        self._old_rows += 1
        if self._gap_lead < TRIAL_FILES and self._old_rows < FEW_VERSIONS:
            return b""
        self._gap_lead += 2  # The file was counted as one without a gap.
        return self._skip_prefix

    def _count_version(self, newest: Version | None) -> None:
        """Count one version toward the page: the given one, or else that of the main record."""
        version = newest or self._main_version
        self._main_version = None
        if version is None:
            return
        if not self._op.all_versions:
            self._skip_prefix = self._file + b"\0"
            if is_delete_marker(version):
                self._has_seen_deletes = True
                return
        self._skip_prefix = self._count_file(self._file) or self._skip_prefix
