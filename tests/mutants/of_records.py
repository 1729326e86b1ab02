"""Mutants of records: contexts, siblings and time stamps."""

from tests.mutants.patch import Edit, Mutant

RECORD = "dynamo.kernel.model.record:Record"
COPIES = "dynamo.kernel.storage.records.record_store:RecordStore"

MUTANTS = (
    Mutant(
        "latest-for-siblings",
        "A merge keeps only the newest of two concurrent versions.",
        ("I1",),
        (Edit(f"{RECORD}.merge", "    if latest:\n", "    if True:\n"),),
    ),
    Mutant(
        "merge-drops-a-side",
        "A merge takes no new versions from the other record.",
        ("I1", "I6", "I9"),
        (
            Edit(
                f"{RECORD}.merge",
                "for dot in {**own_by_dot, **other_by_dot}\n        if (",
                "for dot in own_by_dot\n        if (",
            ),
        ),
    ),
    Mutant(
        "merge-ignores-context",
        "A merge keeps versions that the other record has replaced, so deleted objects return.",
        ("I3", "I6"),
        (
            Edit(
                f"{RECORD}.merge",
                "        and (dot in other_by_dot or dot[1] > other.context.get(dot[0], 0))\n",
                "",
            ),
        ),
    ),
    Mutant(
        "merge-forgets-context",
        "A merge drops the context of the other record, so old versions later count as new.",
        ("I3", "I6"),
        (
            Edit(
                f"{RECORD}.merge",
                "union = join_contexts(self.context, other.context)",
                "union = dict(self.context)",
            ),
        ),
    ),
    Mutant(
        "retry-makes-a-sibling",
        "A write that is repeated becomes a sibling of itself.",
        ("I11",),
        (
            Edit(
                "dynamo.kernel.model.record:Record.put",
                "if write and self.has_write(write):",
                "if False:",
            ),
            Edit(
                "dynamo.kernel.model.record:Record.siblings",
                "duplicate = by_write.get(version.write)",
                "duplicate = by_write.get(version.id.encode())",
            ),
            Edit(
                "dynamo.kernel.model.record:Record.siblings",
                "by_write[version.write] = version",
                "by_write[version.id.encode()] = version",
            ),
        ),
    ),
    Mutant(
        "put-keeps-what-it-covers",
        "A write does not replace the versions in its context, so siblings pile up.",
        ("I11", "I8"),
        (
            Edit(
                f"{RECORD}.put",
                "survivors = [v for v in self.versions "
                "if v.counter > client_context.get(v.actor, 0)]",
                "survivors = list(self.versions)",
            ),
        ),
    ),
    Mutant(
        "dot-counted-from-context",
        "A new dot is computed from the client's context, so two writes can get the same one.",
        ("I5", "I1"),
        (
            Edit(
                "dynamo.kernel.model.record:Record.put",
                "counter = counter or max(union.get(actor, 0), min_counter) + 1",
                "counter = client_context.get(actor, 0) + 1",
            ),
        ),
    ),
    Mutant(
        "delete-drops-unseen",
        "A delete removes versions that its client has not read.",
        ("I1",),
        (
            Edit(
                f"{RECORD}.put",
                "return _build_record(union, survivors, self.",
                "return _build_record(union, [], self.",
            ),
        ),
    ),
    Mutant(
        "delete-knows-one-copy",
        "A delete without a context deletes only what one replica holds.",
        ("I3",),
        (
            Edit(
                "dynamo.kernel.coordinator.writes:QuorumWrite.run",
                "if self.request.needs_context_read:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "context-ignored",
        "A write ignores its context and replaces versions that its client has not read.",
        ("I1",),
        (
            Edit(
                "dynamo.kernel.coordinator.writes:QuorumWrite._submit_commit",
                "context=request.context,",
                "context=None,",
            ),
            Edit(
                "dynamo.kernel.coordinator.writes:QuorumWrite._reserve_dot",
                "context = None if request.context is None else dict(request.context)",
                "context = None",
            ),
            Edit(
                "dynamo.kernel.coordinator.writes:QuorumWrite._supersede",
                "        context=request.context,\n",
                "        context=None,\n",
            ),
        ),
    ),
    Mutant(
        "tombstone-forgotten",
        "A delete removes the row and leaves no tombstone.",
        ("I3", "I5"),
        (
            Edit(
                "dynamo.kernel.storage.records.record_rows:write_row",
                "    txn.put(table, row, RECORD_ROWS[table].encode(row, row_record, row_format))\n",
                "    if new.versions:\n"
                "        txn.put(table, row, "
                "RECORD_ROWS[table].encode(row, row_record, row_format))\n"
                "    else:\n"
                "        txn.delete(table, row)\n",
            ),
        ),
    ),
    Mutant(
        "read-version-outlives-its-delete",
        "A write with a context asks only most owners for the stamp of what its client has read.",
        ("I10",),
        (
            Edit(
                "dynamo.kernel.coordinator.writes:QuorumWrite._raise_stamp",
                "request.context and not request.quorum.strict",
                "False",
            ),
        ),
    ),
    Mutant(
        "stamp-below-what-it-replaces",
        "A write's time stamp comes from the clock alone, so it may be older than the version that "
        "the write replaces.",
        ("I8", "I1"),
        (
            Edit(
                "dynamo.kernel.storage.records.record_jobs:write_version",
                "stamp = max([stamp, bounds.stamp + 1, *(v.stamp + 1 for v in record.versions)])",
                "pass",
            ),
        ),
    ),
)
