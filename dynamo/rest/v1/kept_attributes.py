"""Carries a file's tags and encryption over to its new content, in the same write."""

from collections.abc import Mapping

from msgspec.structs import replace

from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, documented
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import Upload
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.metadata import KEY_META, TAGS_ATTRIBUTE
from dynamo.rest.parameters import WRITE_OPTIONS, read_flag, read_request_options
from dynamo.rest.permissions import permissions_of

PUT_PARAMETERS: ParameterTypes = {
    **WRITE_OPTIONS,
    "keep_attributes": documented(bool, "Keep the tags and the encryption of the existing file."),
}


async def keep_attributes(
    request: Request,
    coordinator: Coordinator,
    bucket: str,
    key: str,
    upload: Upload,
    query: Mapping[str, str],
) -> Upload:
    """Apply the parameter `keep_attributes` to an upload.

    It gets the tags of the newest sibling that has any, and the cluster's key if any sibling is
    encrypted. If the client may not store those tags, the upload has none, like a plain PUT.
    """
    if not read_flag(query, "keep_attributes"):
        return upload
    read_result = await coordinator.get(
        bucket, key, options=replace(read_request_options(query), brief=True)
    )
    siblings = read_result.record.siblings()
    if any(KEY_META in sibling.meta for sibling in siblings):
        upload = replace(upload, key=b"")
    for sibling in siblings:
        if tags := text_of(sibling.notes, TAGS_ATTRIBUTE):
            if not permissions_of(request).try_authorize_tags(bucket, key, tags):
                break
            return replace(upload, notes={TAGS_ATTRIBUTE: tags})
    return upload
