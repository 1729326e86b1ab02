"""Records the last complete backup in the bucket table, which every node stores."""

from collections.abc import Iterator

import attrs
import msgspec

from dynamo.features.access.permissions import access_of
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.last_backup import LAST_BACKUP, LastBackup, read_last_backup
from dynamo.rest.json_body import read_json


@attrs.define(eq=False, repr=False)
class LastBackupApi:
    """The route by which `dynamo backup make` reports its success."""

    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/backup/last", methods=["POST"])
    @describe("Backups", balancing="once", body=LastBackup, responses={200: LastBackup})
    async def record_backup(self, request: Request) -> HttpResponse:
        """Record a complete backup, for `dynamo status` and the metrics."""
        access_of(request).require_permanent_key("back up or restore the cluster")
        backup = await read_json(request, LastBackup)
        self.coordinator.replicas.require_joined()
        content = BucketProperties(entry=msgspec.json.encode(backup))
        await self.coordinator.buckets.create_or_update(LAST_BACKUP, content, change=True)
        return json_response(backup)


def last_backup_gauges(coordinator: Coordinator) -> Iterator[Gauge]:
    """Yield the metrics of the last backup. They have no samples until a backup has completed."""
    backup = read_last_backup(coordinator.buckets.table.get(LAST_BACKUP))
    yield Gauge("backup_age_seconds", {(): backup.age_s(coordinator.wall_ms())} if backup else {})
    yield Gauge("backup_pruning_blocked", {(): int(backup.pruning_blocked)} if backup else {})
