"""Records the last complete backup in the bucket table, which every node stores."""

from collections.abc import Iterator

import attrs
import msgspec

from dynamo.api import maintenance as api
from dynamo.api.model import LastBackup
from dynamo.features.access.permissions import permanent_key_to
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.last_backup import LAST_BACKUP, read_last_backup
from dynamo.rest.serving import serve


@attrs.define(eq=False, repr=False)
class LastBackupApi:
    """The route by which `dynamo backup make` reports its success."""

    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.record_backup, first=permanent_key_to("back up or restore the cluster"))
    @describe("Backups", balancing="once")
    async def record_backup(self, request: Request, body: LastBackup) -> LastBackup:
        self.coordinator.replicas.require_joined()
        content = BucketProperties(entry=msgspec.json.encode(body))
        await self.coordinator.buckets.create_or_update(LAST_BACKUP, content, change=True)
        return body


def last_backup_gauges(coordinator: Coordinator) -> Iterator[Gauge]:
    """Yield the metrics of the last backup. They have no samples until a backup has completed."""
    backup = read_last_backup(coordinator.buckets.table.get(LAST_BACKUP))
    yield Gauge("backup_age_seconds", {(): backup.age_s(coordinator.wall_ms())} if backup else {})
    yield Gauge("backup_pruning_blocked", {(): int(backup.pruning_blocked)} if backup else {})
