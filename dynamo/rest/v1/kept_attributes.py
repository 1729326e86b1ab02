"""Carries a file's tags and encryption over to its new content, in the same write."""

from msgspec.structs import replace

from dynamo.http.request import Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions, Upload
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.metadata import KEY_META, TAGS_ATTRIBUTE
from dynamo.rest.permissions import permissions_of


async def keep_attributes(
    request: Request,
    coordinator: Coordinator,
    bucket: str,
    key: str,
    upload: Upload,
    options: RequestOptions,
) -> Upload:
    """Apply the parameter `keep_attributes` to an upload.

    It gets the tags of the newest sibling that has any, and the cluster's key if any sibling is
    encrypted. If the client may not store those tags, the upload has none, like a plain PUT.
    """
    read_result = await coordinator.get(bucket, key, options=replace(options, brief=True))
    siblings = read_result.record.siblings()
    if any(KEY_META in sibling.meta for sibling in siblings):
        upload = replace(upload, key=b"")
    for sibling in siblings:
        if tags := text_of(sibling.notes, TAGS_ATTRIBUTE):
            if not permissions_of(request).try_authorize_tags(bucket, key, tags):
                break
            return replace(upload, notes={TAGS_ATTRIBUTE: tags})
    return upload
