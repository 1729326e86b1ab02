"""Compares what a healthy cluster serves and stores with what it has acknowledged."""

from collections import Counter
from collections.abc import Iterator
from urllib.parse import quote

import attrs
import msgspec

from sim.clients.http_client import Response
from sim.combined.client import FileClient, list_served
from sim.combined.cluster import OperatedCluster
from sim.combined.directories import FOREIGN_BUCKET
from sim.combined.durability import DurabilityChecker
from sim.combined.ledger import ClientFile, Excuse, Ledger, Setting, Write, existence_of
from sim.combined.remedies import SimulatedOperator
from sim.combined.truth import list_part_chunks
from sim.world.monitored_disk import MonitoredDrive
from sim.world.plan import PlannedBucket

LISTING_PAGE_SIZE = 7
FREEING_WAITS_S = (6.0, 10.0, 20.0, 70.0, 70.0)
SLOW_TASKS = ("sweep", "fragments", "antientropy")
"""The tasks whose next pass may be hours away."""


@attrs.define(eq=False)
class FinalCheck:
    cluster: OperatedCluster
    ledger: Ledger
    client: FileClient
    checks: DurabilityChecker

    gone_writes: list[Write] = attrs.field(factory=list)
    """The writes that were removed, or purged with their bucket, and have not returned."""

    write_counts: Counter[str] = attrs.field(factory=Counter)
    """The checked writes by their state, and the exempt ones among them."""

    _documents: dict[tuple[str, str], Response] = attrs.field(factory=dict)
    """The responses with settings, by host and path."""

    def run(self) -> None:
        self._check_setting(existence_of("deletable"))
        buckets = [bucket for bucket in self.ledger.buckets if self._reopen(bucket)]
        for setting in self.ledger.settings:
            is_present = "deletable" not in setting[0] or "deletable" in [b.name for b in buckets]
            if is_present and setting != existence_of("deletable"):
                self._check_setting(setting)
        has_arrived = bool(
            self._read_setting(existence_of(FOREIGN_BUCKET), self.cluster.pick_host())
        )
        excuse = self.ledger.foreign_excuse
        self.checks.judge("I29", has_arrived, excuse, "A bucket of another cluster", "has arrived")
        for bucket in buckets:
            listed_keys = set(self._list_keys(bucket))
            for file in self.ledger.files:
                if file.bucket is bucket:
                    self._check_file(file, is_listed=file.key in listed_keys)

    def _reopen(self, bucket: PlannedBucket) -> bool:
        """Undelete a bucket if necessary. Return False if it was purged."""
        if bucket.name != "deletable":
            return True
        host = self.cluster.pick_host()
        self.cluster.request(host, "POST", "/v1/deleted-buckets/deletable/undelete")
        self._documents.clear()
        exists = bool(self._read_setting(existence_of(bucket.name), host))
        purges = self.ledger.purges
        if acknowledged := [purge for purge in purges if purge.is_acknowledged]:
            excuse = Excuse.MAJORITY_LOST if all(p.is_destroyed for p in acknowledged) else None
            self.checks.judge("I3", exists, excuse, "A purged bucket", "is back")
        if not exists and not purges:
            self.checks.record_check("I1", "A deleted bucket cannot be undeleted.")
        elif not exists:
            self.gone_writes += (w for w in self.ledger.writes() if w.file.bucket is bucket)
        return exists

    def _check_setting(self, setting: Setting) -> None:
        if setting not in self.ledger.settings:
            return
        expected = self.ledger.list_allowed_values(setting, with_excuses=False)
        allowed = self.ledger.list_allowed_values(setting, with_excuses=True)
        values = {host: self._read_setting(setting, host) for host in self.cluster.running_hosts()}
        is_lost = any(value not in expected for value in allowed)
        is_excused = is_lost and all(value in allowed for value in values.values())
        self.checks.judge(
            "I29",
            any(value not in expected for value in values.values()),
            Excuse.MAJORITY_LOST if is_excused else None,
            f"The setting {setting}",
            f"is shown as {values}, instead of one of {expected}",
        )

    def _read_setting(self, setting: Setting, host: str) -> object:
        """Return a field of a document, or the id of a listed access key. None if it is unset."""
        path, field = setting
        if (host, path) not in self._documents:
            self._documents[host, path] = self.cluster.request(host, "GET", path)
        response = self._documents[host, path]
        if response.status != 200:
            return None if response.status == 404 else f"error {response.status}"
        document = msgspec.json.decode(response.body)
        if "keys" in document:
            document = {key["id"]: key["id"] for key in document["keys"]}
        return document.get(field) or None

    def _list_keys(self, bucket: PlannedBucket) -> Iterator[str]:
        path = f"/v1/buckets/{bucket.name}/objects?limit={LISTING_PAGE_SIZE}"
        query = ""
        while True:
            page = self.cluster.get_json(self.cluster.pick_host(), path + query)
            yield from (summary["key"] for summary in page.get("objects", ()))
            if not page.get("next"):
                return
            query = f"&start_after={quote(page['next'])}"

    def _check_file(self, file: ClientFile, *, is_listed: bool) -> None:
        served: list[Write] = []
        statuses = []
        for write in file.writes if file.bucket.is_versioned else file.writes[:1]:
            request = self.client.read(self.cluster.pick_host(), write)
            response = self.cluster.world.schedule.wait(request)
            statuses.append(response.failed or response.status)
            served += list_served(file, response)
            if response.status == 200 and not list_served(file, response):
                self.checks.record_check("I13", f"{file} has a content that nobody wrote.")
        judge = self.checks.judge
        for write in file.writes:
            excuse = write.loss_excuse if write.state == "stored" else write.return_excuse
            self.write_counts[write.state] += 1
            self.write_counts[f"exempt {write.state}"] += excuse is not None
            if write.state == "stored":
                is_served = write in served or write.successor in served
                judge("I1", not is_served, excuse, write, f"reads as {statuses}")
                is_visible = is_served or excuse is Excuse.LAST_COPY_CORRUPT
                is_missing = is_visible and not (is_listed or file.has_marker)
                if is_missing and excuse is Excuse.LAST_COPY_LOST:
                    # A node that had only accepted it may have completed it since the listing.
                    is_missing = file.key not in self._list_keys(file.bucket)
                judge("I12", is_missing, None, write, "is not listed")
            elif write.state == "removed":
                judge("I3", write in served, excuse, write, "is back")
                # A write that has returned may be unreadable, or wait for anti-entropy.
                if write not in served and not (excuse and self._has_record(write)):
                    self.gone_writes.append(write)

    def check_restored(self, writes: list[Write]) -> None:
        """Check that the writes which `aside restore` has put back are served."""
        for write in writes:
            # The client has not learned the version id of an unacknowledged write.
            version_id = write.version_id or self.checks.inspector.find_version_id(write.number)
            version = attrs.evolve(write, version_id=version_id)
            request = self.client.read(self.cluster.pick_host(), version)
            served = list_served(write.file, self.cluster.world.schedule.wait(request))
            is_lost = not (served or write.file.has_marker)
            self.checks.judge("I1", is_lost, None, write, "is missing after `aside restore`")
        self.gone_writes = [write for write in self.gone_writes if write not in writes]

    def check_space(self, operator: SimulatedOperator) -> None:
        """Check that removed writes are freed, if need be on the cluster's advice."""
        cluster = self.cluster
        for seconds in FREEING_WAITS_S:
            if cluster.world.run_until(lambda: not self._list_leaks(), 1.0, seconds):
                break
            operator.discard_reported()
            for host in cluster.running_hosts() if seconds > FREEING_WAITS_S[0] else ():
                for task in SLOW_TASKS:
                    cluster.request(host, "POST", f"/v1/background/{task}/hurry")
        self.checks.check_recoverable("Freeing space has erased")
        leaks = self._list_leaks()
        excuses = dict(self.find_leftovers())
        for write in self.gone_writes:
            excuse = None if write in leaks else excuses.get(write)
            self.checks.judge("I31", write in excuses, excuse, write, "still takes space")
        self.checks.check_orphans(cluster.pick_active_host())

    def _list_leaks(self) -> list[Write]:
        return [write for write, excuse in self.find_leftovers() if excuse is None]

    def find_leftovers(self) -> Iterator[tuple[Write, Excuse | None]]:
        world = self.cluster.world
        inspector = self.checks.inspector
        drives = {name: self.cluster.drives[name] for name in world.running()}
        for drive in inspector.written_contents(drives):
            pins = world.node(drive.member).kernel.storage.records.pins
            part_chunks = set().union(*list_part_chunks(drive).values())
            restored_chunks = part_chunks & self.checks.restored_part_chunks
            revived_chunks = part_chunks & self.checks.revived_part_chunks
            for write in self.gone_writes:
                chunks = inspector.list_own_chunks(write.number, drive)
                if inspector.list_holders(write.number, [drive]):
                    yield write, None
                elif chunks and all(map(pins.has_reader, chunks)):
                    yield write, Excuse.OPEN_DOWNLOAD
                elif chunks and chunks <= restored_chunks:
                    yield write, Excuse.RESTORED_PARTS
                elif chunks and chunks <= revived_chunks:
                    yield write, Excuse.DELETE_LOST
                elif chunks:
                    yield write, self._find_row_excuse(drives[drive.member], chunks)

    def _find_row_excuse(self, drive: MonitoredDrive, chunks: set[bytes]) -> Excuse | None:
        """A corrupt row may need any chunk. After its repair, its own stay until a restart."""
        own_chunks = self.checks.inspector.list_referenced_chunks(drive.damaged_rows)
        return Excuse.CORRUPT_ROW if chunks <= own_chunks or drive.list_corrupt_rows() else None

    def _has_record(self, write: Write) -> bool:
        return any(write.number in d.writes.keys() - d.set_aside for d in self.checks.read_drives())
