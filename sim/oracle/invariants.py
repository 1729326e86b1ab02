"""Invariants: each checks a guarantee in docs/reference/consistency.md, or its premises."""

import attrs


@attrs.frozen
class Invariant:
    """A human-readable statement of an invariant."""

    promise: str
    """The name of the corresponding guarantee in docs/reference/consistency.md."""

    text: str

    needs_combined_run: bool = False
    """True if only combined runs test it."""


INVARIANTS: dict[str, Invariant] = {
    "I1": Invariant(
        "No lost writes",
        "No acknowledged write is lost. After convergence, reads through any node with any R "
        "return it, unless it was superseded by a blind write or by one whose context covers it.",
    ),
    "I2": Invariant(
        "Integrity",
        "Nodes invent no data. Every version that a client sees was written to this key by a "
        "client, and is complete.",
    ),
    "I3": Invariant(
        "No resurrection",
        "Overwritten and deleted versions are not resurrected. After convergence, no node returns "
        "a version that an acknowledged write or delete superseded.",
    ),
    "I4": Invariant(
        "No lost writes",
        "An old delete does not affect a key or bucket that was recreated after it.",
    ),
    "I5": Invariant(
        "No lost writes",
        "Dots are unique: no two writes of a key ever have the same actor and counter.",
    ),
    "I6": Invariant(
        "Converging",
        "Replicas converge: eventually all owners have equal records, fallbacks have none, and "
        "every referenced chunk exists. At all times, chunks are durable before their record, "
        "Merkle trees differ where records do, and reads repair the owners that respond.",
    ),
    "I7": Invariant(
        "No lost writes",
        "A stored record never loses causal history. A fallback deletes a replica or a hint only "
        "after the owner has the data.",
    ),
    "I8": Invariant(
        "No resurrection",
        "A write supersedes the versions in its causal context, which never become its siblings.",
    ),
    "I9": Invariant(
        "Read-after-write",
        "With a strict quorum and R + W > N, reads and listings return every previously "
        "acknowledged version that is not superseded. Otherwise, reads return at least what all "
        "owners had stored. Both also hold during ring changes.",
    ),
    "I10": Invariant(
        "Durable",
        "When a write is acknowledged, it is durable on W nodes.",
    ),
    "I11": Invariant(
        "At most once",
        "Each attempt creates one version, even if peer requests are retried. Siblings result only "
        "from concurrent writes or attempts.",
    ),
    "I12": Invariant(
        "Converging",
        "A listing returns exactly the readable keys, once each and in order. Each node's object "
        "and byte counts are correct.",
    ),
    "I13": Invariant(
        "Integrity", "Content is never damaged. Clients get exactly the bytes that were stored."
    ),
    "I14": Invariant(
        "Linearizable",
        "A bucket that is not linearizable rejects conditional writes with 501, without effect.",
    ),
    "I15": Invariant(
        "Available",
        "Every operation succeeds in time once no fault has been active for a while. With one host "
        "down, requests that need two of three replicas still succeed.",
    ),
    "I16": Invariant(
        "No lost writes",
        "Ring changes lose no data, and all nodes agree on each layout. Strict-quorum writes reach "
        "W owners in both rings, and reads switch only when every read quorum overlaps them. A "
        "node deletes data only if others have it. Eventually only owners store data, and nodes "
        "outside the ring serve no requests.",
    ),
    "I18": Invariant(
        "Available",
        "Nodes do not leak timers.",
    ),
    "I19": Invariant(
        "Linearizable",
        "Strict-quorum, last-write-wins buckets are linearizable per file. A conditional write "
        "creates at most one version despite retries, and none if it returned 412 or 404.",
    ),
    "I20": Invariant(
        "Durable",
        "Replicas are on distinct hosts, both at acknowledgement and after convergence. Each disk "
        "gets partitions in proportion to its size, and leaves the ring only as configured.",
    ),
    "I21": Invariant(
        "Feeds",
        "The change feed is complete: applying each file's highest-ordered change yields the "
        "store's state. It delivers only versions that clients wrote, never after their successor.",
    ),
    "I22": Invariant(
        "No vanishing",
        "No file disappears without a delete. Of concurrent writes, at least one survives, "
        "regardless of clock skew.",
    ),
    "I23": Invariant(
        "Version retention",
        "With versioning, each acknowledged write remains an object version with a stable id, "
        "until a client deletes that id.",
    ),
    "I24": Invariant(
        "Idempotency",
        "With a strict quorum, resending an acknowledged write within the idempotency window has "
        "no effect.",
    ),
    "I25": Invariant(
        "No lost writes",
        "Once any full replica of a version is freed, its fragments survive the loss of any M "
        "hosts. After convergence, all large versions are erasure-coded, with no missing or "
        "surplus fragments.",
    ),
    "I26": Invariant(
        "No lost writes",
        "No operator command without `force` or `accept_loss` makes a file unrecoverable. A "
        "damaged file keeps its record.",
        needs_combined_run=True,
    ),
    "I27": Invariant(
        "No lost writes",
        "Every file survives as many host failures as reported for its partition, apart from "
        "undetected corruption.",
        needs_combined_run=True,
    ),
    "I28": Invariant(
        "Available",
        "Every ring or disk change completes, or correctly reports what blocks it. If that is free "
        "space, deleting files unblocks it.",
        needs_combined_run=True,
    ),
    "I29": Invariant(
        "No lost writes",
        "Acknowledged bucket settings and revocations hold on every node.",
        needs_combined_run=True,
    ),
    "I30": Invariant(
        "Available",
        "Once faults have settled, requests fail in exactly the buckets that a node calls "
        "unavailable, and its advice restores them.",
        needs_combined_run=True,
    ),
    "I31": Invariant(
        "Converging",
        "The bytes of removed writes are freed, or the status reports them and its advice does so.",
        needs_combined_run=True,
    ),
    "I32": Invariant(
        "No lost writes",
        "No client can read or delete what the acknowledged settings forbid it.",
        needs_combined_run=True,
    ),
    "I33": Invariant(
        "Available",
        "Requests succeed after as many further failures as the status tolerates.",
        needs_combined_run=True,
    ),
    "I34": Invariant(
        "No lost writes",
        "After a clock jump, an overwrite wins and is not backdated; a new file has today's date.",
        needs_combined_run=True,
    ),
    "I35": Invariant(
        "No lost writes",
        "Stores that collide share nothing without consent, and the established one serves.",
        needs_combined_run=True,
    ),
    "I36": Invariant(
        "No lost writes",
        "No store is founded while a seed of a founder has a store, or is silent.",
        needs_combined_run=True,
    ),
    "I37": Invariant(
        "No lost writes",
        "A write that is lost because all its owners were emptied is reported, and nothing else "
        "is.",
        needs_combined_run=True,
    ),
}
"""The invariants, by id.

*At rest* means that all faults are healed and the cluster has converged (`Oracle.check_converged`).
docs/internals/simulator.md lists when each check runs, and its exemptions.
"""
