"""Compares what a healthy cluster serves with what it has acknowledged, through the public API."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import quote

import attrs
import msgspec

from dynamo.sim.clients.http_client import Response
from dynamo.sim.combined.client import FileClient, list_served
from dynamo.sim.combined.cluster import OperatedCluster
from dynamo.sim.combined.directories import FOREIGN_BUCKET
from dynamo.sim.combined.durability import DurabilityChecker
from dynamo.sim.combined.ledger import ClientFile, Ledger, Setting, Write, existence_of
from dynamo.sim.world.plan import PlannedBucket

LISTING_PAGE_SIZE = 7
FREEING_TIMEOUT_S = 120.0


@attrs.define(eq=False)
class FinalCheck:
    cluster: OperatedCluster
    ledger: Ledger
    client: FileClient
    checks: DurabilityChecker

    common_return_excuse: str
    """Why any deleted file may be back in this run, or ""."""

    _documents: dict[tuple[str, str], Response] = attrs.field(factory=dict)
    """The responses with settings, by host and path."""

    def run(self) -> None:
        self._check_setting(existence_of("deletable"))
        buckets = [bucket for bucket in self.ledger.buckets if self._reopen(bucket)]
        for setting in self.ledger.settings:
            is_present = "deletable" not in setting[0] or "deletable" in [b.name for b in buckets]
            if is_present and setting != existence_of("deletable"):
                self._check_setting(setting)
        if self._read_setting(existence_of(FOREIGN_BUCKET), self.cluster.pick_host()):
            self.checks.record_check("I29", "A bucket of another cluster has arrived.")
        for bucket in buckets:
            listed_keys = set(self._list_keys(bucket))
            for file in self.ledger.files:
                if file.bucket is bucket:
                    self._check_file(file, is_listed=file.key in listed_keys)

    def _reopen(self, bucket: PlannedBucket) -> bool:
        """Undelete a bucket if necessary. Return False if it was purged."""
        if bucket.name != "deletable":
            return True
        numbers = {write.number for write in self.ledger.writes() if write.file.bucket is bucket}

        def is_freed() -> bool:
            drives = self.checks.read_drives()
            return all(numbers.isdisjoint(d.writes.keys() - d.set_aside) for d in drives)

        host = self.cluster.pick_host()
        self.cluster.request(host, "POST", "/v1/deleted-buckets/deletable/undelete")
        self._documents.clear()
        exists = bool(self._read_setting(existence_of(bucket.name), host))
        purges = self.ledger.purges
        if exists and any(purge.is_acknowledged and not purge.is_destroyed for purge in purges):
            self.checks.record_check("I3", "A purged bucket is back.")
        elif not exists and not purges:
            self.checks.record_check("I1", "A deleted bucket cannot be undeleted.")
        elif not exists and not self.cluster.world.run_until(is_freed, 2.0, FREEING_TIMEOUT_S):
            self.checks.record_check("I6", "A purged bucket was not freed.")
        return exists

    def _check_setting(self, setting: Setting) -> None:
        for host in self.cluster.running_hosts() if setting in self.ledger.settings else ():
            value = self._read_setting(setting, host)
            allowed_values = self.ledger.list_allowed_values(setting, with_excuses=False)
            if value in allowed_values:
                self.checks.record_check("I29", "")
            elif value in self.ledger.list_allowed_values(setting, with_excuses=True):
                self.checks.excused["majority lost"] += 1
                return
            else:
                message = (
                    f"{host} shows {setting} as {value!r}, instead of one of {allowed_values}."
                )
                self.checks.record_check("I29", message)
                return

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
        for write in file.writes:
            if write.state == "stored":
                is_served = write in served or write.successor in served
                self._judge("I1", not is_served, write.loss_excuse, write, f"reads as {statuses}")
                is_visible = is_served or write.loss_excuse == "last copy corrupt"
                is_missing = is_visible and not (is_listed or file.has_marker)
                self._judge("I12", is_missing, "", write, "is not listed")
            elif write.state == "removed":
                excuse = write.return_excuse or self.common_return_excuse
                self._judge("I3", write in served, excuse, write, "is back")

    def _judge(
        self, invariant: str, is_violated: bool, excuse: str, write: Write, symptom: str
    ) -> None:
        if is_violated and excuse:
            self.checks.excused[excuse] += 1
        elif is_violated:
            copies = self.checks.inspector.describe_copies(write.number, self.checks.read_drives())
            self.checks.record_check(invariant, f"The {write.state} {write} {symptom}. {copies}")
        else:
            self.checks.record_check(invariant, "")
