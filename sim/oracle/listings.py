"""Final check that listings and object counts agree with reads (I12)."""

from collections import Counter
from collections.abc import Collection
from itertools import cycle, product

import msgspec

from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S
from sim.clients import requests
from sim.clients.http_client import request_bytes
from sim.clients.operations import DELIMITERS
from sim.clients.workload import BUCKETS
from sim.oracle.quiescent import FinalCheckerBase
from sim.world.history import FileId, folder_of, format_file_id

FULL_PAGE_SIZE = 1000
"""The page size at which a listing has a single page."""

SMALL_PAGE_SIZE = 3
PAGES_MAX = 50


class ListingChecker(FinalCheckerBase):
    def check_listings(self, visible_ids: dict[FileId, frozenset[str]]) -> None:
        """Check that every node lists exactly the readable keys, and reports correct totals.

        `visible_ids` maps each key to the write ids that reads returned.
        """
        visible_ids = self._revived_files() | visible_ids
        readable = {file: ids for file, ids in visible_ids.items() if ids}
        nodes = self.world.running()
        for number, bucket in enumerate(BUCKETS):
            for index, node in enumerate(nodes, number):
                limit = SMALL_PAGE_SIZE if index % 3 else FULL_PAGE_SIZE
                etags = self.world.schedule.wait(self.list_bucket(node, bucket, limit))
                if etags is not None:
                    self._check_entries(node, bucket, etags, readable)
        self._check_folders(readable)
        self._check_node_totals()
        self.check_bucket_totals(Counter(bucket for bucket, _ in readable))

    def _check_entries(
        self, node: str, bucket: str, etags: dict[str, str], readable: dict[FileId, frozenset[str]]
    ) -> None:
        for key in sorted({*etags, *(file[1] for file in readable if file[0] == bucket)}):
            ids = readable.get((bucket, key))
            if not ids:
                problem = "is listed but not found"
            elif key not in etags:
                problem = "is found but not listed"
            elif not self._is_etag_among(etags[key], ids):
                problem = f"is listed with ETag {etags[key][:12]} but read as {sorted(ids)}"
            else:
                self.record_pass("I12")
                continue
            self._record_violation(f"{format_file_id((bucket, key))} {problem} at {node}")

    def _revived_files(self) -> dict[FileId, frozenset[str]]:
        """Return the writes of files that a disk rollback resurrected without their fragments.

        Such files are listed but unreadable.
        """
        return {
            file: frozenset(write.id for write in writes)
            for file, writes in self.history.writes_by_file.items()
            if self.registry.fragment_checks.is_unreadable(file)
        }

    def _check_folders(self, readable: Collection[FileId]) -> None:
        """Check that delimited listings return exactly the common prefixes of the readable keys."""
        nodes = cycle(self.world.running())
        for bucket, delimiter in product(BUCKETS, filter(None, DELIMITERS)):
            node = next(nodes)
            etags = self.world.schedule.wait(self.list_bucket(node, bucket, delimiter=delimiter))
            keys = [key for key_bucket, key in readable if key_bucket == bucket]
            expected_keys = {folder_of(key, delimiter) or key for key in keys}
            if etags is not None and (wrong_keys := expected_keys.symmetric_difference(etags)):
                subject = f"{bucket} with the delimiter {delimiter!r}"
                self._record_violation(
                    f"the listing of {subject} at {node} is wrong about {sorted(wrong_keys)}"
                )

    def _is_etag_among(self, etag: str, ids: frozenset[str]) -> bool:
        write = self.history.by_etag.get(etag)
        return write is not None and write.id in ids

    async def list_bucket(
        self,
        node: str,
        bucket: str,
        limit: int = FULL_PAGE_SIZE,
        *,
        must_succeed: bool = True,
        r: int | None = None,
        delimiter: str = "",
    ) -> dict[str, str] | None:
        """Return a bucket's ETags by key, with "" for common prefixes.

        Return None if a request fails. If `must_succeed` is set, also report the failure as a
        violation.
        """
        options = {"limit": str(limit)} if r is None else {"limit": str(limit), "r": str(r)}
        if delimiter:
            options["delimiter"] = delimiter
        etags: dict[str, str] = {}
        for _ in range(PAGES_MAX):
            response = await self.clients.send_reconnecting(
                node, requests.get_listing_page(bucket, options)
            )
            if response.status != 200:
                error = response.failed or response.status
                if must_succeed:
                    self._record_violation(
                        f"{node} answered {error} to a listing of {bucket} at rest"
                    )
                return None
            page = msgspec.json.decode(response.body)
            etags.update((entry["key"], entry["etag"]) for entry in page["objects"])
            etags.update(dict.fromkeys(page["prefixes"], ""))
            if not page["next"]:
                break
            options["start_after"] = page["next"]
        return etags

    def _check_node_totals(self) -> None:
        """Check each node's own object and byte counts. Its figures for peers may be stale."""
        for node in self.world.running():
            response = self.clients.send_and_wait(node, request_bytes(b"GET", b"/v1/cluster", []))
            if response.status != 200:
                self._record_violation(f"{node} did not answer GET /v1/cluster at rest")
                continue
            hosts = msgspec.json.decode(response.body)["members"]
            processes = (process for host in hosts for process in host.get("processes") or [host])
            for member in processes:
                if member["name"] == node:
                    self.check_totals(node, (member["objects"], member["bytes"]))

    def check_totals(self, node: str, reported_totals: tuple[int, int]) -> None:
        records = self.registry.mirrors[node].records.values()
        live_records = [record for record in records if any(not v.deleted for v in record.versions)]
        total_bytes = sum(v.size for record in records for v in record.versions)
        if reported_totals == (len(live_records), total_bytes):
            self.record_pass("I12")
        elif self.idle_checks.has_skewed_counts(node):
            # A node cannot know what a corrupt row held. Its next start counts everything again.
            self.live_checks.exemptions["totals after damage"] += 1
        else:
            actual_totals = f"it has {len(live_records)} objects and {total_bytes} bytes"
            self._record_violation(
                f"{node} reports the totals {reported_totals}, but {actual_totals}"
            )

    def check_bucket_totals(self, file_counts: Counter[str]) -> None:
        """Check bucket object counts reported as accurate against the readable `file_counts`."""
        for node in self.world.running():
            problems = self._describe_wrong_totals(node, file_counts)
            if problems:
                # Counts are cached for up to `CACHE_S`.
                self.world.run_for(CACHE_S)
                problems = self._describe_wrong_totals(node, file_counts)
            for message in problems:
                self._record_violation(message)

    def _describe_wrong_totals(self, node: str, file_counts: Counter[str]) -> list[str]:
        """Describe each wrong object count that `node` reports as accurate."""
        response = self.clients.send_and_wait(node, request_bytes(b"GET", b"/v1/buckets", []))
        if response.status != 200:
            return [f"{node} did not answer GET /v1/buckets at rest"]
        problems = []
        for bucket in msgspec.json.decode(response.body)["buckets"]:
            readable_count = file_counts[bucket["name"]]
            if bucket["name"] not in BUCKETS:
                continue  # The oracle has not read the files of other buckets.
            if bucket["objects"] == readable_count:
                self.record_pass("I12")
            elif bucket["exact"] and not self._excuse_totals(bucket["name"]):
                reported_count = f"{bucket['objects']} files in {bucket['name']}"
                problems.append(
                    f"{node} reports {reported_count}, but {readable_count} can be read"
                )
        return problems

    def _excuse_totals(self, bucket: str) -> bool:
        """Return True if a row of this bucket was corrupt, and a node has not recounted since."""
        is_skewed = any(map(self.idle_checks.has_skewed_counts, self.world.running()))
        files = (file for file in self.history.writes_by_file if file[0] == bucket)
        is_excused = is_skewed and any(map(self.registry.was_damaged, files))
        return self.registry.losses.excuse("totals after damage", is_excused)

    def _record_violation(self, message: str) -> None:
        self.record_violation("I12", message)
