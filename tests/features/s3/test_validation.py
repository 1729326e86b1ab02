"""Parameters, headers and XML elements are rejected only if ignoring them changes the result."""

import base64
import hashlib
from collections.abc import Iterator
from typing import Any

import botocore.session
import pytest

from dynamo.features.s3.api import OPERATIONS
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.validation.documents import SCHEMAS, parse_schema_children
from dynamo.features.s3.xml import parse_xml
from tests.support.logs import hearing
from tests.support.s3 import API_PORT, S3Cluster
from tests.support.s3_users import Users
from tests.support.signing import Signer

REJECTED = (501, "NotImplemented")


@pytest.fixture(scope="module")
def s3() -> S3Cluster:
    made = S3Cluster(1)
    made.make_bucket()
    made.put("kept", b"old")
    return made


@pytest.fixture(scope="module")
def aws_operations() -> list[Any]:
    model = botocore.session.get_session().get_service_model("s3")
    return [model.operation_model(name) for name in model.operation_names]


@pytest.mark.parametrize(
    ("request_line", "header"),
    [
        ("GET /box?replication-metrics=2", ""),
        ("GET /box?replication-check", ""),
        ("GET /box?list-type=2&suffix=.tmp", ""),
        ("GET /box?list-type=2&marker=m", ""),
        ("GET /box?start-after=m", ""),
        ("GET /box?versions&marker=m", ""),
        ("GET /box/kept?lambdaArn=redact", ""),
        ("GET /?Action=GetSessionToken", ""),
        ("DELETE /box/kept?versionid=1", ""),
        ("DELETE /box?prefix=tmp/", ""),
        ("DELETE /box?lifecycle&id=one-rule", ""),
        ("PUT /box/kept?uploadid=1&partnumber=1", ""),
        ("PUT /box/kept?x-amz-server-side-encryption=AES256", ""),
        ("PUT /box/kept?If-None-Match=*", ""),
        ("GET /box?list-type=2&prefix=a.zip/", "x-minio-extract: true"),
        ("PUT /box/kept", "x-minio-replication-server-side-encryption-iv: AAAA"),
        ("PUT /box/kept", "x-amz-object-lock-retain-until: 2100-01-01"),
        ("PUT /box/kept", "x-amz-server-side-encryption-key: k"),
        ("GET /box?Prefix=tmp/", ""),
        ("PUT /box/kept", "content-range: bytes 3-5/6"),
        ("PUT /box/kept", "x-amz-copy-source-range: bytes=0-1"),
        ("DELETE /box/kept", "x-amz-delete-if-unmodified-since: 2020-01-01"),
        ("DELETE /box/kept?tagging", 'if-match: "other"'),
        ("DELETE /box/kept", "x-amz-mfa: device 123456"),
    ],
)
def test_what_would_be_ignored_is_rejected(s3: S3Cluster, request_line: str, header: str) -> None:
    headers = dict([header.split(": ")] if header else [])
    assert s3.ask(*request_line.split(), headers=headers).error == REJECTED
    assert s3.get("kept").body == b"old"


@pytest.mark.long
def test_no_operation_rejects_an_unknown_name(s3: S3Cluster) -> None:
    headers = {"x-minio-invented": "true", "x-amz-invented": "1"}
    for op in OPERATIONS:
        path = f"{op.path}?{op.sub_resources}&Version=2006-03-01"
        assert s3.ask(op.method, path, headers=headers).status != 501, op.name


def test_ignored_names_are_counted_and_logged_once() -> None:
    s3 = S3Cluster(1)
    s3.make_bucket()
    body = nested(("VersioningConfiguration",), "<Status>Enabled</Status><Note/>")
    events = []
    with hearing(events.append):
        for _ in range(2):
            assert s3.ask("PUT", "/box?versioning&app=7", body, {"x-amz-new": "1"}).status == 200
    assert [each["name"] for each in events if "kind" in each] == ["x-amz-new", "app", "Note"]
    metrics = s3.ask("GET", "/metrics", port=API_PORT).body.decode()
    for kind in ("header", "parameter", "element"):
        assert f'dynamo_ignored_options_total{{kind="{kind}"}} 2.0' in metrics


def test_an_ambiguous_filter_is_rejected(s3: S3Cluster) -> None:
    assert s3.ask("GET", "/box?prefix=a&prefix=b").error == (400, "InvalidArgument")


@pytest.mark.parametrize(
    "request_line",
    [
        "GET /box/kept?v=3&width=100&select_type=a&fbclid=x&1700000000",
        "GET /box?list-type=2&x-id=ListObjectsV2&_=17&nocache=1&marker=&fetch-owner=True",
        "GET /?max-keys=1&delimiter=/",
        "GET /box?Version=2006-03-01&list-type=3&metadata=no&max-keys=1&max-keys=2",
        "GET /box?max-uploads=100&uploads=&Version=2006-03-01",
        "GET /box?list-type=2&start-after=a&marker=a",
        "PUT /box/new?upload_id=7&x-amz-acl=private&1700000000&x-trace=",
        "PUT /box/new?x-id=PutObject&customer=7",
        "DELETE /box/new?x-id=DeleteObject",
    ],
)
def test_harmless_additions_are_accepted(s3: S3Cluster, request_line: str) -> None:
    names = ("api-version", "user-agent", "cf-id", "request-payer", "te", "version-id")
    headers = {f"x-amz-{name}": "x" for name in names} | {"x-minio-extract": "false"}
    headers |= {"x-minio-source-mtime": "2020-01-01T00:00:00Z", "x-minio-source-etag": "0"}
    assert s3.ask(*request_line.split(), headers=headers).status in (200, 204)


@pytest.mark.long
def test_only_known_gaps_of_the_aws_model_are_rejected(
    s3: S3Cluster, aws_operations: list[Any]
) -> None:
    routes = {op.name: op for op in OPERATIONS}
    rejected = set()
    for model in (each for each in aws_operations if each.name in routes):
        op = routes[model.name]
        for member in model.input_shape.members.values():
            place, name = map(member.serialization.get, ("location", "name"))
            if place in ("header", "querystring"):
                query = f"{op.sub_resources}&{name}=1" if place != "header" else op.sub_resources
                headers = {name: "1"} if place == "header" and name != "Content-Length" else {}
                if s3.ask(op.method, f"{op.path}?{query}", headers=headers).status == 501:
                    rejected.add(name.removeprefix("x-amz-").partition("-duration")[0])
    assert rejected == {
        *("mfa", "write-offset-bytes", "if-match-initiated-time"),
        *("object-lock-event-hold", "bucket-namespace"),
    }


def paths_in(schema: dict[str, str], *path: str) -> Iterator[tuple[str, ...]]:
    yield path
    for child, suffix in parse_schema_children(schema.get(path[-1], "")).items():
        if child and suffix not in ("!", "?"):
            yield from paths_in(schema, *path, child)


def nested(path: tuple[str, ...], inner: str) -> bytes:
    for name in reversed(path):
        inner = f"<{name}>{inner}</{name}>"
    return inner.encode()


@pytest.mark.parametrize("root", SCHEMAS)
def test_an_unknown_element_is_removed_unless_it_is_in_a_rule_or_a_value(root: str) -> None:
    for path in paths_in(SCHEMAS[root], root):
        document = nested(path, "<Invented/>")
        if "" in parse_schema_children(SCHEMAS[root].get(path[-1], ".")):
            with pytest.raises(S3Error, match="Invented"):
                parse_xml(document, root)
        else:
            assert [each.tag for each in parse_xml(document, root).iter()] == list(path)


@pytest.mark.parametrize(
    ("path", "inner"),
    [
        ("LifecycleConfiguration/Rule", "<Filtre/>"),
        ("LifecycleConfiguration/Rule/Filter", "<Prefix/>logs/"),
        ("LifecycleConfiguration/Rule/Filter", "<Suffix>.tmp</Suffix>"),
        ("Delete/Object", "<Key>k</Key><Version>1</Version>"),
        ("PublicAccessBlockConfiguration", "<BlockPublicAcl>true</BlockPublicAcl>"),
        ("VersioningConfiguration", "<MFAdelete>Enabled</MFAdelete>"),
    ],
)
def test_a_mistyped_restriction_is_rejected(path: str, inner: str) -> None:
    with pytest.raises(S3Error):
        parse_xml(nested(tuple(path.split("/")), inner), path.partition("/")[0])


def test_the_schemas_cover_the_aws_model(aws_operations: list[Any]) -> None:
    def compare(schema: dict[str, str], name: str, shape: Any) -> None:
        known = parse_schema_children(schema.get(name, ""))
        members = {"": shape.member} if shape.type_name == "list" else getattr(shape, "members", {})
        for field, member in members.items():
            child = member.serialization.get("name", field)
            if child != "xsi:type" and known.get(child, known.get("")) != "!":
                assert child in known
                is_flat = member.serialization.get("flattened")
                compare(schema, child, member.member if is_flat else member)

    compared = set()
    for shape in (each.input_shape for each in aws_operations):
        body = shape.members.get(shape.serialization.get("payload"))
        if body is not None and (root := body.serialization.get("name")) in SCHEMAS:
            compare(SCHEMAS[root], root, body)
            compared.add(root)
    assert compared == SCHEMAS.keys()


@pytest.mark.parametrize(
    ("more", "status"),
    [
        ("<ExcludedPrefixes><Prefix>tmp/</Prefix></ExcludedPrefixes>", 501),
        ("<ExcludeFolders>true</ExcludeFolders>", 501),
        ("<MFADelete>Enabled</MFADelete>", 501),
        ("<Status>Suspended</Status>", 400),
        (",<Status>Enabled</Status>,<ExcludedPrefixes/>", 200),
        ("<ExcludeFolders>false</ExcludeFolders><MfaDelete>Disabled</MfaDelete>", 200),
    ],
)
def test_versioning_with_exceptions_is_rejected(s3: S3Cluster, more: str, status: int) -> None:
    s3.make_bucket("versioned")
    body = nested(("VersioningConfiguration",), f"<Status>Enabled</Status>{more}")
    assert s3.ask("PUT", "/versioned?versioning", body).status == status


def test_mfa_delete_is_returned_once_a_client_has_disabled_it(s3: S3Cluster) -> None:
    s3.make_bucket("mfa")
    off = ["Disabled"]
    for more, returned in (("", []), ("<MfaDelete>Disabled</MfaDelete>", off), ("", off)):
        body = nested(("VersioningConfiguration",), f"<Status>Enabled</Status>{more}")
        assert s3.ask("PUT", "/mfa?versioning", body).status == 200
        assert s3.ask("GET", "/mfa?versioning").texts("MfaDelete") == returned


@pytest.mark.long
def test_a_signed_header_may_be_in_the_query_of_a_presigned_url() -> None:
    users = Users()
    path = f"{users.make_bucket()}/k"
    signer = Signer(users.keys["main"]["id"], users.keys["main"]["secret"], "localhost")
    signed = {"x-amz-acl": "public-read", "x-amz-meta-user": "7"}
    url = signer.link("PUT", path, users.s3.cluster.wall_ms() / 1000, signed, **signed)
    assert users.s3.ask("PUT", url, b"x", {"x-amz-meta-user": "8"}).status == 403
    assert users.s3.ask("PUT", url.replace("user=7", "user=8"), b"x").status == 403
    assert users.s3.ask("PUT", url, b"x").status == 200
    assert users.ask("", "GET", path).headers["x-amz-meta-user"] == "7"


def test_a_presigned_upload_honours_the_checksum_and_headers_in_its_query() -> None:
    users = Users()
    path, key = f"{users.make_bucket()}/k", users.keys["main"]
    signer, now = Signer(key["id"], key["secret"], "localhost"), users.s3.cluster.wall_ms() / 1000
    for signed, status in ((b"other", 400), (b"", 200), (b"body", 200)):
        checksum = base64.b64encode(hashlib.sha256(signed).digest()).decode()
        url = signer.link("PUT", path, now, x_amz_checksum_sha256=checksum, Cache_Control="private")
        assert users.s3.ask("PUT", url, b"body").status == status
    assert users.ask("main", "HEAD", path).headers["cache-control"] == "private"
