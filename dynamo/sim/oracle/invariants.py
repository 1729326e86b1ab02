"""Invariants: each checks a guarantee in docs/reference/consistency.md, or its premises."""

from __future__ import annotations

import attrs


@attrs.frozen
class Description:
    """A human-readable statement of an invariant."""

    promise: str
    """The name of the corresponding guarantee in docs/reference/consistency.md."""

    text: str

    why: str = ""
    """The reason why no run can test it, or ""."""

    needs_operator: bool = False
    """True if only runs with `--operator` test it."""


INVARIANTS: dict[str, Description] = {
    "I1": Description(
        "Kept",
        "No acknowledged write is lost. At rest, every node shows each acknowledged version, "
        "whatever R is. Only a write that had seen the version, or that had no context, may have "
        "replaced it.",
    ),
    "I2": Description(
        "Genuine",
        "Nodes invent no data. Every version that a client sees was written to this key by a "
        "client, and is complete.",
    ),
    "I3": Description(
        "Replaced",
        "Replaced and deleted versions do not come back. At rest, no node shows a version that an "
        "acknowledged write or delete replaced.",
    ),
    "I4": Description(
        "Kept",
        "An old delete does not harm new data. If a key or bucket is created again after its "
        "deletion, it stays.",
    ),
    "I5": Description(
        "Kept",
        "A dot names one write. No disk ever holds two writes of a key with the same actor and "
        "counter.",
    ),
    "I6": Description(
        "Converging",
        "Replicas converge. At rest, all owners of a key hold equal records, fallbacks hold "
        "nothing, and every chunk that a record names is on disk. Three things hold earlier. A "
        "record is stored only after its chunks are durable. Merkle trees differ where records "
        "differ. A read repairs the owners that answer it.",
    ),
    "I7": Description(
        "Kept",
        "A disk forgets nothing. A record is only replaced by one that knows all that the old one "
        "knew. A fallback drops a copy or a hint only after the owner has the data.",
    ),
    "I8": Description(
        "Replaced",
        "A write replaces what its client had seen. The old version never appears as a sibling of "
        "the new one.",
    ),
    "I9": Description(
        "Fresh",
        "Strict quorums never read old data. In a strict bucket with R + W > N, a read or listing "
        "shows every version that was acknowledged before it began, unless it was replaced. In "
        "other buckets, a read shows at least what all owners had on disk before it began. Both "
        "hold while the ring changes, too.",
    ),
    "I10": Description(
        "Durable",
        "An acknowledged write is durable. When the client gets the answer, W nodes have the write "
        "on disk.",
    ),
    "I11": Description(
        "One try, one write",
        "A try creates one version, even if nodes repeat their requests to each other. Siblings "
        "come only from concurrent writes or tries.",
    ),
    "I12": Description(
        "Converging",
        "Listings and totals are right. A listing shows exactly the keys that can be read, once "
        "and in order. Each node counts its objects and bytes correctly.",
    ),
    "I13": Description(
        "Genuine", "Content is never damaged. Clients get exactly the bytes that were stored."
    ),
    "I14": Description(
        "Exact",
        "A bucket that cannot decide a condition exactly refuses the write with status 501, and "
        "changes nothing.",
    ),
    "I15": Description(
        "Available",
        "Without faults, everything works. Once no fault has been active for a while, every "
        "operation succeeds in time. While only one host is down, requests that need two of three "
        "replicas succeed as well.",
    ),
    "I16": Description(
        "Kept",
        "A change of the ring loses nothing. All nodes adopt the same layouts. During a change, an "
        "acknowledged strict write has W owners in both rings. Reads switch to the new ring only "
        "when R of its owners cannot miss such a write. A node drops data only if others hold it. "
        "At rest, only the owners hold data, and a node that is in no ring does not serve.",
    ),
    "I17": Description(
        "Available",
        "Old and new versions of the software work in one cluster.",
        "There is only one version of the format.",
    ),
    "I18": Description(
        "Available",
        "A node does not collect timers. At rest only a few are pending, however long it has "
        "worked.",
    ),
    "I19": Description(
        "Exact",
        "Conditions are exact. In a strict bucket that keeps the latest version, one order of all "
        "reads, tries and deletes of a file explains every answer. A conditional write makes at "
        "most one version, however often it is repeated, and none if it got 412 or 404.",
    ),
    "I20": Description(
        "Durable",
        "Copies lie on different hosts. At rest, no host has a record twice. The W nodes that have "
        "an acknowledged write run on W hosts. Each disk has its share by size, and leaves the "
        "ring only as its operator has said.",
    ),
    "I21": Description(
        "Feeds",
        "A feed misses nothing. A reader that keeps the change with the highest order of each file "
        "ends with the state of the store. Each version that it gets was written by a client, and "
        "no version follows one that has replaced it.",
    ),
    "I22": Description(
        "No vanishing",
        "No file vanishes without a delete. Writes that may each replace the other leave one of "
        "their versions, whatever the clocks say.",
    ),
    "I23": Description(
        "Versions stay",
        "With versioning, each acknowledged write is among the versions of its file, and each "
        "version keeps its id, until a client deletes it by that id.",
    ),
    "I24": Description(
        "Retry keys",
        "With a strict quorum, an acknowledged write that is sent again changes nothing, as long "
        "as its file remembers it.",
    ),
    "I25": Description(
        "Kept",
        "A code loses nothing. From the moment that a node frees its copy of a version, and until "
        "no disk has the version, its fragments survive the loss of any M hosts. At rest, all "
        "large versions are coded, each holder has its fragment, and no other fragment is left.",
    ),
    "I26": Description(
        "Kept",
        "No last intact copy is erased. Whatever an operator does without `force` or "
        "`accept_loss`, every file can still be recovered. A damaged file keeps its record.",
        needs_operator=True,
    ),
    "I27": Description(
        "Kept",
        "Reported redundancy is not above the truth. Every file survives as many host failures as "
        "its partition is reported to, apart from damage that no read has detected yet.",
        needs_operator=True,
    ),
    "I28": Description(
        "Available",
        "Every change of the ring or of disks ends, or says truly what it needs. If that is space, "
        "deleting files provides it.",
        needs_operator=True,
    ),
}
"""The invariants, by id.

*At rest* means that all faults are healed and the cluster has converged (`Oracle.settled`).
docs/internals/simulator.md lists when each check runs, and its exemptions.
"""
