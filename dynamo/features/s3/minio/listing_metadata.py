"""Tags and metadata in listings (`?metadata=true`), by which `mc find` selects objects."""

import re

from dynamo.features.access.permissions import object_permissions
from dynamo.features.access.rules.operation import Arguments, ObjectPermissions
from dynamo.features.encryption.service import key_kind
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.uploads import DEFAULT_TYPE
from dynamo.features.s3.xml import element
from dynamo.features.tags.rules import TAGS
from dynamo.kernel.coordinator.requests import ListEntry
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.metadata import HTTP_HEADER_PREFIX, visible_meta
from dynamo.kernel.model.record import Version

_NOT_IN_XML_NAMES = re.compile(r"[^A-Za-z0-9._-]")
_ENCRYPTION_HEADERS = {
    "cluster": "X-Amz-Server-Side-Encryption",
    "customer": "X-Amz-Server-Side-Encryption-Customer-Algorithm",
}


def metadata_elements(
    call: S3Call, key: str, entry: Version | ListEntry, *, old_version_id: str | None = None
) -> str:
    """Return the elements `UserMetadata` and `UserTags` of a listed version.

    What the client may not read is omitted, as in MinIO. But a client takes their absence for an
    object without tags, so the listing fails if that client could delete the object.
    """
    if not entry.is_readable:
        raise S3Error(503, "SlowDown", f"No replica can read the metadata of {key!r}.")
    # Permissions and encryption depend only on the fields that a listing entry has too.
    version = Version("", 0, 0, b"", 0, "", meta=dict(entry.meta), notes=entry.notes)
    read_action = "GetObject" if old_version_id is None else "GetObjectVersion"
    arguments = Arguments(version_id=old_version_id)
    permissions = object_permissions(version)

    def check_visible(action: str, *, has_content: bool) -> bool:
        if call.access.is_allowed(action, call.bucket, key, permissions, arguments):
            return True
        if has_content and _may_delete(call, key, permissions):
            call.access.require(action, call.bucket, key, permissions, arguments)
        return False

    elements = ""
    if check_visible(read_action, has_content=bool(visible_meta(version.meta))):
        elements += _user_metadata_element(version, entry.content_type)
    if (tags := text_of(version.notes, TAGS)) and check_visible(
        f"{read_action}Tagging", has_content=True
    ):
        elements += element("UserTags", tags)
    return elements


def _may_delete(call: S3Call, key: str, permissions: ObjectPermissions | None) -> bool:
    actions = ("DeleteObject", "DeleteObjectVersion")
    return any(call.access.is_allowed(action, call.bucket, key, permissions) for action in actions)


def _user_metadata_element(version: Version, content_type: str) -> str:
    headers = [element("content-type", content_type or DEFAULT_TYPE)]
    headers += [
        element(_capitalize_meta_name(name), value)
        for name, value in visible_meta(version.meta).items()
    ]
    if key_type := key_kind(version):
        headers.append(element(_ENCRYPTION_HEADERS[key_type], "AES256"))
    return element("UserMetadata", None, *headers)


def _capitalize_meta_name(name: str) -> str:
    """Return a metadata name in MinIO's capitalization, which its clients compare exactly."""
    if name.startswith(HTTP_HEADER_PREFIX):
        header = name.removeprefix(HTTP_HEADER_PREFIX)
    else:
        header = "X-Amz-Meta-" + "-".join(map(str.capitalize, name.split("-")))
    return _NOT_IN_XML_NAMES.sub(lambda match: f"_x{ord(match[0]):04X}_", header)
