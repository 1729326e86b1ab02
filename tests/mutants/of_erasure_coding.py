"""Mutants of erasure codes: each leaves out one rule of docs/internals/features/erasure-coding.md.

Each names the test whose situation needs the rule.
"""

from collections.abc import Callable

from dynamo.errors import DynamoError
from tests.features.erasure_coding import test_files
from tests.features.erasure_coding import test_safety_rules as tests
from tests.mutants.patch import Edit, Mutant

CODES = "dynamo.features.erasure_coding"
HOLDER = f"{CODES}.holder:FragmentHolder"
REBALANCE = f"{CODES}.rebalance:FragmentRebalance"
HANDOVER = f"{CODES}.handover:FragmentHandover.verify"
ROUNDS = "dynamo.kernel.repair.purge_rounds:PurgeRounds.run"
NO_ROW = Edit(f"{HOLDER}._confirm_rows", "elif is_committed:", "else:")

SITUATIONS_OF: dict[str, Callable[[], bool]] = {}


def _without(name: str, breaks: str, test: Callable[[], None], *edits: Edit) -> Mutant:
    def passes() -> bool:
        try:
            test()
        except AssertionError, DynamoError:
            return False
        return True

    SITUATIONS_OF[name] = passes
    return Mutant(name, breaks, ("I25",), edits)


MUTANTS = (
    _without(
        "code-frees-before-the-last-yes",
        "An owner frees its copy although one holder has no fragment.",
        tests.test_replicas_stay_until_the_last_holder_has_confirmed,
        Edit(f"{CODES}.holder_client:_combine_responses", "== holder_count", ">= holder_count - 1"),
    ),
    _without(
        "code-takes-a-copy-for-a-fragment",
        "A holder says yes because it has the chunks, and stores no row.",
        tests.test_owner_replica_does_not_count_as_its_fragment,
        Edit(
            f"{HOLDER}._read_local",
            "= fragment is not None",
            "= bool(fragment or state.file.chunks and records.chunks.has(state.file.chunks[0]))",
        ),
        NO_ROW,
    ),
    _without(
        "code-says-yes-before-the-disk",
        "A holder says yes for a fragment that it has only begun.",
        tests.test_a_fragment_that_is_still_being_made_frees_nothing,
        Edit(f"{HOLDER}._advance_builds", "= state.build.is_stored", "= error is None"),
        Edit(
            f"{HOLDER}.keep_fragments",
            "if op.frees and (built_states",
            "if False and (built_states",
        ),
        NO_ROW,
    ),
    _without(
        "code-says-yes-under-other-terms",
        "A holder answers for its own code, whichever the asker has.",
        tests.test_holders_with_another_scheme_do_not_confirm,
        Edit(f"{HOLDER}._require_terms", " or plan.terms != op.terms", ""),
    ),
    _without(
        "code-frees-for-an-old-yes",
        "A member frees a fragment that has become its own again while it was asking.",
        tests.test_stale_ack_frees_no_replica_after_scheme_reverts,
        Edit(HANDOVER, "not plans.are_current(plan.bucket_id, plan.terms)", "False"),
    ),
    _without(
        "code-purges-alone",
        "Fragments go as soon as the first owner has dropped their version.",
        tests.test_fragments_stay_while_any_owner_has_the_replaced_version,
        Edit(
            f"{CODES}.garbage_collection:FragmentCollector.handle_check",
            "is_unneeded(txn, content)",
            "True",
        ),
    ),
    _without(
        "code-purges-beside-work",
        "The round that frees fragments does not wait for requests in progress.",
        tests.test_fragments_are_kept_for_an_in_flight_tag_update,
        Edit(
            ROUNDS,
            "await gather_results(self._drain_member(name, drain) for name in names)",
            "()",
        ),
        Edit(
            ROUNDS,
            "_approved_indexes(\n"
            "            approved_indexes, await self._collect_votes(names, fence)\n"
            "        )",
            "approved_indexes",
        ),
    ),
    _without(
        "code-purges-after-a-yes",
        "A purge that began before a holder's yes still deletes the fragment.",
        tests.test_a_late_purge_spares_equal_content_that_was_stored_again,
        Edit(
            f"{HOLDER}._confirm_rows",
            "records.watches.record_write(op.bucket_id, state.file.key)",
            "0",
        ),
    ),
    _without(
        "code-leaves-with-its-fragments",
        "A member leaves before the new holders have their fragments.",
        tests.test_member_leaves_only_after_transferring_its_fragments,
        Edit(f"{REBALANCE}.stay_reason", "plan is None or not self.is_finished(plan)", "False"),
    ),
    _without(
        "code-leaves-with-the-last-fragments",
        "A member leaves with a fragment of a file that has too few to be read.",
        tests.test_a_member_stays_for_the_fragment_of_an_unreadable_file_until_it_is_deleted,
        Edit(
            f"{REBALANCE}._hand_over", "self._unreadable_verdict(plan, file.key)", 'Verdict("kept")'
        ),
    ),
    _without(
        "code-trusts-a-joiner",
        "A fragment is freed for the yes of a member that may never be in the ring.",
        tests.test_nothing_is_freed_while_the_holder_is_still_joining,
        Edit(HANDOVER, " and plans.are_members(plan.holders(file.key))", ""),
    ),
    _without(
        "code-frees-with-the-bucket",
        "The fragments of a deleted bucket go while members still have its records.",
        test_files.test_a_deleted_bucket_frees_its_fragments_when_no_member_has_a_record,
        Edit(
            f"{CODES}.garbage_collection:FragmentCollector.handle_buckets_freed",
            "_is_empty(txn, bucket_id)",
            "True",
        ),
    ),
    _without(
        "code-trusts-the-flag",
        "A fallback drops the last full copy, because the owner has flagged the file as coded.",
        tests.test_a_fallback_keeps_its_copy_while_the_fragments_are_lost,
        Edit(
            "dynamo.kernel.handover.verification:CopyVerifier._verify_content",
            "await self._require_fragments(record_id, version)",
            "pass",
        ),
    ),
)
