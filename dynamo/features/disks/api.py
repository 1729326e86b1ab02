"""REST routes that change and salvage a node's disks. `GET /v1/cluster` lists the disks."""

import attrs
import msgspec

from dynamo.errors import OperationRefused
from dynamo.features.disks.salvage import DiskSalvager, SalvageProgress, SalvageRequest
from dynamo.features.disks.service import DiskChange, DiskPlan, DiskService
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.rest.json_body import read_json

CLIENT_TIMEOUT_S = 60.0
"""Seconds after which a salvage is aborted if its client stops reading."""

_NDJSON = "application/x-ndjson"
# A client that does not split the lines gets text.
_PROGRESS = ResponseSpec({_NDJSON: SalvageProgress | str}, "Progress lines. The last is done.")
_REFUSED = OperationRefused(
    "bad_folder", "The directory is not usable as a disk. Other error codes are possible."
)


@attrs.define(eq=False, repr=False)
class DisksApi:
    """The routes below `/v1/disks`."""

    service: DiskService
    salvage: DiskSalvager

    app = ApiRoutes()

    @app.route("/v1/disks", methods=["POST"])
    @describe(
        "Node",
        balancing="once",
        body=DiskChange,
        responses={200: ResponseSpec(DiskPlan, "A dry run."), 202: DiskPlan},
        errors=(_REFUSED,),
    )
    async def change_disks(self, request: Request) -> HttpResponse:
        """Add, replace or remove a disk of this node. `/v1/cluster` shows the progress."""
        change = await read_json(request, DiskChange)
        paths = {"add": change.add, "remove": change.remove}
        steps = ", ".join(f"{verb} {path}" for verb, path in paths.items() if path)
        request.audit_note = AuditNote.for_target(
            f"{steps} on {change.node}",
            force=change.force,
            accept_loss=change.accept_loss,
            dry_run=change.dry_run,
        )
        require_client(request.check_client_left)
        plan = await self.service.change(change)
        if not (change.dry_run or plan.restarts):
            await self.service.wait_until_published()
        return json_response(plan, 200 if change.dry_run else 202)

    @app.route("/v1/disks/salvage", methods=["POST"])
    @describe(
        "Node",
        balancing="once",
        body=SalvageRequest,
        responses={200: _PROGRESS},
        errors=(_REFUSED,),
    )
    async def salvage_disk(self, request: Request) -> None:
        """Repair damaged files from a removed disk or data directory."""

        async def report(progress: SalvageProgress) -> None:
            require_client(request.check_client_left)
            if not request.startedWriting:
                request.begin_close_delimited(
                    200, [(b"Content-Type", _NDJSON.encode())], CLIENT_TIMEOUT_S
                )
            await request.send(msgspec.json.encode(progress) + b"\n")

        body = await read_json(request, SalvageRequest)
        request.audit_note = AuditNote(target=f"from {body.folder} on {body.node}")
        await self.salvage.run(body, report)
