"""REST routes for mirrors. Replication lag is reported by `/v1/deliveries`."""

from collections.abc import Callable
from typing import Any

import attrs
from msgspec import UNSET
from msgspec.structs import replace

from dynamo.api import mirrors as api
from dynamo.errors import AccessDenied, OperationRefused, SettingsFull
from dynamo.features.access.permissions import access_of
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.mirrors.remotes_api import BODY_BYTES_MAX, REMOTE_FAILED
from dynamo.features.mirrors.replicator import ask_for_mirrors
from dynamo.features.mirrors.rules.configuration import (
    MirrorRule,
    bad_mirror,
    check_target_bucket,
    make_mirror_id,
    mirrors_of,
    replace_mirrors,
)
from dynamo.features.mirrors.rules.last_copies import Deletes
from dynamo.features.mirrors.s3_client.bucket_setup import describe_target_limitations
from dynamo.features.mirrors.service import Mirrors
from dynamo.features.mirrors.verify import verify_page
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.http.errors import HttpResponse
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.names import check_prefix, decode_bucket, decode_path
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.json_body import json_up_to
from dynamo.rest.serving import serve

_ID_PARAMETER: ParameterTypes = {"mirror_id": documented(str, "The id of a mirror.")}
_TARGET_HEADER: ParameterTypes = {
    "X-Dynamo-Target-Has-Mirrors": documented(
        bool,
        "Whether the target bucket has mirrors of its own, which may go on copying to this bucket. "
        "Absent if the target did not tell.",
    )
}
_NO_MIRROR = OperationRefused("no_such_mirror", "The bucket has no such mirror.")


@attrs.define(eq=False, repr=False)
class MirrorsApi:
    mirrors: Mirrors

    app = ApiRoutes()

    @serve(app, api.list_mirrors)
    @describe("Mirrors", needs="any key", balancing="repeat")
    async def list_mirrors(self, request: Request) -> api.MirrorsJson:
        access = access_of(request)
        # An observer gets the addresses of targets only where `/v1/deliveries` is served.
        sees_all = access.is_observer and (access.kind != "key" or request.is_on_operator_port)
        all_mirrors = [
            (bucket, mirror)
            for bucket in await self.mirrors.coordinator.list_buckets()
            for mirror in mirrors_of(bucket.properties)
        ]
        mirrors = [
            api.Mirror(**self._describe_mirror(bucket, mirror))
            for bucket, mirror in all_mirrors
            if sees_all or access.is_allowed("GetReplicationConfiguration", bucket.name)
        ]
        return api.MirrorsJson(mirrors, partial=len(mirrors) < len(all_mirrors))

    @serve(app, api.add_mirror, json_up_to(BODY_BYTES_MAX))
    @describe(
        "Mirrors",
        needs="PutReplicationConfiguration",
        balancing="once",
        errors=(REMOTE_FAILED, SettingsFull),
    )
    async def add_mirror(
        self, request: Request, bucket: str, body: api.NewMirror
    ) -> api.AddedMirror:
        mirrors = self.mirrors
        source = await mirrors.coordinator.find_bucket(decode_bucket(bucket))
        target_bucket = check_target_bucket(body.bucket or source.name)
        remote_name = body.remote
        remote = mirrors.remotes.all().get(body.remote)
        if remote is None or not remote.is_allowed_for(source, target_bucket):
            raise bad_mirror(
                f"There is no remote {remote_name!r} that this bucket may use. Specify an http:// "
                "or https:// URL, or ask an operator to run `dynamo remote add`."
            )
        route = (remote_name, target_bucket, check_prefix(body.prefix))
        access_of(request).require("MirrorFiles", source.name, body.prefix)
        request.audit_note = AuditNote(target=f"{source.name} to {remote_name}", is_change=True)
        capabilities = await mirrors.probe_route(source, route, remote)

        def edit(old_rule: MirrorRule | None, now_ms: int) -> MirrorRule:
            if old_rule is None:
                rule = MirrorRule(
                    id=make_mirror_id(route),
                    remote=remote_name,
                    bucket=target_bucket,
                    prefix=body.prefix,
                    site=capabilities.site,
                )
            else:
                # An existing mirror keeps its id, which an S3 replication rule may have set.
                rule = replace(old_rule.with_rescan(now_ms), is_enabled=True)
            return rule if body.deletes is UNSET else rule.with_deletes(_DELETES[body.deletes])

        fields = await self._update_mirror(request, source, route, edit)
        loses_versions = bool(versioning_of(source.properties)) and not capabilities.has_versions
        limits = []
        if capabilities.greeting is None:
            target = mirrors.open_bucket(remote, target_bucket, body.prefix)
            limits = await describe_target_limitations(
                target, source, has_versions=capabilities.has_versions
            )
        return api.AddedMirror(**fields, loses_versions=loses_versions, limits=limits)

    @serve(app, api.remove_mirror)
    @describe(
        "Mirrors",
        needs="PutReplicationConfiguration",
        balancing="once",
        path=_ID_PARAMETER,
        responses={204: ResponseSpec(None, "The mirror was removed.", _TARGET_HEADER)},
        errors=(_NO_MIRROR,),
    )
    async def remove_mirror(self, request: Request, bucket: str, mirror_id: str) -> HttpResponse:
        source, removed_mirror = await self._find_mirror(bucket, mirror_id)
        coordinator = self.mirrors.coordinator
        remotes = self.mirrors.remotes

        def edit(properties: BucketProperties) -> dict[str, str]:
            other_mirrors = [
                mirror for mirror in mirrors_of(properties) if mirror.id != removed_mirror.id
            ]
            return replace_mirrors(properties, other_mirrors, coordinator.wall_ms())

        editor = BucketEditor(coordinator, request, source.name)
        remaining_mirrors = mirrors_of((await editor.change_documents(edit)).properties)
        remote = remotes.all().get(removed_mirror.remote)
        is_dedicated = remote is not None and remote.bucket_id == source.bucket_id
        if is_dedicated and all(
            mirror.remote != removed_mirror.remote for mirror in remaining_mirrors
        ):
            await remotes.remove(removed_mirror.remote)
        has_mirrors = None
        if remote is not None and remote.is_allowed_for(source, removed_mirror.bucket):
            target = self.mirrors.open_bucket(remote, removed_mirror.bucket, removed_mirror.prefix)
            has_mirrors = await ask_for_mirrors(target)
        header = (b"X-Dynamo-Target-Has-Mirrors", b"true" if has_mirrors else b"false")
        return HttpResponse(204, [] if has_mirrors is None else [header])

    @serve(app, api.resume_mirror)
    @describe(
        "Mirrors",
        needs="PutReplicationConfiguration",
        balancing="once",
        path=_ID_PARAMETER,
        errors=(_NO_MIRROR,),
    )
    async def resume_mirror(
        self, request: Request, bucket: str, mirror_id: str, body: api.Resumption
    ) -> api.Mirror:
        decision = body.decision
        source, mirror = await self._find_mirror(bucket, mirror_id)
        access_of(request).require("MirrorFiles", source.name, mirror.prefix)
        if decision == "fetch":
            access_of(request).require("FetchFiles", source.name, mirror.prefix)
            remote = self.mirrors.remotes.all().get(mirror.remote)
            if request.access.kind not in ("admin", "everybody") and not (
                remote and remote.only_for
            ):
                raise AccessDenied(
                    "access_denied",
                    "Only the admin may fetch from a shared remote, because it may contain other "
                    "users' files.",
                )
        audit_target = f"{source.name} to {mirror.remote}, {decision or 'no decision'}"
        request.audit_note = AuditNote(target=audit_target, is_change=True)

        def edit(old_rule: MirrorRule | None, now_ms: int) -> MirrorRule:
            if old_rule is None:
                raise OperationRefused(
                    "no_such_mirror", "The mirror was removed by a concurrent request."
                )
            new_rule = old_rule.with_rescan(now_ms, decision)
            return replace(new_rule, verified_ms=new_rule.resumed_ms) if body.verified else new_rule

        return api.Mirror(**await self._update_mirror(request, source, mirror.route, edit))

    @serve(app, api.verify_mirror, json_up_to(BODY_BYTES_MAX))
    @describe(
        "Mirrors",
        needs="PutReplicationConfiguration",
        balancing="once",
        path=_ID_PARAMETER,
        errors=(_NO_MIRROR, REMOTE_FAILED),
    )
    async def verify_mirror(
        self, request: Request, bucket: str, mirror_id: str, body: api.Verification
    ) -> api.VerifiedPage:
        request.audit_note = AuditNote(is_dry_run=not body.repair)
        source, mirror = await self._find_mirror(bucket, mirror_id)
        access_of(request).require("MirrorFiles", source.name, mirror.prefix)
        try:
            replicator = self.mirrors.find_replicator(source, mirror)
            page = await verify_page(replicator, body.after, body.depth, repairs=body.repair)
        except DeliveryFailed as error:
            raise OperationRefused("remote_failed", str(error)) from None
        differences = [
            api.DifferenceJson(
                key=key,
                difference=mismatch.difference,
                mended=mismatch.is_repaired,
                reason=mismatch.reason or None,
                risk=mismatch.risk or None,
                held=mismatch.is_held,
                due=mismatch.is_due,
                hidden=mismatch.is_hidden,
            )
            for key, mismatch in sorted(page.mismatches.items())
            if mismatch.difference != "kept" or (mismatch.risk and body.depth == "listing")
        ]
        retained_count = sum(mismatch.difference == "kept" for mismatch in page.mismatches.values())
        return api.VerifiedPage(page.files, differences, retained_count, page.unread, page.next)

    async def _find_mirror(self, bucket: str, mirror_id: str) -> tuple[Bucket, MirrorRule]:
        source = await self.mirrors.coordinator.find_bucket(decode_bucket(bucket))
        decoded_id = decode_path(mirror_id.encode())
        for mirror in mirrors_of(source.properties):
            if mirror.id == decoded_id:
                return source, mirror
        raise OperationRefused(
            "no_such_mirror", f"The bucket {source.name!r} has no mirror {decoded_id!r}."
        )

    async def _update_mirror(
        self,
        request: Request,
        source: Bucket,
        route: tuple[str, str, str],
        edit: Callable[[MirrorRule | None, int], MirrorRule],
    ) -> dict[str, Any]:
        """Update the mirror identified by `route` (remote, bucket, prefix), and return its JSON."""
        coordinator = self.mirrors.coordinator

        def edit_all(properties: BucketProperties) -> dict[str, str]:
            by_route = {rule.route: rule for rule in mirrors_of(properties)}
            now_ms = coordinator.wall_ms()
            by_route[route] = edit(by_route.get(route), now_ms)
            return replace_mirrors(properties, list(by_route.values()), now_ms)

        editor = BucketEditor(coordinator, request, source.name)
        updated_bucket = await editor.change_documents(edit_all)
        for mirror in mirrors_of(updated_bucket.properties):
            if mirror.route == route:
                return self._describe_mirror(updated_bucket, mirror)
        raise OperationRefused("no_such_mirror", "The mirror was removed by a concurrent request.")

    def _describe_mirror(self, bucket: Bucket, mirror: MirrorRule) -> dict[str, Any]:
        remote = self.mirrors.remotes.all().get(mirror.remote)
        return {
            "bucket": bucket.name,
            "id": mirror.id,
            "remote": mirror.remote,
            "url": remote and f"{remote.url}/{mirror.bucket}",
            "prefix": mirror.prefix,
            "deletes": mirror.deletes == "all",
            "markers": mirror.deletes != "none",
            "enabled": mirror.is_enabled,
            "bytes_per_second": (remote and remote.bytes_per_s) or None,
            "delivery": self.mirrors.make_delivery(bucket, mirror).id,
        }


_DELETES: dict[bool | str, Deletes] = {True: "all", "markers": "markers", False: "none"}
