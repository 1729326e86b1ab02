"""Fills a cluster from a backup: `dynamo backup restore`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import attrs
from msgspec.structs import replace

from dynamo.client.failure import NOT_ALLOWED, Failure
from dynamo.client.terminal import Bar
from dynamo.features.access.rules.entries import key_id_of, right_of
from dynamo.features.backup.rules import exchange, restoring
from dynamo.features.backup.rules.exchange import ENTRIES_MAX, EntriesToRestore, OfBucket, Outcome
from dynamo.features.backup.rules.saved import Catalog, SavedBucket, SavedEntry
from dynamo.features.backup.rules.states import BackupState, BucketState
from dynamo.features.backup.verbs import pages
from dynamo.features.backup.verbs.folder import BackupFolder
from dynamo.features.backup.verbs.link import ClusterLink
from dynamo.features.backup.verbs.progress import BackupProgress, say
from dynamo.features.backup.verbs.sending import BucketSender
from dynamo.features.lifecycle.rules import LIFECYCLE
from dynamo.text.phrases import names, spoken_count

_ACTS = dict(zip(restoring.ACTIVE, ("lifecycle rules", "webhooks", "mirrors"), strict=True))


@attrs.frozen(kw_only=True)
class RestoreOptions:
    """The choices of the user."""

    bucket: str = ""
    """The only bucket to restore. With "", all are, and the access keys too."""

    prefix: str = ""
    new_name: str = ""
    overwrites: bool = False
    is_passive: bool = False
    is_dry_run: bool = False
    verifies: bool = True
    """False to trust that the cluster can read the files that it lists."""


@attrs.define(eq=False)
class RestoreRun:
    """Brings a state of a backup into a cluster."""

    link: ClusterLink
    folder: BackupFolder
    state: BackupState
    cluster: Catalog
    """All that the cluster had at the beginning."""

    options: RestoreOptions
    progress: BackupProgress = attrs.field(init=False)

    def list_empty_namesakes(self) -> list[str]:
        """Return the buckets without files that have to give way, because they have the name."""
        there = self._buckets_there()
        return [
            wanted.name
            for _, wanted in self._choose()
            if (other := there.get(wanted.name)) and other.created_ms != wanted.created_ms
            if next(self.link.list_records(other, "", None), None) is None
        ]

    def run(self, replaced: Sequence[str]) -> Counter[str]:
        """Restore all, and return the counts of `BucketSender`. Raises `Failure`.

        `replaced` are the empty namesakes.
        """
        with Bar(self.link.timing, in_bytes=True) as bar:
            self.progress = BackupProgress(bar)
            self._restore_all(replaced)
        return self.progress.counts

    def _restore_all(self, replaced: Sequence[str]) -> None:
        chosen, catalog, there = self._choose(), self.state.catalog, self._buckets_there()
        self.progress.expect(pages.add_up(self.folder, [saved for saved, _ in chosen]).size)
        if not self.options.is_dry_run:
            for key in catalog.sealing_keys:
                self.link.ask("entries", EntriesToRestore(sealing_keys=(key,)), list[Outcome])
            self._restore_entries(() if self.options.bucket else catalog.entries, None)
        for saved, wanted in chosen:
            self.progress.begin(wanted.name)
            try:
                self._restore_bucket(saved, wanted, there.get(wanted.name), wanted.name in replaced)
            except Failure as failure:
                is_final = failure.ends_all and failure.code != "no_such_bucket"
                if is_final or failure.exit_code == NOT_ALLOWED:
                    raise
                self.progress.count("buckets", line=f"{wanted.name}: {failure.message}")

    def _buckets_there(self) -> dict[str, SavedBucket]:
        return {bucket.name: bucket for bucket in self.cluster.buckets}

    def _choose(self) -> list[tuple[BucketState, SavedBucket]]:
        """Return the buckets to restore, each also as the cluster is to have it."""
        first_key, chosen = self.state.catalog.first_key, []
        for saved in self.state.buckets:
            if self.options.bucket in ("", saved.bucket.name):
                wanted = restoring.renamed(saved.bucket, self.options.new_name or saved.bucket.name)
                if first_key != self.cluster.first_key:
                    wanted = restoring.with_owner(wanted, first_key)
                chosen.append((saved, wanted))
        return chosen

    def _restore_bucket(
        self, saved: BucketState, wanted: SavedBucket, target: SavedBucket | None, gives_way: bool
    ) -> None:
        options, counts = self.options, self.progress.counts
        if gives_way:
            target = None
        elif target is not None:
            _require_fit(wanted, target)
        if target is None and not options.is_dry_run:
            request = exchange.BucketToRestore(replace(wanted, entries=()), gives_way)
            target = self.link.ask("buckets", request, SavedBucket)
        is_new = target is None or bool(target.document(restoring.RESTORING))
        if target is not None and not is_new:
            if differing := restoring.other_settings(wanted, target):
                say(f"{wanted.name} keeps its present settings. These differ: {names(differing)}.")
        elif target is not None and not options.is_dry_run:
            self._restore_entries(wanted.entries, OfBucket(target.name, target.id))
            self._check_owner(wanted)
        before = counts.copy()
        flags = options.prefix, options.overwrites, options.is_dry_run, options.verifies
        BucketSender(self.link, self.folder, self.progress, saved, target, *flags).send()
        if target is None or options.is_dry_run:
            return
        restored = counts["restored"] - before["restored"]
        say(f"{wanted.name}: {spoken_count(restored, 'file')} restored")
        if restored and target.document(LIFECYCLE):
            say(f"{wanted.name} has lifecycle rules, which may delete old files again.")
        if is_new and counts["failed"] == before["failed"]:
            self._finish(wanted, target)

    def _finish(self, wanted: SavedBucket, target: SavedBucket) -> None:
        active = {name: text for name in restoring.ACTIVE if (text := wanted.document(name))}
        request = exchange.BucketToFinish(target.name, target.id, active)
        is_passive = self.options.is_passive
        self.link.ask("finish", replace(request, documents={}) if is_passive else request)
        if active:
            what = names([_ACTS[name] for name in active])
            say(
                f"{wanted.name}: Its {what} {'are left out' if is_passive else 'work from now on'}."
            )

    def _restore_entries(self, entries: tuple[SavedEntry, ...], bucket: OfBucket | None) -> None:
        for at in range(0, len(entries), ENTRIES_MAX):
            some = entries[at : at + ENTRIES_MAX]
            outcomes = self.link.ask("entries", EntriesToRestore(some, of=bucket), list[Outcome])
            for entry, outcome in zip(some, outcomes, strict=True):
                if outcome == "differs":
                    self.progress.count("entries", line=_describe_left_out(entry, bucket))
                elif outcome == "restored" and key_id_of(entry.name):
                    self.progress.count("keys")

    def _check_owner(self, wanted: SavedBucket) -> None:
        owner = wanted.properties.get("owner")
        known = (key_id_of(entry.name) for entry in self.cluster.entries)
        if self.options.bucket and owner and owner not in known:
            say(
                f"{wanted.name} belongs to the access key {owner}, which this cluster lacks. "
                "`dynamo key allow` gives it to another one."
            )


def _require_fit(wanted: SavedBucket, there: SavedBucket) -> None:
    """Raise `Failure` unless the files of a saved bucket may go into one that exists."""
    advice = "It stays as it is. To restore the saved one beside it, name it, and add --as NAME."
    if there.created_ms != wanted.created_ms:
        raise Failure(f"The cluster has another bucket of this name, with files. {advice}")
    if lacking := restoring.lacking_settings(wanted, there):
        raise Failure(f"The saved files need {names(lacking)}, which it lacks. {advice}")


def _describe_left_out(entry: SavedEntry, bucket: OfBucket | None) -> str:
    if (right := right_of(entry.name)) is not None:
        where = "" if bucket is None else f" in {bucket.bucket}"
        return (
            f"The key {right.key_id} does not get its right{where}: the key or the right is gone."
        )
    kind, _, name = entry.name[1:].partition("/")
    return f"The cluster has changed or deleted the {kind} {name}, and that stays so."
