"""Sends each request to a bucket of its own, and records the response and the bucket's state."""

import re
from typing import Any

from attrs import evolve

from tests.live.differential.extras import draw_cases
from tests.live.differential.node import SEED, ClientRequest, Node
from tests.live.differential.operations import BUCKET, OPERATIONS, UPLOAD, s3_request
from tests.live.differential.outcomes import Outcome, describe, flatten
from tests.live.differential.response_fields import read_response_fields

_PREPARATIONS = (
    (".*(LegalHold|Retention|Lock)", s3_request("CreateBucket", ObjectLockEnabledForBucket=True)),
    ("(?!CreateBucket|.*(LegalHold|Retention|Lock))", s3_request("CreateBucket")),
    ("(?!(Create|Delete)Bucket$)", s3_request("PutObject", Body=b"old", Tagging="keep=yes")),
    (
        ".*(Copy|[Ll]ist|[Dd]elete(?!Bucket))",
        s3_request("PutObject", Key="dir/source", Body=b"source"),
    ),
    ("(?!Create).*(Upload|Part)", s3_request("CreateMultipartUpload")),
    ("(?!Create).*(Upload|Part)", s3_request("UploadPart", PartNumber=1, Body=b"part")),
    ("DeleteBucketLifecycle", OPERATIONS["PutBucketLifecycleConfiguration"]),
    ("anonymous", OPERATIONS["PutBucketPolicy"]),
)
"""The requests that precede a case, each with a pattern for the operations that need it."""

_STATE = {
    "versions": s3_request("ListObjectVersions"),
    "object": s3_request("GetObject"),
    "anonymous": evolve(s3_request("HeadObject"), credentials="none"),
}
_STATE_OF_UPLOADS = {
    "uploads": s3_request("ListMultipartUploads"),
    "parts": s3_request("ListParts"),
}


def run_requests(node: Node) -> dict[str, Outcome]:
    outcomes = read_response_fields(node)
    for number, (case, operation, request) in enumerate(draw_cases(SEED)):
        outcomes[case] = _run_case(node, f"case-{number}", operation, request)
        assert case != operation or outcomes[case].succeeded, (case, outcomes[case])
    return outcomes


def _run_case(node: Node, bucket: str, operation: str, request: ClientRequest) -> Outcome:
    upload = "none"
    for pattern, preparation in _PREPARATIONS:
        if re.match(pattern, operation):
            prepared = node.require(address(preparation, bucket, upload))
            if found := re.search("<UploadId>(.*?)<", prepared.body.decode()):
                upload = found[1]
    answer = node.send(address(request, bucket, upload))
    if answer.status >= 300:
        return Outcome(False, answer.status, error=answer.body.decode()[:250])
    seen = {"response": describe(answer)}
    for name, probe in _choose_probes(operation).items():
        seen[name] = describe(node.send(address(probe, bucket, upload)))
    return Outcome(True, answer.status, dict(flatten(seen)))


def _choose_probes(operation: str) -> dict[str, ClientRequest]:
    """Return the requests that show the effect of an operation."""
    plain = OPERATIONS[operation]
    if plain.method in ("GET", "HEAD"):
        return {}
    if "Upload" in operation:
        return _STATE | _STATE_OF_UPLOADS
    if plain.is_s3 and plain.query and plain.method != "POST":
        return _STATE | {"setting": ClientRequest("GET", plain.path, plain.query)}
    return _STATE


def address(request: ClientRequest, bucket: str, upload: str = "") -> ClientRequest:
    """Replace the placeholders of a request."""

    def fill(value: Any) -> Any:
        if isinstance(value, bytes):
            return fill(value.decode()).encode()
        return value.replace(BUCKET, bucket).replace(UPLOAD, upload)

    return evolve(
        request,
        path=fill(request.path),
        query=tuple((name, fill(value)) for name, value in request.query),
        headers={name: fill(value) for name, value in request.headers.items()},
        fields={name: fill(value) for name, value in request.fields.items()},
        body=fill(request.body),
    )
