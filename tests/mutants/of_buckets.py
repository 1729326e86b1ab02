"""Mutants of buckets and listings."""

from tests.mutants.patch import Edit, Mutant

REGISTER = "dynamo.kernel.coordinator.buckets.bucket_register:BucketRegister"
TOLD = "dynamo.kernel.replica.local:LocalReplica._handle_bucket_merge"
LISTING = "dynamo.kernel.coordinator.listing"

MUTANTS = (
    Mutant(
        "bucket-id-reused",
        "A bucket that is created again gets the id of its deleted predecessor. So old files "
        "return, or new ones are removed.",
        ("I3", "I1"),
        (
            Edit(
                "dynamo.kernel.model.bucket:_bucket_id",
                'identity = f"{generation}:{name}".encode()',
                "identity = name.encode()",
            ),
        ),
    ),
    Mutant(
        "bucket-answered-early",
        "The creation or deletion of a bucket is acknowledged before the other members know it.",
        ("I3", "I9"),
        (
            Edit(
                "dynamo.kernel.coordinator.buckets.bucket_register:BucketRegister.publish",
                "    requests = _BucketRequests(self.clock)\n",
                "    requests = _BucketRequests(self.clock)\n"
                "    Deferred.fromCoroutine(self._write_majority(bucket, requests, deadline))\n"
                "    await self.table.merge([bucket])\n"
                "    return\n",
            ),
        ),
    ),
    Mutant(
        "bucket-delete-repeated",
        "A client that got no answer repeats the deletion of a bucket, and deletes the next bucket "
        "of that name.",
        ("I3", "I1"),
        (
            Edit(
                "dynamo.kernel.coordinator.buckets.bucket_changes:earlier_stamp",
                "return None if attempt is None else dict(bucket.changes).get(attempt.write)",
                "return None",
            ),
        ),
    ),
    Mutant(
        "bucket-delete-unnamed",
        "A member that learns of a bucket's deletion deletes the current bucket of that name, even "
        "if an older one was meant.",
        ("I3", "I9"),
        (
            Edit(
                TOLD,
                "self._buckets.merge(op.buckets)",
                "self._buckets.merge([self._buckets.get(b.name).delete(b.stamp) "
                "if b.deleted and b.generation else b for b in op.buckets])",
            ),
        ),
    ),
    Mutant(
        "bucket-create-named-anew",
        "A member that learns late of a bucket's creation creates it again, although it was "
        "deleted since.",
        ("I3", "I9"),
        (
            Edit(
                TOLD,
                "self._buckets.merge(op.buckets)",
                "self._buckets.merge([self._buckets.get(b.name).create("
                "b.stamp, b.created_ms, b.properties) "
                "if b.exists and self._buckets.get(b.name).deleted_generations >= b.generation "
                "else b for b in op.buckets])",
            ),
        ),
    ),
    Mutant(
        "bucket-change-stamped-late",
        "A member that learns late of a change to a bucket's properties lets it replace newer "
        "changes.",
        ("I9",),
        (
            Edit(
                TOLD,
                "self._buckets.merge(op.buckets)",
                "self._buckets.merge([b.change(self._buckets.get(b.name).stamp + 1, b.properties) "
                "if b.exists else b for b in op.buckets])",
            ),
        ),
    ),
    Mutant(
        "bucket-denied-by-few",
        "A node answers that a bucket does not exist without asking a majority.",
        ("I9",),
        (
            Edit(
                f"{REGISTER}._quorums",
                "majority(len(group))",
                "1",
            ),
        ),
    ),
    Mutant(
        "deleted-bucket-acknowledged",
        "A write succeeds although the other replicas know that its bucket was deleted.",
        ("I1",),
        (
            Edit(
                "dynamo.kernel.coordinator.replication:ReplicaFanOut.on_response",
                "if response.context != context and not _dominates(response.context, context):",
                "if False:",
            ),
            Edit(
                "dynamo.kernel.coordinator.buckets.bucket_closing:BucketCloser.require_open",
                "if view.check_missed_metadata():",
                "if view.check_stale():",
            ),
        ),
    ),
    Mutant(
        "isolated-files-forgotten",
        "Files of nodes that could not know of the deletion miss the recreated bucket.",
        ("I4",),
        (
            Edit(
                "dynamo.kernel.repair.isolated_files:IsolatedFiles.save",
                "if not new_record.has_history():",
                "if True:",
            ),
        ),
    ),
    Mutant(
        "stranded-files-forgotten",
        "Files of nodes that could not know of the new bucket go with the old one.",
        ("I4",),
        (
            Edit(
                "dynamo.kernel.repair.isolated_files:IsolatedFiles.save",
                "await self._set_aside_once(bucket_id, key, versions, bucket.name)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "deleted-bucket-not-restored",
        "Files that were stored after the deletion of their bucket go with it.",
        ("I4",),
        (Edit("dynamo.kernel.model.isolated_writes:needs_bucket", "bucket.deleted", "False"),),
    ),
    Mutant(
        "buckets-not-exchanged",
        "Members do not exchange their buckets when one of them returns.",
        ("I3", "I6"),
        (
            Edit(
                "dynamo.kernel.membership.handshake:Handshakes._shake_hands",
                "buckets_differ = self._buckets.digest() != hello.buckets",
                "buckets_differ = False",
            ),
        ),
    ),
    Mutant(
        "page-drops-its-last",
        "Each page of a listing lacks its last key, except the last page.",
        ("I12",),
        (
            Edit(
                f"{LISTING}:collect_page",
                "return _make_page(scan, objects, prefixes, last_key)",
                "return _make_page(scan, objects[:-1], prefixes, last_key)",
            ),
        ),
    ),
    Mutant(
        "listing-hears-one",
        "A listing shows the first answer about a key instead of the merged one.",
        ("I12", "I3"),
        (
            Edit(
                "dynamo.kernel.coordinator.merged_scan:MergedScan._merge",
                "record = record.merge(copy, latest=self.quorum.keeps_latest)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "listing-ignores-awaiting",
        "A node that still misses hinted writes counts for a listing without the hint holders.",
        ("I12", "I9"),
        (
            Edit(
                "dynamo.kernel.coordinator.node_scan:NodeScan._require_hint_holders",
                "if unscanned_holders:",
                "if False:",
            ),
        ),
    ),
)
