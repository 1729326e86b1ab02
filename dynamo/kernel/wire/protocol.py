"""Inter-node protocol versions, and how a node advertises its own.

Each change that an older node would misread gets a new number. CONTRIBUTING.md explains how.
"""

from __future__ import annotations

import re

UNKNOWN = 0
"""Placeholder for a member that has not advertised its protocol version yet."""

FORWARDED_WRITES = 1
"""An owner coordinates each write, and context tokens are not signed. This is the first release."""

RESERVED_DOTS = 2
"""The second release: the node that receives a write coordinates it, with a dot reserved by an
owner, and context tokens are signed. It advertises version 1 (`NodeInfo.versions`)."""

CONDITIONAL_WRITES = 3
"""Release 0.2.0: owners run consensus on conditional writes."""

HOSTS_AND_FEEDS = 4
"""Release 0.3.0: several members per host, and change feeds."""

TWIN_TRIES = 5
"""Release 0.4.0: replacing one attempt of a retried write supersedes only its duplicates."""

VERIFIED_CHUNKS = TWIN_TRIES
"""A member can be asked to verify chunks."""

BRIEF_READS = TWIN_TRIES
"""A member can return a range of a chunk list."""

AUDITS_AND_TRACES = TWIN_TRIES
"""A member can return its audit log and request traces."""

DISK_SIZES = TWIN_TRIES
"""Ring members may have disk capacities, by which a host divides its partitions."""

CODED_FILES = TWIN_TRIES
"""Members store erasure-coded versions and their fragments."""

CHUNK_BATCHES = TWIN_TRIES
"""A member accepts several chunks in one request."""

REDUNDANCY_REPORTS = 6
"""A member reports which partitions it holds completely, and scrubs on request. This is release
0.5.0."""

SECRET_DELIVERY = REDUNDANCY_REPORTS
"""A member can be sent a new cluster secret or admin token directly."""

IDENTITY_POLICIES = REDUNDANCY_REPORTS
"""Members evaluate the policies of access keys."""

FULL_CLUSTERS = REDUNDANCY_REPORTS
"""Fragments are freed during ring changes, and nearly full members erasure-code one at a time."""

RETAINED_BUCKETS = REDUNDANCY_REPORTS
"""Members retain the data of a deleted bucket until it is purged or undeleted."""

BALANCED_FRAGMENTS = REDUNDANCY_REPORTS
"""A ring may balance its hosts and disks for erasure-coded fragments."""

SPEAKS = (FORWARDED_WRITES, REDUNDANCY_REPORTS)
"""The oldest and newest protocol version that this release supports."""

_PUBLISHED = re.compile(rb"v(\d{1,9});")


def encode_version(newest: int) -> bytes:
    """Encode a node's newest protocol version for gossip (`MemberRecord.meta`)."""
    return b"v%d;" % newest


def decode_version(meta: bytes) -> int:
    """Return the newest version in a `MemberRecord.meta`. Before 0.2.0 it is `UNKNOWN`."""
    found = _PUBLISHED.search(meta)
    return int(found[1]) if found else UNKNOWN
