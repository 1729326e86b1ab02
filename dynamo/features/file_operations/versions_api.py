"""The `/v1` route that permanently deletes a version or a sibling."""

import re

import attrs

from dynamo.api import versions as api
from dynamo.errors import BadRequest, CallersFault, LockChanged, NoSuchVersion, PreconditionFailed
from dynamo.features.access.permissions import access_of
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.object_lock.rules import lock_reason
from dynamo.features.versioning.sibling_deletion import delete_sibling
from dynamo.features.versioning.version_deletion import VersionDeletion, current_version_error
from dynamo.http.request import Request
from dynamo.http.route_description import FILE_DELETE, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.formats.versions import NULL, has_versions, is_version_id
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.model.record import Version
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_idempotent_attempt
from dynamo.rest.serving import serve
from dynamo.rest.write_headers import reject_unsupported_headers

_SIBLING_ID = re.compile(r".+\.[0-9]+")


class VersionLocked(CallersFault):
    """A retention or a legal hold protects the version."""

    code = "version_locked"
    http_status = 403


@attrs.define(eq=False, repr=False)
class VersionDeletionApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.delete_version)
    @describe(
        "Versions",
        needs="DeleteObjectVersion",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        errors=(VersionLocked, LockChanged, NoSuchVersion, PreconditionFailed),
        unaudited=FILE_DELETE,
    )
    async def delete_version(
        self, request: Request, bucket: str, key: str, query: api.VersionDeleteQuery
    ) -> None:
        file = decode_bucket(bucket), decode_key(key)
        version_id = query.get("version", "")
        properties = (await self.coordinator.find_bucket(file[0])).properties
        is_sibling = _SIBLING_ID.fullmatch(version_id) and not has_versions(properties)
        if not (is_sibling or is_version_id(version_id)):
            raise BadRequest(
                "bad_parameter", "version must be an id from the list of the file's versions."
            )
        bypass = query.get("bypass_governance", False)
        only_if_old = query.get("only_if_old", False)
        reject_unsupported_headers(request.head.fields)
        request.foreground = True

        def require_unlocked(version: Version) -> None:
            if reason := lock_reason(version, self.coordinator.wall_ms(), bypass=bypass):
                raise VersionLocked(f"Nothing was deleted, because of object lock. {reason}")

        with request.record_deletion(*file, version_id):
            if bypass:
                access_of(request).require("BypassGovernanceRetention", *file)
            if is_sibling:
                # A policy that protects the null version protects each of its siblings.
                arguments = Arguments(version_id=NULL)
                access_of(request).require("DeleteObjectVersion", *file, None, arguments)
                if only_if_old:  # Every sibling is current.
                    raise current_version_error()
                attempt = read_idempotent_attempt(request, version_id.encode())
                await delete_sibling(
                    self.coordinator, *file, version_id, attempt, request.check_client_left
                )
            else:
                await VersionDeletion(
                    self.coordinator,
                    request,
                    *file,
                    version_id,
                    require_unlocked,
                    only_if_old=only_if_old,
                ).run()
