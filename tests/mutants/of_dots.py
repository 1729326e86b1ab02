"""Mutants of the dots that identify versions, and of their reservation."""

from tests.mutants.patch import Edit, Mutant

MUTANTS = (
    Mutant(
        "one-name-for-all-reserved",
        "The dot reserved for a write covers an earlier write that is still in progress.",
        ("I1",),
        (
            Edit(
                "dynamo.kernel.model.reservations:Reservations.reserve",
                'while f"{actor_epoch}~{slot}" in busy_actors:',
                "while False:",
            ),
        ),
    ),
    Mutant(
        "reserved-dot-given-again",
        "A dot is reserved for a second write while the first is still in progress.",
        ("I1", "I5"),
        (
            Edit(
                "dynamo.kernel.model.reservations:Reservations.reserve",
                "self._open_dots.setdefault(record_id, []).append(OpenDot(actor, counter, write))",
                "self._open_dots.setdefault(record_id, [])",
            ),
        ),
    ),
    Mutant(
        "reservations-lost-in-a-crash",
        "After a crash, a node reserves the same dots again.",
        ("I1", "I5"),
        (
            Edit(
                "dynamo.kernel.storage.records.record_store:RecordStore.resume",
                'if self.engine.view().get("meta", actor_epochs.RESERVATION_MARKER) is not None:',
                "if False:",
            ),
        ),
    ),
    Mutant(
        "siblings-left-behind",
        "A new version is sent without the siblings that its context covers, although its client "
        "has never read them.",
        ("I1",),
        (
            Edit(
                "dynamo.kernel.storage.state.dot_reservations:DotReserver.reserve",
                "known_record.without(write_context, latest=latest)\n    prior_version =",
                "Record(join_contexts(known_record.context, write_context))\n    prior_version =",
            ),
        ),
    ),
    Mutant(
        "latest-by-own-clock",
        "In a bucket that keeps the latest version, a new write may get an older time stamp than "
        "the stored one.",
        ("I1", "I8"),
        (
            Edit(
                "dynamo.kernel.coordinator.writes:QuorumWrite._start_timestamp_read",
                "self.preference.owners, issuer,",
                "(issuer,), issuer,",
            ),
        ),
    ),
    Mutant(
        "late-try-published",
        "The first try of a repeated request undoes what was written since the second one.",
        ("I9", "I1"),
        (
            Edit(
                "dynamo.kernel.coordinator.writes:QuorumWrite._reserve_and_replicate",
                "if request.write_id in reservation.record.replaced:",
                "if False:",
            ),
            Edit(
                "dynamo.kernel.storage.state.dot_reservations:DotReserver.reserve",
                "if write_id in known_record.replaced:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "late-try-deletes-the-stored-one",
        "A repeated request claims the dot of its first try, so a node of 0.3.0 drops both.",
        ("I1", "I9"),
        (
            Edit(
                "dynamo.kernel.model.reservations:Reservations.claims",
                "own_actors = {dot.actor for dot in open_dots if dot.write == write}",
                "own_actors = ()",
            ),
        ),
    ),
    Mutant(
        "other-try-unnoticed",
        "A node that slept carries out the first try of a request, although it learns from others "
        "that the second one was stored.",
        ("I1", "I9"),
        (
            Edit(
                "dynamo.kernel.coordinator.writes:QuorumWrite._order_after",
                "if self.request.attempt is not None and record.has_write(self.request.write_id):",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "repeated-delete-forgotten",
        "The tombstone of a delete goes while the client may still repeat it. So the second try "
        "deletes a newer file.",
        ("I1", "I9"),
        (
            Edit(
                "dynamo.kernel.repair.tombstone_collector:TombstoneCollector._is_needed",
                "if tombstone.newest_repeatable() >",
                "if 0 >",
            ),
        ),
    ),
    Mutant(
        "second-identity-on-a-retry",
        "A request that the client repeats is carried out as a new one.",
        ("I1", "I3", "I11"),
        (
            Edit(
                "dynamo.kernel.coordinator.writes:WriteCoordinator.write",
                "request.may_be_retry",
                "False",
            ),
            Edit(
                "dynamo.kernel.coordinator.replicas:Replicas.write_id",
                "if attempt is None else attempt.write",
                "",
            ),
        ),
    ),
    Mutant(
        "replaced-write-forgotten",
        "A write that the client repeats undoes the newer write that has replaced it.",
        ("I1", "I3"),
        (
            Edit(
                "dynamo.kernel.model.record:_build_record",
                "_prune_history(superseded_writes, limit) if superseded_writes else {}",
                "{}",
            ),
        ),
    ),
    Mutant(
        "write-of-a-client-that-left",
        "A node that was paused carries out writes whose clients have already given up.",
        ("I1", "I3"),
        (
            Edit(
                "dynamo.kernel.coordinator.client_disconnects:require_client",
                "if client_left():",
                "if False:",
            ),
            Edit("dynamo.http.router:Router._admit", "raise ClientLeft", "pass"),
        ),
    ),
)
