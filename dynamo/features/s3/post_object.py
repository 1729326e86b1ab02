"""Browser form uploads, per "POST Object" in the AWS documentation.

A signed policy authorizes the upload. The form's fields are translated into the headers of a PUT.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from urllib.parse import quote, urlencode

import attrs

from dynamo.features.access.credentials import FormSignature
from dynamo.features.access.permissions import access_of
from dynamo.features.access.rules.post_policy import FormPolicy, decode_policy
from dynamo.features.access.rules.signature_v2 import SignatureV2, sign_v2
from dynamo.features.access.rules.signature_v4 import ClientSignature, read_scope, sign, signing_key
from dynamo.features.s3 import objects
from dynamo.features.s3.access.arguments import read_arguments
from dynamo.features.s3.call import S3Call, check_object_key
from dynamo.features.s3.errors import XML_CONTENT_TYPE, XML_DECLARATION, S3Error, invalid_argument
from dynamo.features.s3.form_redirect import FILENAME_VARIABLE, build_redirect_url
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.validation.headers import check_headers
from dynamo.features.s3.xml import child_text, element, parse_xml, text_elements
from dynamo.http.errors import HttpResponse
from dynamo.http.request import AuditNote
from dynamo.http.request_body import LimitedBody
from dynamo.http.route_description import FILE_WRITE
from dynamo.kernel.model.names import decode_text
from dynamo.rest.conditional_requests import WRITE_PRECONDITIONS
from dynamo.rest.forms.multipart import (
    FormPart,
    MultipartFormReader,
    multipart_boundary,
    read_field,
)
from dynamo.runtime.byte_source import ByteSource

FORM_FIELDS_MAX = 100
"""Maximum number of form fields."""

FILENAMES_MAX = 10
"""Maximum `${filename}` substitutions per field, to bound memory use."""

_HEADER_FIELD = re.compile(
    r"cache-control|content-(?:disposition|encoding|language|md5|type)|expires"
    r"|if-(?:none-)?match|x-minio-.+"
    r"|x-amz-(?!algorithm|content-sha256|credential|date|security-token|signature).+"
)
"""Matches the form fields that map to request headers."""

_FORWARDED_HEADERS = (*WRITE_PRECONDITIONS, b"idempotency-key")
"""The request's own headers that apply to the upload."""

_IGNORED_IF_EMPTY = ("content-md5", "if-match", "if-none-match")
_SIGNATURE_FIELDS = ("awsaccesskeyid", "signature", "x-amz-credential", "x-amz-signature")

operations = Operations()


@operations.route("POST /bucket", "PutObject", unaudited=FILE_WRITE)
async def post_object(store: S3Store, call: S3Call) -> HttpResponse:
    request = call.request
    boundary = multipart_boundary(request)
    if boundary is None:
        raise S3Error(
            412, "PreconditionFailed", "A POST to a bucket must have the type multipart/form-data."
        )
    templates, file = await _read_fields(
        MultipartFormReader(request.body, boundary, FORM_FIELDS_MAX, frozenset())
    )
    # Some browsers send the path of the file. Only its last part is the name.
    filename = re.split(r"[/\\]", file.filename or "")[-1]
    fields = {name: text.replace(FILENAME_VARIABLE, filename) for name, text in templates.items()}
    request.audit_note = AuditNote("PutObject", f"{call.bucket}/{fields['key']}")
    policy = _authenticate(call, fields)
    body: ByteSource = file
    if policy is not None:
        started_at = store.coordinator.wall_ms() / 1000 - request.age_s
        policy.check({**fields, "bucket": call.bucket}, started_at)
        body = _limit_size(file, *policy.size_range())
    forwarded_headers = {
        name: request.head.fields[name]
        for name in _FORWARDED_HEADERS
        if name in request.head.fields
    }
    request.head.fields = {
        **_form_to_headers(call, fields),
        **forwarded_headers,
        b"host": request.head.fields.get(b"host", b""),
        b"transfer-encoding": b"chunked",  # The length of the file is not known yet.
    }
    form_call = S3Call(request, call.bucket, check_object_key(fields["key"]), {}, body)
    check_headers(form_call, "PostObject")
    if b"x-amz-copy-source" in form_call.fields:
        raise invalid_argument("A POST upload cannot copy an object. Use CopyObject.")
    form_call.access.set_arguments(read_arguments(form_call))
    form_call.known_bucket = await store.coordinator.find_bucket(form_call.bucket)
    await access_of(request).load_file_owner(form_call.bucket, form_call.key)
    return _form_response(
        form_call, templates, filename, await objects.put_object(store, form_call)
    )


async def _read_fields(form: MultipartFormReader) -> tuple[dict[str, str], FormPart]:
    """Return the fields that precede the file, by lowercase name, and the file part."""
    fields: dict[str, str] = {}
    async for part in form.parts():
        name = part.name.lower()
        if name == "file":
            if not fields.get("key"):
                raise _missing_field("key")
            return fields, part
        if name in fields:
            raise invalid_argument(f"The form has the field {name!r} twice.")
        fields[name] = decode_text(await read_field(part))
        if fields[name].count(FILENAME_VARIABLE) > FILENAMES_MAX:
            raise invalid_argument(f"A field can have ${{filename}} at most {FILENAMES_MAX} times.")
    raise invalid_argument("POST requires exactly one file upload per request.")


def _authenticate(call: S3Call, fields: Mapping[str, str]) -> FormPolicy | None:
    """Authenticate as the key that signed the form, and return its POST policy, if any.

    Raise `AccessDenied` if the signature is invalid.
    """
    encoded_policy = fields.get("policy")
    if encoded_policy is None:
        if any(name in fields for name in _SIGNATURE_FIELDS):
            raise _missing_field("policy")
        return None
    signature = _read_signature(fields, encoded_policy.encode())
    call.request.access = call.access.signed_by(signature, fields.get("x-amz-security-token", ""))
    return decode_policy(encoded_policy)


def _read_signature(fields: Mapping[str, str], policy: bytes) -> FormSignature:
    if "x-amz-signature" not in fields and "x-amz-credential" not in fields:
        key_id = _require_field(fields, "awsaccesskeyid")
        signature = _require_field(fields, "signature").encode()
        return FormSignature(
            key_id, signature, lambda key: sign_v2(key, policy), SignatureV2.version
        )
    key_id, scope = read_scope(_require_field(fields, "x-amz-credential").encode())
    return FormSignature(
        key_id,
        _require_field(fields, "x-amz-signature").encode(),
        lambda secret: sign(signing_key(secret, scope), policy),
        ClientSignature.version,
        _read_signing_time(fields.get("x-amz-date", ""), scope[:8].decode("latin-1")),
    )


def _read_signing_time(amz_date: str, signed_day: str) -> float:
    """Return the time in `x-amz-date`, or else the earliest time that the signature allows."""
    for text in (amz_date, f"{signed_day}T000000Z"):
        if text.startswith(signed_day):
            with suppress(ValueError):
                return datetime.strptime(text, "%Y%m%dT%H%M%S%z").timestamp()
    return 0.0


def _require_field(fields: Mapping[str, str], name: str) -> str:
    if not fields.get(name):
        raise _missing_field(name)
    return fields[name]


def _form_to_headers(call: S3Call, fields: Mapping[str, str]) -> dict[bytes, bytes]:
    """Return the headers of a PUT that would do the same as the form."""
    headers = {
        name.encode(): value.encode()
        for name, value in fields.items()
        if _HEADER_FIELD.fullmatch(name) and (value or name not in _IGNORED_IF_EMPTY)
    }
    if "acl" in fields:
        headers[b"x-amz-acl"] = fields["acl"].encode()
    if "tagging" in fields:
        tag_elements = parse_xml(fields["tagging"].encode(), "Tagging", call).findall("TagSet/Tag")
        tags = [
            (child_text(tag, "Key") or "", child_text(tag, "Value") or "") for tag in tag_elements
        ]
        headers[b"x-amz-tagging"] = urlencode(tags).encode()
    return headers


def _form_response(
    call: S3Call, fields: Mapping[str, str], filename: str, put_response: HttpResponse
) -> HttpResponse:
    """Convert `put_response` according to the form's `success_action_*` fields."""
    etag = dict(put_response.headers)[b"ETag"].decode()
    path = call.request.path.decode("latin-1").rstrip("/")
    location = f"{call.request.source.origin}{path}/{quote(call.key)}"
    template = fields.get("success_action_redirect") or fields.get("redirect") or ""
    parameters = {"bucket": call.bucket, "key": call.key, "etag": etag}
    if redirect_url := build_redirect_url(template, filename, parameters):
        return HttpResponse(303, [(b"Location", redirect_url.encode()), *put_response.headers])
    headers = [(b"Location", location.encode()), *put_response.headers]
    status = fields.get("success_action_status")
    if status != "201":
        return HttpResponse(200 if status == "200" else 204, headers)
    elements = text_elements(Location=location, Bucket=call.bucket, Key=call.key, ETag=etag)
    body = XML_DECLARATION + element("PostResponse", None, elements).encode()
    return HttpResponse(201, [XML_CONTENT_TYPE, *headers], body)


def _missing_field(name: str) -> S3Error:
    return invalid_argument(
        f"Bucket POST must contain a field named '{name}'. If it is specified, please check the "
        "order of the fields."
    )


def _limit_size(file: ByteSource, min_bytes: int, max_bytes: int | None) -> ByteSource:
    """Enforce a POST policy's content-length-range."""
    if max_bytes is not None:
        detail = f"The policy allows a file of at most {max_bytes} bytes."
        file = LimitedBody(file, max_bytes, S3Error(400, "EntityTooLarge", detail))
    return _MinimumSizeBody(file, min_bytes)


@attrs.define(eq=False)
class _MinimumSizeBody:
    """A `ByteSource` that fails if it ends too early."""

    _source: ByteSource
    _min_bytes: int
    _received_bytes: int = 0

    length = None

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, fewer at the end. Raise `S3Error` for a wrong size."""
        data = await self._source.read(size)
        self._received_bytes += len(data)
        if len(data) < size and self._received_bytes < self._min_bytes:
            raise S3Error(
                400,
                "EntityTooSmall",
                f"The policy requires a file of at least {self._min_bytes} bytes.",
            )
        return data
