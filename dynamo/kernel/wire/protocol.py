"""The versions of the protocol between nodes, and how a node tells which of them it speaks.

Each change that an older node would misread has a number of its own, which is never used again.
CONTRIBUTING.md says how to add one.
"""

from __future__ import annotations

import re

UNKNOWN = 0
"""Stands for the version of a member that has not told it yet."""

FORWARDED_WRITES = 1
"""An owner coordinates each write, and context tokens are not signed. This is the first release."""

RESERVED_DOTS = 2
"""The entry node coordinates each write, with a dot that an owner reserves. Context tokens are
signed. This is the second release, which says that it speaks version 1 (`NodeInfo.versions`)."""

CONDITIONAL_WRITES = 3
"""Owners decide on writes that have a condition. This is release 0.2.0."""

HOSTS_AND_FEEDS = 4
"""A host may run several members, and members keep feeds of changes. This is release 0.3.0."""

TWIN_TRIES = 5
"""A replaced try of a write takes only its twins with it. This is release 0.4.0."""

VERIFIED_CHUNKS = TWIN_TRIES
"""A member can be asked to verify chunks."""

BRIEF_READS = TWIN_TRIES
"""A member can be asked for a part of a list of chunks."""

AUDITS_AND_TRACES = TWIN_TRIES
"""A member can be asked for its audit log, and for the requests of its clients."""

DISK_SIZES = TWIN_TRIES
"""The members of a ring may have sizes, by which hosts divide their partitions."""

CODED_FILES = TWIN_TRIES
"""Members keep fragments, and versions whose content lies in these."""

CHUNK_BATCHES = TWIN_TRIES
"""A member takes several chunks in one request."""

REDUNDANCY_REPORTS = 6
"""A member reports which partitions it holds completely, and scrubs on request. This is release
0.5.0."""

SECRET_DELIVERY = REDUNDANCY_REPORTS
"""A member can be sent a new cluster secret or admin token directly."""

IDENTITY_POLICIES = REDUNDANCY_REPORTS
"""Members evaluate the policies of access keys."""

FULL_CLUSTERS = REDUNDANCY_REPORTS
"""Fragments are freed during a ring change, and holders with little free space convert in turn."""

RETAINED_BUCKETS = REDUNDANCY_REPORTS
"""Members retain the data of a deleted bucket until it is purged or undeleted."""

SPEAKS = (FORWARDED_WRITES, REDUNDANCY_REPORTS)
"""The oldest and the newest version that this release speaks."""

_PUBLISHED = re.compile(rb"v(\d{1,9});")


def encode_version(newest: int) -> bytes:
    """Return the part of `MemberRecord.meta` that tells the newest version of a node."""
    return b"v%d;" % newest


def decode_version(meta: bytes) -> int:
    """Return the newest version in a `MemberRecord.meta`. Before 0.2.0 it is `UNKNOWN`."""
    found = _PUBLISHED.search(meta)
    return int(found[1]) if found else UNKNOWN
