"""Inter-node protocol versions, and how a node advertises its own.

Each change that an older node would misread gets a new number. CONTRIBUTING.md explains how.
"""

from __future__ import annotations

import re

UNKNOWN = 0
"""Placeholder for a member that has not advertised its protocol version yet."""

FORWARDED_WRITES = 1
"""The first release's protocol: an owner coordinates each write, and context tokens are
unsigned."""

RESERVED_DOTS = 2
"""The second release: the node that receives a write coordinates it, with a dot reserved by an
owner, and context tokens are signed. It advertises version 1 (`NodeInfo.versions`)."""

CONDITIONAL_WRITES = 3
"""Release 0.2.0: owners run consensus on conditional writes."""

HOSTS_AND_FEEDS = 4
"""Release 0.3.0: several members per host, and change feeds."""

DEDUPLICATED_RETRIES = 5
"""Release 0.4.0: replacing one attempt of a retried write supersedes only its duplicates."""

VERIFIED_CHUNKS = DEDUPLICATED_RETRIES
"""The protocol version that added requests to verify chunks."""

BRIEF_READS = DEDUPLICATED_RETRIES
"""The protocol version that added range reads of a file's chunk list."""

AUDITS_AND_TRACES = DEDUPLICATED_RETRIES
"""The protocol version that added requests for a member's audit log and request traces."""

DISK_SIZES = DEDUPLICATED_RETRIES
"""The protocol version that added dividing a host's partitions by disk capacity."""

CODED_FILES = DEDUPLICATED_RETRIES
"""The protocol version that added erasure coding."""

CHUNK_BATCHES = DEDUPLICATED_RETRIES
"""The protocol version that added sending several chunks in one request."""

REDUNDANCY_REPORTS = 6
"""The protocol of release 0.5.0, which added redundancy reports and on-demand scrubs."""

SECRET_DELIVERY = REDUNDANCY_REPORTS
"""The protocol version that added sending a new cluster secret or admin token to a member."""

IDENTITY_POLICIES = REDUNDANCY_REPORTS
"""The protocol version that added policies on access keys."""

FULL_CLUSTERS = REDUNDANCY_REPORTS
"""From this protocol version on, fragments are freed during ring changes, and nearly full members
erasure-code one at a time."""

RETAINED_BUCKETS = REDUNDANCY_REPORTS
"""The protocol version that added retaining deleted buckets for undelete."""

BALANCED_FRAGMENTS = REDUNDANCY_REPORTS
"""The protocol version that added balancing erasure-coded fragments across hosts and disks."""

RELEASE_0_6 = 7
"""The protocol of release 0.6.0. docs/internals/protocol.md lists its additions."""

RELEASE_0_7 = 8
"""The protocol of release 0.7.0."""

NUMBERED_PURGES = RELEASE_0_7
"""The protocol version that gave tombstone purges a generation (`dynamo.kernel.wire.standing`)."""

EVICTIONS = RELEASE_0_7
"""The protocol version that added removing members that may rejoin (`Layout.evicted`)."""

BUCKET_RANGES = RELEASE_0_7
"""The protocol version that added comparing bucket tables range by range."""

SPEAKS = (FORWARDED_WRITES, RELEASE_0_7)
"""The oldest and newest protocol version that this release supports."""

_VERSION_PATTERN = re.compile(rb"v(\d{1,9});")


def encode_version(newest: int) -> bytes:
    """Encode a node's newest protocol version for gossip (`MemberRecord.meta`)."""
    return b"v%d;" % newest


def decode_version(meta: bytes) -> int:
    """Extract a member's newest protocol version from gossip; `UNKNOWN` for releases before
    0.2.0."""
    match = _VERSION_PATTERN.search(meta)
    return int(match[1]) if match else UNKNOWN
