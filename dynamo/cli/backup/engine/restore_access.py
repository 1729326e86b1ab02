"""Restores keys, grants and access settings, and reports how they differ from the snapshot."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial, reduce

from msgspec.structs import replace

from dynamo.cli.backup.engine.cluster_client import BackupClient
from dynamo.cli.backup.engine.progress import BackupProgress, warn
from dynamo.cli.backup.engine.restore_options import RestoreOptions
from dynamo.cli.backup.permissions import anonymous
from dynamo.cli.backup.permissions.grants import GrantPlan, GrantPlanner, GrantScope
from dynamo.cli.backup.permissions.history import PermissionHistory, PermissionIndex
from dynamo.cli.backup.permissions.keys import KeyRestorePlan, plan_key_restore, secret_of
from dynamo.cli.backup.permissions.trust import TrustRestorePlan, TrustRestorePlanner
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import Failure
from dynamo.features.access.rules.entries import (
    ALL_BUCKETS,
    Right,
    decode_key,
    key_entry_name,
    key_id_of,
    parse_grant_entry_name,
)
from dynamo.features.backup.permissions import settings
from dynamo.features.backup.permissions.statements import Statement, build_rename_denials
from dynamo.features.backup.permissions.stored import (
    AccessChange,
    AccessOrigin,
    EntryChange,
    EntryState,
    Settings,
)
from dynamo.features.backup.rules.manifest import Catalog, SavedBucket, SavedEntry
from dynamo.features.backup.rules.protocol import ENTRIES_MAX, EntriesToRestore
from dynamo.features.identity.rules.trust import IDENTITY_PREFIXES, LOGOUTS_MAX
from dynamo.features.record_transfer.rules.protocol import OfBucket, Outcome
from dynamo.kernel.model.formats.entries import BOOTSTRAP_PREFIX, TRUST_PREFIX
from dynamo.text.phrases import render_names

_GRANT_OUTCOMES = {
    "removed": "is revoked, because the backup records its revocation.",
    "revoked": "is not restored, because it or the key was revoked after the snapshot.",
    "absent": "is not restored, because the cluster lacks the key. Restore without a bucket name "
    "to get the keys, and then repeat this command.",
    "conflict": "is not restored, because the cluster's key with this id is not the saved one. "
    "`dynamo key allow` grants it.",
}
_TRUST_OUTCOMES = {
    "removed": "is removed, because the backup records that it or its key was removed.",
    "revoked": "is not restored, because it was removed after the snapshot.",
    "orphaned": "is not restored, because the cluster lacks its saved issuer or access key.",
    "kept": "keeps its current settings, which differ from the saved ones.",
    "untracked": "is not restored, because the snapshot does not record removals. Add it again.",
}
_KEY_FIELDS = {
    "policy": "identity policy",
    "expires_ms": "expiry",
    "is_disabled": "disabled status",
    "create_buckets": "permission to create buckets",
    "observe": "permission to observe",
}


class AccessRestorer:
    """Restores access keys, grants and bucket access settings.

    The progress counters "keys", "issuers" and "rules" count additions, and "permissions" counts
    unresolved differences.
    """

    progress: BackupProgress

    def __init__(
        self,
        client: BackupClient,
        history: PermissionHistory,
        cluster: Catalog,
        options: RestoreOptions,
    ) -> None:
        self._client = client
        self._history = history
        self._cluster = PermissionIndex(cluster)
        self._is_full_restore = is_full_restore = not options.bucket
        self._is_dry_run = options.is_dry_run
        self._keys: dict[str, KeyRestorePlan] = {}
        for key_id, key in history.keys.items():
            existing = self._cluster.entries[b""].get(key_entry_name(key_id))
            secret = self._secret_of(existing) if existing else ""
            self._keys[key_id] = plan_key_restore(key, existing, secret, may_create=is_full_restore)
        self._grants = GrantPlanner(history, self._cluster, self._keys)

    def _secret_of(self, entry: EntryState) -> str:
        return secret_of(entry, (*self._cluster.catalog.sealing_keys, *self._history.sealing_keys))

    def _report_failure(self, message: str) -> None:
        print_message(message)
        self.progress.count("permissions")

    @property
    def loses_access_control(self) -> bool:
        """True if the saved cluster required access keys, and this one does not."""
        is_open = not self._cluster.permissions.requires_keys
        return is_open and self._history.selected.permissions.requires_keys

    def find_newer_snapshot_time(self) -> int | None:
        """Return the time of a newer snapshot that an earlier restore saw but this backup lacks."""
        sources = self._cluster.permissions.sources
        time_ms = max((sources.get(birth, 0) for birth in self._history.births), default=0)
        return time_ms if time_ms > self._history.until_ms else None

    def list_id_collisions(self, bucket: SavedBucket) -> list[str]:
        """Return the cluster's access keys that would gain access by sharing a saved key's id."""
        cluster_entries = self._cluster.entries[b""]
        settings_text = "".join(settings.settings_of(bucket).values())
        return [
            key_id
            for key_id, plan in self._keys.items()
            if plan.status != "present" and plan.resulting_key and self._history.keys[key_id].saved
            if key_id == bucket.properties.get("owner") or key_id in settings_text
            if not (
                owner_grant := cluster_entries.get(Right(ALL_BUCKETS, key_id, "owner").entry_name)
            )
            or owner_grant.is_deleted
        ]

    def restore_keys(self) -> None:
        """Restore access keys and other cluster-wide entries. Raises `Failure`.

        Revocations come first, so that even an interrupted restore never widens access.
        """
        if not self._is_dry_run:
            for key in self._history.sealing_keys:
                self._client.restore_entries(EntriesToRestore(sealing_keys=(key,)))
            for birth in sorted(self._history.births):
                if self._cluster.permissions.sources.get(birth, 0) < self._history.until_ms:
                    request = EntriesToRestore(source=(birth, self._history.until_ms))
                    self._client.restore_entries(request)
            self._restore_logouts()
        self._apply_changes(self._grants.plan_revoked_key_grants())
        trust = TrustRestorePlanner(self._history, self._cluster, self._keys)
        self._apply_trust(trust.plan_removals())
        grants = list(self._grants.plan(GrantScope(), GrantScope()))
        revocations = [grant for grant in grants if grant.outcome in ("removed", "recorded")]
        self._apply_grants(revocations, "all buckets")
        for key_id, plan in self._keys.items():
            self._restore_key(key_id, plan)
        if self._is_full_restore:
            additions = (grant for grant in grants if grant.outcome not in ("removed", "recorded"))
            self._apply_grants(list(additions), "all buckets")
            self.restore_unplanned_entries(self._history.selected.catalog.entries, None)
            self._apply_trust(trust.plan_additions())
        elif absent_keys := [
            key_id for key_id, plan in self._keys.items() if plan.status == "absent"
        ]:
            warn(
                t"Only a restore without a bucket name creates the missing keys: "
                t"{render_names(absent_keys)}."
            )
        self._retire_tokens()

    def _restore_logouts(self) -> None:
        cluster_logouts = self._cluster.permissions.logouts
        saved_logouts = self._history.logouts.most_common(LOGOUTS_MAX)
        logouts = [
            (name, time_ms)
            for name, time_ms in saved_logouts
            if time_ms > cluster_logouts.get(name, 0)
        ]
        for start in range(0, len(logouts), ENTRIES_MAX):
            request = EntriesToRestore(logouts=tuple(logouts[start : start + ENTRIES_MAX]))
            self._client.restore_entries(request)

    def _restore_key(self, key_id: str, plan: KeyRestorePlan) -> None:
        saved_entry = self._history.keys[key_id].saved
        existing = plan.existing
        desired = plan.desired
        if desired is not None:
            if not self._apply_changes([EntryChange(desired, existing.stamp if existing else 0)]):
                self._keys[key_id] = KeyRestorePlan("conflict", existing)
                return
            if existing is None or existing.is_deleted:
                self.progress.count("keys", int(not desired.is_deleted))
            elif desired.is_deleted:
                warn(t"The key {key_id} is revoked, because the backup records its revocation.")
                return
            elif changed_fields := self._compare_keys(existing, desired):
                warn(t"The key {key_id} gets its {changed_fields} from the backup, which is newer.")
        if plan.status == "conflict":
            (self._report_failure if self._is_full_restore else warn)(
                f"The cluster has its own key {key_id}, and keeps it. Its secret or policy differs "
                "from the saved one, and may be one that was replaced. If so, correct it with "
                "`dynamo key rotate` or `dynamo key policy`, and restore again."
            )
        elif saved_entry is None or not self._is_full_restore:
            return
        elif plan.status == "revoked":
            warn(t"The key {key_id} is not restored, because it was revoked after the snapshot.")
        elif changed_fields := self._compare_keys(saved_entry, desired or existing or saved_entry):
            warn(t"The key {key_id} keeps changes to its {changed_fields} made after the snapshot.")

    def _compare_keys(self, first: EntryState, second: EntryState) -> str:
        """List the fields that differ between two states of an access key."""
        old = decode_key(first.content)
        new = decode_key(second.content)
        labels = [label for f, label in _KEY_FIELDS.items() if getattr(old, f) != getattr(new, f)]
        return render_names(
            (["secret"] if self._secret_of(first) != self._secret_of(second) else []) + labels
        )

    def _retire_tokens(self) -> None:
        if self._is_dry_run:
            return
        known_tokens = self._cluster.permissions.former_tokens
        for digest in sorted(self._history.former_tokens.difference(known_tokens)):
            if "differs" in self._client.restore_entries(EntriesToRestore(former_token=digest)):
                self._report_failure(
                    "The cluster uses an admin token that the backup records as replaced. Replace "
                    "it again with `dynamo token rotate`."
                )

    def _apply_changes(self, changes: Iterable[EntryChange]) -> bool:
        """Send changes to the cluster. Return True if it has accepted all of them."""
        pending_changes = tuple(changes)
        is_accepted = True
        for start in range(0, len(pending_changes), ENTRIES_MAX):
            batch = pending_changes[start : start + ENTRIES_MAX]
            for change, outcome in zip(batch, self._send_changes(batch), strict=True):
                entry = change.wanted
                if outcome != "differs":
                    stored_entry = replace(entry, restored=entry.stamp)
                    self._cluster.entries[entry.bucket_id][entry.name] = stored_entry
                    continue
                is_accepted = False
                right = parse_grant_entry_name(entry.name)
                subject = (
                    f"A permission of the key {right.key_id}"
                    if right
                    else _describe_entry(entry.name)
                )
                self._report_failure(
                    f"{subject} could not be updated. It changed during the restore. Run the "
                    "command again."
                )
        return is_accepted

    def _send_changes(self, changes: tuple[EntryChange, ...]) -> Iterable[Outcome]:
        if self._is_dry_run:
            return ["restored" for _ in changes]
        return self._client.restore_entries(EntriesToRestore(changes=changes))

    def _apply_grants(self, plans: Sequence[GrantPlan], scope: str) -> None:
        conflicting_keys = {
            key_id for key_id, key in self._keys.items() if key.status == "conflict"
        }
        self._apply_changes(
            plan.change
            for plan in plans
            if plan.change
            and not (plan.outcome == "added" and plan.right.key_id in conflicting_keys)
        )
        for plan in plans:
            if message := _GRANT_OUTCOMES.get(plan.outcome):
                right = plan.right
                report = self._report_failure if plan.outcome == "conflict" else warn
                location = f"{scope}/{right.prefix}" if right.prefix else scope
                report(
                    f"The {right.right} permission of key {right.key_id} in {location} {message}"
                )

    def _apply_trust(self, plans: Iterable[TrustRestorePlan]) -> None:
        for name, outcome, change in plans:
            if change is not None and not self._apply_changes([change]):
                continue
            if outcome == "added":
                self.progress.count("rules" if name.startswith(TRUST_PREFIX) else "issuers")
            elif outcome in _TRUST_OUTCOMES:
                warn(t"{_describe_entry(name)} {_TRUST_OUTCOMES[outcome]}")

    def restore_unplanned_entries(
        self, entries: Iterable[SavedEntry], bucket: OfBucket | None
    ) -> None:
        """Restore the entries that have no planner, such as webhooks and remotes."""
        history = self._history
        for entry in entries:
            name = entry.name
            if (
                key_id_of(name)
                or parse_grant_entry_name(name)
                or name.startswith(IDENTITY_PREFIXES)
            ):
                continue
            saved_entry = history.selected.entries[b""].get(name)
            revoked_at = max(history.revoked[""][name], self._cluster.revoked[""][name])
            if saved_entry is not None and saved_entry.made <= revoked_at:
                warn(t"{_describe_entry(name)} is not restored, because it was deleted since.")
            elif not self._is_dry_run:
                latest_entry = SavedEntry(name, history.targets.get(name, entry).content)
                request = EntriesToRestore((latest_entry,), of=bucket)
                differs = "differs" in self._client.restore_entries(request)
                if (differs or latest_entry != entry) and not name.startswith(BOOTSTRAP_PREFIX):
                    warn(
                        t"{_describe_entry(name)} keeps a change that was made after the snapshot."
                    )

    def is_saved_bucket(self, saved: SavedBucket, target: SavedBucket | None) -> bool:
        """Return True if `target` is the bucket that was saved, and no copy in another cluster."""
        is_same_cluster = self._cluster.is_from_cluster(self._history.selected.catalog.births)
        return target is not None and target.id == saved.id and is_same_cluster

    def plan_settings(
        self, saved: SavedBucket, name: str, target: SavedBucket | None
    ) -> tuple[Settings, AccessOrigin]:
        """Return the access settings for a bucket that is restored as `name` into `target`.

        Raises `PolicyError`.
        """
        target_id = target and target.id
        cluster = self._cluster
        snapshot = self._history.selected
        if self.is_saved_bucket(saved, target):
            return settings.settings_of(saved), AccessOrigin()
        revisions = [
            access
            for (births, _), access in self._history.settings[saved.name].items()
            if access.created_ms == saved.created_ms
            if not (access.id == target_id and cluster.is_from_cluster(births))
        ]
        cluster_settings = [
            access.settings
            for access in cluster.buckets.values()
            if (access.name, access.created_ms) == (saved.name, saved.created_ms)
            if access.id != target_id
        ]
        intersect = partial(settings.intersect_settings, saved.name)
        backup_settings = reduce(
            intersect, (a.settings for a in revisions), settings.settings_of(saved)
        )
        desired = reduce(intersect, cluster_settings, backup_settings)
        saved_revision = snapshot.buckets[saved.id].revision if saved.id in snapshot.buckets else 0
        latest_revision = max((access.revision for access in revisions), default=0)
        origin = AccessOrigin(
            (latest_revision, saved_revision), is_exact=desired == backup_settings
        )
        for difference in _compare_settings(settings.settings_of(saved), desired):
            warn(t"Access to {saved.name} was restricted after the snapshot: {difference}")
        if (
            not cluster_settings
            and target is None
            and cluster.is_from_cluster(snapshot.catalog.births)
        ):
            warn(
                t"The cluster no longer has the last access settings of {saved.name}. If they were "
                t"restricted after the last backup, restrict them again."
            )
        if name != saved.name:
            denials = self._build_confining_statements(saved.name, name)
            desired = settings.settings_for_renamed_bucket(desired, saved.name, name, denials)
        return desired, origin

    def make_private(self, name: str, desired: Settings, target: SavedBucket | None) -> Settings:
        """Remove anonymous access from a copy's settings, unless a client has published the copy.

        Raises `PolicyError`.
        """
        existing = self._cluster.buckets.get(target.id) if target else None
        if (
            existing
            and existing.is_local
            and anonymous.make_private(name, existing.settings) != existing.settings
        ):
            return desired
        private_settings = anonymous.make_private(name, desired)
        if private_settings != desired:
            self.progress.count("made private")
        return private_settings

    def _build_confining_statements(self, old_name: str, new_name: str) -> list[Statement]:
        """Return bucket policy statements that enforce identity policies on a renamed bucket."""
        entries = list(self._cluster.live_entries())
        for key_id, key in self._history.keys.items():
            is_valid = self._keys[key_id].status != "revoked"
            entries += filter(None, (key.saved if is_valid else None, key.latest))
        policies = dict.fromkeys(
            (holder, policy)
            for entry in entries
            if (holder := key_id_of(entry.name)) and not entry.is_deleted
            if (policy := decode_key(entry.content).policy)
        )
        denials_by_key: dict[str, list[Statement]] = {}
        for key_id, policy in policies:
            if (denials := build_rename_denials(key_id, policy, old_name, new_name)) is not None:
                denials_by_key.setdefault(key_id, []).extend(denials)
        for key_id, denials in denials_by_key.items():
            effect = (
                f"The key may have less access to {new_name}. `dynamo key policy` changes that."
            )
            if denials:
                effect = (
                    f"The bucket policy of {new_name} gets a Deny, so that the key gains no access."
                )
            warn(
                t"The policy of the key {key_id} treats {old_name} and {new_name} differently. "
                t"{effect}"
            )
        return [
            statement for key_id in sorted(denials_by_key) for statement in denials_by_key[key_id]
        ]

    def restore_bucket(
        self, saved: SavedBucket, target: SavedBucket, desired: Settings, origin: AccessOrigin
    ) -> None:
        """Restore a bucket's access settings and grants. Raises `Failure` and `PolicyError`."""
        name = target.name
        current_settings = settings.settings_of(target)
        is_copy = name != saved.name
        existing = self._cluster.buckets.get(target.id)
        change: AccessChange | None = AccessChange(desired, desired, origin)
        if existing is not None:
            change = settings.plan_access_change(existing, desired, origin, is_copy=is_copy)
        if change is not None:
            if not self._is_dry_run:
                request = EntriesToRestore(of=OfBucket(name, target.id), access=change)
                self._client.restore_entries(request)
            for difference in _compare_settings(current_settings, change.wanted):
                warn(t"{name} gets newer access settings: {difference}")
            current_settings = change.wanted
        for difference in _compare_settings(desired, current_settings):
            warn(t"{name} keeps its current access settings: {difference}")
        plans = list(
            self._grants.plan(GrantScope(saved.name, saved.id), GrantScope(name, target.id))
        )
        if (
            is_copy
            and settings.intersect_settings(name, current_settings, desired) != current_settings
        ):
            raise Failure(
                t"The bucket grants more access than {saved.name} did, so nothing was restored "
                t"into it. Choose another name with --as."
            )
        self._apply_grants(plans, name)
        if existing is None:
            self._check_owner(target)
            if is_copy:
                print_message(f"{name} gets the permissions, policy and ACLs of {saved.name}.")

    def _check_owner(self, bucket: SavedBucket) -> None:
        owner = bucket.properties.get("owner", "")
        entry = self._cluster.entries[b""].get(key_entry_name(owner))
        if owner and (entry is None or entry.is_deleted):
            warn(
                t"{bucket.name} belongs to the access key {owner}, which this cluster lacks. "
                t"`dynamo key allow` gives another key access."
            )

    def list_keys_not_in_snapshot(self) -> list[str]:
        """Return the keys that the snapshot lacks, and that may have access to any new bucket."""
        key_ids = set()
        for name, entry in self._cluster.entries[b""].items():
            if entry.is_deleted:
                continue
            if right := parse_grant_entry_name(name):
                key_ids.add(right.key_id)
            elif (key_id := key_id_of(name)) and decode_key(entry.content).policy:
                key_ids.add(key_id)
        return sorted(key_ids - {k for k, plan in self._keys.items() if plan.status == "present"})


def _describe_entry(name: str) -> str:
    entry_type, _, entry_id = name[1:].partition("/")
    return f"The {'trust rule' if name.startswith(TRUST_PREFIX) else entry_type} {entry_id}"


def _compare_settings(old: Settings, new: Settings) -> Iterator[str]:
    for name in sorted({*old, *new}):
        if old.get(name) != new.get(name):
            before, after = (" ".join(version.get(name, "none").split()) for version in (old, new))
            yield f"`{name}` is {after} instead of {before}."
