"""Deletes files and folders, the latter in batches."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from functools import partial
from itertools import chain, islice
from threading import Lock

from dynamo import api
from dynamo.cli.copying.concurrency import JOBS, FileWindow
from dynamo.cli.copying.options import JobOptions
from dynamo.cli.copying.report import JobReport
from dynamo.cli.copying.sources import Sources, find_cover
from dynamo.cli.copying.spool import Spool
from dynamo.cli.mirrors.listing import read_mirrors_if_allowed
from dynamo.cli.path_lookup import StoredFile
from dynamo.cli.support.session import Session, confirm, confirm_or_warn, warn
from dynamo.cli.support.terminal import ProgressBar, print_message
from dynamo.cli.support.threads import run_in_threads
from dynamo.client.deletion import BATCH_FILES, delete_files
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import escape_control_chars, format_count, render_names

COUNTED_MAX = 10_000
"""With --yes, only siblings among this many files of a folder cause a warning."""

BATCHES_MAX = 3
"""The batches in flight. The thread that needs the next page lists while the others delete."""


class Removal:
    """The files that one `dynamo rm` deletes. It goes on if one of several fails."""

    def __init__(self, session: Session, paths: Sequence[StoredPath], options: JobOptions) -> None:
        self._timing = session.timing
        self._client = client = session.client()
        self._options = options
        sources = Sources(client, paths, options.patterns, "delete", recursive=options.recursive)
        self._report = JobReport("delete", sources, session.as_json, options.dry_run)
        self._files: dict[StoredPath, StoredFile] = {}
        self._folders: dict[StoredPath, Spool[tuple[str, StoredFile]]] = {}
        self._totals: dict[StoredPath, int] = {}
        """The number of files in each folder that the user has been told of."""

        self._lock = Lock()
        self._window_lock = Lock()
        all_paths = {source.path for source in sources.included + sources.excluded}
        for path, _, file in sources.included:
            assert isinstance(path, StoredPath)
            if find_cover(all_paths, path, is_strict=True):
                continue
            if file is None:
                self._folders[path] = Spool(sources.list_files(path))
            else:
                self._files[path] = file
        for warning in sources.exclusions.check_for_delete(chain(*self._folders.values())):
            warn(warning)
        for missing_path, failure in sources.missing.items():
            self._report.add_missing((missing_path,), failure)

    def run(self) -> None:
        if self._options.dry_run:
            self._print_files()
        else:
            self._remove_files()
        self._report.finish()

    def _print_files(self) -> None:
        for path, file in self._files.items():
            self._report.add((path,), "deleted")
            if not file.is_confirmed:
                warn(t"Your key may not read {path}. It is unknown whether it exists.")
        for folder, files in self._folders.items():
            files.is_recording = False
            for name, _ in files:
                self._report.add((folder.join(name),), "deleted")

    def _remove_files(self) -> None:
        """Ask everything first, so that "no" changes nothing, and files written meanwhile stay."""
        jobs = self._options.jobs
        for path, file in self._files.items():
            if file.has_siblings:
                confirm_or_warn(t"This deletes all siblings of {path}.", self._options.yes)
        folders = [folder for folder, files in self._folders.items() if any(files)]
        for folder in folders:
            if (note := describe_affected_mirrors(self._client, folder)) or not self._options.yes:
                self._confirm(folder, note)
        # An unconfirmed file is the likeliest to be refused, which then stops the command.
        for path, file in sorted(self._files.items(), key=lambda item: item[1].is_confirmed):
            self._remove_file(path, is_confirmed=file.is_confirmed)
        window = FileWindow(self._client, jobs)
        for folder in self._folders:
            keys = self._list_keys(folder)
            size, count = (BATCH_FILES, BATCHES_MAX) if jobs >= JOBS else (jobs, 1)
            with ProgressBar(self._timing) as bar:
                bar.show(str(folder), total=self._totals.get(folder))
                remove = partial(self._remove_batch, window, bar, folder.bucket)
                run_in_threads(_cut(keys, size), lambda: remove, count)  # noqa: B023
        if self._folders:
            print_message(t"Deleted: {format_count(self._report.counts['deleted'], 'file')}.")

    def _confirm(self, folder: StoredPath, mirror_note: str) -> None:
        counts = Counter(file.has_siblings for _, file in self._folders[folder])
        self._totals[folder] = counts.total()
        description = f"{format_count(counts.total(), 'file')} in {folder}{mirror_note}"
        if counts[True]:
            description += f", including {format_count(counts[True], 'file')} with siblings"
        file_of_same_name = StoredPath(folder.bucket, folder.key.removesuffix("/"))
        if file_of_same_name in self._files:
            description = f"the file {file_of_same_name} and {description}"
        confirm(t"Delete {description}?", self._options.yes, is_warning=True)

    def _list_keys(self, folder: StoredPath) -> Iterator[str]:
        """With --yes, a folder is counted only for the warning about its siblings."""
        files = self._folders[folder]
        for number, (name, file) in enumerate(files):
            if file.has_siblings and files.is_recording and folder not in self._totals:
                self._confirm(folder, "")
            files.is_recording = number < COUNTED_MAX
            yield folder.key + name

    def _remove_file(self, path: StoredPath, *, is_confirmed: bool) -> None:
        try:
            self._client.call(api.files.delete_object(*path, {}))
        except Failure as failure:
            failure.ends_all |= not is_confirmed
            self._report.add_failure((path,), failure)
            return
        self._report.add((path,), "deleted")
        if not is_confirmed:
            warn(
                t"Your key may delete {path}, but not read it. It is unknown whether it existed. "
                t"A folder of that name stays: deleting it needs -r, and a key that may list it."
            )

    def _remove_batch(
        self, window: FileWindow, bar: ProgressBar, bucket: str, keys: list[str]
    ) -> None:
        reported_keys = set()

        def run_singly(remaining_keys: Sequence[str], delete: Callable[[str], bool]) -> None:
            def try_delete(key: str) -> bool:
                try:
                    return delete(key)
                except Failure as failure:
                    reported_keys.add(key)
                    self._report.add_failure((StoredPath(bucket, key),), failure)
                    return False

            with self._window_lock:
                window.run(remaining_keys, try_delete, size_of=lambda _: 0)

        outcomes = delete_files(self._client, bucket, keys, run_singly)
        deleted_keys = [key for key, failure in outcomes.items() if failure is None]
        for key in deleted_keys:
            self._report.add((StoredPath(bucket, key),), "deleted")
        with self._lock:
            bar.show(done=bar.done + len(deleted_keys))
        for key, failure in outcomes.items():
            if failure is None or key in reported_keys or self._report.fatal_failure:
                continue
            if failure.ends_all or failure.is_refusal:
                # The files of a batch may share a failure, whose fields the report takes.
                self._report.add_failure((StoredPath(bucket, key),), copy(failure))
        if self._report.fatal_failure:
            raise self._report.fatal_failure


def _cut(keys: Iterator[str], size: int) -> Iterator[list[str]]:
    while batch := list(islice(keys, size)):
        yield batch


def describe_affected_mirrors(client: NodeClient, folder: StoredPath) -> str:
    """Return a prompt suffix that lists the mirrors to which the deletes would propagate."""
    listing = read_mirrors_if_allowed(client, folder.bucket)
    if listing.is_partial:
        return ", and their copies in any mirror that you may not see"
    urls = {
        mirror.url
        for mirror in listing.mirrors
        if mirror.enabled and mirror.url
        if mirror.deletes or mirror.markers
        if mirror.prefix.startswith(folder.key) or folder.key.startswith(mirror.prefix)
    }
    return (
        escape_control_chars(f", and their copies in {render_names(sorted(urls))}") if urls else ""
    )
