"""Inter-node protocol versions, and how a node advertises its own.

Each change that an older node would misread gets a new number. CONTRIBUTING.md explains how.
Guard a feature with the constant named after it. Use a `RELEASE_` constant only to test for the
release itself.
"""

from __future__ import annotations

import re

from dynamo.text.releases import OLDEST_RELEASE

UNKNOWN = 0
"""Placeholder for a member that has not advertised its protocol version yet."""

# The first release.
FIRST_RELEASE = 1
# An owner coordinates each write, and context tokens are unsigned.
FORWARDED_WRITES = FIRST_RELEASE

# Release 0.1.0, which advertises version 1 (`NodeInfo.versions`).
RELEASE_0_1 = 2
# The node that receives a write coordinates it, with a dot reserved by an owner.
RESERVED_DOTS = RELEASE_0_1
STAMP_READS = RELEASE_0_1  # Reading only the timestamp of a record.
BUCKET_CLAIMS = RELEASE_0_1  # The request `BucketClaim`.
BUCKET_FORWARDING = RELEASE_0_1  # The request `BucketForward`.
BUCKET_SIZES = RELEASE_0_1  # The request `BucketSizes`.
KEPT_CHUNKS = RELEASE_0_1  # The request `ChunksKeep`.

# Release 0.2.0.
RELEASE_0_2 = 3
CONDITIONAL_WRITES = RELEASE_0_2  # Owners run consensus on conditional writes.
REMINDERS = RELEASE_0_2  # The Reminder datagram.

# Release 0.3.0.
RELEASE_0_3 = 4
MULTI_PROCESS_HOSTS = RELEASE_0_3  # Several members per host.
CHANGE_FEEDS = RELEASE_0_3  # Reading the changes of a bucket.
HOSTS_AND_FEEDS = RELEASE_0_3  # Both of the above.
DELIVERIES = RELEASE_0_3  # Members share the delivery of changes, and report its progress.
MIRRORS = RELEASE_0_3  # Mirrors and their remotes.
LONG_WRITE_HISTORY = RELEASE_0_3  # Records with conditional writes remember more superseded writes.

# Release 0.4.0.
RELEASE_0_4 = 5
# Replacing one attempt of a retried write supersedes only its duplicates.
DEDUPLICATED_RETRIES = RELEASE_0_4
VERIFIED_CHUNKS = RELEASE_0_4  # Requests to verify chunks.
BRIEF_READS = RELEASE_0_4  # Range reads of a file's chunk list.
CHUNK_BATCHES = RELEASE_0_4  # Several chunks in one request.
AUDITS_AND_TRACES = RELEASE_0_4  # Requests for a member's audit log and request traces.
DISK_SIZES = RELEASE_0_4  # Dividing a host's partitions by disk capacity.
CODED_FILES = RELEASE_0_4  # Erasure coding.
BACKUP_RESTORES = RELEASE_0_4  # Restoring a backup.
KEY_OVERLAPS = RELEASE_0_4  # The previous secret of a rotated access key stays valid for a while.
GLOBAL_GRANTS = RELEASE_0_4  # Grants for all buckets.
ADMIN_TOKEN_ROTATION = RELEASE_0_4  # Replacing the admin token through the API.
SECRET_ROTATION = RELEASE_0_4  # Replacing the cluster secret.
# Mirrors record whether they make offers to their remote, and since when.
MIRROR_OFFERS = RELEASE_0_4
REMOTE_SESSION_TOKENS = RELEASE_0_4  # Temporary keys for remotes.
STORED_WEBHOOKS = RELEASE_0_4  # Webhooks that are stored in the cluster.

# Release 0.5.0.
RELEASE_0_5 = 6
REDUNDANCY_REPORTS = RELEASE_0_5  # Inspecting files, and reporting their redundancy.
ON_DEMAND_SCRUBS = RELEASE_0_5  # Scrubs that an operator starts.
DISK_SALVAGE = RELEASE_0_5  # Salvaging the data of a disk.
DAMAGED_MERGES = RELEASE_0_5  # The request `MergeDamaged`.
REPEATED_PULLS = RELEASE_0_5  # The request `PullAgain`.
TOMBSTONE_CANDIDATES = RELEASE_0_5  # The request `TombstoneCandidates`.
EXACT_CHUNK_ERRORS = RELEASE_0_5  # Chunk requests distinguish absence, corruption and read errors.
STORE_EPOCHS = RELEASE_0_5  # A store's epoch tells whether a restart may have lost data.
SECRET_DELIVERY = RELEASE_0_5  # Sending a new cluster secret or admin token to a member.
IDENTITY_POLICIES = RELEASE_0_5  # Policies on access keys.
# Fragments are freed during ring changes, and nearly full members erasure-code one at a time.
FULL_CLUSTERS = RELEASE_0_5
RETAINED_BUCKETS = RELEASE_0_5  # Retaining deleted buckets for undelete.
BALANCED_FRAGMENTS = RELEASE_0_5  # Balancing erasure-coded fragments across hosts and disks.

# Release 0.6.0.
RELEASE_0_6 = 7
DEAD_RANGES = RELEASE_0_6  # The request `FindDeadRange`.
# Replies to reservations and timestamp reads can rule out an earlier attempt of a write.
NEW_WRITE_CHECKS = RELEASE_0_6
COMPLETION_CLAIMS = RELEASE_0_6  # A node claims a multipart upload before it completes it.
ROLLBACK_CHECKS = RELEASE_0_6  # Asking a member for its obstacles to a rollback.
ISSUERS = RELEASE_0_6  # Identity providers and their trust rules.
TEMPORARY_CREDENTIALS = RELEASE_0_6  # Credentials that expire with a session.
POLICY_GRAMMAR_0_6 = RELEASE_0_6  # Policies that 0.5.0 cannot parse.

# Release 0.7.0.
RELEASE_0_7 = 8
NUMBERED_PURGES = RELEASE_0_7  # Tombstone purges have a generation (`dynamo.kernel.wire.standing`).
EVICTIONS = RELEASE_0_7  # Removing members that may rejoin (`Layout.evicted`).
BUCKET_RANGES = RELEASE_0_7  # Comparing bucket tables range by range.
VERIFIED_RECORDS = RELEASE_0_7  # Requests to verify records.
ASIDE_RECORDS = RELEASE_0_7  # Listing, reading and discarding data that was set aside.
SETTINGS_REPORTS = RELEASE_0_7  # Asking a member for its settings.
LOGOUTS = RELEASE_0_7  # Ending all sessions of a person.
ISSUER_OPTIONS = RELEASE_0_7  # An issuer's internal URL and limit for sessions.
POLICY_GRAMMAR_0_7 = RELEASE_0_7  # Policies that 0.6.0 cannot parse.

# Release 0.8.0.
RELEASE_0_8 = 9
ASIDE_FRAGMENTS = RELEASE_0_8  # Set-aside files keep their fragments.
ASIDE_RESTORES = RELEASE_0_8  # Restoring set-aside files.
WITHDRAWN_READMISSIONS = RELEASE_0_8  # Layouts name the members that rejoin (`Layout.returning`).
SNAPSHOT_HOLDS = RELEASE_0_8  # Members free no moved data during a hold for snapshots.
RECONCILED_MERGES = RELEASE_0_8  # The request `ForeignBucketList`.
PURGE_JOURNALS = RELEASE_0_8  # Members keep a journal of purged tombstones.

# Release 0.9.0.
RELEASE_0_9 = 10
FRAGMENT_EVIDENCE = RELEASE_0_9  # Members store the evidence on which fragments are freed.
BUCKET_USAGE = RELEASE_0_9  # The request `BucketUsageRead`.
SECRET_PROOFS = RELEASE_0_9  # A connection can begin with proofs of the cluster secret.
PACKED_CLAIMS = RELEASE_0_9  # Members read front-coded claims in session tokens.
HEALTH_REPORTS = RELEASE_0_9  # The request `HealthRead`.
CONFIRMED_DELETIONS = RELEASE_0_9  # An undelete is newer than every deletion that it has read.

# Release 0.10.0.
RELEASE_0_10 = 11
REST_VERSION_IDS = RELEASE_0_10  # No member gives clients the dot of an object version as its id.
REST_UPLOADS = RELEASE_0_10  # Every member serves multipart uploads under `/v1`.
JUDGED_MEETINGS = RELEASE_0_10  # Stores that collide stay apart, and a merge has terms.
LARGE_CHUNKS = RELEASE_0_10  # Members reserve memory and disk space for chunks of 4 MiB.
WIDE_SEARCHES = RELEASE_0_10  # A search for fragments can cover more chunks.
VERSION_LEASES = RELEASE_0_10  # The request `VersionKeep`.
KEY_USE_RECORDS = RELEASE_0_10  # The request `KeyUseRead`.

# Release 0.11.0.
RELEASE_0_11 = 12
CONTINUED_PUTS = RELEASE_0_11  # Every member honors `Prefer: multipart` in the PUT of a file.
SEPARATE_RESTORES = RELEASE_0_11  # A restored store does not merge with its original unasked.

# Release 0.12.0.
RELEASE_0_12 = 13
COPIES_BEFORE_REPAIR = RELEASE_0_12  # Every member accepts the cursors of a repair's first pass.
RESTORED_SNAPSHOTS = RELEASE_0_12  # Buckets record the last snapshot that was restored into them.

# Release 0.13.0.
RELEASE_0_13 = 14
MIGRATIONS = RELEASE_0_13  # Every member refuses clients' writes to a bucket that is migrating.

OLDEST = 14
"""The protocol version of release 0.13.0, the oldest with which this one shares a cluster."""

NEWEST = 15
"""The protocol version of release 1.0.0."""

UNVERSIONED = 2
"""The newest protocol version that a member may speak if its gossip names none."""

SPEAKS = (OLDEST, NEWEST)
"""The oldest and newest protocol version that this release supports."""

UPGRADE_ADVICE = (
    "Either stop every node that has the older release, upgrade it and start it again, or upgrade "
    f"node by node, with all nodes on {OLDEST_RELEASE} first."
)

_VERSION_PATTERN = re.compile(rb"v(\d{1,9});")


def encode_version(newest: int) -> bytes:
    """Encode a node's newest protocol version for gossip (`MemberRecord.meta`)."""
    return b"v%d;" % newest


def decode_version(meta: bytes) -> int:
    """Extract a member's newest protocol version from gossip."""
    match = _VERSION_PATTERN.search(meta)
    return int(match[1]) if match else UNVERSIONED
