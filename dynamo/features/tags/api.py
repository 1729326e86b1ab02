"""The `/v1/buckets/{bucket}/tags/{key}` routes, which read and replace a file's tags."""

from collections.abc import Callable

import attrs
import msgspec
from blake3 import blake3

from dynamo.api import files as api
from dynamo.errors import NoSuchFile, PreconditionFailed
from dynamo.features.tags.rules import TAGS, InvalidTags, encode_tags, tags_of
from dynamo.features.versioning.version_changes import ConcurrentVersions, update_attributes
from dynamo.http.request import Request
from dynamo.http.route_description import FILE_WRITE, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.model.record import Version
from dynamo.rest.json_body import json_up_to
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_idempotent_attempt
from dynamo.rest.serving import serve

BODY_BYTES_MAX = 64 * 1024


@attrs.define(eq=False)
class FileTagsApi:
    coordinator: Coordinator
    authorize: Callable[[Request, str, str, Version, str | None], None]
    """`require_tag_access`. It is injected because access control imports this package."""

    app = ApiRoutes()

    @serve(app, api.get_tags)
    @describe(
        "Files",
        needs="GetObjectTagging",
        balancing="repeat",
        errors=(NoSuchFile, ConcurrentVersions),
    )
    async def get_tags(self, request: Request, bucket: str, key: str) -> api.FileTags:
        name = decode_bucket(bucket)
        path = decode_key(key)
        options = msgspec.structs.replace(STRICT, brief=True)
        siblings = (await self.coordinator.get(name, path, options=options)).record.siblings()
        if not siblings:
            raise NoSuchFile(name, path)
        self.authorize(request, name, path, siblings[0], None)
        if len(siblings) > 1:
            raise ConcurrentVersions(name, path, len(siblings))
        return api.FileTags(dict(sorted(tags_of(siblings[0]).items())), _state_token(siblings[0]))

    @serve(app, api.put_tags, json_up_to(BODY_BYTES_MAX))
    @describe(
        "Files",
        needs="PutObjectTagging",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        errors=(NoSuchFile, ConcurrentVersions, InvalidTags, PreconditionFailed),
        unaudited=FILE_WRITE,
    )
    async def put_tags(self, request: Request, bucket: str, key: str, body: api.FileTags) -> None:
        name = decode_bucket(bucket)
        path = decode_key(key)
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


def _state_token(version: Version) -> str:
    return blake3(msgspec.json.encode([version.etag, tags_of(version)])).hexdigest(8)
