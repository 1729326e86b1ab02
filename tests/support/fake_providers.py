"""Stand-ins for AWS, Ceph, R2 and B2: one bucket in memory, with the answers that they document.

They run on any reactor. They check no secret, which the tests with MinIO and Garage do.
"""

import base64
import gzip
import hashlib
import re
import unicodedata
from collections.abc import Callable
from datetime import UTC, datetime
from email.utils import formatdate
from html import escape, unescape
from itertools import count
from typing import Any
from urllib.parse import parse_qsl, quote_plus, unquote, urlsplit

import attrs
from httptools import HttpRequestParser
from twisted.internet.protocol import Factory, Protocol

META = "x-amz-meta-"
SSE = "x-amz-server-side-encryption"
_KEPT = re.compile(
    f"{META}.*|{SSE}.*|cache-control|expires|content-(type|disposition|encoding|language)"
)

Reply = tuple[int, dict[str, str], bytes]


class Refusal(Exception):
    def __init__(self, status: int, code: str, message: str = "", more: str = "") -> None:
        text = f"<Error><Code>{code}</Code><Message>{escape(message)}</Message>{more}</Error>"
        self.reply: Reply = status, {}, text.encode()


@attrs.define
class Call:
    """A request. The values of its headers are read as UTF-8."""

    transport: Any
    method: str = ""
    url: str = ""
    key: str = ""
    query: dict[str, str] = attrs.field(factory=dict)
    headers: dict[str, str] = attrs.field(factory=dict)
    body: bytearray = attrs.field(factory=bytearray)

    @property
    def name(self) -> str:
        """The operation, such as "PUT", "PUT tagging" or "GET bucket versions"."""
        words = ("uploads", "uploadId", "tagging", "versions", "versioning", "encryption")
        return " ".join(
            [self.method, *["bucket"] * (not self.key), *filter(self.query.__contains__, words)]
        )


@attrs.define
class Stored:
    """A version, a delete marker (`body` is None) or an upload."""

    key: str
    body: bytes | None
    headers: dict[str, str] = attrs.field(factory=dict)
    tags: dict[str, str] = attrs.field(factory=dict)
    etag: str = ""
    id: str = "null"
    modified: float = 0.0
    parts: dict[int, bytes] = attrs.field(factory=dict)


class OtherStore(Factory):
    """An S3 store without peculiarities."""

    noisy = False
    versioning = ""

    def __init__(self, clock: Any, now: Callable[[], float] | None = None) -> None:
        self.clock, self.now = clock, now or clock.seconds
        self.files: dict[str, list[Stored]] = {}
        self.uploads: dict[str, Stored] = {}
        self.calls: list[Call] = []
        self.rules: list[Callable[[Call], Any]] = []
        """Each sees a request first. It may raise `Refusal`, or return True if it has answered."""

        self._ids = count(1)

    def buildProtocol(self, addr: Any) -> Protocol:
        return _Connection(self)

    def current(self, key: str) -> Stored | None:
        top = self.files.get(self.fold(key), [])[-1:]
        return top[0] if top and top[0].body is not None else None

    def bodies(self) -> dict[str, bytes | None]:
        return {each.key: each.body for each in map(self.current, self.files) if each}

    def count_bytes(self) -> int:
        """Return how much content the store has been sent."""
        return sum(len(call.body) for call in self.calls if call.name in ("PUT", "PUT uploadId"))

    def fold(self, key: str) -> str:
        return key

    def check(self, call: Call) -> None:
        """Raise `Refusal` where this store differs from the others."""

    def is_match(self, wanted: str, etag: str) -> bool:
        return wanted.strip('"') == etag

    def reply_to(self, call: Call) -> Reply:
        try:
            self.check(call)
            return getattr(self, call.name.lower().replace(" ", "_"))(call)
        except Refusal as refusal:
            return refusal.reply

    def get_bucket(self, call: Call) -> Reply:
        after = unquote(call.query.get("continuation-token", "")) or call.query.get("start-after")
        keys = sorted(key for key in self.bodies() if key > (after or ""))
        return self._list(call, [self.current(key) for key in keys], "ListBucketResult")

    def get_bucket_versions(self, call: Call) -> Reply:
        key, version_id = (call.query.get(f"{n}-marker", "") for n in ("key", "version-id"))
        rows = [each for name in sorted(self.files) for each in reversed(self.files[name])]
        marks = [at for at, each in enumerate(rows) if (each.key, each.id) == (key, version_id)]
        rows = rows[marks[0] + 1 :] if marks else [each for each in rows if each.key > key]
        return self._list(call, rows, "ListVersionsResult")

    def _list(self, call: Call, rows: list[Any], root: str) -> Reply:
        rows = [each for each in rows if each.key.startswith(call.query.get("prefix", ""))]
        page = rows[: int(call.query["max-keys"])]
        text = f"<EncodingType>url</EncodingType><IsTruncated>{page != rows}</IsTruncated>"
        text = text.replace("True", "true")
        for each in page:
            tag = "DeleteMarker" if each.body is None else "Version"
            tag = tag if "versions" in call.query else "Contents"
            is_latest = str(each is self.files[self.fold(each.key)][-1]).lower()
            text += (
                f"<{tag}><Key>{quote_plus(each.key)}</Key><VersionId>{each.id}</VersionId>"
                f"<IsLatest>{is_latest}</IsLatest><Size>{len(each.body or b'')}</Size>"
                f'<ETag>"{each.etag}"</ETag><LastModified>{_iso(each.modified)}</LastModified></{tag}>'
            )
        if page != rows:
            key = quote_plus(page[-1].key).replace("+", "%20")
            text += f"<NextContinuationToken>{key}</NextContinuationToken><NextKeyMarker>{key}"
            text += f"</NextKeyMarker><NextVersionIdMarker>{page[-1].id}</NextVersionIdMarker>"
        return 200, {}, f"<{root}>{text}</{root}>".encode()

    def get_bucket_versioning(self, call: Call) -> Reply:
        status = self.versioning and f"<Status>{self.versioning}</Status>"
        return 200, {}, f"<VersioningConfiguration>{status}</VersioningConfiguration>".encode()

    def get_bucket_encryption(self, call: Call) -> Reply:
        raise Refusal(404, "ServerSideEncryptionConfigurationNotFoundError")

    def put_bucket_versioning(self, call: Call) -> Reply:
        self.versioning = "Enabled"
        return 200, {}, b""

    def _find(self, call: Call) -> Stored:
        found = self.current(call.key)
        if version_id := call.query.get("versionId"):
            versions = self.files.get(self.fold(call.key), [])
            found = next((each for each in versions if each.id == version_id), None)
        if found is None:
            raise Refusal(404, "NoSuchKey")
        return found

    def get(self, call: Call) -> Reply:
        found = self._find(call)
        told = {**found.headers, **self._name(found), "last-modified": _date(found.modified)}
        if wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", call.headers.get("range", "")):
            return 206, told, (found.body or b"")[int(wanted[1]) : int(wanted[2]) + 1]
        return 200, told, found.body or b""

    head = get

    def _name(self, stored: Stored) -> dict[str, str]:
        told = {name: text for name, text in stored.headers.items() if name.startswith(SSE)}
        return {**told, "etag": f'"{stored.etag}"', "x-amz-version-id": stored.id}

    def _describe(self, call: Call, body: bytes) -> Stored:
        headers = {name: text for name, text in call.headers.items() if _KEPT.fullmatch(name)}
        if sum(len(n) + len(text) for n, text in headers.items() if n.startswith(META)) > 2048:
            raise Refusal(400, "MetadataTooLarge")
        tags = dict(parse_qsl(call.headers.get("x-amz-tagging", "")))
        return Stored(call.key, body, headers, tags, hashlib.md5(body).hexdigest())

    def _add(self, call: Call, stored: Stored) -> dict[str, str]:
        old, wanted = self.current(call.key), call.headers.get("if-match")
        if wanted and old is None:
            raise Refusal(404, "NoSuchKey")
        if old and (
            "if-none-match" in call.headers or (wanted and not self.is_match(wanted, old.etag))
        ):
            raise Refusal(412, "PreconditionFailed")
        versions = self.files.setdefault(self.fold(call.key), [])
        stored.modified = self.now()
        if self.versioning:
            stored.id = f"v{next(self._ids)}"
        else:
            versions.clear()
        if self.versioning or stored.body is not None:
            versions.append(stored)
        return self._name(stored)

    def put(self, call: Call) -> Reply:
        return 200, self._add(call, self._describe(call, bytes(call.body))), b""

    def delete(self, call: Call) -> Reply:
        if "versionId" not in call.query:
            return 204, self._add(call, Stored(call.key, None)), b""
        self.files[self.fold(call.key)].remove(self._find(call))
        return 204, {}, b""

    def get_tagging(self, call: Call) -> Reply:
        tags = self._find(call).tags.items()
        text = "".join(
            f"<Tag><Key>{escape(n)}</Key><Value>{escape(v)}</Value></Tag>" for n, v in tags
        )
        return 200, {}, f"<Tagging><TagSet>{text}</TagSet></Tagging>".encode()

    def put_tagging(self, call: Call) -> Reply:
        pairs = re.findall("<Key>(.*?)</Key><Value>(.*?)</Value>", call.body.decode())
        self._find(call).tags = {unescape(name): unescape(value) for name, value in pairs}
        return 200, {}, b""

    delete_tagging = put_tagging

    def post_uploads(self, call: Call) -> Reply:
        upload_id = f"u{next(self._ids)}"
        upload = self.uploads[upload_id] = self._describe(call, b"")
        text = f"<Result><Key>{escape(call.key)}</Key><UploadId>{upload_id}</UploadId></Result>"
        return 200, self._name(upload), text.encode()

    def _find_upload(self, call: Call) -> Stored:
        if call.query["uploadId"] not in self.uploads:
            raise Refusal(404, "NoSuchUpload")
        return self.uploads[call.query["uploadId"]]

    def put_uploadid(self, call: Call) -> Reply:
        upload = self._find_upload(call)
        upload.parts[int(call.query["partNumber"])] = bytes(call.body)
        return 200, self._name(attrs.evolve(upload, etag=hashlib.md5(call.body).hexdigest())), b""

    def post_uploadid(self, call: Call) -> Reply:
        upload = self._find_upload(call)
        parts = [upload.parts[int(n)] for n in re.findall(rb"<PartNumber>(\d+)", call.body)]
        digest = hashlib.md5(b"".join(hashlib.md5(part).digest() for part in parts))
        upload.body, upload.etag = b"".join(parts), f"{digest.hexdigest()}-{len(parts)}"
        told = self._add(call, upload)
        del self.uploads[call.query["uploadId"]], told["etag"]
        text = f"<ETag>{upload.etag}</ETag>"
        return (
            200,
            told,
            f"<CompleteMultipartUploadResult>{text}</CompleteMultipartUploadResult>".encode(),
        )

    def delete_uploadid(self, call: Call) -> Reply:
        self.uploads.pop(call.query["uploadId"], None)
        return 204, {}, b""


class Aws(OtherStore):
    """A bucket in eu-west-1 with a default retention, which encrypts all files."""

    def check(self, call: Call) -> None:
        if "/eu-west-1/s3/" not in call.headers.get("authorization", ""):
            raise Refusal(400, "AuthorizationHeaderMalformed", more="<Region>eu-west-1</Region>")
        if not all(value.isascii() for value in call.headers.values()):
            raise Refusal(403, "SignatureDoesNotMatch")
        digest = base64.b64encode(hashlib.md5(call.body).digest()).decode()
        if call.name in ("PUT", "PUT uploadId") and call.headers.get("content-md5") != digest:
            raise Refusal(400, "InvalidRequest", "Content-MD5 is required with Object Lock")
        if not re.fullmatch(
            r"[\w .:/=+@-]*", unquote(call.headers.get("x-amz-tagging", "")).replace("&", "")
        ):
            raise Refusal(400, "InvalidTag")
        call.headers.setdefault(SSE, "AES256")


class Ceph(OtherStore):
    """It compares If-Match with the quotes, and a key marker alone does not pass its file."""

    def is_match(self, wanted: str, etag: str) -> bool:
        return wanted == etag

    def check(self, call: Call) -> None:
        if "key-marker" in call.query and "version-id-marker" not in call.query:
            call.query["key-marker"] = call.query["key-marker"][:-1]
        if call.name == "POST uploadId" and call.query["uploadId"] not in self.uploads:
            raise Refusal(500, "InternalError")


class R2(OtherStore):
    """It has no versions and no tags, wants even parts, normalizes names, and unpacks files."""

    def fold(self, key: str) -> str:
        return unicodedata.normalize("NFC", key)

    def get(self, call: Call) -> Reply:
        status, told, body = super().get(call)
        if told.get("content-encoding") == "gzip" and "gzip" not in call.headers["accept-encoding"]:
            del told["content-encoding"]
            return status, told | {"etag": f"W/{told['etag']}"}, gzip.decompress(body)
        return status, told, body

    head = get

    def check(self, call: Call) -> None:
        for name in call.headers.keys() & {"x-amz-tagging", SSE}:
            raise Refusal(501, "NotImplemented", f"Header '{name}' not implemented")
        unknown = call.query.keys() & {"tagging", "versions", "dynamo-mirror"}
        if unknown or call.name == "PUT bucket versioning":
            raise Refusal(501, "NotImplemented")
        if call.name == "POST uploadId":
            *sizes, last = map(len, self._find_upload(call).parts.values())
            if len(set(sizes)) > 1 or last > min(sizes, default=last):
                raise Refusal(400, "InvalidPart", "All non-trailing parts must have one length.")
        for name, value in call.headers.items():
            if name.startswith(META) and not value.isascii():
                call.headers[name] = f"=?utf-8?b?{base64.b64encode(value.encode()).decode()}?="


class B2(OtherStore):
    """It always keeps versions, has no tags or conditions, and checks the grammar of headers."""

    versioning = "Enabled"

    def check(self, call: Call) -> None:
        if call.headers.keys() & {"if-match", "if-none-match"} or call.name == "PUT tagging":
            raise Refusal(501, "NotImplemented", "A header implies what is not implemented")
        if "x-amz-tagging" in call.headers:
            raise Refusal(400, "InvalidArgument", "Unsupported header 'x-amz-tagging' received")
        if re.search(r'filename=[^"]*\(', call.headers.get("content-disposition", "")):
            raise Refusal(400, "InvalidRequest", "invalid b2-content-disposition: no token")


def allow_only(store: OtherStore, prefix: str) -> Callable[[Call], None]:
    """Return the rule of a key that may list, read, write and delete one prefix, and no more."""

    def rule(call: Call) -> None:
        is_inside = (call.key or call.query.get("prefix", "")).startswith(prefix)
        is_about_tags = "tagging" in call.query or "x-amz-tagging" in call.headers
        # Ceph does not tell such a key that a file is missing.
        is_missing = call.name == "HEAD" and store.current(call.key) is None
        if not is_inside or is_about_tags or is_missing:
            raise Refusal(403, "AccessDenied")

    return rule


def write_reply(call: Call, reply: Reply, now: float) -> None:
    status, headers, body = reply
    told = {"date": _date(now), "content-length": len(body), **headers}
    lines = "".join(f"{name}: {text}\r\n" for name, text in told.items())
    call.transport.write(f"HTTP/1.1 {status} X\r\n{lines}\r\n".encode())
    call.transport.write(b"" if call.method == "HEAD" else body)


def _date(seconds: float) -> str:
    return formatdate(seconds, usegmt=True)


def _iso(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds")[:-6] + "Z"


class _Connection(Protocol):
    def __init__(self, store: OtherStore) -> None:
        self._store, self._parser = store, HttpRequestParser(self)

    def dataReceived(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def on_message_begin(self) -> None:
        self._call = Call(self.transport)

    def on_url(self, url: bytes) -> None:
        self._call.url += url.decode()

    def on_header(self, name: bytes, value: bytes) -> None:
        self._call.headers[name.decode().lower()] = value.decode()

    def on_body(self, body: bytes) -> None:
        self._call.body += body

    def on_message_complete(self) -> None:
        store, call, url = self._store, self._call, urlsplit(self._call.url)
        call.method = self._parser.get_method().decode()
        call.key = unquote(url.path[1:].partition("/")[2])
        call.query = dict(parse_qsl(url.query, keep_blank_values=True))
        store.calls.append(call)
        try:
            if not any(rule(call) for rule in store.rules):
                write_reply(call, store.reply_to(call), store.now())
        except Refusal as refusal:
            write_reply(call, refusal.reply, store.now())
