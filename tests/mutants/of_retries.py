"""Mutants of the rules for tries that overlap, and for chunks that are handed over.

Each names the test in which its rule matters.
"""

from collections.abc import Callable

import pytest

from dynamo.errors import DynamoError
from tests.features.lifecycle import test_lifecycle as lifecycle
from tests.features.versioning import test_file_versions as versions
from tests.kernel.coordinator import test_client_retries as retries
from tests.kernel.model import test_join as joins
from tests.kernel.replica import test_chunk_verification as chunks
from tests.mutants.patch import Edit, Mutant
from tests.sim import test_clock_skew as clocks
from tests.sim import test_consistency_guarantees as stories

RECORD = "dynamo.kernel.model.record"
WRITER = "dynamo.kernel.coordinator.writes:QuorumWrite"

SITUATIONS_OF: dict[str, Callable[[], bool]] = {}


def _without(
    name: str, breaks: str, invariant: str, test: Callable[[], None], *edits: Edit
) -> Mutant:
    def passes() -> bool:
        try:
            test()
        except AssertionError, DynamoError, pytest.fail.Exception:
            return False
        return True

    SITUATIONS_OF[name] = passes
    return Mutant(name, breaks, (invariant,), edits)


MUTANTS = (
    _without(
        "twin-stays",
        "A deleted file comes back with a twin of its last version.",
        "I3",
        lambda: stories.test_file_stays_deleted_when_a_node_returns_with_a_duplicate_version(0.0),
        Edit(
            f"{RECORD}:_build_record",
            "elif any(v.twin in superseded_writes for v in versions):",
            "elif False:",
        ),
    ),
    _without(
        "all-tries-are-twins",
        "A late try is dropped although it has replaced a newer write, and the file is gone.",
        "I22",
        lambda: stories.test_a_late_attempt_that_replaces_the_successor_of_its_retry_leaves_a_file(
            0.0
        ),
        Edit(f"{RECORD}:_deduplication_tag", "write + encoded", "write"),
    ),
    _without(
        "marks-take-the-room-of-writes",
        "A record forgets writes early, because it counts marks among them.",
        "I24",
        lambda: retries.test_a_late_attempt_that_the_record_still_remembers_changes_nothing(
            "siblings"
        ),
        Edit(
            f"{RECORD}:_prune_history",
            "{*tags[:-REPLACED_MAX], *writes[:-limit]}",
            "{*entries[:-limit]}",
        ),
    ),
    _without(
        "retry-without-a-look",
        "A retry does not ask the owners for an earlier try.",
        "I24",
        lambda: retries.test_an_attempt_learns_of_another_that_its_node_has_missed(
            "siblings", False
        ),
        Edit(
            "dynamo.kernel.coordinator.writes:WriteCoordinator.write",
            "request.may_be_retry",
            "False",
        ),
    ),
    _without(
        "stamp-above-the-successor",
        "A late try takes a stamp above the write that has replaced its retry.",
        "I24",
        lambda: retries.test_an_attempt_learns_of_another_that_its_node_has_missed("latest", True),
        Edit(f"{WRITER}._raise_stamp", "if reply.knows_write:", "if False:"),
    ),
    _without(
        "wiped-issuer-trusted",
        "A retry counts as new because the issuer of its dot has lost the earlier attempt.",
        "I24",
        lambda: retries.test_a_wiped_owner_does_not_make_a_retry_look_new(0, 3, False, "siblings"),
        Edit(f"{WRITER}._reserve_and_replicate", "reservation.is_current and ", ""),
    ),
    _without(
        "wiped-owner-trusted",
        "A retry counts as new because an owner in its timestamp read has lost the attempt.",
        "I24",
        lambda: retries.test_a_wiped_owner_does_not_make_a_retry_look_new(1, 3, False, "latest"),
        Edit(
            "dynamo.kernel.coordinator.timestamp_reads:TimestampQuery.is_new_write",
            "reply.is_current and ",
            "",
        ),
    ),
    _without(
        "version-for-each-retry",
        "With versioning, a retry makes a version although it can find the earlier one.",
        "I24",
        lambda: versions.test_a_retried_write_makes_one_version(False),
        Edit(
            "dynamo.features.versioning.reader:_AttemptScan.next",
            "entry[1].has_write(self.write_id)",
            "False",
        ),
    ),
    _without(
        "older-release-contradicted",
        "A node keeps a try that a node of 0.3.0 has dropped, and the two never agree.",
        "I6",
        joins.test_an_attempt_stays_dropped_if_a_node_of_an_older_release_has_dropped_it,
        Edit(f"{RECORD}:Record.merge", "if DECIDED in union:", "if False:"),
    ),
    _without(
        "old-read-trusted",
        "A node that has slept deletes a version because of what it read before.",
        "I23",
        lifecycle.test_a_version_is_kept_if_its_file_is_restored_while_the_node_is_paused,
        Edit(
            "dynamo.kernel.coordinator.client_disconnects:require_recent_read",
            "+ READ_AGE_MAX_S",
            "+ 1e9",
        ),
    ),
    _without(
        "own-clock-trusted",
        "A node stamps versions by its own clock, although the others agree on another time.",
        "I1",
        lambda: clocks.test_an_attempt_from_a_clock_that_is_far_ahead_replaces_no_newer_write(
            False
        ),
        Edit(
            "dynamo.kernel.membership.cluster_clock:AgreedClock._recompute_offset",
            "wall_time + correction",
            "wall_time",
        ),
    ),
    _without(
        "handoff-trusts-chunks",
        "A fallback frees its chunks although those of the owner are corrupt.",
        "I13",
        lambda: chunks.test_a_handoff_replaces_the_corrupt_chunks_of_its_target(False),
        Edit(
            "dynamo.kernel.handover.verification:CopyVerifier.deliver_hint",
            "await self._verify_content([owner], merge, digests[start:])",
            "pass",
        ),
    ),
    _without(
        "cleanup-trusts-chunks",
        "A node that no longer owns a file frees its chunks although the owner's are corrupt.",
        "I13",
        chunks.test_a_node_that_drops_a_file_replaces_the_corrupt_chunks_of_its_owner,
        Edit(
            "dynamo.kernel.handover.verification:CopyVerifier.read_back",
            "_verify_content(owners,",
            "_verify_content((),",
        ),
    ),
    _without(
        "new-owner-trusts-chunks",
        "A new owner keeps a corrupt chunk, although the old owner leaves with the intact one.",
        "I13",
        chunks.test_a_new_owner_verifies_the_chunks_that_it_has_already,
        Edit(
            "dynamo.kernel.rebalance.pull_pass:PartitionPull._complete_merge",
            "await self._fetch_chunks(outcome)",
            "pass",
        ),
    ),
)
