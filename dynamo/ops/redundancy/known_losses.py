"""Reports the losses that recoveries have recorded, and lets the operator accept them."""

from collections.abc import Iterable, Iterator
from contextlib import suppress

import attrs
import msgspec

from dynamo.api import redundancy as api
from dynamo.api.problem_reports import REPLICAS_LOST
from dynamo.api.problems import Remedy, Subject
from dynamo.errors import NoSuchBucket
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.losses import LOSS_PREFIX, StoredLoss
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.rest.serving import serve
from dynamo.text.phrases import render_names
from dynamo.text.timestamps import timestamp

NAMED_BUCKETS_MAX = 200

_ACCEPT = Remedy(
    "When the files are back, or if you can do without them, accept the loss.",
    "dynamo ring accept-loss",
)


@attrs.define(eq=False, repr=False)
class KnownLosses:
    """Implements `ProblemSource`."""

    _buckets: BucketCoordinator
    _entries: dict[str, Bucket] = attrs.field(factory=dict, init=False)

    app = ApiRoutes()

    def __attrs_post_init__(self) -> None:
        self._buckets.table.watch_entries(self._update)

    def _update(self, entry: Bucket) -> None:
        if entry.name.startswith(LOSS_PREFIX):
            if entry.exists:
                self._entries[entry.name] = entry
            else:
                self._entries.pop(entry.name, None)

    def problems(self) -> Iterator[Problem]:
        entries = [entry for entry in self._entries.values() if self._list_buckets([entry])]
        if not entries:
            return
        names = self._list_buckets(entries)
        nodes = sorted({_decode(entry).node for entry in entries})
        found_at = timestamp(min(entry.created_ms for entry in entries))
        restore = (
            "Keep the old disks if they still work. To add the missing files from a backup, run "
            "`dynamo backup restore DIR --as-of TIME`, with a time before the disks were "
            "lost."
        )
        yield Problem(
            REPLICAS_LOST,
            "bad",
            "cluster",
            f"Files of {render_names(names)} may be lost: the recovery of {render_names(nodes)} "
            "found no intact replica of some partitions.",
            f"This was found at {found_at}. Any files that these partitions had get 404, and are "
            f"not listed. The affected buckets are: {render_names(names, NAMED_BUCKETS_MAX)}.",
            (Remedy(restore), _ACCEPT),
        )

    def list_subjects(self) -> tuple[Subject, ...]:
        names = self._list_buckets(self._entries.values())
        return tuple(Subject("damaged_bucket", name) for name in names)

    def _list_buckets(self, entries: Iterable[Bucket]) -> list[str]:
        """Return the names of the affected buckets, without those that have been purged."""
        stored = self._buckets.table.by_id
        bucket_ids = (i for entry in entries for i in _decode(entry).bucket_ids)
        return sorted({stored[i].name for i in bucket_ids if i in stored})

    @serve(app, api.accept_losses)
    @describe("Cluster", balancing="once")
    async def accept_losses(self, request: Request) -> api.AcceptedLosses:
        await self._buckets.catch_up()
        entries = list(self._entries.values())
        for entry in entries:
            with suppress(NoSuchBucket):
                await self._buckets.delete(entry.name)
        return api.AcceptedLosses(self._list_buckets(entries))


def _decode(entry: Bucket) -> StoredLoss:
    return msgspec.json.decode(entry.properties.entry, type=StoredLoss)
