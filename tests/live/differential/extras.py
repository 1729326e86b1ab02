"""Adds parameters, headers, elements and fields to the requests of real clients.

An extra has one of these forms:

    ?name=value        a query parameter
    name: value        a header
    @name=value        a form field
    Parent/<Child/>    XML, inserted at the end of the first element `Parent`
    {…}                a JSON body
"""

import re
from collections.abc import Iterator
from random import Random

from attrs import evolve

from tests.live.differential.node import ClientRequest
from tests.live.differential.operations import OPERATIONS

_GROUP = 6
"""Extras per request. If a release rejects one of them, the others are not compared."""

_PARAMETERS = (
    *("?Version=2006-03-01", "?x-id=Operation", "?_=1700000000", "?allow-unordered=true"),
    *("?format=xml", "?region=us-east-1", "?force=true", "?trace_id=7", "?timeout=30"),
    *("?maxkeys=1000", "?X-Amz-Client=app"),
)
_HEADERS = (
    *("x-minio-source-mtime: 2020-01-01T00:00:00Z", "x-minio-source-etag: 0123"),
    *("x-minio-force-create: true", "x-minio-source-proxy-request: true", "x-emc-namespace: a"),
    *("x-amz-request-payer: requester", "x-amz-cf-id: abc", "x-amz-region: us-east-1"),
    *("x-amz-optional-object-attributes: RestoreStatus", "x-goog-project-id: 7"),
)
"""These are sent with every operation."""

_DATE = "Thu, 01 Jan 2015 00:00:00 GMT"
_SHA256 = "A" * 43 + "="
_TARGETED = {
    "ListBuckets": ("?Action=ListAllMyBuckets", "?Action=GetSessionToken"),
    "ListObjects": ("?list-type=3", "?start-after=e", "?Prefix=dir/", "?replication-metrics=2"),
    "ListObjectsV2": (
        *("?fetch-owner=1", "?metadata=true", "?metadata=0", "?max-keys=20", "?marker="),
        *("?marker=e", "?suffix=.tmp", "?prefix=e", "x-minio-extract: true"),
    ),
    "anonymous-ListObjectsV2": ("?metadata=true",),
    "GetObject": ("?version_id=3", "?upload_id=7", "?versionid=null", "?lambdaArn=redact"),
    "CreateBucket": (
        *("x-amz-storage-class: STANDARD_IA", "if-none-match: *"),
        *("x-amz-bucket-object-lock-enabled: 0", "x-amz-bucket-object-lock-enabled: yes"),
    ),
    "DeleteBucket": ("x-minio-force-delete: true", "x-amz-acl: public-read"),
    "PutObject": (
        *("content-range: bytes 0-2/3", "content-range: bytes 3-5/6", "?upload_id=7"),
        *("?append=false", "?append=true", "?partnumber=2", "?If-None-Match=*"),
        *("?x-amz-server-side-encryption=AES256", "x-goog-if-generation-match: 0"),
        *("x-amz-object-lock-retain-until: 2099-01-01", "x-amz-storage-class: REDUCED_REDUNDANCY"),
        *("x-amz-meta-what-if-not: 1", "x-amz-checksum-future: AAAA"),
    ),
    "CopyObject": ("x-amz-copy-source-range: bytes=0-1", "content-range: bytes 1-2/3"),
    "UploadPartCopy": (
        "x-amz-acl: public-read",
        "x-amz-storage-class: GLACIER",
        "if-none-match: *",
    ),
    "DeleteObject": ("?versionid=1", "?recursive=true", "x-amz-bypass-governance-retention: 1"),
    "DeleteObjects": ("Delete/<Quiet>true</Quiet>", "Delete/<VersionId>1</VersionId>"),
    "CompleteMultipartUpload": ("Part/<PartNumber>1</PartNumber>", "Part/<Size>4</Size>"),
    "PutObjectTagging": ('if-match: "other"', "if-match: *", f"if-modified-since: {_DATE}"),
    "DeleteBucketLifecycle": ("?id=other",),
    "PutBucketLifecycleConfiguration": ("Filter/old/",),
    "PutBucketVersioning": (
        "x-amz-mfa: device 123456",
        "VersioningConfiguration/<MfaDelete>Disabled</MfaDelete>",
        "VersioningConfiguration/<ExcludedPrefixes/>",
        "VersioningConfiguration/<ExcludeFolders>true</ExcludeFolders>",
        "VersioningConfiguration/<Status>Suspended</Status>",
    ),
    "PostObject": ("@Content-MD5=", "@If-Match=", "@If-None-Match=*", f"@Content-MD5={'A' * 22}=="),
    "presigned-PutObject": ("?x-amz-checksum-crc32=AAAAAA==", f"?x-amz-checksum-sha256={_SHA256}"),
    "presigned-v1-get": ("?X-Amz-Meta-User=7",),
    "presigned-v1-put": ("?X-Amz-Acl=private", "?X-Amz-Server-Side-Encryption=AES256"),
    "v1-delete-bucket": (
        "dynamo-manage: ",
        '{"force": true}',
        '{"name": "BUCKET"}',
        '{"prefix": "dir/"}',
    ),
}
"""Extras that have a meaning near that of one operation. Each is sent alone."""


def draw_cases(seed: int) -> Iterator[tuple[str, str, ClientRequest]]:
    """Yield the name, the operation and the request of each case."""
    for operation, plain in OPERATIONS.items():
        targeted = ([extra] for extra in _TARGETED.get(operation, ()))
        for extras in ([], *targeted, *_draw_extras(plain, Random(f"{seed} {operation}"))):
            request = plain
            for extra in extras:
                request = _add(request, extra)
            yield " ".join((operation, *extras)), operation, request


def _draw_extras(request: ClientRequest, random: Random) -> Iterator[list[str]]:
    name = f"new{random.randrange(10_000)}"
    parameters = [*_PARAMETERS, f"?{name}=1"]
    for pool in (parameters, [*_HEADERS, f"x-amz-{name}: 1", f"x-minio-{name}: 1"]):
        random.shuffle(pool)
        yield from (pool[start : start + _GROUP] for start in range(0, len(pool), _GROUP))
    if request.fields:
        yield [f"@{prefix}{name}=1" for prefix in ("", "x-amz-", "x-minio-")]
    parents = list(dict.fromkeys(re.findall(r"(?<=>)</(\w+)>", request.body.decode())))
    yield from ([f"{parent}/<{name}>1</{name}>"] for parent in parents)
    if parents:
        yield [f"{parent}/," for parent in parents]


def _add(request: ClientRequest, extra: str) -> ClientRequest:
    name, _, value = extra[1:].partition("=")
    if extra.startswith("?"):
        return evolve(request, query=(*request.query, (name, value)))
    if extra.startswith("@"):
        return evolve(request, fields={name: value, **request.fields})
    if extra.startswith("{"):
        return evolve(request, body=extra.encode())
    if extra[0].isupper():
        parent, _, content = extra.encode().partition(b"/")
        end = b"</%b>" % parent
        assert end in request.body, extra
        return evolve(request, body=request.body.replace(end, content + end, 1))
    name, _, value = extra.partition(": ")
    return evolve(request, headers={**request.headers, name: value})
