"""Mutants of the feed of changes: each leaves out one rule of docs/internals/features/feed.md.

Each names the test of `tests.features.feed.test_feed` whose situation needs the rule.
"""

from collections.abc import Callable

import pytest

from dynamo.errors import DynamoError
from tests.features.feed import test_feed as tests
from tests.mutants.patch import Edit, Mutant

PAGE = "dynamo.features.feed.rules.page:PageBuilder"
LOOKER = "dynamo.features.feed.file_lookup:FileLookup"
READER = "dynamo.features.feed.reader:FeedReader"
RESPONDER = "dynamo.features.feed.responder:FeedResponder"
LOGS = "dynamo.features.feed.storage.logs"
WEIGH = "dynamo.features.feed.rules.entries:classify_change"

SITUATIONS_OF: dict[str, Callable[[], bool]] = {}


def _without(name: str, breaks: str, test: Callable[[], None], *edits: Edit) -> Mutant:
    def passes() -> bool:
        try:
            test()
        except AssertionError, ValueError, DynamoError, pytest.fail.Exception:
            return False
        return True

    SITUATIONS_OF[name] = passes
    return Mutant(name, breaks, ("I21",), edits)


MUTANTS = (
    # Logs.
    _without(
        "feed-misses-deletes",
        "A member logs only changes that leave a version.",
        lambda: tests.test_each_change_is_reported_once_through_any_node("siblings", 3),
        Edit(
            f"{LOGS}:append_changes",
            "if file and significance",
            "if new.siblings() and significance",
        ),
    ),
    _without(
        "feed-logs-only-what-shows",
        "A member that has missed a write and its delete logs nothing.",
        tests.test_a_delete_is_reported_although_a_member_never_saw_the_file,
        Edit(WEIGH, 'return "major" if has_new_writes else', 'return "major" if False else'),
    ),
    _without(
        "feed-takes-restores-for-minor",
        "The delete of a current version counts as that of an old one.",
        tests.test_versions_markers_and_restored_versions_are_reported,
        Edit(
            f"{LOGS}:_is_old_version_deleted",
            "return newest_id < version_id.decode()",
            "return True",
        ),
    ),
    _without(
        "feed-reads-over-gaps",
        "A reader goes on in a log that lacks rows.",
        tests.test_corrupt_log_falls_back_to_a_full_scan,
        Edit(f"{LOGS}:read_log", "if last_offset != row.previous and", "if False and"),
    ),
    # Passes.
    _without(
        "feed-skips-the-pass",
        "A reader begins at the end of a log that it does not know.",
        tests.test_corrupt_log_falls_back_to_a_full_scan,
        Edit(f"{PAGE}.finish", "frozenset(map(tag_of, scanned_members))", "frozenset()"),
    ),
    _without(
        "feed-pass-runs-ahead",
        "A pass goes beyond the files that one of its members has named.",
        tests.test_full_scan_is_paced_by_the_member_with_the_most_files,
        Edit(f"{PAGE}._scanned_files", "if stop_key is None or file <= stop_key", "if True"),
    ),
    _without(
        "feed-pass-hides-deletes",
        "Each pass leaves out deleted files, as the first one does.",
        lambda: tests.test_a_reader_misses_nothing_if_all_disks_are_replaced("latest"),
        Edit(f"{PAGE}._consume_item", " and self._position.is_first_pass", ""),
    ),
    _without(
        "feed-tombstones-go-early",
        "Tombstones are purged although a reader may come back.",
        lambda: tests.test_a_reader_misses_nothing_if_all_disks_are_replaced("latest"),
        Edit(
            "dynamo.features.feed.retention:LogTrimmer.needs_tombstone",
            "return is_deleted_since(",
            "return False and is_deleted_since(",
        ),
    ),
    _without(
        "feed-deletes-have-no-time",
        "In a bucket with siblings, nobody knows how old a tombstone is.",
        lambda: tests.test_a_reader_misses_nothing_if_all_disks_are_replaced("siblings"),
        Edit(
            "dynamo.kernel.coordinator.writes:QuorumWrite._mark_for_retention",
            "self.writer.has_feed_consumers(request.bucket_id)",
            "False",
        ),
    ),
    _without(
        "feed-never-expires",
        "A reader goes on although deletes may be forgotten.",
        tests.test_position_expires_after_a_week_and_logs_are_freed,
        Edit(f"{READER}._read_page", "if is_late and page.unresumable_members", "if False"),
    ),
    # Looks.
    _without(
        "feed-reports-a-minority",
        "A state is reported that only one owner has.",
        lambda: tests.test_what_one_owner_has_is_written_back_before_it_is_reported("latest"),
        Edit(f"{LOOKER}._find_in_copies", "if not is_majority({", "if not bool({"),
    ),
    _without(
        "feed-ignores-the-copy",
        "An entry counts as read although the state that was found lacks the member's copy.",
        tests.test_unreplicated_write_of_a_crashed_node_is_reported,
        Edit(f"{LOOKER}._find_by_read", "in merged_records.by_key(file).items()", "in ()"),
    ),
    _without(
        "feed-counts-empty-disks",
        "Owners that have lost their disks count towards a majority.",
        tests.test_wiped_owners_do_not_resurrect_an_old_state,
        Edit(f"{RESPONDER}._read_copies", " and not awaited_members", ""),
    ),
    _without(
        "feed-passes-what-it-cannot-read",
        "A log goes on behind a file whose state could not be found.",
        tests.test_a_log_waits_at_a_file_while_a_majority_of_its_owners_are_down,
        Edit(f"{PAGE}.apply_findings", "self._blockers[item.member] = item", "pass"),
    ),
    _without(
        "feed-silent-when-cut-off",
        "A node that reaches nobody says that nothing has changed.",
        tests.test_partitioned_node_does_not_report_no_changes,
        Edit(
            f"{READER}._read_logs", "if 2 * len(hosts_of(reports))", "if 9 * len(hosts_of(reports))"
        ),
    ),
    # Repeats and orders.
    _without(
        "feed-witness-from-before",
        "A member that had a state before the reader began proves that the reader knows it.",
        tests.test_a_write_that_is_in_flight_when_a_reader_begins_is_reported,
        Edit(f"{PAGE}.is_known", "state.stamp > self._position.began", "True"),
    ),
    _without(
        "feed-witness-with-later-entry",
        "A member proves that the reader knows a state which it has got since it named its files.",
        tests.test_a_state_that_arrives_between_the_two_rounds_is_reported,
        Edit(
            f"{RESPONDER}._read_copies",
            "changed_files is not None and file not in changed_files",
            "True",
        ),
    ),
    _without(
        "feed-witness-not-passed",
        "A member proves that the reader knows a file which its pass has not reached.",
        tests.test_full_scan_is_paced_by_the_member_with_the_most_files,
        Edit(f"{PAGE}.is_read", " or member in self.holders[file]", ""),
        Edit(f"{PAGE}.is_read", "file <= self._position.passed", "True"),
    ),
    _without(
        "feed-resolves-hints",
        "A write counts as resolved although only fallbacks have it.",
        tests.test_a_write_that_waits_as_a_hint_is_not_resolved,
        Edit(f"{RESPONDER}._advance_watermark", " and not self.records.hints.has_any()", ""),
    ),
    _without(
        "feed-orders-by-own-clock",
        "The members do not learn the orders that a reader gets.",
        tests.test_reread_page_has_higher_sequencers_despite_lagging_clocks,
        Edit(f"{RESPONDER}._handle_lookup", "op.order", "0"),
    ),
    _without(
        "feed-orders-by-the-fastest-clock",
        "One clock that is ahead lifts the orders above all that the others will give.",
        tests.test_fast_clock_does_not_inflate_sequencers,
        Edit(
            "dynamo.features.feed.rules.sequencers:allocate_sequence_numbers", "median_low(", "max("
        ),
    ),
)
