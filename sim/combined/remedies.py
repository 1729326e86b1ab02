"""Follows the cluster's advice until every change is complete (I28), and it is healthy (I15).

The operator fixes a fault only if it exists and the cluster reports it. A change that reports
nothing, reports the wrong cause or ignores the fix therefore times out.
"""

import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote

import attrs
import msgspec

from dynamo.api.problems import ProblemJson
from dynamo.kernel.assembly.background import RESUME
from dynamo.kernel.background.snapshot_hold import HOLD_CLAUSE, HOLD_REASON
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.layout.host_processes import MISSED_ROTATION
from dynamo.kernel.membership.layout.progress import DISK_BLOCKER
from dynamo.kernel.model.merging.merge_conflicts import read_conflict
from dynamo.kernel.rebalance.partition_pull import DISK_FULL_MESSAGE
from dynamo.kernel.replica.headroom import PAUSED_MESSAGE
from dynamo.kernel.ring.capacity import compute_headroom
from dynamo.kernel.storage.directory.decisions import KEEP_RECORDS, RECLAIM_NAME
from sim.combined.access_check import AccessCheck
from sim.combined.advice import Advice, has_command
from sim.combined.client import CHUNKS_MAX, FileClient, list_served
from sim.combined.cluster import OperatedCluster
from sim.combined.collisions import CollisionWatch
from sim.combined.commands import CommandRunner
from sim.combined.durability import DurabilityChecker
from sim.combined.known_losses import LossWatch
from sim.combined.ledger import (
    Excuse,
    Ledger,
    SettingChange,
    Write,
    existence_of,
)
from sim.combined.loss_reports import (
    ExcusedLosses,
    list_corrupt_deletes,
    list_damaged_writes,
    list_recordless_writes,
)
from sim.combined.plan import CHUNK_BYTES
from sim.combined.truth import DriveContents, is_recoverable
from sim.world.monitored_disk import READ_ERROR
from sim.world.plan import PlannedFault

POLL_S = 4.0

STALLED_S = 12.0
"""How long a change may stall before the operator also queries every node's problem list."""

STUCK_S = 120.0
"""Time without an applicable fix after which a change counts as stuck."""

RECOVERY_TIMEOUT_S = 300.0

LASTING_PROBLEMS = frozenset(
    ("open_to_strangers", "files_set_aside", "store_rebuilt", "rebuild_done")
) | {"fragments_orphaned"}
"""Warnings that say nothing about the files that must be served."""

SPACE_PROBLEMS = ("disk_full", "disk_fills", "transfer_paused", "conversion_waits")
SPACE_MESSAGES = (DISK_FULL_MESSAGE, PAUSED_MESSAGE, DISK_BLOCKER)


class Fix(NamedTuple):
    """What the operator can do about a fault that exists."""

    name: str

    is_advised: bool
    """True if the cluster has reported the fault."""

    apply: Callable[[], object]
    """Returns False on failure."""


@attrs.define(eq=False)
class SimulatedOperator:
    """Acts on the cluster's advice after the plan's last step."""

    cluster: OperatedCluster
    ledger: Ledger
    client: FileClient
    checks: DurabilityChecker
    commands: CommandRunner
    collisions: CollisionWatch
    losses: LossWatch

    _discarded_writes: set[Write] = attrs.field(factory=set)

    def finish_changes(self, on_poll: Callable[[], object]) -> bool:
        """Follow the cluster's advice until no change is left. Return False if one is stuck."""
        cluster = self.cluster
        world = self.cluster.world
        last_fix_at = world.elapsed()
        deadline = world.elapsed() + 8 * STUCK_S
        while not world.run_until(lambda: not cluster.describe_unfinished_change(), 0.5, POLL_S):
            on_poll()
            advice = self._read_advice(is_stalled=world.elapsed() - last_fix_at >= STALLED_S)
            if world.elapsed() > min(last_fix_at + STUCK_S, deadline):
                change = f"{cluster.describe_unfinished_change()}. {self.describe_unfreed()}"
                message = f"A change is stuck: {change} The cluster says: {advice}"
                self.checks.record_check("I28", message)
                return False
            if self._follow(advice, *self._list_faults(advice), *self._list_blocking_files(advice)):
                last_fix_at = world.elapsed()
        self.checks.record_check("I28", "")
        return True

    def await_health(self) -> bool:
        """End all faults, and follow the advice until no node reports a problem with files."""
        cluster = self.cluster
        world = cluster.world
        started_at = world.elapsed()
        while True:
            self._end_faults()  # A restarted process may inherit paused tasks.
            if (complaint := self._find_complaint()) is None:
                self.checks.record_check("I15", "")
                return True
            if world.elapsed() > started_at + RECOVERY_TIMEOUT_S:
                message = f"Not healthy {RECOVERY_TIMEOUT_S:g} s after the last fault: {complaint}"
                self.checks.record_check("I15", message)
                return False
            self._follow(complaint)
            if world.elapsed() > started_at + STUCK_S:
                # Anti-entropy copies no record of a lost file, which could replace an intact one.
                advice = self._read_problems()
                self._follow(
                    advice,
                    *self._list_lost_files(advice),
                    *self._list_lost_copies(advice),
                    *self._list_lost_overwrites(advice),
                    *self._list_corrupt_stores(advice),
                )
            world.run_for(POLL_S)

    def restore_set_aside(self) -> list[Write]:
        """Run `aside restore` for the reported files, and return the writes that it puts back."""
        cluster = self.cluster
        numbers = []
        for member, page in self._list_set_aside():
            for file in page["files"]:
                body = {"member": member, "ids": [file["id"]]}
                response = cluster.request(cluster.pick_host(), "POST", "/v1/aside/restore", body)
                if b'"restored"' in response.body and not file["is_internal"]:
                    numbers.append(self.checks.inspector.identify(file["key"], file["meta"]))
        self.checks.check_recoverable("`aside restore` has erased")
        return [write for write in self.ledger.writes() if write.number in numbers]

    def discard_reported(self) -> None:
        """Consent to free what the status reports. That excuses the loss of no stored write."""
        cluster = self.cluster
        host = cluster.pick_host()
        self.checks.revived_writes.clear()
        for member, page in self._list_set_aside():
            body = {"member": member, "stamp": page["stamp"]}
            cluster.request(host, "POST", "/v1/aside/discard", body)
        for bucket in cluster.get_json(host, "/v1/deleted-buckets").get("buckets", ()):
            cluster.request(host, "POST", f"/v1/deleted-buckets/{bucket['name']}/purge")
        self._abort_uploads()  # A restore reopens them.
        advice = self._read_problems()
        has_orphans = advice.has_code("fragments_orphaned")
        self._follow(advice, Fix("discard orphans", has_orphans, self._discard_orphans))

    def _abort_uploads(self) -> bool:
        cluster = self.cluster
        host = cluster.pick_host()
        for name in (bucket.name for bucket in self.ledger.buckets):
            listing = cluster.request(host, "GET", f"/{name}?uploads").body.decode()
            for key, upload in re.findall("<Key>(.*?)</Key><UploadId>(.*?)<", listing):
                cluster.request(host, "DELETE", f"/{name}/{key}?uploadId={upload}")
        # Only the status names an upload that has ended.
        for bucket, subject in self._read_problems().list_subjects("upload"):
            cluster.request(host, "DELETE", f"/{bucket}/{subject.name}?uploadId={subject.id}")
        return False

    def _list_set_aside(self) -> Iterator[tuple[str, Any]]:
        cluster = self.cluster
        for member in cluster.world.running():
            page = cluster.get_json(member, "/v1/aside")
            if page.get("count") and self._read_problems().has_code("files_set_aside"):
                yield member, page

    def _discard_orphans(self) -> bool:
        host = self.cluster.pick_active_host()
        if ids := self.checks.check_orphans(host):
            self.cluster.request(host, "POST", "/v1/orphans/discard", {"ids": ids})
        return bool(ids)

    def _settle_conflicts(self) -> bool:
        """Choose the settings of the real cluster. Nothing may be exposed until then."""
        cluster = self.cluster
        AccessCheck(cluster, self.ledger, self.checks).check_buckets()
        host = cluster.pick_active_host()
        for bucket in self.ledger.buckets:
            path = f"/v1/merge-conflicts/{bucket.name}"
            if cluster.get_json(host, path).get("differences"):
                state = cluster.world.node(host).kernel.storage.buckets.get(bucket.name)
                conflict = read_conflict(state.properties)
                is_younger = conflict and conflict.created_ms[0] not in self.checks.first_creations
                cluster.request(host, "POST", path, {"keep": "younger" if is_younger else "older"})
        return False

    def _find_complaint(self) -> Advice | None:
        """Return what keeps the cluster from being healthy, except reports of excused losses."""
        cluster = self.cluster
        advice = self._read_problems()
        losses = ExcusedLosses(cluster, self.ledger, self.checks, advice)
        problems = []
        reported_writes: list[Write] = []
        for problem in advice.problems:
            if writes := losses.explain_problem(problem):
                reported_writes += writes
            elif problem.code not in LASTING_PROBLEMS:
                problems.append(problem)
        if advice.silent_hosts or any(problem.severity != "note" for problem in problems):
            return attrs.evolve(advice, problems=problems)
        if not self.checks.check_redundancy_report(cluster.pick_host()):
            host = cluster.pick_host()
            report = cluster.get_json(host, "/v1/redundancy?partitions=true")
            grades = enumerate(report.pop("by_partition", ()))
            partitions = [number for number, grade in grades if grade["state"] != "healthy"]
            if not (partitions and (writes := losses.explain_partitions(host, partitions))):
                return Advice(problems, [f"Its redundancy is {report}."])
            reported_writes += writes
        if change := cluster.describe_unfinished_change():
            return Advice(waits_for=[change])
        for write in dict.fromkeys(reported_writes):
            self.checks.judge("I15", True, losses.excuses[write], write, "is reported as damaged")
        return None

    def _follow(self, advice: Advice, *fixes: Fix) -> bool:
        """Apply the fixes that the advice calls for. Return True if any has succeeded."""
        is_fixed = False
        for fix in (*fixes, *self._list_decisions(advice)):
            if fix.is_advised:
                self.cluster.world.trace.add("operator", f"tries to {fix.name}: {advice}")
                is_fixed |= fix.apply() is not False
        return is_fixed

    def _end_faults(self) -> None:
        """Heal all faults, whether or not the cluster has reported them."""
        for drive in self.cluster.drives.values():
            drive.misread_chunks()
        for fix in list(self._list_faults(Advice())):
            fix.apply()

    def _distribute_secret(self) -> bool:
        """Restart the nodes that have missed a rotation, with the new secret."""
        cluster = self.cluster
        for name in cluster.world.running():  # After a restore, a single node may have it.
            secrets = cluster.directory_of(name).secrets.secrets[:1]
            if not set(secrets) <= set(cluster.configured_secrets):
                cluster.configured_secrets = (*secrets, *cluster.configured_secrets)
        names = [
            name
            for name in cluster.world.running()
            if not set(cluster.configured_secrets[:1])
            <= set(cluster.directory_of(name).secrets.secrets)
        ]
        for name in names:
            cluster.kill(name)
        return bool(names)

    def _read_advice(self, *, is_stalled: bool) -> Advice:
        cluster = self.cluster
        if not cluster.running_hosts():
            return Advice(silent_hosts=sorted(cluster.powered_off))
        change = cluster.get_json(cluster.pick_active_host(), "/v1/cluster").get("change")
        advice = self._read_problems() if is_stalled or not change else Advice()
        return attrs.evolve(advice, waits_for=change["waits_for"] if change else ())

    def _read_problems(self) -> Advice:
        problems: list[ProblemJson] = []
        silent_hosts = []
        for host in filter(self.cluster.world.hosts.__contains__, self.cluster.members()):
            if host != host_of(host):
                continue
            if report := self.cluster.get_json(host, "/v1/problems"):
                problems += msgspec.convert(report["problems"], list[ProblemJson])
            else:
                silent_hosts.append(host)
        return Advice(problems, silent_hosts=silent_hosts)

    def _list_faults(self, advice: Advice) -> Iterator[Fix]:
        cluster = self.cluster
        for down_members in (cluster.powered_off, cluster.unmounted):
            for name in sorted(down_members - cluster.lost_members):
                start = partial(down_members.discard, name)
                yield Fix(f"start {name}", advice.names(host_of(name)), start)
        for drive in cluster.drives.values():
            if drive.unreadable:
                yield Fix(f"repair {drive.name}", advice.names(READ_ERROR), drive.end_read_errors)
            if drive.bytes_max is not None:
                is_kept_out = advice.has_problem("rebuild_return_waits", host_of(drive.name))
                enlarge = partial(setattr, drive, "bytes_max", None)
                yield Fix(f"enlarge {drive.name}", is_kept_out, enlarge)
        for host, task in dict.fromkeys(self._list_paused_tasks()):
            is_awaited = advice.names(RESUME) and advice.names(task)
            is_named = is_awaited or advice.has_problem("task_paused", task)
            resume = partial(cluster.request, host, "POST", f"/v1/background/{task}/resume")
            yield Fix(f"resume {task} on {host}", is_named, resume)

    def _list_decisions(self, advice: Advice) -> Iterator[Fix]:
        """Yield what the operator does only on advice. Of two options, it keeps the data."""
        cluster = self.cluster
        host = cluster.pick_active_host()
        yield Fix(
            "release the hold",
            advice.has_code("snapshot_hold") or any(map(advice.names, (HOLD_CLAUSE, HOLD_REASON))),
            lambda: cluster.request(host, "DELETE", "/v1/snapshot/hold").status == 200,
        )
        step = PlannedFault(at=cluster.world.elapsed(), kind="undelete", targets=(host,))
        undelete = partial(self.commands.run_step, step)
        yield Fix("undelete", advice.has_command("dynamo bucket undelete"), undelete)
        yield Fix(
            "accept a loss", advice.has_command("dynamo ring accept-loss"), self.losses.accept
        )
        yield Fix("abort uploads", bool(advice.list_subjects("upload")), self._abort_uploads)
        yield Fix("end a collision", advice.has_code("store_collision"), self.collisions.resolve)
        yield Fix("settle conflicts", advice.has_code("merge_conflict"), self._settle_conflicts)
        yield Fix("discard orphans", advice.names("dynamo orphans discard"), self._discard_orphans)
        has_other_secret = advice.has_code("secret_differs") or advice.names("cluster.secret")
        yield Fix("distribute the secret", has_other_secret, self._distribute_secret)
        for host in cluster.running_hosts():
            has_missed = advice.names(MISSED_ROTATION.format(host=host))
            yield Fix(f"restart {host}", has_missed, partial(self._restart_after_rotation, host))
        for name in cluster.members():
            node = cluster.world.hosts[name].node
            if node is None or node.view.readiness.stop_reason:
                restart = partial(self._restart, name)
                yield Fix(f"restart {name}", advice.names(host_of(name)), restart)
            elif KEEP_RECORDS in node.view.readiness.outdated_detail:
                keep = partial(self._keep_records, name)
                yield Fix(f"keep the records of {name}", advice.names(KEEP_RECORDS), keep)

    def _restart(self, name: str) -> bool:
        """Restart a member that has yielded to a copy, which no longer exists."""
        host = self.cluster.world.hosts[name]
        last_node = self.cluster.directory_of(name).last_node
        stop_reason = last_node.view.readiness.stop_reason if last_node else host.start_error
        if not stop_reason:
            return False
        if RECLAIM_NAME in stop_reason:
            host.data_folder.append(RECLAIM_NAME, b"")
        self.cluster.kill(name)
        return False

    def _restart_after_rotation(self, host: str) -> bool:
        """Restart a host if one of its processes has other secrets than the primary."""
        cluster = self.cluster
        names = [name for name in cluster.world.running() if host_of(name) == host]
        if len({cluster.directory_of(name).secrets.secrets for name in names}) == 1:
            return False
        for name in names:
            cluster.kill(name)
        return True

    def _keep_records(self, name: str) -> None:
        (drive,) = self.checks.inspector.intact_contents({name: self.cluster.drives[name]})
        for write in self.ledger.writes("removed"):
            if write.number in drive.writes:
                write.return_excuse = write.return_excuse or Excuse.KEPT_BY_OPERATOR
        self.cluster.world.hosts[name].data_folder.append(KEEP_RECORDS, b"")

    def _list_paused_tasks(self) -> Iterator[tuple[str, str]]:
        for name in self.cluster.world.running():
            runner = self.cluster.world.node(name).background.runner
            yield from ((host_of(name), task) for task in runner.paused)

    def _list_lost_files(self, advice: Advice) -> Iterator[Fix]:
        for list_writes in (list_damaged_writes, list_recordless_writes, list_corrupt_deletes):
            for write in list_writes(self.ledger, self.checks):
                is_named = advice.reports_loss(write.file) or advice.names(write.file.key)
                yield Fix(f"delete {write}", is_named, partial(self._discard, write))

    def _list_lost_copies(self, advice: Advice) -> Iterator[Fix]:
        """Yield the files that a fault has destroyed, but whose content another file still has."""
        drives = self.checks.read_drives()
        for write in self.ledger.writes():
            if (
                write.loss_excuse
                and is_recoverable(write.number, drives)
                and not self.checks.inspector.is_self_sufficient(write.number, drives)
            ):
                discard = partial(self._discard_if_unreadable, write)
                yield Fix(f"delete {write}", advice.reports_loss(write.file), discard)

    def _discard_if_unreadable(self, write: Write) -> bool:
        """Delete a write unless a host serves it, in which case the report of its loss is wrong."""
        for host in self.cluster.running_hosts():
            response = self.cluster.world.schedule.wait(self.client.read(host, write))
            if write in list_served(write.file, response):
                return False
        return self._discard(write)

    def _list_lost_overwrites(self, advice: Advice) -> Iterator[Fix]:
        """Yield the files whose last record is corrupt, while restored disks have an older one."""
        drives = self.checks.read_drives()
        numbers = {number for drive in drives for number in drive.writes}
        for write in self.ledger.writes("stored"):
            file = write.file
            is_lost = write.loss_excuse and write.number not in numbers and not write.version_id
            if is_lost and any(other.number in numbers for other in file.writes):
                for drive in drives:
                    if file.key.encode() in drive.corrupt_keys:
                        discard = partial(self._scrub_and_discard, drive.member, write)
                        yield Fix(f"delete {write}", advice.has_code("copies_damaged"), discard)

    def _scrub_and_discard(self, member: str, write: Write) -> bool:
        """Delete a file if `dynamo scrub` lists it, and every host fails to read it."""
        cluster = self.cluster
        page = cluster.get_json(member, "/v1/scrub")
        files = page.get("files", [])
        while page.get("cursor"):
            page = cluster.get_json(member, f"/v1/scrub?cursor={quote(page['cursor'])}")
            files += page.get("files", [])
        if all(file["key"] != write.file.key for file in files):
            return False
        reads = (self.client.read(host, write) for host in cluster.running_hosts())
        is_unreadable = all(cluster.world.schedule.wait(read).status >= 500 for read in reads)
        return is_unreadable and self._discard(write)

    def _list_corrupt_stores(self, advice: Advice) -> Iterator[Fix]:
        """Yield the databases whose compaction is reported to need a scrub."""
        for problem in advice.problems:
            if problem.code == "compaction_blocked":
                scrub = partial(self._scrub_and_compact, host_of(problem.about))
                yield Fix(f"scrub {problem.about}", has_command(problem, "dynamo scrub"), scrub)

    def _scrub_and_compact(self, host: str) -> None:
        for task in ("scrub", "compaction"):
            self.cluster.request(host, "POST", f"/v1/background/{task}/hurry")

    def _list_blocking_files(self, advice: Advice) -> Iterator[Fix]:
        yield from self._list_lost_files(advice)
        corrupt_keys = {key for drive in self.checks.read_drives() for key in drive.corrupt_keys}
        has_read_errors = any(drive.unreadable for drive in self.cluster.drives.values())
        for write in self.ledger.writes():
            if write.file.key.encode() in corrupt_keys and not has_read_errors:
                discard = partial(self._discard, write)
                yield Fix(f"delete {write}", advice.names(repr(str(write.file))), discard)
        # Delete no more files until the previous deletes have freed their space.
        if self._list_full_members() and not self.describe_unfreed():
            is_short_of_space = advice.has_code(*SPACE_PROBLEMS) or any(
                map(advice.names, SPACE_MESSAGES)
            )
            yield Fix("free space", is_short_of_space, self._free_space)

    def _discard(self, write: Write) -> bool:
        cluster = self.cluster
        if write in self._discarded_writes:
            return False  # Repeating the delete is no progress.
        if write.file.bucket.name in self.ledger.closed_buckets:
            self.ledger.settings[existence_of("deletable")].append(SettingChange("deletable", 0))
            path = "/v1/deleted-buckets/deletable/undelete"
            cluster.request(cluster.pick_active_host(), "POST", path)
        if is_deleted := cluster.world.schedule.wait(self.client.discard(write)):
            self._discarded_writes.add(write)
        return is_deleted

    def _free_space(self) -> bool:
        """Delete files, first the encoded ones. If none can be deleted, enlarge the disks."""
        writes = [write for write in self.ledger.writes("stored") if write.file.is_changeable]
        writes = [write for write in writes if not write.is_held]
        victims = [write for write in writes if write.file.bucket.code] or writes[::2]
        for write in victims:
            self.cluster.world.schedule.wait(self.client.delete(write))
        if all(write.state == "stored" for write in victims):
            for name in self._list_full_members():
                self.cluster.drives[name].bytes_max = None
        return True

    def _list_full_members(self) -> list[str]:
        """Return the running members on which the largest file may not fit beside the headroom."""
        required_bytes = (CHUNKS_MAX + 1) * CHUNK_BYTES
        drives = self.cluster.drives
        return [
            name
            for name in self.cluster.world.running()
            if drives[name].bytes_free
            < required_bytes + compute_headroom(drives[name].bytes_max or 0)
        ]

    def describe_unfreed(self) -> str:
        inspector = self.checks.inspector
        drives = {name: self.cluster.drives[name] for name in self._list_full_members()}
        for drive in inspector.written_contents(drives):
            descriptions = []
            for write in self.ledger.writes("removed"):
                # An overwritten one stays until there is room for its replacement.
                is_deleted = write.version_id or write.file.writes[-1].state == "removed"
                if not (is_deleted and inspector.list_own_chunks(write.number, drive)):
                    continue
                if reason := self._explain_unfreed(write, drive):
                    self.checks.record_skip("I28", reason)
                else:
                    descriptions.append(str(write))
            if descriptions:
                return f"{drive.member} is full, and keeps the deleted {', '.join(descriptions)}."
        return ""

    def _explain_unfreed(self, write: Write, drive: DriveContents) -> str:
        """Return why a drive has no evidence on which to delete a removed write's chunks, or ""."""
        if write.return_excuse:
            return write.return_excuse.label
        if write.number in drive.set_aside:
            return "set aside"  # Only the operator discards it.
        if write.number not in drive.writes:
            return self._explain_stray_chunks(write, drive)
        if self._is_kept_for_lost_members(write, drive):
            # It gets no later delete, and keeps its hints until the change ends.
            return "hint for a lost member"
        layout = self.cluster.layout
        ring_drives = [other for other in self.checks.read_drives() if layout.in_ring(other.member)]
        has_removal = self.checks.inspector.has_removal(write.number, ring_drives)
        return "" if has_removal else "delete outside the ring"

    def _explain_stray_chunks(self, write: Write, drive: DriveContents) -> str:
        """Return why a drive keeps the chunks of a write without its record, or ""."""
        if self._is_receiving_copy(write, drive):
            return "chunks of a copy"
        pins = self.cluster.world.node(drive.member).kernel.storage.records.pins
        # A corrupt row may need any chunk, and so may an upload whose pins were evicted.
        if drive.corrupt_keys or self._had_corrupt_row(write, drive):
            return Excuse.CORRUPT_ROW.label
        return "evicted pins" if pins.evicted else ""

    def _had_corrupt_row(self, write: Write, drive: DriveContents) -> bool:
        """Return True if a write's chunks belong to a repaired row, and so stay until a restart."""
        inspector = self.checks.inspector
        chunks = inspector.list_referenced_chunks(self.cluster.drives[drive.member].damaged_rows)
        return inspector.list_own_chunks(write.number, drive) <= chunks

    def _is_kept_for_lost_members(self, write: Write, drive: DriveContents) -> bool:
        """Return True if a member has a write only as a hint, for members that never return."""
        node = self.cluster.world.node(drive.member)
        storage = node.kernel.storage
        bucket = storage.buckets.get(write.file.bucket.name)
        if bucket is None:
            return False
        keys = self.checks.inspector.list_record_keys(write.number)
        for record_id in ((bucket.bucket_id, key) for key in keys):
            copies = storage.records.merkle_index.copies_of(bucket.bucket_id)
            for ring in filter(None, (node.view.ring, node.view.second_ring)):
                if drive.member in ring.owners(ring.partition(*record_id), copies):
                    return False
            targets = storage.records.hints.targets_of(storage.records.engine.view(), *record_id)
            if not targets or not self.cluster.lost_members.issuperset(targets):
                return False
        return bool(keys)

    def _is_receiving_copy(self, write: Write, drive: DriveContents) -> bool:
        """Return True if a write's chunks on a drive await the record of its copy."""
        inspector = self.checks.inspector
        pins = self.cluster.world.node(drive.member).kernel.storage.records.pins
        chunks = inspector.list_own_chunks(write.number, drive)
        return all(map(pins.has_replication_pin, chunks)) and any(
            chunks.issubset(inspector.contents_by_write.get(other.number, ()))
            for other in self.ledger.writes("stored", "uncertain")
        )
