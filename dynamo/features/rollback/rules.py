"""The release that each store format, protocol version, setting and bucket state needs."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from dynamo.features.access.rules.bucket_rules import rules_of
from dynamo.features.access.rules.entries import (
    ALL_BUCKETS,
    KeyPolicy,
    StoredKey,
    parse_grant_entry_name,
)
from dynamo.features.access.rules.identity_policy import validate_policy
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.statements import Policy
from dynamo.features.identity.rules.sts_requests import DURATION_S_MAX
from dynamo.features.identity.rules.trust import LOGOUT_PREFIX, decode_issuer
from dynamo.features.rollback.messages import RollbackObstacle
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import ISSUER_PREFIX, REMOTE_PREFIX, WEBHOOK_PREFIX
from dynamo.kernel.model.formats.migration import MIGRATION_RUN
from dynamo.kernel.wire.protocol import CODED_FILES, CONDITIONAL_WRITES
from dynamo.text.phrases import format_names

_ANY_STORE = RollbackObstacle(
    "store_format", "0.1.0", "The first release cannot open newer stores."
)
_CONDITIONAL = RollbackObstacle("conditional_writes", "0.2.0", "Conditional writes have been used.")
_CODED = RollbackObstacle("erasure_coding", "0.4.0", "Erasure coding has been used.")

BY_FORMAT = {
    3: _ANY_STORE,
    4: _CONDITIONAL,
    5: RollbackObstacle("change_feed", "0.3.0", "A change feed, webhook or mirror has been used."),
    6: RollbackObstacle("disks", "0.4.0", "A node has had several disks."),
    7: _CODED,
    8: RollbackObstacle("compression", "0.4.0", "The store may contain compressed chunks."),
}
"""The obstacle for each format that a store can have once this release has opened it."""

BY_PROTOCOL = {CONDITIONAL_WRITES: _CONDITIONAL, CODED_FILES: _CODED}
"""The obstacle for each minimum protocol version that excludes more than the first release."""

PROCESSES = RollbackObstacle(
    "processes",
    "0.3.0",
    "A node runs several processes.",
    "Set node.processes to 1, restart the node, and run `dynamo wait`.",
)
PLACEMENT = RollbackObstacle(
    "placement", "0.5.0", "The cluster was created with node.disks by 0.5.0 or later."
)
SET_ASIDE = RollbackObstacle(
    "set_aside_files",
    "0.7.0",
    "A node has set-aside files.",
    "Run `dynamo aside restore NODE`. Save what remains with `dynamo aside export NODE FOLDER`, "
    "and run `dynamo aside discard NODE`.",
)
EVICTED = RollbackObstacle(
    "evicted_members",
    "0.7.0",
    "A node or disk is evicted.",
    "Let it rejoin, or remove it. `dynamo doctor` says how.",
)
DATABASE_IN_SPARE = RollbackObstacle(
    "database_in_spare",
    "0.12.0",
    "A database is in its spare directory, from which older releases would never copy it back.",
    "Wait until it has returned. `dynamo doctor` says what delays it.",
)
ROTATED_SECRET = RollbackObstacle(
    "rotated_secret", "0.4.0", "`dynamo secret rotate` has been used."
)
SECRET_PROOFS = RollbackObstacle(
    "excluded_nodes",
    "0.9.0",
    "A node was excluded from a cluster with its own certificates. Older releases would admit it "
    "again, and cannot connect to newer nodes.",
)
INHERITED_KEYS = RollbackObstacle(
    "inherited_access",
    "0.7.0",
    "A node requires keys only because its cluster does. Older releases would open it.",
    "Set `access: keys` in its configuration.",
)

SETTINGS = {
    "0.3.0": ("events", "node.processes"),
    "0.4.0": (
        "bootstrap",
        "limits.shutdown_delay",
        "log.audit_bytes",
        "node.compress",
        "node.disks",
        "tls.required",
    ),
    "0.5.0": ("limits.deleted_bucket_grace",),
    "0.6.0": ("http",),
    "0.7.0": ("repair.rebuild_after",),
    "0.10.0": ("cluster.join_only",),
}
"""The settings and whole sections that each release added. Earlier ones refuse to start on them."""

_NEW_ELEMENTS = (
    "Rewrite them without the condition keys, actions and principals that 0.6.0 added, such as "
    "s3:TlsVersion. docs/reference/compatibility.md lists them."
)
_NO_CLAIMS = "Rewrite them without claims such as jwt:sub, and without roles as principals."
_LOGOUTS = RollbackObstacle(
    "logouts",
    "0.7.0",
    "Older releases would accept the sessions that `dynamo issuer logout` has ended.",
    "Wait until 12 hours after the last logout.",
)
_OBSTACLE_TEMPLATES = {
    "unfinished_migrations": (
        "0.13.0",
        "Older releases would let clients change these buckets, whose migration is unfinished",
        "Run `dynamo migrate URL --finish`, or `dynamo migrate --abandon`.",
    ),
    "bucket_policy_claims": (
        "0.7.0",
        "Older releases cannot apply the policies of these buckets",
        _NO_CLAIMS,
    ),
    "identity_policy_claims": (
        "0.7.0",
        "Older releases cannot read the policies of these access keys, and deny all their requests",
        _NO_CLAIMS,
    ),
    "issuer_settings": (
        "0.7.0",
        "Older releases ignore --max-session and --internal-url of these issuers",
        "Add each issuer again without these options.",
    ),
    "bucket_policy_elements": (
        "0.6.0",
        "Older releases misread the policies of these buckets, and may admit the wrong clients",
        _NEW_ELEMENTS,
    ),
    "identity_policy_elements": (
        "0.6.0",
        "Older releases cannot read the policies of these access keys, and deny all their requests",
        _NEW_ELEMENTS,
    ),
    "issuers": (
        "0.6.0",
        "Older releases accept no logins through these issuers",
        "Give their clients access keys, and remove each issuer with `dynamo issuer rm NAME`.",
    ),
    "retained_buckets": (
        "0.5.0",
        "Deleted buckets are retained",
        "Wait until they expire, or erase each with `dynamo bucket purge NAME`.",
    ),
    "undeleted_buckets": (
        "0.5.0",
        "Buckets were undeleted",
        "Stop writes to them, back them up, delete each with `dynamo bucket rm --purge NAME`, and "
        "restore the backup.",
    ),
    "identity_policies": (
        "0.5.0",
        "Older releases reject the access keys that have an identity policy",
        "Replace each policy by grants, and run `dynamo key policy KEY --remove`.",
    ),
    "global_grants": (
        "0.4.0",
        "Access keys have a grant for all buckets",
        "Replace it by grants for single buckets.",
    ),
    "stored_webhooks": (
        "0.4.0",
        "Webhooks are stored in the cluster",
        "Move them to events.webhooks in the configuration of each node.",
    ),
    "mirrors": (
        "0.4.0",
        "Older releases may overwrite or delete diverged copies on these mirror remotes",
        "Remove the mirrors and their remotes.",
    ),
}
"""The release, reason and remedy of each obstacle that concerns named things."""


def _obstacle_if_any(code: str, names: Collection[str]) -> Iterator[RollbackObstacle]:
    """Yield an obstacle that lists the affected buckets, keys or issuers, if there are any."""
    if names:
        release, reason, remedy = _OBSTACLE_TEMPLATES[code]
        yield RollbackObstacle(code, release, f"{reason}: {format_names(names)}.", remedy)


def bucket_obstacles(states: Collection[Bucket]) -> Iterator[RollbackObstacle]:
    """Yield the obstacles in the bucket table, other than access keys."""
    live_states = [state for state in states if state.exists]
    migrating_names = [b.name for b in live_states if b.properties.document(MIGRATION_RUN)]
    yield from _obstacle_if_any("unfinished_migrations", migrating_names)
    yield from _obstacle_if_any("retained_buckets", [b.name for b in states if b.retained])
    yield from _obstacle_if_any(
        "undeleted_buckets", [b.name for b in live_states if b.data_generation]
    )
    for code, prefix in (
        ("mirrors", REMOTE_PREFIX),
        ("stored_webhooks", WEBHOOK_PREFIX),
        ("issuers", ISSUER_PREFIX),
    ):
        names = [b.name.removeprefix(prefix) for b in live_states if b.name.startswith(prefix)]
        yield from _obstacle_if_any(code, names)
    grants = [parse_grant_entry_name(entry.name) for entry in live_states]
    holders = {grant.key_id for grant in grants if grant and grant.bucket_id == ALL_BUCKETS}
    yield from _obstacle_if_any("global_grants", holders)
    stored_buckets = [bucket for state in states for bucket in state.stored_buckets().values()]
    policies = [(b.name, policy) for b in stored_buckets if (policy := rules_of(b).policy)]
    yield from _policy_obstacles("bucket", policies)


def identity_obstacles(states: Collection[Bucket], now_ms: int) -> Iterator[RollbackObstacle]:
    """Yield the obstacles among the issuers and logouts."""
    entries = {state.name: state.properties.entry for state in states if state.exists}
    issuers = [
        name.removeprefix(ISSUER_PREFIX)
        for name, content in entries.items()
        if name.startswith(ISSUER_PREFIX) and decode_issuer(content).needs_release_0_7
    ]
    yield from _obstacle_if_any("issuer_settings", issuers)
    logouts_ms = [int(entries[name]) for name in entries if name.startswith(LOGOUT_PREFIX)]
    if logouts_ms and now_ms < max(logouts_ms) + DURATION_S_MAX * 1000:
        yield _LOGOUTS


def _policy_obstacles(
    policy_type: str, policies: list[tuple[str, Policy]]
) -> Iterator[RollbackObstacle]:
    """Yield the obstacles among policies, which are given with the names of their holders."""
    element_users = {name for name, policy in policies if policy.needs_release_0_6}
    yield from _obstacle_if_any(f"{policy_type}_policy_elements", element_users)
    claim_users = {name for name, policy in policies if policy.needs_release_0_7}
    yield from _obstacle_if_any(f"{policy_type}_policy_claims", claim_users)


def access_key_obstacles(keys: Mapping[str, StoredKey]) -> Iterator[RollbackObstacle]:
    """Yield the obstacles among the access keys, which are given by id."""
    policies = {key_id: key.policy for key_id, key in keys.items() if key.policy}
    yield from _obstacle_if_any("identity_policies", policies)
    documents = [
        (key_id, document)
        for key_id in policies
        for document in _parse_key_policy(policies[key_id])
    ]
    yield from _policy_obstacles("identity", documents)


def _parse_key_policy(policy: KeyPolicy) -> list[Policy]:
    try:
        return validate_policy(policy)
    except PolicyError:
        return []  # This release denies the key everything too.


def setting_obstacles(setting_names: Collection[str]) -> Iterator[RollbackObstacle]:
    """Yield the obstacles among the names of a node's settings and sections."""
    for release, new_settings in SETTINGS.items():
        if names := [f"`{name}`" for name in new_settings if name in setting_names]:
            reason = f"The configuration contains {format_names(names)}."
            remedy = "Remove that from the file and the environment, even if it has the default."
            yield RollbackObstacle("settings", release, reason, remedy)
