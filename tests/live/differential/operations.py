"""The requests of real clients: those that botocore builds, and the manual's examples for curl."""

import hashlib
import json
from functools import partial
from typing import Any
from urllib.parse import parse_qsl

import botocore.serialize
import botocore.session
from attrs import evolve

from tests.live.differential.node import ClientRequest, api_request

BUCKET = "BUCKET"
UPLOAD = "UPLOAD"
"""Placeholders for the bucket and the upload ID of a case."""

_MODEL = botocore.session.get_session().get_service_model("s3")
_SERIALIZER = botocore.serialize.create_serializer("rest-xml")


def s3_request(operation: str, **arguments: Any) -> ClientRequest:
    """Build a request with botocore. The bucket, key and upload ID have defaults."""
    model = _MODEL.operation_model(operation)
    defaults = {"Bucket": BUCKET, "Key": "doc", "UploadId": UPLOAD}
    required = {n: v for n, v in defaults.items() if n in model.input_shape.required_members}
    built = _SERIALIZER.serialize_to_request(required | arguments, model)
    path, _, fixed = built["url_path"].partition("?")
    query = [*parse_qsl(fixed, keep_blank_values=True), *dict(built["query_string"]).items()]
    pairs = tuple((name, str(value)) for name, value in query)
    body = built["body"].encode() if isinstance(built["body"], str) else built["body"]
    return ClientRequest(built["method"], path, pairs, built["headers"], body)


_TAGS = {"TagSet": [{"Key": "kind", "Value": "report"}]}
_GRANT = {"Grantee": {"Type": "CanonicalUser", "ID": "root"}, "Permission": "READ"}
_ACL = {"Owner": {"ID": "root"}, "Grants": [_GRANT]}
_PART = {"PartNumber": 1, "ETag": hashlib.md5(b"part").hexdigest()}
_EXPIRY = {
    "ID": "logs",
    "Status": "Enabled",
    "Filter": {"Prefix": "logs/"},
    "Expiration": {"Days": 30},
    "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7},
}
_DOWNLOADS = {
    "Effect": "Allow",
    "Principal": "*",
    "Action": ["s3:GetObject", "s3:ListBucket"],
    "Resource": [f"arn:aws:s3:::{BUCKET}", f"arn:aws:s3:::{BUCKET}/*"],
}
_AES = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
_CORS = {"AllowedOrigins": ["*"], "AllowedMethods": ["GET"], "MaxAgeSeconds": 60}
_LOCK = {
    "ObjectLockEnabled": "Enabled",
    "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}},
}

_ARGUMENTS: dict[str, dict[str, Any]] = {
    "ListBuckets": {"Prefix": "absent"},
    "HeadBucket": {},
    "GetBucketLocation": {},
    "ListObjects": {"Delimiter": "/"},
    "ListObjectsV2": {"Prefix": "d", "MaxKeys": 10, "EncodingType": "url"},
    "ListObjectVersions": {},
    "ListMultipartUploads": {"MaxUploads": 100},
    "ListParts": {},
    "GetObject": {"Range": "bytes=1-"},
    "HeadObject": {},
    "GetObjectAttributes": {"ObjectAttributes": ["ETag", "ObjectSize"]},
    "CreateBucket": {"CreateBucketConfiguration": {"LocationConstraint": "us-east-1"}},
    "DeleteBucket": {},
    "PutObject": {"Body": b"new", "ContentType": "text/plain", "Metadata": {"author": "ann"}},
    "CopyObject": {"CopySource": f"{BUCKET}/dir/source"},
    "DeleteObject": {},
    "DeleteObjects": {"Delete": {"Objects": [{"Key": "doc"}, {"Key": "absent"}], "Quiet": False}},
    "CreateMultipartUpload": {},
    "UploadPart": {"PartNumber": 2, "Body": b"more"},
    "UploadPartCopy": {"PartNumber": 2, "CopySource": f"{BUCKET}/dir/source"},
    "CompleteMultipartUpload": {"MultipartUpload": {"Parts": [_PART]}},
    "AbortMultipartUpload": {},
    "PutObjectTagging": {"Tagging": _TAGS},
    "DeleteObjectTagging": {},
    "PutObjectAcl": {"ACL": "public-read"},
    "PutObjectLegalHold": {"LegalHold": {"Status": "ON"}},
    "PutObjectRetention": {"Retention": {"Mode": "GOVERNANCE", "RetainUntilDate": "2099-01-01"}},
    "PutObjectLockConfiguration": {"ObjectLockConfiguration": _LOCK},
    "PutBucketAcl": {"AccessControlPolicy": _ACL},
    "PutBucketCors": {"CORSConfiguration": {"CORSRules": [_CORS]}},
    "PutBucketEncryption": {"ServerSideEncryptionConfiguration": {"Rules": [_AES]}},
    "PutBucketLifecycleConfiguration": {"LifecycleConfiguration": {"Rules": [_EXPIRY]}},
    "DeleteBucketLifecycle": {},
    "PutBucketOwnershipControls": {
        "OwnershipControls": {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    },
    "PutBucketPolicy": {"Policy": json.dumps({"Version": "2012-10-17", "Statement": [_DOWNLOADS]})},
    "PutBucketTagging": {"Tagging": _TAGS},
    "PutBucketVersioning": {"VersioningConfiguration": {"Status": "Enabled"}},
    "PutBucketWebsite": {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}}},
    "PutPublicAccessBlock": {"PublicAccessBlockConfiguration": {"BlockPublicPolicy": True}},
}

_api = partial(ClientRequest, is_s3=False)
_V1 = f"/v1/buckets/{BUCKET}"
_FILE = {"bucket": BUCKET, "name": "doc"}

OPERATIONS = {name: s3_request(name, **arguments) for name, arguments in _ARGUMENTS.items()} | {
    "PostObject": ClientRequest("POST", f"/{BUCKET}", fields={"key": "doc", "file": b"new"}),
    "v1-list": _api("GET", f"{_V1}/objects"),
    "v1-get": _api("GET", f"{_V1}/objects/doc"),
    "v1-put": _api("PUT", f"{_V1}/objects/doc", body=b"new"),
    "v1-delete": _api("DELETE", f"{_V1}/objects/doc"),
    "v1-publish": api_request(f"PATCH {_V1}", {"public": "read"}),
    "v1-delete-bucket": _api("DELETE", _V1, (("recursive", "true"),)),
    "form-read": _api("POST", "/read/file/", fields=_FILE),
    "form-update": _api("POST", "/update/file/", fields={**_FILE, "file": b"new"}),
    "form-delete": _api("POST", "/delete/file/", fields=_FILE),
    "form-delete-bucket": _api("POST", "/delete/bucket/", fields={"name": BUCKET}),
}
OPERATIONS |= {
    f"presigned-{name}": evolve(OPERATIONS[name], credentials="presigned")
    for name in ("GetObject", "PutObject", "DeleteObject", "UploadPart", "v1-get", "v1-put")
}
OPERATIONS["anonymous-ListObjectsV2"] = evolve(OPERATIONS["ListObjectsV2"], credentials="none")
