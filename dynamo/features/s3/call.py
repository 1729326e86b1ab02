"""Parses the bucket, key and query of an S3 request."""

import re
from collections.abc import Mapping
from functools import lru_cache

import attrs

from dynamo.api.limits import BUCKET_BYTES_MAX, KEY_BYTES_MAX
from dynamo.errors import BadRequest
from dynamo.features.access.credentials import PARAMETERS_MAX
from dynamo.features.access.permissions import RequestAccess, access_of
from dynamo.features.s3.errors import S3Error, invalid_argument
from dynamo.features.s3.multipart.stored_parts import UploadName
from dynamo.http.browser_guard import find_subdomain
from dynamo.http.ignored_options import OptionKind
from dynamo.http.query import CACHED_PARAMETERS_MAX, count_parameters, parse_query
from dynamo.http.request import Request
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.kernel.model.names import check_key, decode_path, decode_text
from dynamo.runtime.byte_source import ByteSource

Headers = list[tuple[bytes, bytes]]

_ILLEGAL_BUCKET_CHARS = re.compile(r"[/\x00-\x1f\x7f]")


@attrs.define(eq=False)
class S3Call:
    """A parsed S3 request."""

    request: Request
    bucket: str
    """Name of the bucket, "" for the service itself."""

    key: str
    """Key of the object, "" for the bucket itself."""

    query: Mapping[str, str]

    body: ByteSource
    """The request body, or the file field of a POST upload."""

    host_bucket: str = ""
    """The bucket name in a virtual-hosted-style request, otherwise ""."""

    unknown_version_id: str = ""
    """The client's `versionId` if it has MinIO's form, and no version was copied from it."""

    method: str = attrs.field(init=False)

    fields: dict[bytes, bytes] = attrs.field(init=False)
    """The headers by lower-case name."""

    known_bucket: Bucket = attrs.field(init=False)
    """The bucket's state at admission. Handlers look it up again after waiting for the client.

    Not set for preflights, CreateBucket or DeleteBucket.
    """

    def __attrs_post_init__(self) -> None:
        self.method = self.request.method.decode("ascii")
        self.fields = self.request.head.fields

    @property
    def access(self) -> RequestAccess:
        return access_of(self.request)

    @property
    def is_read(self) -> bool:
        return self.method in ("GET", "HEAD")

    def read_flag(self, name: str) -> bool:
        """Return a boolean query parameter, which is false by default."""
        return self.query.get(name, "").lower() in ("true", "1", "yes", "on")

    def record_ignored(self, kind: OptionKind, name: str) -> None:
        """Count and log a part of the request that has no effect."""
        self.request.site.ignored.record(kind, name, self.request.operation)

    def has_headers(self, prefixes: bytes | tuple[bytes, ...]) -> bool:
        for name in self.fields:  # noqa: SIM110 - This is much quicker than `any`.
            if name.startswith(prefixes):
                return True
        return False

    def header(self, name: str) -> str | None:
        """Return a header as text, or None. Raise `S3Error` if it is not valid UTF-8."""
        value = self.fields.get(name.encode())
        try:
            return None if value is None else value.decode()
        except UnicodeDecodeError:
            raise invalid_argument(f"{name} is not valid UTF-8.") from None

    @property
    def version_id(self) -> str:
        """The validated `versionId` parameter, or ""."""
        text = self.query.get("versionId")
        return "" if text is None else check_version_id(text)

    @property
    def upload_name(self) -> UploadName:
        return UploadName(self.bucket, self.key, self.query["uploadId"])

    def read_number(self, name: str, default: int, maximum: int) -> int:
        """Return a non-negative integer query parameter, capped at `maximum`."""
        text = self.query.get(name)
        if text is None or text == "":
            return default
        if not text.isascii() or not text.isdigit() or len(text) > 10:
            raise invalid_argument(f"{name} must be a number of 0 or more.")
        return min(int(text), maximum)


def check_version_id(version_id: str) -> str:
    """Validate and return a version ID, or raise `S3Error`."""
    if not version_id:
        raise invalid_argument("Version id cannot be the empty string")
    if not is_version_id(version_id):
        raise invalid_argument("Invalid version id specified")
    return version_id


def read_call(request: Request, host_names: frozenset[str]) -> S3Call:
    """Parse a path-style request, or a virtual-hosted-style one under `host_names`."""
    head = request.head
    query = read_query(head.query) if head.query else {}
    call, raw_key = read_bucket_call(request, host_names)
    call.key = check_object_key(decode_path(raw_key)) if raw_key else ""
    call.query = query
    return call


def read_bucket_call(request: Request, host_names: frozenset[str]) -> tuple[S3Call, bytes]:
    """Return a call that names only the request's bucket, and the key as it was sent."""
    head = request.head
    bucket = host_bucket = find_subdomain(head.fields.get(b"host", b""), host_names)
    raw_key = head.path[1:]
    if not host_bucket:
        raw_bucket, _, raw_key = raw_key.partition(b"/")
        bucket = decode_path(raw_bucket)
        if len(bucket.encode()) > BUCKET_BYTES_MAX or _ILLEGAL_BUCKET_CHARS.search(bucket):
            raise S3Error(400, "InvalidBucketName", "This is not a valid name for a bucket.")
    return S3Call(request, bucket, "", {}, request.body, host_bucket), raw_key


def read_query(query: bytes) -> dict[str, str]:
    """Return the parameters of a query. A parameter without a value has the value ""."""
    if count_parameters(query) > PARAMETERS_MAX:
        raise invalid_argument(f"More than {PARAMETERS_MAX} parameters.")
    return dict(map(_read_parameter, reversed(parse_query(query))))  # The first duplicate wins.


@lru_cache(maxsize=CACHED_PARAMETERS_MAX)
def _read_parameter(parameter: tuple[bytes, bytes]) -> tuple[str, str]:
    name, value = map(decode_text, parameter)
    if "\0" in value:
        # A NUL in a prefix would expose internal records.
        raise invalid_argument("A parameter has a NUL character.")
    return name, value


def check_object_key(key: str) -> str:
    """Return the key of an object. Raise `S3Error` if it is not valid."""
    try:
        return check_key(key)
    except BadRequest as error:
        code = "KeyTooLongError" if len(key.encode()) > KEY_BYTES_MAX else "InvalidArgument"
        raise S3Error(400, code, str(error)) from None
