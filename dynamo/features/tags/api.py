"""The `/v1/buckets/{bucket}/tags/{key}` routes, which read and replace a file's tags."""

from collections.abc import Callable

import attrs
import msgspec
from blake3 import blake3

from dynamo.errors import NoSuchFile, PreconditionFailed
from dynamo.features.tags.rules import TAGS, InvalidTags, encode_tags, tags_of
from dynamo.features.versioning.version_changes import ConcurrentVersions, update_attributes
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import FILE_WRITE, ResponseSpec, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.model.record import Version
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import (
    IDEMPOTENCY_HEADER,
    NO_PARAMETERS,
    read_idempotent_attempt,
    read_query,
)

BODY_BYTES_MAX = 64 * 1024


class _FileTags(msgspec.Struct, forbid_unknown_fields=True):
    """The tags of a file."""

    tags: dict[str, str]
    """Up to 10 key-value pairs."""

    seen: str | None = None
    """A token for the current content and tags. If you send it with a PUT, the request fails if
    either has changed."""


@attrs.define(eq=False)
class FileTagsApi:
    coordinator: Coordinator
    authorize: Callable[[Request, str, str, Version, str | None], None]
    """`require_tag_access`. It is injected because access control imports this package."""

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/tags/<rest:key>", methods=["GET"])
    @describe(
        "Files",
        needs="GetObjectTagging",
        balancing="repeat",
        responses={200: _FileTags},
        errors=(NoSuchFile, ConcurrentVersions),
    )
    async def get_tags(self, request: Request, bucket: str, key: str) -> HttpResponse:
        """Get the tags of a file."""
        name = decode_bucket(bucket)
        path = decode_key(key)
        read_query(request, NO_PARAMETERS)
        options = msgspec.structs.replace(STRICT, brief=True)
        siblings = (await self.coordinator.get(name, path, options=options)).record.siblings()
        if not siblings:
            raise NoSuchFile(name, path)
        self.authorize(request, name, path, siblings[0], None)
        if len(siblings) > 1:
            raise ConcurrentVersions(name, path, len(siblings))
        return json_response(
            _FileTags(dict(sorted(tags_of(siblings[0]).items())), _state_token(siblings[0]))
        )

    @app.route("/v1/buckets/<bucket>/tags/<rest:key>", methods=["PUT"])
    @describe(
        "Files",
        needs="PutObjectTagging",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        body=_FileTags,
        responses={204: ResponseSpec(None, "The tags were replaced.")},
        errors=(NoSuchFile, ConcurrentVersions, InvalidTags, PreconditionFailed),
        unaudited=FILE_WRITE,
    )
    async def put_tags(self, request: Request, bucket: str, key: str) -> HttpResponse:
        """Replace the tags of a file, keeping its content and modification time."""
        name = decode_bucket(bucket)
        path = decode_key(key)
        body = await read_json(request, _FileTags, BODY_BYTES_MAX)
        encoded_tags = encode_tags(body.tags.items())

        def edit(version: Version) -> dict[str, str]:
            self.authorize(request, name, path, version, encoded_tags)
            if body.seen not in (None, _state_token(version)):
                raise PreconditionFailed(
                    "The file or its tags have changed since you read them. Reload and try again."
                )
            return {TAGS: encoded_tags}

        request.foreground = True
        await update_attributes(
            self.coordinator,
            name,
            path,
            edit,
            options=STRICT,
            attempt=read_idempotent_attempt(request, b"tags "),
            client_left=request.check_client_left,
        )
        return HttpResponse(204, [])


def _state_token(version: Version) -> str:
    return blake3(msgspec.json.encode([version.etag, tags_of(version)])).hexdigest(8)
