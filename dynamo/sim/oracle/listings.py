"""Final check that listings and object counts agree with reads (I12)."""

from __future__ import annotations

from collections import Counter
from itertools import cycle, product

import msgspec

from dynamo.kernel.coordinator.buckets.bucket_totals import FRESH_S
from dynamo.sim.clients import requests
from dynamo.sim.clients.http_client import request_bytes
from dynamo.sim.clients.operations import DELIMITERS
from dynamo.sim.clients.workload import BUCKETS
from dynamo.sim.oracle.quiescent import FinalChecks
from dynamo.sim.world.history import FileId, folder_of, path

WHOLE, PAGE, PAGES_MAX = 1000, 3, 50
"""Page sizes for single-page and paginated listings, and the maximum page count."""


class ListingChecks(FinalChecks):
    def listings(self, shown: dict[FileId, frozenset[str]]) -> None:
        """Check that every node lists exactly the readable keys, and reports correct totals.

        `shown` maps each key to the write ids that reads returned.
        """
        shown = self._revived() | shown
        work = [
            (node, bucket, WHOLE if (number + turn) % 3 == 0 else PAGE)
            for number, bucket in enumerate(BUCKETS)
            for turn, node in enumerate(self.world.running())
        ]
        for node, bucket, limit in work:
            listed = self.world.schedule.wait(self.list_bucket(node, bucket, limit))
            if listed is None:
                continue
            there = {key: ids for (of, key), ids in shown.items() if of == bucket and ids}
            for key in sorted({*listed, *there}):
                if (key in listed) != (key in there):
                    told = "is listed but not found" if key in listed else "is found but not listed"
                    self._broken(f"{path((bucket, key))} {told} at {node}")
                elif not self._is_among(listed[key], there[key]):
                    told = (
                        f"is listed with ETag {listed[key][:12]} but read as {sorted(there[key])}"
                    )
                    self._broken(f"{path((bucket, key))} {told} at {node}")
                else:
                    self.held("I12")
        self._folders(shown)
        self._totals()
        self._bucket_totals(Counter(bucket for (bucket, _), ids in shown.items() if ids))

    def _revived(self) -> dict[FileId, frozenset[str]]:
        """Return the writes of files that a disk rollback resurrected without their fragments.

        Such files are listed but unreadable.
        """
        return {
            file: frozenset(write.id for write in writes)
            for file, writes in self.history.at.items()
            if self.registry.coded.is_unreadable(file)
        }

    def _folders(self, shown: dict[FileId, frozenset[str]]) -> None:
        """Check that delimited listings return exactly the common prefixes of the readable keys."""
        nodes = cycle(self.world.running())
        for bucket, delimiter in product(BUCKETS, filter(None, DELIMITERS)):
            node = next(nodes)
            listed = self.world.schedule.wait(self.list_bucket(node, bucket, delimiter=delimiter))
            keys = [key for (of, key), ids in shown.items() if of == bucket and ids]
            there = {folder_of(key, delimiter) or key for key in keys}
            if listed is not None and (wrong := there.symmetric_difference(listed)):
                what = f"{bucket} with the delimiter {delimiter!r}"
                self._broken(f"the listing of {what} at {node} is wrong about {sorted(wrong)}")

    def _is_among(self, etag: str, ids: frozenset[str]) -> bool:
        write = self.history.by_etag.get(etag)
        return write is not None and write.id in ids

    async def list_bucket(
        self,
        node: str,
        bucket: str,
        limit: int = WHOLE,
        *,
        must: bool = True,
        r: int | None = None,
        delimiter: str = "",
    ) -> dict[str, str] | None:
        """Return a bucket's ETags by key, with "" for common prefixes.

        Return None if a request fails. If `must` is set, also report the failure as a violation.
        """
        options = {"limit": str(limit)} if r is None else {"limit": str(limit), "r": str(r)}
        if delimiter:
            options["delimiter"] = delimiter
        listed: dict[str, str] = {}
        for _ in range(PAGES_MAX):
            answer = await self.clients.ask_reconnecting(node, requests.get_page(bucket, options))
            if answer.status != 200:
                told = answer.failed or answer.status
                if must:
                    self._broken(f"{node} answered {told} to a listing of {bucket} at rest")
                return None
            page = msgspec.json.decode(answer.body)
            listed.update((entry["key"], entry["etag"]) for entry in page["objects"])
            listed.update(dict.fromkeys(page["prefixes"], ""))
            if not page["next"]:
                break
            options["start_after"] = page["next"]
        return listed

    def _totals(self) -> None:
        """Check each node's own object and byte counts. Its figures for peers may be stale."""
        for node in self.world.running():
            answer = self.clients.answer(node, request_bytes(b"GET", b"/v1/cluster", []))
            if answer.status != 200:
                self._broken(f"{node} did not answer GET /v1/cluster at rest")
                continue
            hosts = msgspec.json.decode(answer.body)["members"]
            for member in (each for host in hosts for each in host.get("processes") or [host]):
                if member["name"] == node:
                    self._count(node, (member["objects"], member["bytes"]))

    def _count(self, node: str, told: tuple[int, int]) -> None:
        kept = self.registry.mirrors[node].records.values()
        live = [r for r in kept if any(not v.deleted for v in r.versions)]
        size = sum(v.size for r in kept for v in r.versions)
        if told == (len(live), size):
            self.held("I12")
        elif self.rest.doubtful(node):
            # A node cannot know what a corrupt row held. Its next start counts everything again.
            self.live.excused["totals after damage"] += 1
        else:
            there = f"it has {len(live)} objects and {size} bytes"
            self._broken(f"{node} reports the totals {told}, but {there}")

    def _bucket_totals(self, files: Counter[str]) -> None:
        """Check bucket object counts reported as accurate against the readable `files`."""
        running = self.world.running()
        if any(self.rest.doubtful(node) for node in running):
            return
        for node in running:
            wrong = self._wrong_totals(node, files)
            if wrong:
                # Counts are cached for up to `FRESH_S`.
                self.world.run_for(FRESH_S)
                wrong = self._wrong_totals(node, files)
            for text in wrong:
                self._broken(text)

    def _wrong_totals(self, node: str, files: Counter[str]) -> list[str]:
        """Describe each wrong object count that `node` reports as accurate."""
        answer = self.clients.answer(node, request_bytes(b"GET", b"/v1/buckets", []))
        if answer.status != 200:
            return [f"{node} did not answer GET /v1/buckets at rest"]
        wrong = []
        for told in msgspec.json.decode(answer.body)["buckets"]:
            there = files[told["name"]]
            if told["name"] not in BUCKETS:
                continue  # The oracle has not read the files of other buckets.
            if told["objects"] == there:
                self.held("I12")
            elif told["exact"]:
                found = f"{told['objects']} files in {told['name']}"
                wrong.append(f"{node} reports {found}, but {there} can be read")
        return wrong

    def _broken(self, text: str) -> None:
        self.broken("I12", text)
