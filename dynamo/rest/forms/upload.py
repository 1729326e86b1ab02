"""Reads a file upload form whose fields may arrive in any order.

If `name` and `bucket` come first, the file is streamed to the coordinator. End of file is signalled
only after the whole form is parsed, so a truncated form stores nothing. Otherwise the file is
staged, and written once the form is complete.
"""

from contextlib import ExitStack

import attrs

from dynamo.api.limits import CONTENT_TYPE_CHARS_MAX
from dynamo.errors import AccessDenied, BadRequest
from dynamo.http.request import Request
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import Upload
from dynamo.rest.digests import with_digest_checks
from dynamo.rest.forms.fields import (
    Fields,
    missing_field_error,
    reject_v1_query,
    require_bucket_and_key,
)
from dynamo.rest.forms.multipart import (
    FormPart,
    MultipartFormReader,
    add_field,
    multipart_boundary,
    read_field,
    read_fields,
)
from dynamo.rest.permissions import permissions_of
from dynamo.rest.write_headers import (
    META_PREFIX,
    SUPPORTED_ON_FORM,
    read_stored_headers,
    reject_unsupported_headers,
)
from dynamo.runtime.byte_source import ByteSource


async def read_upload_form(
    request: Request, coordinator: Coordinator, scope: ExitStack
) -> tuple[Fields, Upload]:
    """Read a form until its file can be stored. Return the fields and the file.

    Fields that follow a streamed file are added when it has been read. A staged file is kept until
    the end of `scope`.
    """
    reject_unsupported_headers(request.head.fields, SUPPORTED_ON_FORM)
    reject_v1_query(request)
    boundary = multipart_boundary(request)
    if boundary is None:
        require_bucket_and_key(await read_fields(request))
        raise missing_field_error("file")
    request.foreground = True
    form = MultipartFormReader(request.body, boundary, request_headers=request.head.fields)
    upload = None
    fields: dict[str, bytes] = {}
    async for part in form.parts():
        if part.filename is None or part.name != "file":
            await _add_plain_field(fields, part)
        elif upload is not None:
            raise _second_file_error()
        elif not part.filename:
            raise missing_field_error("file")
        elif isinstance(request.body, BufferedBody):
            # The whole form is in memory already, so staging the file would only cost time.
            body = BufferedBody(await part.read(request.body.length or 0))
            upload = _build_upload(request, part, body)
        elif "name" in fields and "bucket" in fields:
            return fields, _build_upload(request, part, _StreamedFile(part, form, fields))
        else:
            upload = _build_upload(request, part, part)
            _authorize_staging(request)
            upload = await coordinator.stage(upload, scope)
    if upload is None:
        require_bucket_and_key(fields)
        raise missing_field_error("file")
    return fields, upload


def _authorize_staging(request: Request) -> None:
    """Authorize staging a file, so that unauthorized uploads cannot fill the disk."""
    if not permissions_of(request).can_write_any_bucket():
        raise AccessDenied(
            "no_credentials" if request.access.kind == "nobody" else "access_denied",
            "Send the fields 'name' and 'bucket' before a large file. They can only come later "
            "with an access key that may store files in some bucket.",
        )


@attrs.define(eq=False)
class _StreamedFile:
    """A file's `ByteSource` whose final read parses the rest of the form, and fails if invalid."""

    part: FormPart
    form: MultipartFormReader
    fields: dict[str, bytes]
    length: None = None

    async def read(self, size: int) -> bytes:
        data = await self.part.read(size)
        if len(data) < size:
            async for part in self.form.parts():
                if part.name == "file" and part.filename is not None:
                    raise _second_file_error()
                await _add_plain_field(self.fields, part)
        return data


async def _add_plain_field(fields: dict[str, bytes], part: FormPart) -> None:
    """Add a text field to `fields`, or skip an unexpected file part."""
    if part.filename is None:
        add_field(fields, part.name, await read_field(part))
    else:
        await part.skip()


def _build_upload(request: Request, part: FormPart, body: ByteSource) -> Upload:
    """Return the file with the metadata from its part's headers.

    The request's own headers describe the form, not the file, for example a browser's
    Cache-Control. Only its X-Dynamo-Meta-* headers are stored with the file.
    """
    content_type = part.fields.get(b"content-type", b"").decode()
    if len(content_type) > CONTENT_TYPE_CHARS_MAX:
        raise BadRequest("bad_form", "The file's Content-Type is too long.")
    meta_headers = {
        name: value for name, value in request.head.fields.items() if name.startswith(META_PREFIX)
    }
    body = with_digest_checks(body, part.fields)
    meta = read_stored_headers({**meta_headers, **part.fields})
    return Upload(body=body, content_type=content_type, meta=meta)


def _second_file_error() -> BadRequest:
    return BadRequest("bad_form", "There is more than one file in the form.")
