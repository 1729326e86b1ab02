"""A MinIO in memory, with the behavior on which a migration relies. It replaces the connections."""

import hashlib
import json
from collections.abc import Callable
from email.utils import formatdate
from http.client import HTTPMessage
from io import BytesIO
from itertools import count
from types import SimpleNamespace
from urllib.parse import parse_qsl, quote_plus, unquote
from uuid import UUID
from xml.sax.saxutils import escape
from zipfile import ZIP_DEFLATED, ZipFile

import attrs
import msgspec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from dynamo.text.timestamps import timestamp

OWNER = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4"
START_MS = 1_550_000_000_123
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
LOCK = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"  # noqa: E501


@attrs.define
class Version:
    id: str
    date_ms: int
    parts: list[bytes] | None
    """None for a delete marker."""

    headers: dict[str, str] = attrs.field(factory=dict)
    tags: str = ""
    is_multipart: bool = False

    @property
    def body(self):
        return b"".join(self.parts or ())

    @property
    def etag(self):
        if not self.is_multipart:
            return hashlib.md5(self.body).hexdigest()
        digests = b"".join(hashlib.md5(part).digest() for part in self.parts)
        return f"{hashlib.md5(digests).hexdigest()}-{len(self.parts)}"


@attrs.define
class Bucket:
    created_ms: int
    documents: dict[str, bytes]
    files: dict[str, list[Version]] = attrs.field(factory=dict)
    """The versions of each key, the newest first."""

    quota: int = 0


class Reply:
    def __init__(self, status, body=b"", headers=None):
        self.status, self.body, self.headers = status, body, HTTPMessage()
        for name, value in (headers or {}).items():
            self.headers[name] = value
        self._offset = 0

    def read(self, size):
        self._offset += size
        return self.body[self._offset - size : self._offset]

    def close(self):
        pass


def error(status, code):
    return Reply(status, f"<Error><Code>{code}</Code></Error>".encode())


def xml(text):
    return Reply(200, text.encode())


class FakeMinio:
    def __init__(self):
        self.buckets = dict[str, Bucket]()
        self.deployment_id = "first"
        self.is_minio = True
        self.other_owner = ""
        """The owner's id, unless it is MinIO."""

        self.root_id = "root"
        self.users = dict[str, dict]()
        """The policy of each user, whose secret is its name followed by `-secret`."""

        self.user_changes = dict[str, dict]()
        """The fields of a user's export that differ from the usual ones."""

        self.accounts = dict[str, str]()
        """The user of each service account."""

        self.page_size = 3
        self.requests = list[str]()
        self.alter: Callable[[str, Reply], Reply | None] = lambda line, reply: None
        """May replace the reply to a request line."""

        self._numbers = count(1)

    def add_bucket(self, name, **documents):
        documents = {name.replace("_", "-"): text for name, text in documents.items()}
        self.buckets[name] = Bucket(START_MS + next(self._numbers), documents)

    def put(self, path, *parts, date_ms=0, tags="", **headers):
        """Store a version, which has several parts or one. Without any, it is a delete marker."""
        name, _, key = path.partition("/")
        bucket = self.buckets[name]
        number = next(self._numbers)
        version_id = (
            str(UUID(int=number)) if bucket.documents.get("versioning") == VERSIONING else "null"
        )
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        date_ms = date_ms or START_MS + 1000 * number
        version = Version(version_id, date_ms, list(parts) or None, headers, tags, len(parts) > 1)
        history = [version, *(old for old in bucket.files.get(key, ()) if old.id != version_id)]
        bucket.files[key] = sorted(history, key=lambda version: -version.date_ms)
        return version

    def erase(self, path, version=None):
        name, _, key = path.partition("/")
        files = self.buckets[name].files
        files[key] = [old for old in files[key] if version is not None and old is not version]
        if not files[key]:
            del files[key]

    def close(self):
        pass

    def send(self, node, method, target, headers, body, timeout_s):
        assert method in ("GET", "HEAD")
        line = f"{method} {unquote(target)}"
        self.requests.append(line)
        path, _, query = target.partition("?")
        key_id = headers["authorization"].partition("Credential=")[2].partition("/")[0]
        reply = self._serve(unquote(path), dict(parse_qsl(query, True)), headers, key_id)
        reply.body = b"" if method == "HEAD" else reply.body
        return self.alter(line, reply) or reply

    def _serve(self, path, query, headers, key_id):
        if path == "/":
            buckets = "".join(
                f"<Bucket><Name>{name}</Name>"
                f"<CreationDate>{timestamp(bucket.created_ms)}</CreationDate></Bucket>"
                for name, bucket in self.buckets.items()
            )
            owner = OWNER if self.is_minio else self.other_owner
            return xml(
                f"<ListAllMyBucketsResult><Owner><ID>{owner}</ID></Owner>"
                f"<Buckets>{buckets}</Buckets></ListAllMyBucketsResult>"
            )
        if path.startswith("/minio/admin/"):
            if key_id != self.root_id:
                return error(403, "AccessDenied")
            return self._serve_admin(path.rpartition("/")[2], query)
        name, _, key = path[1:].partition("/")
        if (bucket := self.buckets.get(name)) is None:
            return error(404, "NoSuchBucket")
        if key:
            return self._serve_file(bucket.files.get(key, []), query, headers)
        if "versions" in query or "list-type" in query:
            return self._list(bucket, query)
        if "uploads" in query:
            return xml("<ListMultipartUploadsResult/>")
        document = bucket.documents.get(next(iter(query)))
        return Reply(200, document) if document else error(404, "NoSuchConfiguration")

    def _list(self, bucket, query):
        with_versions = "versions" in query
        rows = [
            (key, version)
            for key in sorted(bucket.files, reverse=not self.is_minio)
            if key.startswith(query.get("prefix", ""))
            and key.rpartition("/")[0] not in bucket.files
            for version in bucket.files[key][: None if with_versions else 1]
            if with_versions or version.parts
        ]
        start = int(query.get("key-marker") or query.get("continuation-token") or 0)
        stop = start + self.page_size
        text = f"<EncodingType>url</EncodingType><IsTruncated>{str(stop < len(rows)).lower()}"
        text += f"</IsTruncated><NextKeyMarker>{stop}</NextKeyMarker>"
        text += f"<NextContinuationToken>{stop}</NextContinuationToken>"
        for key, version in rows[start:stop]:
            tag = (
                "Contents" if not with_versions else "Version" if version.parts else "DeleteMarker"
            )
            text += f"<{tag}><Key>{quote_plus(key)}</Key><ETag>{version.etag}</ETag>"
            text += f"<LastModified>{timestamp(version.date_ms)}</LastModified>"
            text += f"<Size>{len(version.body)}</Size>"
            text += f"<VersionId>{version.id}</VersionId>" * with_versions
            if "metadata" in query:
                meta = "".join(f"<{n}>{escape(v)}</{n}>" for n, v in version.headers.items())
                text += f"<UserMetadata>{meta}</UserMetadata>"
                text += f"<UserTags>{escape(version.tags)}</UserTags>"
            text += f"</{tag}>"
        root = "ListVersionsResult" if with_versions else "ListBucketResult"
        return xml(f"<{root}>{text}</{root}>")

    def _serve_file(self, history, query, request_headers):
        version = next((v for v in history if query.get("versionId", v.id) == v.id), None)
        if version is None:
            return error(404, "NoSuchKey")
        if version.parts is None:
            return error(*((405, "MethodNotAllowed") if self.is_minio else (404, "NoSuchKey")))
        tags = parse_qsl(version.tags, True)
        if "tagging" in query:
            pairs = "".join(f"<Tag><Key>{n}</Key><Value>{v}</Value></Tag>" for n, v in tags)
            return xml(f"<Tagging><TagSet>{pairs}</TagSet></Tagging>")
        if "retention" in query or "legal-hold" in query:
            return error(400, "NoSuchObjectLockConfiguration")
        body = version.body
        headers = version.headers | {"ETag": f'"{version.etag}"'}
        headers["x-amz-tagging-count"] = str(len(tags))
        headers["Last-Modified"] = formatdate(version.date_ms // 1000, usegmt=True)
        if "partNumber" in query:
            body = version.parts[int(query["partNumber"]) - 1]
            headers["x-amz-mp-parts-count"] = str(len(version.parts))
        elif span := request_headers.get("range"):
            first, last = map(int, span.removeprefix("bytes=").split("-"))
            headers["Content-Range"] = f"bytes {first}-{last}/{len(body)}"
            body = body[first : last + 1]
        return Reply(200, body, headers | {"Content-Length": str(len(body))})

    def _serve_admin(self, name, query):
        if name == "info":
            return xml(json.dumps({"deploymentID": self.deployment_id}))
        if name == "get-bucket-quota":
            return xml(json.dumps({"size": self.buckets[query["bucket"]].quota}))
        if name == "export-iam":
            parts = dict.fromkeys(("groups", "group_mappings"), None) | {
                "svcaccts": {
                    name: {"secretKey": f"{name}-secret", "parent": user, "status": "on"}
                    | {"sessionPolicy": None, "expiration": "1970-01-01T00:00:00Z"}
                    for name, user in self.accounts.items()
                },
                "policies": self.users,
                "users": {
                    n: {"secretKey": f"{n}-secret", "status": "enabled"}
                    | self.user_changes.get(n, {})
                    for n in self.users
                },
                "user_mappings": {name: {"policy": name} for name in self.users},
            }
            files = {f"iam-assets/{n}.json": json.dumps(part).encode() for n, part in parts.items()}
            return Reply(200, make_archive(files))
        files = {"/data/.minio.sys/format.json": b"{}"}
        if (bucket := self.buckets.get(query["volume"])) is not None:
            folder = f"/data/{query['volume']}"
            files |= {f"{folder}/{key}/xl.meta": make_meta(v) for key, v in bucket.files.items()}
        return Reply(200, encrypt_answer(make_archive(files)))


def make_meta(versions, set_size=1):
    fields = [3, 3, len(versions)]
    for version in versions:
        raw_id = bytes(16) if version.id == "null" else UUID(version.id).bytes
        metadata = version.headers | ({"X-Amz-Tagging": version.tags} if version.tags else {})
        signature = hashlib.md5(repr(sorted(metadata.items())).encode()).digest()[:4]
        header = [raw_id, version.date_ms * 10**6, signature, 1 if version.parts else 2, 0, 0, 0]
        file = {"EcM": set_size - set_size // 2, "EcN": set_size // 2, "MetaUsr": metadata}
        description = {"V2Obj": file} if version.parts else {"DelObj": {}}
        fields += map(msgspec.msgpack.encode, (header, description))
    body = b"".join(map(msgspec.msgpack.encode, fields))
    return b"XL2 \x01\x00\x03\x00\xc6" + len(body).to_bytes(4) + body + b"content"


def make_archive(files):
    """Return a zip archive as it is streamed, with the sizes after each file."""
    output = BytesIO()
    stream = SimpleNamespace(write=output.write, flush=output.flush)
    with ZipFile(stream, "w", ZIP_DEFLATED) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return output.getvalue()


def encrypt_answer(data):
    key = bytes(range(32))
    cipher = AESGCM(key)
    tag = cipher.encrypt(bytes(12), b"", None)
    answer = b"\x01" + key
    for number, start in enumerate(range(0, len(data), 16384), 1):
        flag = b"\x80" if start + 16384 >= len(data) else b"\x00"
        nonce = bytes(8) + number.to_bytes(4, "little")
        answer += cipher.encrypt(nonce, data[start : start + 16384], flag + tag)
    return answer
