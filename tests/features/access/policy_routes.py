"""Every way to perform each action, and the condition values that each way must have."""

from collections.abc import Mapping
from typing import Any

import attrs

from tests.support.keyed_store import form, xml

SSE = "x-amz-server-side-encryption"
UNTIL = "2100-01-01T00:00:00Z"
GRANTS = [f"x-amz-grant-{n}" for n in ("read", "write", "read-acp", "write-acp", "full-control")]
RETENTION = {"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": UNTIL}

# Condition keys are grouped by the part of a request that gives them their value.
TAGS = {"s3:requestobjecttag/", "s3:requestobjecttagkeys"}
RETAINED = {
    f"s3:object-lock-{n}" for n in ("mode", "retain-until-date", "remaining-retention-days")
}
HELD = {"s3:object-lock-legal-hold"}
ACL = {"s3:x-amz-acl", *(f"s3:{name}" for name in GRANTS)}
CUSTOMER = {f"s3:{SSE}-customer-algorithm"}
KMS = {f"s3:{SSE}-aws-kms-key-id"}
NEW = TAGS | RETAINED | HELD | ACL | CUSTOMER | {f"s3:{SSE}", "s3:x-amz-storage-class"}
NEW |= {"s3:x-amz-website-redirect-location"}
MATCH = {"s3:if-match"}
CREATES = {"s3:objectcreationoperation"}
WRITE = MATCH | CREATES | {"s3:if-none-match"}
COPIED = {"s3:x-amz-copy-source"}
STORED = {"s3:existingobjecttag/"}
VERSION = {"s3:versionid"}
PREFIX = {"s3:prefix"}
PAGE = PREFIX | {"s3:delimiter", "s3:max-keys"}
OWNERSHIP = {"s3:x-amz-object-ownership"}


@attrs.frozen
class Route:
    """A request. In its texts, VERSION and UPLOAD stand for ids, and FRESH for a new bucket."""

    line: str
    keys: set[str] = attrs.field(factory=set)
    """The action-specific condition keys that have the expected value. Others must not."""

    body: Any = b""
    headers: Mapping[str, str] = attrs.field(factory=dict)
    auth: str = "REST-HEADER"


def presigned(line: str, keys: set[str]) -> Route:
    return Route(line, keys, auth="REST-QUERY-STRING")


def copies(source: str, keys: set[str]) -> list[Route]:
    header = {"x-amz-copy-source": source}
    return [Route(line, keys, headers=header) for line in ("PUT /box/new", PART)]


def deletion(key: str, more: str = "") -> bytes:
    return xml("Delete/Object", f"<Key>{key}</Key><ETag>*</ETag>{more}")


def of_object(method: str, what: str, keys: set[str], body: bytes = b"") -> list[Route]:
    """Return the requests for a sub-resource of the current version and of a named one."""
    line = f"{method} /box/open?{what}"
    named = Route(f"{line}&versionId=VERSION", keys | STORED | VERSION, body)
    return [Route(line, keys | STORED, body), named]


def of_lock(
    method: str, what: str, keys: set[str], body: bytes = b"", json: Any = b""
) -> list[Route]:
    """Return `of_object`, and the same requests under `/v1`."""
    line = f"{method} {V1}/{what}/open"
    named = Route(f"{line}?version=VERSION", keys | STORED | VERSION, json)
    return [*of_object(method, what, keys, body), Route(line, keys | STORED, json), named]


V1 = "/v1/buckets/box"
PART = "PUT /box/new?partNumber=1&uploadId=UPLOAD"
LISTED = "prefix=open&delimiter=%2F"
RESTORE = f"POST {V1}/restore"
OLD = {"key": "open", "version": "VERSION"}
RESTORED = TAGS | RETAINED | HELD | CREATES
TAG_SET = xml("Tagging/TagSet/Tag", "<Key>a</Key><Value>b</Value>")
RETAIN = xml("Retention", f"<Mode>GOVERNANCE</Mode><RetainUntilDate>{UNTIL}</RetainUntilDate>")
RETAIN_JSON = {"retention": {"mode": "GOVERNANCE", "until": UNTIL}}
VERSION_BATCH = deletion("open", "<VersionId>VERSION</VersionId>")
PARTS = f"{V1}/parts/new?upload=UPLOAD"
COPY = f"POST {V1}/copy/new"
SOURCE = {"bucket": "box", "key": "open"}
ERASE = f"DELETE {V1}/versions/open?version=VERSION"


def move(keys: set[str]) -> Route:
    """Return a move that passes all permission checks, and then finds its target taken."""
    return Route(f"POST {V1}/move/taken", keys, {**SOURCE, "overwrite": False})


BYPASS = {"x-amz-bypass-governance-retention": "true"}

ROUTES: dict[str, list[Route]] = {
    "GetObject": [
        *(
            Route(f"{m} /box/open{q}", STORED | CUSTOMER)
            for m in ("GET", "HEAD")
            for q in ("", "?partNumber=1")
        ),
        presigned("GET /box/open", STORED | CUSTOMER),
        presigned(f"GET {V1}/objects/open", STORED),
        *(
            Route(f"GET {at}/open", STORED)
            for at in (f"{V1}/objects", "/file/box", "/v1/ring/box", f"{V1}/fragments")
        ),
        Route("POST /read/file/", STORED, form(bucket="box", name="open")),
        Route("POST /v1/links", STORED, {"bucket": "box", "key": "open"}),
        Route(f"GET {V1}/zip?prefix=open", STORED),
        Route("GET /box/open?attributes", STORED | CUSTOMER),
        Route("PUT /box/open", STORED | CUSTOMER, headers={"if-match": '"0"'}),
        Route(f"PUT {V1}/objects/open", STORED, headers={"if-match": '"0"'}),
        Route("DELETE /box/open", STORED, headers={"if-match": '"0"'}),
        *copies("box/open", STORED),
        Route(COPY, STORED, SOURCE),
        move(STORED),
    ],
    "GetObjectVersion": [
        Route("GET /box/open?versionId=VERSION", STORED | VERSION | CUSTOMER),
        Route(f"GET {V1}/objects/open?version=VERSION", STORED | VERSION),
        Route(f"GET {V1}/fragments/open?version_id=VERSION", STORED | VERSION),
        Route("POST /v1/links", STORED | VERSION, {"bucket": "box", **OLD}),
        Route(RESTORE, STORED | VERSION, {**OLD, "dry_run": True}),
        *copies("box/open?versionId=VERSION", STORED | VERSION),
        Route(COPY, STORED | VERSION, SOURCE | OLD),
    ],
    "PutObject": [
        Route("PUT /box/new", NEW | KMS | WRITE),
        presigned("PUT /box/new", NEW | KMS | WRITE),
        Route("POST /box", NEW | KMS | WRITE, auth="POST"),
        *(
            Route(
                "PUT /box/new",
                NEW | KMS | WRITE | COPIED | {"s3:x-amz-metadata-directive"},
                headers={"x-amz-copy-source": source},
            )
            for source in ("box/open", "/box%2F%6Fpen?versionId=VERSION")
        ),
        Route("POST /box/new?uploads", NEW | KMS),
        Route(PART, NEW),
        Route(PART, NEW | COPIED, headers={"x-amz-copy-source": "/box/open"}),
        Route("POST /box/new?uploadId=UPLOAD", NEW | WRITE),
        Route(f"PUT {V1}/objects/new", WRITE),
        Route(f"PUT {V1}/uploads/new", WRITE),
        Route(f"POST {V1}/uploads/new"),
        Route(f"PUT {PARTS}&part=1", NEW),
        Route(f"POST {PARTS}", NEW | WRITE),
        Route(COPY, WRITE | COPIED | TAGS, SOURCE),
        move(CREATES | COPIED | TAGS),
        *(
            Route(f"POST /{verb}/file/", CREATES, form(bucket="box", name="new", file="x"))
            for verb in ("create", "update")
        ),
        Route("POST /v1/links", CREATES, {"bucket": "box", "key": "new", "method": "PUT"}),
        Route(RESTORE, RESTORED, {**OLD, "dry_run": True}),
    ],
    "DeleteObject": [
        Route("DELETE /box/gone", MATCH),
        presigned("DELETE /box/gone", MATCH),
        Route("POST /box?delete", MATCH, deletion("gone")),
        Route(f"DELETE {V1}/objects/gone", MATCH),
        Route(f"DELETE {V1}/objects", body={"keys": ["gone"]}),
        move(set()),
        Route("POST /delete/file/", body=form(bucket="box", name="gone")),
    ],
    "DeleteObjectVersion": [
        Route("DELETE /box/open?versionId=VERSION", MATCH | VERSION),
        Route("POST /box?delete", MATCH | VERSION, VERSION_BATCH),
        Route(ERASE, VERSION),
    ],
    "BypassGovernanceRetention": [
        Route("DELETE /box/open?versionId=VERSION", MATCH | VERSION, headers=BYPASS),
        Route("POST /box?delete", MATCH | VERSION, VERSION_BATCH, BYPASS),
        Route(f"{ERASE}&bypass_governance=true", VERSION),
        Route("PUT /box/open?retention", RETAINED, RETAIN, BYPASS),
        Route(f"PUT {V1}/retention/open", RETAINED, RETAIN_JSON | {"bypass_governance": True}),
    ],
    "ListBucket": [
        Route(f"GET /box?{LISTED}&max-keys=7", PAGE),
        presigned(f"GET /box?{LISTED}&max-keys=07&list-type=2", PAGE),
        Route(f"HEAD /box?{LISTED}"),
        *(Route(f"GET {V1}/objects{end}?{LISTED}&limit=7", PAGE) for end in ("", "/")),
        Route(f"GET {V1}/changes?prefix=open&limit=7", PAGE - {"s3:delimiter"}),
        *(
            Route(f"{each}?prefix=open", PREFIX)
            for each in (f"GET {V1}/zip", f"POST {V1}/zip", f"GET {V1}/zip/link")
        ),
    ],
    "ListBucketVersions": [
        Route(f"GET /box?versions&{LISTED}&max-keys=7", PAGE),
        Route(f"GET {V1}/versions/open?limit=7", PAGE - {"s3:delimiter"}),
        Route(f"GET {V1}/versions?prefix=open&limit=7", PAGE - {"s3:delimiter"}),
        Route(f"GET {V1}/deleted?prefix=open", PAGE - {"s3:max-keys"}),
        Route(RESTORE, PREFIX, {"prefix": "open"}),
    ],
    "ListBucketMultipartUploads": [
        Route(f"GET /box?uploads&{LISTED}&max-uploads=7", PAGE),
        Route(f"GET {V1}/uploads?prefix=open&limit=7", PAGE - {"s3:delimiter"}),
    ],
    "ListMultipartUploadParts": [Route("GET /box/new?uploadId=UPLOAD"), Route(f"GET {PARTS}")],
    "AbortMultipartUpload": [
        Route("DELETE /box/gone?uploadId=UPLOAD"),
        Route(f"DELETE {V1}/parts/gone?upload=UPLOAD"),
    ],
    "GetObject*Attributes": of_object("GET", "attributes", CUSTOMER),
    "GetObject*Acl": of_object("GET", "acl", set()),
    "GetObjectRetention": of_lock("GET", "retention", set()),
    "GetObjectLegalHold": of_lock("GET", "legal-hold", set()),
    "GetObject*Tagging": [
        *of_object("GET", "tagging", set()),
        Route(f"GET {V1}/tags/open", STORED),
        copies("box/open", STORED)[0],
        Route(COPY, STORED, SOURCE),
        copies("box/open?versionId=VERSION", STORED | VERSION)[0],
        Route(RESTORE, STORED | VERSION, {**OLD, "dry_run": True}),
    ],
    "PutObject*Tagging": [
        *of_object("PUT", "tagging", TAGS | CREATES, TAG_SET)[:1],
        *of_object("PUT", "tagging", TAGS, TAG_SET)[1:],
        Route(f"PUT {V1}/tags/open", STORED | TAGS | CREATES, {"tags": {"a": "b"}}),
    ],
    "DeleteObject*Tagging": of_object("DELETE", "tagging", set()),
    "PutObjectAcl": of_object("PUT", "acl", ACL | CREATES)[:1],
    "PutObjectVersionAcl": of_object("PUT", "acl", ACL)[1:],
    "PutObjectRetention": of_lock("PUT", "retention", RETAINED | CREATES, RETAIN, RETAIN_JSON),
    "PutObjectLegalHold": of_lock(
        "PUT", "legal-hold", HELD | CREATES, xml("LegalHold/Status", "ON"), {"legal_hold": True}
    ),
    "PutBucketAcl": [Route("PUT /box?acl", ACL)],
    "PutBucketOwnershipControls": [
        Route(
            "PUT /box?ownershipControls",
            OWNERSHIP,
            xml("OwnershipControls/Rule/ObjectOwnership", "ObjectWriter"),
        ),
        Route("DELETE /box?ownershipControls"),
    ],
    "CreateBucket": [
        Route("PUT /FRESH", ACL | OWNERSHIP),
        Route("PUT /v1/buckets/FRESH"),
        Route("POST /create/bucket/", body=form(name="FRESH")),
    ],
}
"""The routes by action. Those that only configure a bucket are found by `test_policy_matrix`."""
