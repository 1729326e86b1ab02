"""Tags and metadata in listings (`?metadata=true`), by which `mc find` selects objects."""

from __future__ import annotations

import re

from dynamo.features.access.permissions import object_permissions
from dynamo.features.encryption.service import key_kind
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.uploads import DEFAULT_TYPE
from dynamo.features.s3.xml import element
from dynamo.features.tags.rules import TAGS
from dynamo.kernel.coordinator.requests import ListEntry
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.metadata import HTTP_HEADER_PREFIX, shown_meta
from dynamo.kernel.model.record import Version

_NOT_IN_XML_NAMES = re.compile(r"[^A-Za-z0-9._-]")
_ENCRYPTION = {
    "cluster": "X-Amz-Server-Side-Encryption",
    "customer": "X-Amz-Server-Side-Encryption-Customer-Algorithm",
}


def metadata_elements(
    call: S3Call, key: str, listed: Version | ListEntry, *, is_latest: bool = True
) -> str:
    """Return the elements `UserMetadata` and `UserTags` of a listed version.

    If they are unreadable or forbidden, the listing fails. A client would take their absence for an
    object without tags, and might delete it.
    """
    if not listed.is_readable:
        raise S3Error(503, "SlowDown", f"No replica can read the metadata of {key!r}.")
    # Permissions and encryption depend only on the fields that a listing entry has too.
    version = Version("", 0, 0, b"", 0, "", meta=dict(listed.meta), notes=listed.notes)
    read, rights = "GetObject" if is_latest else "GetObjectVersion", object_permissions(version)
    call.access.require(read, call.bucket, key, rights)
    if tags := text_of(version.notes, TAGS):
        call.access.require(f"{read}Tagging", call.bucket, key, rights)
    headers = [element("content-type", listed.content_type or DEFAULT_TYPE)]
    headers += [element(_element_name(n), value) for n, value in shown_meta(version.meta).items()]
    if kind := key_kind(version):
        headers.append(element(_ENCRYPTION[kind], "AES256"))
    return element("UserMetadata", None, *headers) + (element("UserTags", tags) if tags else "")


def _element_name(name: str) -> str:
    """Return a metadata name in MinIO's capitalization, which its clients compare exactly."""
    if name.startswith(HTTP_HEADER_PREFIX):
        header = name.removeprefix(HTTP_HEADER_PREFIX)
    else:
        header = "X-Amz-Meta-" + "-".join(map(str.capitalize, name.split("-")))
    return _NOT_IN_XML_NAMES.sub(lambda found: f"_x{ord(found[0]):04X}_", header)
