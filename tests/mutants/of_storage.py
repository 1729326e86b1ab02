"""Mutants of storage: commits, chunks, checksums, and the actor of a node that lost its disk."""

from tests.mutants.patch import Edit, Mutant

COPIES = "dynamo.kernel.storage.records.record_store:RecordStore"
LEDGER = "dynamo.kernel.storage.records.actor_epochs"

MUTANTS = (
    Mutant(
        "acknowledge-before-fsync",
        "A write is acknowledged before its commit is on the disk.",
        ("I10", "I1"),
        (
            Edit(
                "dynamo.kernel.storage.disk.group_commit:GroupCommitter._begin_commit",
                "self._run(lambda: self._engine.commit(jobs))",
                "Deferred()\n"
                "    early = self._run(lambda: commit.callback(self._engine.commit(jobs)))\n"
                "    early.addErrback(lambda failure: commit.called or commit.errback(failure))",
            ),
        ),
    ),
    Mutant(
        "sends-before-it-stores",
        "A coordinator sends a new version to others before it is on its own disk.",
        ("I5", "I10"),
        (
            Edit(
                "dynamo.kernel.storage.records.record_store:RecordStore.store_client_write",
                "return commit.addErrback(self._repair_if_corrupt, bucket_id, key)",
                "from tests.mutants.shadow import foresee\n"
                "    return foresee(self.engine, job, commit)",
            ),
        ),
    ),
    Mutant(
        "batch-loses-its-last",
        "The last of several merges in one request is acknowledged, but not stored.",
        ("I10", "I6"),
        (
            Edit(
                f"{COPIES}.merge_all",
                "self._merge(request, txn, effects, is_pulled)",
                "self._merge(request, txn, effects, is_pulled) "
                "if request is not requests[-1] else request[2]",
            ),
        ),
    ),
    Mutant(
        "actor-kept-after-a-wipe",
        "A node that lost its disk uses its old actor again, so two writes can get the same dot.",
        ("I5", "I1"),
        (
            Edit(
                "dynamo.kernel.membership.actor_allocation:_unused_actor",
                "if earlier_actors\n",
                "if False\n",
            ),
            Edit(
                "dynamo.kernel.membership.actor_allocation:ActorAllocator.allocate",
                "actor_epoch = random_epoch(self._rng)",
                "actor_epoch = 1",
            ),
        ),
    ),
    Mutant(
        "rollback-unnoticed",
        "A node whose disk was put back to an older state does not notice it, and reuses dots.",
        ("I5", "I1"),
        (
            Edit(
                "dynamo.kernel.wire.commit_watermarks:was_rolled_back",
                "return any(",
                "return False and any(",
            ),
        ),
    ),
    Mutant(
        "hand-kept",
        "A node starts no new actor epoch after a fallback copy with its own dots has left its "
        "disk.",
        ("I5", "I1"),
        (
            Edit(
                "dynamo.kernel.storage.records.actor_epochs:end_epoch_if_dots_leave",
                "if highest_counter(txn, actor, record.context):",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "chunks-unverified",
        "Chunks are stored and served without a check of their digest.",
        ("I13",),
        (
            Edit(
                "dynamo.kernel.storage.disk.chunks:verify_digest",
                "if digest_of(data) != digest:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "chunk-freed-too-early",
        "A chunk is removed while one record still refers to it.",
        ("I1", "I13"),
        (
            Edit(
                "dynamo.kernel.storage.records.chunk_references:change_references",
                "if new_count > 0:",
                "if new_count > 1:",
            ),
        ),
    ),
    Mutant(
        "discard-without-looking",
        "The chunks of a failed upload are removed, even if another record refers to them.",
        ("I1", "I13"),
        (
            Edit(
                "dynamo.kernel.storage.records.unused_chunks:delete_unused",
                "if chunk_references.count_references(txn, d) <= stale_references.get(d, 0)",
                "",
            ),
        ),
    ),
    Mutant(
        "chunks-never-freed",
        "Chunks without a reference stay on the disk.",
        ("I6",),
        (Edit(f"{COPIES}._apply_effects", "freeable = effects.unused_chunks", "freeable = []"),),
    ),
    Mutant(
        "record-without-chunks",
        "A record is stored although its chunks are missing.",
        ("I1", "I6"),
        (
            Edit(
                "dynamo.kernel.storage.records.chunk_references:require_chunks",
                "if missing_chunks:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "rows-unverified",
        "Rows are read without a check of their checksum.",
        ("I13", "I1"),
        (
            Edit(
                "dynamo.kernel.storage.row_codec:RowSeal.unseal",
                "if data[1:SEAL_BYTES] "
                "!= zlib.crc32(payload, zlib.crc32(row, prefix_crc)).to_bytes(4):",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "damage-is-not-found",
        "A node with a corrupt record answers reads as if it had no record of the key.",
        ("I8", "I9"),
        (
            Edit(
                "dynamo.kernel.storage.records.record_rows:require_intact",
                "if stored.is_corrupt:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "compaction-keeps-old-record",
        "A compaction does not copy a record again that has changed since it was copied.",
        ("I1",),
        (
            Edit(
                "dynamo.features.compaction.copier:RowCopier._copy_changed_rows",
                "< self._position",
                '< self._position and table != "records"',
            ),
        ),
    ),
)
