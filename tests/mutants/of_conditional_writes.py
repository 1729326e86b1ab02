"""Mutants of conditional writes: each leaves out one rule of the protocol.

Each names the situation of `tests.features.conditional_writes.situations` in which the rule
matters.
"""

from collections.abc import Callable

from tests.features.conditional_writes.situations import SITUATIONS
from tests.mutants.patch import Edit, Mutant

RECORD = "dynamo.kernel.model.record"
PROPOSALS = "dynamo.features.conditional_writes.rules.proposals"
ROUND = "dynamo.features.conditional_writes.rounds:PaxosRound"
WRITER = "dynamo.features.conditional_writes.writer:ConditionalWriter"
ACCEPTOR = "dynamo.features.conditional_writes.acceptor:Acceptor"
TAKE_OVER = "dynamo.features.conditional_writes.take_over:ProposalTakeOver"
PURGE = "dynamo.kernel.storage.records.purge"

SITUATIONS_OF: dict[str, Callable[[], bool]] = {}


def _without(name: str, breaks: str, situation: str, *edits: Edit, versioning: str = "") -> Mutant:
    SITUATIONS_OF[name] = lambda: SITUATIONS[situation].play(versioning).is_linearizable()
    return Mutant(name, breaks, ("I19",), edits)


MUTANTS = (
    # The order of versions.
    _without(
        "successor-placed-by-time",
        "A conditional version is ordered by its own time, not directly behind its base.",
        "plain_write_passes_a_replacement",
        Edit(
            f"{PROPOSALS}:propose_version",
            "position_after(main_record, newest, ballot, min_stamp)",
            "None",
        ),
    ),
    _without(
        "successor-id-by-time",
        "With versioning, a conditional version gets an id from its own time.",
        "plain_write_passes_a_replacement",
        Edit(
            f"{PROPOSALS}:propose_version",
            "version_id_after(newest, ballot, min_stamp)",
            'f"{(1 << 64) - 1 - stamp:016x}00000000"',
        ),
        versioning="Enabled",
    ),
    _without(
        "place-without-etag",
        "A conditional version passes all plain writes with the stamp of its base.",
        "two_plain_writes_have_one_stamp",
        Edit(f"{PROPOSALS}:position_after", "return stamp, etag,", 'return stamp, "~",'),
    ),
    _without(
        "base-only-from-promises",
        "A conditional version lies before a version `null` on which its condition was tested.",
        "delete_marker_comes_between_the_promises_and_the_scan",
        Edit(f"{PROPOSALS}:position_after", "newest.version.place if", '(0, "", 0) if'),
        versioning="Suspended",
    ),
    _without(
        "tags-move-a-version",
        "A change of its tags gives a conditional version another place.",
        "tags_change_during_a_replacement",
        Edit(f"{RECORD}:Version.change", "notes=notes)", "notes=notes, follows=None)"),
    ),
    # Votes.
    _without(
        "stored-without-a-vote",
        "A version is stored as soon as its condition was checked.",
        "decision_is_not_stored_yet",
        Edit(f"{ROUND}.decide", "await self._collect_votes(accept)", "pass"),
    ),
    _without(
        "open-proposal-passed-over",
        "A round does not complete a proposal that may have been decided.",
        "delete_is_decided_while_a_replacement_begins",
        Edit(f"{WRITER}._run_rounds", "if open_proposal is None:", "if True:"),
    ),
    _without(
        "answered-when-decided",
        "The client is answered before a majority has stored the decision.",
        "read_comes_between_decision_and_merge",
        Edit(f"{ROUND}.decide", "await fan_out.outcome", "fan_out.outcome.addErrback(id)"),
    ),
    _without(
        "promise-broken",
        "An owner accepts a proposal with a lower ballot than it has promised.",
        "accept_comes_after_a_higher_promise",
        Edit(
            f"{ACCEPTOR}._handle_accept",
            "if proposal.ballot < self.promises.ballot_for(record_id):",
            "if False:",
        ),
    ),
    _without(
        "ballot-promised-twice",
        "An owner promises one ballot to two rounds.",
        "two_rounds_have_one_ballot",
        Edit(f"{ACCEPTOR}._handle_prepare", "op.ballot <= self", "op.ballot < self"),
    ),
    _without(
        "promised-during-a-commit",
        "An owner promises without waiting for the proposal that is on its way to the disk.",
        "prepare_meets_a_commit",
        Edit(
            f"{ACCEPTOR}._handle_prepare",
            "self._locks.lock_for(record_id)",
            "KeyLocks().lock_for(record_id)",
        ),
    ),
    _without(
        "latest-place-completed",
        "A round completes the proposal with the latest place, not the highest ballot.",
        "three_creates_meet_a_settled_tombstone",
        Edit(
            f"{PROPOSALS}:open_proposal",
            "proposal: proposal.ballot,",
            "proposal: [v.place for v in proposal.record.versions],",
        ),
    ),
    _without(
        "closed-proposal-completed",
        "A round completes a proposal that has lost to a later decision.",
        "lost_proposal_has_a_later_place_than_the_winner",
        Edit(
            f"{PROPOSALS}:open_proposal", " and latest_proposal.ballot > decided_ballot(record)", ""
        ),
    ),
    _without(
        "plain-write-closes-a-proposal",
        "A decided proposal is not completed if a plain write has passed it.",
        "decided_version_is_read_but_passed_by_a_plain_write",
        Edit(
            f"{PROPOSALS}:open_proposal",
            "max(accepted,",
            "max((p for p in accepted if not record.versions "
            "or any(v.place > record.versions[0].place for v in p.record.versions)),",
        ),
    ),
    _without(
        "closed-before-it-is-stored",
        "With versioning, a proposal is closed before a majority has its version.",
        "version_reaches_one_owner_and_is_replaced",
        Edit(f"{ROUND}.decide", "proposal.decision()", "proposal.decision()[::-1]"),
        versioning="Enabled",
    ),
    _without(
        "promises-lost-in-a-restart",
        "An owner that restarts forgets what it has promised.",
        "owners_restart_after_their_promise",
        Edit(f"{ACCEPTOR}.__attrs_post_init__", "self.promises.promise_all(self._bound)", "pass"),
    ),
    # Tombstones.
    _without(
        "purged-in-one-round",
        "A tombstone is deleted without having been settled on all owners.",
        "one_owner_misses_the_purge",
        Edit(f"{PURGE}:needs_settling", "return is_file and", "return False and"),
    ),
    _without(
        "settled-tombstone-wins",
        "A settled tombstone keeps its place, and so wins over a file that is created.",
        "one_owner_keeps_a_settled_tombstone",
        Edit(f"{RECORD}:Version.order", "if self.deleted and self.is_settled:", "if False:"),
    ),
    _without(
        "purged-despite-a-proposal",
        "A tombstone is purged although an owner still has a proposal for its file.",
        "owner_has_only_the_proposal_of_a_deleted_file",
        Edit(
            f"{PURGE}:_is_safe_to_purge", "proposal_rows.has_proposal(txn, bucket_id, key)", "False"
        ),
    ),
    _without(
        "accept-passes-the-fence",
        "A proposal from before the purge of a tombstone is still accepted.",
        "accept_arrives_after_the_purge",
        Edit(
            "dynamo.kernel.peers.api:PeerApi.rejection_reason",
            "op_type.is_fenced",
            "op_type.is_fenced and op_type.__name__ != 'Accept'",
        ),
    ),
    # Owners that lack data.
    _without(
        "empty-owner-votes",
        "An owner that has lost its disk votes before it has copied anything back.",
        "empty_owner_is_asked_to_vote",
        Edit(
            f"{ACCEPTOR}._wait_until_ready",
            " or self.read_dependencies.is_missing_data(*record_id)",
            "",
        ),
    ),
    _without(
        "proposals-not-copied-back",
        "An owner that has lost its disk copies records back, but no proposals.",
        "owner_loses_a_decided_proposal",
        Edit(f"{TAKE_OVER}._copy_proposals", "await self._store_proposal(proposal)", "pass"),
    ),
    _without(
        "sources-promise-nothing",
        "The members from which an owner copies proposals still accept lower ballots.",
        "lost_vote_would_complete_a_majority",
        Edit(f"{ACCEPTOR}._handle_take_over", "await self.promise_all(op.ballot)", "pass"),
    ),
    _without(
        "new-owner-without-proposals",
        "A new owner copies records, but no proposals.",
        "new_owner_comes_after_a_decision",
        Edit(f"{TAKE_OVER}._is_owned", "(view.ring, view.second_ring)", "(view.ring,)"),
    ),
    _without(
        "decided-by-one-ring",
        "While the ring changes, a majority of one ring decides.",
        "reads_switch_while_a_round_sleeps",
        Edit(
            f"{ROUND}.__init__",
            "quorum.copies, True)",
            "quorum.copies, True)\n    self._owners = attrs.evolve(self._owners, second_ring=None)",
        ),
    ),
    # Repeated requests.
    _without(
        "stored-try-unknown",
        "A repeated request is judged anew although an earlier try was stored.",
        "answer_is_lost_and_the_file_replaced",
        Edit(
            f"{WRITER}._evaluate_condition",
            "if record.has_write(",
            "if False and record.has_write(",
        ),
    ),
    _without(
        "refusal-not-decided",
        "A repeated request gets 412 while the proposal of an earlier try is still open.",
        "second_try_is_refused_while_the_first_is_proposed",
        Edit(f"{WRITER}._evaluate_condition", "if may_have_proposal:", "if False:"),
    ),
    _without(
        "refused-try-unknown",
        "A late try of a request is stored although another one got 412.",
        "first_try_wakes_after_the_refusal",
        Edit(f"{WRITER}._evaluate_condition", "if refusal is not None:", "if False:"),
    ),
    _without(
        "forgotten-try-refused",
        "A repeated request gets 412 although the record may have forgotten that it was stored.",
        "request_is_forgotten_before_its_retry",
        Edit(f"{RECORD}:Record.may_have_forgotten", "write_stamp > stamp for", "False for"),
    ),
    # Writing back.
    _without(
        "read-not-written-back",
        "A read shows a version that too few owners have.",
        "read_meets_a_write_that_reached_one_owner",
        Edit(
            "dynamo.kernel.coordinator.replicas:Replicas._repair_owners",
            "quorum.is_exact",
            "False",
        ),
    ),
    _without(
        "newest-not-written-back",
        "With versioning, a read shows a version that too few owners have.",
        "read_meets_a_write_that_reached_one_owner",
        Edit(
            "dynamo.features.versioning.reader:find_newest",
            "[] if quorum.is_exact else None",
            "None",
        ),
        versioning="Enabled",
    ),
    _without(
        "refusal-not-written-back",
        "A request gets 412 because of a version that too few owners have.",
        "refusal_rests_on_a_write_that_reached_one_owner",
        Edit(f"{WRITER}._write_back", "await self.replicas", "False and await self.replicas"),
    ),
)
