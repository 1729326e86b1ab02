"""The subcommand `dynamo restore`."""

import re
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime

import attrs
import click
import msgspec

from dynamo import api
from dynamo.api.versions import RestoredJson, RestoreJson
from dynamo.cli.support.option_types import warn_of_ambiguous_point
from dynamo.cli.support.path_arguments import STORED_PATH, parse_path
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import ProgressBar, print_message
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import format_count, render_local_time
from dynamo.text.timestamps import read_timestamp_range

WARNINGS_MAX = 20
"""Maximum files printed per warning code."""

_OUTCOME_VERBS = {"restored": "restore", "deleted": "delete "}
_RFC_3339 = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+(Z|\+00:00)")
_GAP_CODES = ("not_kept", "maybe_not_kept")


@click.command()
@click.argument("path", type=STORED_PATH, metavar="BUCKET/PATH")
@click.option("--version", metavar="ID", help="The version to restore, from `dynamo versions`.")
@click.option(
    "--as-of",
    metavar="TIME",
    help="Restore to this point in time: 14:30, '2026-12-24 18:00', or 2h for two hours ago.",
)
@click.option(
    "--delete-newer",
    is_flag=True,
    help="With --as-of: delete files that are known not to have existed then.",
)
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
@with_cluster
def command(
    session: Session, path: str, version: str | None, as_of: str | None, **flags: bool
) -> None:
    """Restore deleted files or earlier versions.

    A PATH that ends in / is a prefix. Without options, only deleted files are restored. A restore
    adds versions and never removes any.
    """
    location = parse_path(path)
    now = session.timing.wall()
    if version is not None and (as_of is not None or location.is_folder):
        raise Failure("--version is for one file, and cannot be combined with --as-of.", EXIT_USAGE)
    if flags["delete_newer"] and as_of is None:
        raise Failure("--delete-newer needs --as-of.", EXIT_USAGE)
    body = RestoreJson(
        key=None if location.is_folder else location.key,
        prefix=location.key if location.is_folder else None,
        version=version,
        as_of=None if as_of is None else to_rfc3339(as_of, now),
        delete_newer=flags["delete_newer"],
        dry_run=flags["dry_run"],
    )
    report = _RestoreReportPrinter(location, body, now, is_quiet=session.as_json)
    with ProgressBar(session.timing, hidden=flags["dry_run"]) as bar:
        for page in _restore_pages(session, location, body):
            report.add(page)
            bar.show(str(location), done=report.outcomes.total())
    if not report.outcomes:
        raise Failure(t"No files or old versions were found in {location}.", EXIT_NOT_FOUND)
    click.echo("\n".join(report.summarize()), err=True)
    if failed_count := report.outcomes["failed"]:
        advice = " It is safe to run the command again." if report.errors else ""
        raise Failure(t"Not restored: {format_count(failed_count, 'file')}.{advice}")


def _restore_pages(
    session: Session, location: StoredPath, body: RestoreJson
) -> Iterator[RestoredJson]:
    """Run the restore, yielding each page of results."""
    client = session.client()
    while True:
        response = client.call(api.versions.restore(location.bucket, body), accept=(400, 404))
        if b'"no_such_file"' in response.body and response.status == 404:
            advice = "To restore a folder, end its name with a slash."
            raise Failure(
                t"{location} does not exist and has no old versions. {advice}", EXIT_NOT_FOUND
            )
        if response.status >= 400:
            raise _localize_error_times(client.make_failure(response), session.timing.wall())
        session.report_result(response, "")
        yield response.value
        if response.value.next is None:
            return
        body = msgspec.structs.replace(body, start_after=response.value.next)


def _localize_error_times(failure: Failure, now: float) -> Failure:
    """Convert the timestamps in an error message to local time."""
    message = _RFC_3339.sub(
        lambda time: render_local_time(time[0], now, with_seconds=True), failure.message
    )
    return Failure(message, failure.exit_code, failure.code, document=failure.document)


@attrs.define
class _RestoreReportPrinter:
    """Prints per-file restore results and a final summary."""

    location: StoredPath
    body: RestoreJson
    now: float
    is_quiet: bool
    outcomes: Counter[str] = attrs.field(factory=Counter)
    errors: int = 0
    """Files that failed for a reason other than a missing version."""

    _unrecoverable_count: int = 0
    """Deleted files with no retained versions."""

    _warning_counts: Counter[str] = attrs.field(factory=Counter)
    """File count per warning code."""

    _last_page: RestoredJson = attrs.field(init=False)

    def add(self, page: RestoredJson) -> None:
        """Count and print one page of results."""
        self._last_page = page
        for file in page.files:
            outcome = file.outcome
            name = StoredPath(self.location.bucket, file.key)
            self.outcomes[outcome] += 1
            if self.body.dry_run and not self.is_quiet and outcome in _OUTCOME_VERBS:
                click.echo(f"{_OUTCOME_VERBS[outcome]} {name}")
            if outcome == "failed" and file.code not in _GAP_CODES:
                self.errors += 1
                print_message(t"{name}: {file.detail or ''}")
            self._unrecoverable_count += outcome == "unchanged" and bool(file.code)
            is_gap = outcome == "failed" and file.code in _GAP_CODES
            gaps = [(file.code or "", file.detail or "")]
            for code, detail in gaps if is_gap else [(r.code, r.detail) for r in file.remarks]:
                self._warning_counts[code] += 1
                if self._warning_counts[code] <= WARNINGS_MAX and not self.is_quiet:
                    print_message(t"{name}: {detail}")

    def summarize(self) -> Iterator[str]:
        """Yield the summary lines."""
        outcomes = self.outcomes
        last_page = self._last_page
        if omitted_count := sum(
            max(count - WARNINGS_MAX, 0) for count in self._warning_counts.values()
        ):
            yield f"{omitted_count:,} more lines were omitted. --dry-run --json shows all of them."
        totals = [
            f"{f'Would {verb.strip()}' if self.body.dry_run else outcome.capitalize()}: "
            f"{format_count(outcomes[outcome], 'file')}."
            for outcome, verb in _OUTCOME_VERBS.items()
            if outcomes[outcome]
        ]
        if totals or not outcomes["failed"]:
            restore_point = render_local_time(self.body.as_of, self.now, with_seconds=True)
            as_of = [f"Restore point: {restore_point}."] if self.body.as_of else []
            yield " ".join([*(totals or [self._explain_no_change()]), *as_of])
        if outcomes["newer"]:
            yield f"Kept: {format_count(outcomes['newer'], 'file')} that did not exist then."
        if self._unrecoverable_count:
            yield (
                f"No versions remain of {format_count(self._unrecoverable_count, 'deleted file')}."
            )
        if last_page.whole_since:
            complete_since = render_local_time(last_page.whole_since, self.now, with_seconds=True)
            yield f"Files deleted before {complete_since} may be missing from the version history."
        if totals and last_page.kept_days and (self.body.as_of or self.body.version):
            yield f"Replaced versions are kept for {format_count(last_page.kept_days, 'day')}."

    def _explain_no_change(self) -> str:
        if self.body.as_of is not None:
            return "Nothing to restore: no file with a version from that time has changed since."
        if self.location.is_folder:
            return "Nothing to restore: no deleted file has versions left. --as-of undoes changes."
        return "The file is not deleted. Choose an old version with --version or --as-of."


def to_rfc3339(text: str, now: float) -> str:
    """Convert a user-supplied time to RFC 3339. A time without a zone is local."""
    try:
        first_ms, last_ms = read_timestamp_range(text, now, is_local=True)
        restore_point = datetime.fromtimestamp(first_ms / 1000, UTC)
    except (ValueError, OverflowError) as error:
        raise Failure(t"--as-of {text[:60]!r} {error:lines}.", EXIT_USAGE) from None
    warn_of_ambiguous_point(text)
    return restore_point.isoformat(timespec="seconds" if last_ms > first_ms else "milliseconds")
