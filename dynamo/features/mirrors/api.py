"""REST routes for mirrors. Replication lag is reported by `/v1/deliveries`."""

from collections.abc import Callable
from typing import Any, Literal

import attrs
import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from dynamo.errors import AccessDenied, OperationRefused, SettingsFull
from dynamo.features.access.permissions import access_of
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.mirrors.mismatches import Difference
from dynamo.features.mirrors.remotes_api import BODY_BYTES_MAX, REMOTE_FAILED
from dynamo.features.mirrors.replicator import ask_for_mirrors
from dynamo.features.mirrors.rules.configuration import (
    Decision,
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
from dynamo.features.mirrors.verify import Depth, verify_page
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.names import check_prefix, decode_bucket, decode_path
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query

_ID_PARAMETER: ParameterTypes = {"mirror_id": documented(str, "The id of a mirror.")}
_TARGET_HEADER: ParameterTypes = {
    "X-Dynamo-Target-Has-Mirrors": documented(
        bool,
        "Whether the target bucket has mirrors of its own, which may go on copying to this bucket. "
        "Absent if the target did not tell.",
    )
}
_NO_MIRROR = OperationRefused("no_such_mirror", "The bucket has no such mirror.")


class _NewMirror(msgspec.Struct, forbid_unknown_fields=True):
    """A mirror to create. If remote, bucket and prefix match an existing mirror, omitted fields are
    unchanged."""

    remote: str
    bucket: str = ""
    """The target bucket. Defaults to the name of the source bucket."""

    prefix: str = ""
    deletes: bool | Literal["markers"] | UnsetType = UNSET
    """Whether to replicate deletes (default: true). "markers" replicates only delete markers."""


class _Verification(msgspec.Struct, forbid_unknown_fields=True):
    after: str = ""
    """`next` from the previous page."""

    repair: bool = False
    """Update the target to match the source. This overwrites and deletes without confirmation."""

    depth: Depth = "headers"
    """"listing" compares only files whose listing entries differ. "content" compares every byte."""


class _Resumption(msgspec.Struct, forbid_unknown_fields=True):
    decision: Decision | None = None
    """How to resolve the current conflicts: "fetch" imports the target's copies, "overwrite"
    discards them, and null leaves them unresolved."""

    verified: bool = False
    """Clear the warning about omitted metadata, and that about deleted files which the target may
    have sent back. A verification rules out only the first."""


class _Mirror(msgspec.Struct):
    """A mirror."""

    bucket: str
    id: str
    remote: str
    url: str | None
    prefix: str

    deletes: bool
    """True if all deletes are copied."""

    markers: bool
    """True if delete markers are copied."""

    enabled: bool
    bytes_per_second: int | None

    delivery: str
    """The id of this mirror's entry in `/v1/deliveries`."""


class _AddedMirror(_Mirror):
    """The created or updated mirror."""

    loses_versions: bool
    """True if the source bucket is versioned and the target is not."""

    limits: list[str]
    """One sentence for each feature that the target cannot replicate."""


class _Mirrors(msgspec.Struct):
    """The mirrors that the client may see."""

    mirrors: list[_Mirror]

    partial: bool
    """True if there are others, which the client may not see."""


class _Difference(msgspec.Struct):
    key: str
    difference: Difference
    mended: bool
    reason: str | None

    risk: Literal["lost", "foreign"] | None
    """Set if the target may have the last copy: the source has lost it, or never had it."""

    held: bool
    """True if the mirror skips this file until an operator resolves the conflict."""

    due: bool
    """True if the mirror would repair this difference automatically."""

    hidden: bool
    """True if the target serves a retained version instead of the current one."""


class _VerifiedPage(msgspec.Struct):
    """One page of verification results."""

    files: int
    differences: list[_Difference]

    kept: int
    """Number of deleted files that the target retains because deletes are not replicated."""

    unread: int
    """Number of SSE-C versions, whose content cannot be compared."""

    next: str | None
    """The value to pass as `after` to get the next page, or null on the last page."""


@attrs.define(eq=False, repr=False)
class MirrorsApi:
    mirrors: Mirrors

    app = ApiRoutes()

    @app.route("/v1/mirrors", methods=["GET"])
    @describe("Mirrors", needs="any key", balancing="repeat", responses={200: _Mirrors})
    async def list_mirrors(self, request: Request) -> HttpResponse:
        """List the mirrors of the client's buckets. The admin and observers see all."""
        read_query(request, NO_PARAMETERS)
        access = access_of(request)
        # An observer gets the addresses of targets only where `/v1/deliveries` is served.
        sees_all = access.is_observer and (access.kind != "key" or request.is_on_operator_port)
        all_mirrors = [
            (bucket, mirror)
            for bucket in await self.mirrors.coordinator.list_buckets()
            for mirror in mirrors_of(bucket.properties)
        ]
        mirrors = [
            _Mirror(**self._describe_mirror(bucket, mirror))
            for bucket, mirror in all_mirrors
            if sees_all or access.is_allowed("GetReplicationConfiguration", bucket.name)
        ]
        return json_response(_Mirrors(mirrors, partial=len(mirrors) < len(all_mirrors)))

    @app.route("/v1/buckets/<bucket>/mirrors", methods=["POST"])
    @describe(
        "Mirrors",
        needs="PutReplicationConfiguration",
        balancing="once",
        body=_NewMirror,
        responses={200: _AddedMirror},
        errors=(REMOTE_FAILED, SettingsFull),
    )
    async def add_mirror(self, request: Request, bucket: str) -> HttpResponse:
        """Create or update a mirror, and rescan all files."""
        params = await read_json(request, _NewMirror, BODY_BYTES_MAX)
        mirrors = self.mirrors
        source = await mirrors.coordinator.find_bucket(decode_bucket(bucket))
        target_bucket = check_target_bucket(params.bucket or source.name)
        remote_name = params.remote
        remote = mirrors.remotes.all().get(params.remote)
        if remote is None or not remote.is_allowed_for(source, target_bucket):
            raise bad_mirror(
                f"There is no remote {remote_name!r} that this bucket may use. Specify an http:// "
                "or https:// URL, or ask an operator to run `dynamo remote add`."
            )
        route = (remote_name, target_bucket, check_prefix(params.prefix))
        access_of(request).require("MirrorFiles", source.name, params.prefix)
        request.audit_note = AuditNote(target=f"{source.name} to {remote_name}", is_change=True)
        capabilities = await mirrors.probe_route(source, route, remote)

        def edit(old_rule: MirrorRule | None, now_ms: int) -> MirrorRule:
            if old_rule is None:
                rule = MirrorRule(
                    id=make_mirror_id(route),
                    remote=remote_name,
                    bucket=target_bucket,
                    prefix=params.prefix,
                    site=capabilities.site,
                )
            else:
                # An existing mirror keeps its id, which an S3 replication rule may have set.
                rule = replace(old_rule.with_rescan(now_ms), is_enabled=True)
            return rule if params.deletes is UNSET else rule.with_deletes(_DELETES[params.deletes])

        fields = await self._update_mirror(request, source, route, edit)
        loses_versions = bool(versioning_of(source.properties)) and not capabilities.has_versions
        limits = []
        if capabilities.greeting is None:
            target = mirrors.open_bucket(remote, target_bucket, params.prefix)
            limits = await describe_target_limitations(
                target, source, has_versions=capabilities.has_versions
            )
        return json_response(_AddedMirror(**fields, loses_versions=loses_versions, limits=limits))

    @app.route("/v1/buckets/<bucket>/mirrors/<mirror_id>", methods=["DELETE"])
    @describe(
        "Mirrors",
        needs="PutReplicationConfiguration",
        balancing="once",
        path=_ID_PARAMETER,
        responses={204: ResponseSpec(None, "The mirror was removed.", _TARGET_HEADER)},
        errors=(_NO_MIRROR,),
    )
    async def remove_mirror(self, request: Request, bucket: str, mirror_id: str) -> HttpResponse:
        """Remove a mirror. Files on the target are kept."""
        read_query(request, NO_PARAMETERS)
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

    @app.route("/v1/buckets/<bucket>/mirrors/<mirror_id>/resume", methods=["POST"])
    @describe(
        "Mirrors",
        needs="PutReplicationConfiguration",
        balancing="once",
        path=_ID_PARAMETER,
        body=_Resumption,
        responses={200: _Mirror},
        errors=(_NO_MIRROR,),
    )
    async def resume_mirror(self, request: Request, bucket: str, mirror_id: str) -> HttpResponse:
        """Rescan all files of a mirror, and optionally resolve its conflicts."""
        params = await read_json(request, _Resumption)
        decision = params.decision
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
            return (
                replace(new_rule, verified_ms=new_rule.resumed_ms) if params.verified else new_rule
            )

        return json_response(
            _Mirror(**await self._update_mirror(request, source, mirror.route, edit))
        )

    @app.route("/v1/buckets/<bucket>/mirrors/<mirror_id>/verify", methods=["POST"])
    @describe(
        "Mirrors",
        needs="PutReplicationConfiguration",
        balancing="once",
        path=_ID_PARAMETER,
        body=_Verification,
        responses={200: _VerifiedPage},
        errors=(_NO_MIRROR, REMOTE_FAILED),
    )
    async def verify_mirror(self, request: Request, bucket: str, mirror_id: str) -> HttpResponse:
        """Compare one page of files with the target, and optionally repair differences."""
        params = await read_json(request, _Verification, BODY_BYTES_MAX)
        request.audit_note = AuditNote(is_dry_run=not params.repair)
        source, mirror = await self._find_mirror(bucket, mirror_id)
        access_of(request).require("MirrorFiles", source.name, mirror.prefix)
        try:
            replicator = self.mirrors.find_replicator(source, mirror)
            page = await verify_page(replicator, params.after, params.depth, repairs=params.repair)
        except DeliveryFailed as error:
            raise OperationRefused("remote_failed", str(error)) from None
        differences = [
            _Difference(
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
            if mismatch.difference != "kept" or (mismatch.risk and params.depth == "listing")
        ]
        retained_count = sum(mismatch.difference == "kept" for mismatch in page.mismatches.values())
        return json_response(
            _VerifiedPage(page.files, differences, retained_count, page.unread, page.next)
        )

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
