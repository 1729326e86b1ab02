"""Reads the current state of the files listed in the members' change logs.

A state is reported only once a majority of owners has it, so it survives a disk loss and later
reads never go back in time. If replicas agree, one request per member covers many files. Otherwise
the file gets a read repair and a linearizable read.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence, Set

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.features.feed.messages import FeedLook
from dynamo.features.feed.rules.page import FileLookupResult, PageBuilder
from dynamo.features.feed.rules.position import Scope
from dynamo.features.feed.rules.replica_states import (
    FileCopy,
    FileRecords,
    FileState,
    merge_records,
)
from dynamo.features.versioning.reader import find_newest
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.replica.fan_out import gather_replies
from dynamo.kernel.ring.preference_list import PreferenceList

REPLY_TIMEOUT_S = 1.0
"""Timeout after which a page continues without an unresponsive member."""

MAJORITY = RequestOptions(r="quorum", w="quorum", quorum="strict", timeout=3.0)


@attrs.define(eq=False, repr=False)
class FileLookup:
    """Looks up the current state of the files on one feed page."""

    coordinator: Coordinator
    bucket: Bucket
    scope: Scope
    page: PageBuilder

    members: set[str]
    """The members that have responded to every request for this page."""

    sequence: int
    """The page's highest sequence number. Members record it, so later pages get higher ones."""

    is_late: bool
    """True if the consumer's position is so old that tombstones may have been purged."""

    blocked_reason: str = ""
    """Why a file's state could not be read, or ""."""

    async def find_states(self, files: Sequence[bytes]) -> dict[bytes, FileLookupResult]:
        """Return each file's state, omitting files for which no quorum is available."""
        coordinator = self.coordinator
        bucket_id = self.bucket.bucket_id
        quorum = attrs.evolve(
            coordinator.replicas.quorum_for(self.bucket, MAJORITY, "read"), is_exact=True
        )
        preference_list = coordinator.replicas.preferences.preference_list
        owners = {file: preference_list(bucket_id, file, quorum.copies, True) for file in files}
        findings: dict[bytes, FileLookupResult] = {}
        slow_reads: dict[bytes, Deferred[FileLookupResult | None]] = {}
        in_flight = coordinator.replicas.in_flight
        with in_flight.track() as epoch:
            for file, copies in (await self._fetch_copies(owners)).items():
                finding = self._find_in_copies(file, copies, owners[file], quorum.keeps_latest)
                if finding is not None:
                    findings[file] = finding
                else:
                    coroutine = self._find_by_read(file, copies, owners[file], quorum, epoch)
                    slow_reads[file] = Deferred.fromCoroutine(coroutine)
            for file, pending_read in slow_reads.items():
                if (finding := await pending_read) is not None:
                    findings[file] = finding
        return findings

    async def _fetch_copies(
        self, owners: Mapping[bytes, PreferenceList]
    ) -> dict[bytes, dict[str, FileCopy]]:
        """Fetch each file's replicas from its owners and from any member that logged it."""
        files_by_member = defaultdict[str, list[bytes]](list)
        for file, preference in owners.items():
            for name in self.page.holders[file].union(preference.all_owners):
                files_by_member[name].append(file)
        view = self.coordinator.view
        calls = {}
        for name in sorted(self.members & files_by_member.keys()):
            log = self.page.logs.get(name)
            offset = log.last if log is not None and log.is_at_end else 0
            op = FeedLook(
                self.bucket.bucket_id,
                self.scope,
                tuple(files_by_member[name]),
                offset,
                self.sequence,
            )
            calls[name] = view.replica(name).call(op)
        replies, _ = await gather_replies(self.coordinator.clock, calls, REPLY_TIMEOUT_S)
        self.members -= calls.keys() - replies.keys()
        copies: dict[bytes, dict[str, FileCopy]] = {file: {} for file in owners}
        for name, reply in replies.items():
            for file, copy in zip(files_by_member[name], reply.copies, strict=False):
                copies[file][name] = copy
        return copies

    def _find_in_copies(
        self, file: bytes, copies: Mapping[str, FileCopy], owners: PreferenceList, latest: bool
    ) -> FileLookupResult | None:
        """Derive a file's state from its replicas. Return None if a read repair is needed first."""
        intact_copies = _select_intact(copies)
        merged_records = next(iter(intact_copies.values()), FileRecords())
        up_to_date_members = [
            name for name, records in intact_copies.items() if records == merged_records
        ]
        if len(up_to_date_members) < len(intact_copies):
            merged_records = merge_records([*intact_copies.values()], latest=latest)
            up_to_date_members = [
                name
                for name, records in intact_copies.items()
                if records.has_same_versions(merged_records)
            ]
        version_id, version = merged_records.current(latest=latest) or ("", None)
        state = merged_records.state(version_id, version)
        witnesses = {
            n for n in up_to_date_members if copies[n].is_unchanged and self.page.is_read(n, file)
        }
        unchanged_members = {
            name for name in up_to_date_members if copies[name].is_unchanged and copies[name].counts
        }
        is_void = unchanged_members >= set(owners.all_owners) and self.page.has_only_noop_deletes(
            file, unchanged_members
        )
        if is_void or (
            up_to_date_members and self._is_already_reported(file, state, witnesses, owners)
        ):
            return FileLookupResult(None, copies)
        is_majority = owners.majorities.is_met
        if not is_majority({name for name in up_to_date_members if copies[name].counts}):
            return None
        return FileLookupResult(state, copies)

    def _is_already_reported(
        self, file: bytes, state: FileState, witnesses: Set[str], owners: PreferenceList
    ) -> bool:
        """Return True if this file state was already reported, or predates the consumer's start."""

        def is_majority(names: Set[str]) -> bool:
            # A majority in either ring suffices, since new owners did not have the state before.
            return any(len(group & names) >= needed for group, needed in owners.majorities.groups)

        page = self.page
        is_known = page.was_only_rebalanced(file, state) or page.is_known(
            state, witnesses, is_majority
        )
        return is_known and not self.is_late

    async def _find_by_read(
        self,
        file: bytes,
        copies: Mapping[str, FileCopy],
        owners: PreferenceList,
        quorum: QuorumOptions,
        epoch: int,
    ) -> FileLookupResult | None:
        """Repair the file on a majority of owners, and read it. Return None on failure."""
        if not owners.majorities.is_met(copies.keys()):
            self.blocked_reason = _explain_blockage(copies, owners)
            return None
        intact_copies = _select_intact(copies)
        merged_records = merge_records([*intact_copies.values()], latest=quorum.keeps_latest)
        coordinator = self.coordinator
        records_by_member = {n: r.by_key(file) for n, r in intact_copies.items()}
        try:
            for key, record in merged_records.by_key(file).items():
                replicas = {
                    name: records.get(key, EMPTY) for name, records in records_by_member.items()
                }
                record_id = (self.bucket.bucket_id, key)
                await coordinator.replicas.write_back.ensure_majority(
                    record_id, record, replicas, quorum, epoch
                )
            newest, _ = await find_newest(coordinator.replicas, self.bucket, quorum, file.decode())
        except DynamoError as error:
            corrupt_members = copies.keys() - intact_copies.keys()
            if not owners.majorities.is_met(set(owners.all_owners) - corrupt_members):
                # A repair or later write logs the file again.
                return FileLookupResult(None, copies)
            self.blocked_reason = _explain_blockage(copies, owners) or str(error)
            return None
        if newest is None:
            return FileLookupResult(merged_records.state("", None), copies)
        return FileLookupResult(merged_records.state(newest.id, newest.version.strip()), copies)


def _select_intact(copies: Mapping[str, FileCopy]) -> dict[str, FileRecords]:
    return {name: copy.records for name, copy in copies.items() if copy.records is not None}


def _explain_blockage(copies: Mapping[str, FileCopy], owners: PreferenceList) -> str:
    """Describe the owners that are missing for a majority, or return ""."""
    voters = {name for name, copy in copies.items() if copy.counts}
    if owners.majorities.is_met(voters):
        return ""
    reasons = (
        f"{name} {'is catching up' if name in copies else 'did not respond'}"
        for name in sorted(set(owners.all_owners) - voters)
    )
    return f"It needs a majority of a changed file's owners, but {' and '.join(reasons)}."
