"""Access to S3 with several users: buckets, policies, ACLs, CORS and forms."""

import base64
import gc
import hashlib
import hmac
import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

import pytest
from twisted.internet.protocol import ClientFactory
from twisted.internet.testing import AccumulatingProtocol

from dynamo.features.access.authorizer import AuthorizationSources
from dynamo.features.access.rules.signature_v2 import sign_v2
from dynamo.http.request import Request
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.http import multipart
from tests.support.s3 import BUCKET, Answer, S3Cluster, request_of
from tests.support.s3_users import Users

_TAGGING = b"<Tagging><TagSet/></Tagging>"


@pytest.fixture(scope="module")
def users() -> Users:
    return Users()


@pytest.mark.long
def test_an_answered_request_is_freed_without_the_garbage_collector(users: Users) -> None:
    path = f"{users.make_bucket()}/freed"
    gc.disable()
    try:
        assert users.ask("main", "PUT", path, b"body").status == 200
        assert users.ask("main", "GET", path).body == b"body"
        left = [each.path.decode() for each in gc.get_objects() if type(each) is Request]
    finally:
        gc.enable()
    assert path not in left


def test_bucket_belongs_to_its_creator(users: Users) -> None:
    bucket = users.make_bucket()
    assert users.ask("main", "PUT", bucket).status == 200, "made again, in us-east-1"
    assert users.ask("alt", "PUT", bucket).error == (409, "BucketAlreadyExists")
    assert users.ask("", "PUT", bucket).error == (403, "AccessDenied")
    assert users.can("GET", bucket) == users.can("HEAD", bucket) == "main"
    assert users.can("PUT", f"{bucket}/k") == "main"
    listed = {user: users.ask(user, "GET", "/").texts("Buckets/Bucket/Name") for user in users.keys}
    assert [user for user, names in listed.items() if bucket[1:] in names] == ["main"]
    assert users.ask("main", "GET", "/").text("Owner/DisplayName") == "main"
    assert users.ask("", "GET", "/").error == (403, "AccessDenied")


def test_everybody_learns_that_a_bucket_does_not_exist(users: Users) -> None:
    for user in ("main", ""):
        for method, path in (("GET", ""), ("GET", "/k"), ("PUT", "/k"), ("DELETE", "")):
            answer = users.ask(user, method, f"/nowhere{path}")
            assert answer.error == (404, "NoSuchBucket")


@pytest.mark.parametrize(
    ("canned", "lists", "writes"),
    [
        ("private", "main", "main"),
        ("public-read", "main alt third -", "main"),
        ("public-read-write", "main alt third -", "main alt third -"),
        ("authenticated-read", "main alt third", "main"),
    ],
)
def test_a_canned_acl_opens_a_bucket_to_those_it_names(
    users: Users, canned: str, lists: str, writes: str
) -> None:
    bucket = users.make_bucket(x_amz_acl=canned)
    assert users.can("GET", bucket) == lists
    stored = (
        user
        for user in (*users.keys, "")
        if users.ask(user, "PUT", f"{bucket}/k{user}").status == 200
    )
    assert " ".join(user or "-" for user in stored) == writes
    assert users.can("GET", f"{bucket}?acl") == "main"


def test_an_acl_lists_groups_first(users: Users) -> None:
    shown = users.ask("main", "GET", users.make_bucket(x_amz_acl="public-read-write") + "?acl")
    assert shown.texts("AccessControlList/Grant/Permission") == ["READ", "WRITE", "FULL_CONTROL"]


def ways_to_change(bucket: str, key: str) -> list[tuple[str, str, bytes, dict[str, str], int]]:
    """Return a request for each way to replace or delete a file."""
    path, file = f"{bucket}/{key}", f"/v1/buckets{bucket}/objects/{key}"
    names = ("bucket", bucket[1:].encode(), None), ("name", key.encode(), None)
    forms = {
        (bucket, S3_PORT): multipart(("key", key.encode(), None), ("file", b"new", "a")),
        ("/update/file/", API_PORT): multipart(*names, ("file", b"new", "a")),
        ("/delete/file/", API_PORT): multipart(*names),
    }
    many = f"<Delete><Object><Key>{key}</Key></Object></Delete>".encode()
    digest = {"Content-MD5": base64.b64encode(hashlib.md5(many).digest()).decode()}
    return [
        ("PUT", path, b"new", {}, S3_PORT),
        ("PUT", path, b"", {"x-amz-copy-source": f"{bucket}/source"}, S3_PORT),
        ("DELETE", path, b"", {}, S3_PORT),
        ("POST", f"{bucket}?delete", many, digest, S3_PORT),
        ("PUT", file, b"new", {}, API_PORT),
        ("DELETE", file, b"", {}, API_PORT),
        *(
            ("POST", to, body, {"Content-Type": kind}, port)
            for (to, port), (body, kind) in forms.items()
        ),
    ]


@pytest.mark.parametrize(
    ("owner", "user"),
    [("main", "alt"), ("main", ""), ("third", "alt"), ("alt", "alt"), ("alt", "main")],
)
def test_write_in_an_acl_spares_the_files_of_others(users: Users, owner: str, user: str) -> None:
    bucket, public = users.make_bucket(x_amz_acl="public-read-write"), {"x-amz-acl": "public-read"}
    users.ask("main", "PUT", f"{bucket}/source", b"new", public)
    for number in range(len(ways_to_change(bucket, ""))):
        path, way = f"{bucket}/k{number}", ways_to_change(bucket, f"k{number}")[number]
        etag = users.ask(owner, "PUT", path, b"old", public).headers["etag"]
        answer = users.ask(user, *way)
        is_kept = etag in users.ask("main", "GET", f"{bucket}?prefix=k{number}").texts(
            "Contents/ETag"
        )
        assert is_kept == (user not in (owner, "main")), (way, answer)
        assert (b"belongs to another user" in answer.body) == is_kept, (way, answer)


@pytest.mark.parametrize("own_condition", [{}, {"If-Match": "*"}])
def test_guest_spares_a_file_created_after_the_permission_check(users, monkeypatch, own_condition):
    async def find_nothing(bucket, key, *options):
        return []

    monkeypatch.setattr(AuthorizationSources, "find_file", staticmethod(find_nothing))
    bucket, public = users.make_bucket(x_amz_acl="public-read-write"), {"x-amz-acl": "public-read"}
    users.ask("main", "PUT", f"{bucket}/source", b"new", public)
    users.ask("main", "PUT", f"{bucket}/k", b"old")
    for method, path, body, headers, port in ways_to_change(bucket, "k"):
        if method == "POST" and own_condition:
            continue
        answer = users.ask("alt", method, path, body, headers | own_condition, port)
        assert answer.status == 412 if own_condition else b"belongs to another" in answer.body
        assert users.ask("main", "GET", f"{bucket}/k").body == b"old", (method, path)


def test_one_of_several_concurrent_guest_writes_wins(users: Users) -> None:
    path = users.make_bucket(x_amz_acl="public-read-write") + "/k"
    keys = [users.keys[name] for name in ("alt", "third")]
    headers = [{"Authorization": f"Bearer {key['id']}.{key['secret']}"} for key in keys]
    answers = users.s3.send_together(*(request_of("PUT", path, b"x", each) for each in headers))
    assert sorted(answer.error for answer in answers) == [(200, ""), (403, "AccessDenied")]
    assert users.can("GET", path) == ("alt" if answers[0].status == 200 else "third")


def test_a_guest_writes_into_a_bucket_that_takes_no_conditions(users: Users) -> None:
    assert users.ask("main", "PUT", "/v1/buckets/sloppy", port=API_PORT).status == 201
    opened = users.ask("main", "PUT", "/sloppy?acl", headers={"x-amz-acl": "public-read-write"})
    assert opened.status == 200
    assert users.can("PUT", "/sloppy/k") == "main"
    assert [users.ask("alt", each, "/sloppy/new").status for each in ("PUT", "DELETE")] == [
        200,
        204,
    ]


@pytest.mark.parametrize("is_taken", [False, True])
def test_a_slow_upload_does_not_replace_what_another_stored_meanwhile(
    users: Users, is_taken: bool
) -> None:
    path = users.make_bucket(x_amz_acl="public-read-write") + "/k"
    cluster, request = users.s3.cluster, request_of("PUT", path, b"x" * 100_000)
    client = AccumulatingProtocol()
    factory = ClientFactory.forProtocol(lambda: client)
    factory.protocolConnectionMade = None
    users.s3.reactor.connectTCP(cluster.nodes["n1"].machine.ip, S3_PORT, factory)
    cluster.until(lambda: bool(client.made), "the client is connected", 1)
    client.transport.write(request[:-1])
    cluster.pass_time(1)
    if is_taken:
        users.ask("main", "PUT", path, b"old")
    client.transport.write(request[-1:])
    cluster.pass_time(1)
    assert client.data.startswith(b"HTTP/1.1 403" if is_taken else b"HTTP/1.1 200")
    assert len(users.ask("main", "GET", path).body) == (3 if is_taken else 100_000)


def test_a_multipart_upload_does_not_replace_what_another_stored_meanwhile(users: Users) -> None:
    path = users.make_bucket(x_amz_acl="public-read-write") + "/k"
    upload = f"{path}?uploadId=" + users.ask("alt", "POST", f"{path}?uploads").text("UploadId")
    etag = users.ask("alt", "PUT", f"{upload}&partNumber=1", b"new").headers["etag"]
    users.ask("main", "PUT", path, b"old")
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    assert users.ask("alt", "POST", upload, body).error == (403, "AccessDenied")
    assert users.ask("main", "GET", path).body == b"old"
    assert users.ask("alt", "DELETE", upload).status == 204


def test_a_bucket_can_be_opened_to_single_users(users: Users) -> None:
    bucket = users.make_bucket()
    alt = users.keys["alt"]["id"]
    grant = {
        "x-amz-grant-read": f'id="{alt}" , ID = {alt} ',
        "x-amz-grant-write-acp": "emailAddress=third@example.com",
    }
    assert users.ask("main", "PUT", f"{bucket}?acl", headers=grant).status == 200
    assert users.can("GET", bucket) == "main alt"
    shown = users.ask("main", "GET", f"{bucket}?acl")
    assert shown.texts("AccessControlList/Grant/Permission") == ["READ", "WRITE_ACP"]
    assert shown.texts("AccessControlList/Grant/Grantee/DisplayName") == ["alt", "third"]
    assert (
        users.ask("third", "PUT", f"{bucket}?acl", headers={"x-amz-acl": "private"}).status == 200
    )
    assert users.can("GET", bucket) == "main"


@pytest.mark.parametrize(
    ("headers", "body", "error"),
    [
        ({"x-amz-acl": "friends"}, b"", (400, "InvalidArgument")),
        ({"x-amz-grant-read": "id=DKNOBODY"}, b"", (400, "InvalidArgument")),
        ({"x-amz-grant-read": "uri=http://example.com"}, b"", (400, "InvalidArgument")),
        ({"x-amz-grant-read": "somebody"}, b"", (400, "InvalidArgument")),
        ({"x-amz-grant-read": f'id={" " * 5000}"x"y'}, b"", (400, "InvalidArgument")),
        (
            {"x-amz-grant-read": "emailAddress=x@example.com"},
            b"",
            (400, "UnresolvableGrantByEmailAddress"),
        ),
        ({"x-amz-acl": "private", "x-amz-grant-read": "id=x"}, b"", (400, "InvalidRequest")),
        ({"x-amz-acl": "private"}, b"<AccessControlPolicy/>", (400, "UnexpectedContent")),
        ({}, b"", (400, "MalformedACLError")),
        ({}, b"<AccessControlPolicy/>", (400, "MalformedACLError")),
    ],
)
def test_faulty_acls_are_rejected(
    users: Users, headers: dict[str, str], body: bytes, error: tuple[int, str]
) -> None:
    bucket = users.make_bucket()
    assert users.ask("main", "PUT", f"{bucket}?acl", body, headers).error == error


@pytest.mark.parametrize(
    ("canned", "reads"),
    [
        ("private", "main"),
        ("public-read", "main alt third -"),
        ("authenticated-read", "main alt third"),
    ],
)
def test_a_canned_acl_opens_an_object_to_those_it_names(
    users: Users, canned: str, reads: str
) -> None:
    path = f"{users.make_bucket()}/k"
    assert users.ask("main", "PUT", path, b"1", {"x-amz-acl": canned}).status == 200
    assert users.can("GET", path) == reads
    users.ask("main", "PUT", path, b"2")
    assert users.can("GET", path) == "main", "a new version has an ACL of its own"
    before = users.ask("main", "HEAD", path).headers
    assert users.ask("main", "PUT", f"{path}?acl", headers={"x-amz-acl": canned}).status == 200
    assert users.can("GET", path) == reads
    assert users.can("GET", f"{path}?acl") == "main"
    after = users.ask("main", "HEAD", path).headers
    assert after["last-modified"] == before["last-modified"]
    assert after["etag"] == before["etag"]


def test_a_copy_gets_an_acl_of_its_own(users: Users) -> None:
    bucket = users.make_bucket()
    users.ask("main", "PUT", f"{bucket}/a", b"1", {"x-amz-acl": "public-read"})
    users.ask("main", "PUT", f"{bucket}/b", headers={"x-amz-copy-source": f"{bucket}/a"})
    assert users.can("GET", f"{bucket}/b") == "main"


def test_only_clients_that_may_list_learn_that_an_object_is_missing(users: Users) -> None:
    path = f"{users.make_bucket()}/missing"
    assert users.ask("main", "GET", path).error == (404, "NoSuchKey")
    assert users.ask("alt", "GET", path).error == (403, "AccessDenied")
    public = f"{users.make_bucket(x_amz_acl='public-read')}/missing"
    assert users.ask("", "GET", public).error == (404, "NoSuchKey")


def test_a_client_that_may_list_a_prefix_learns_what_is_missing_there(users: Users) -> None:
    bucket = users.make_bucket()
    rule = {"Effect": "Allow", "Principal": "*", "Resource": f"arn:aws:s3:::{bucket[1:]}"}
    rule |= {"Action": "s3:ListBucket", "Condition": {"StringLike": {"s3:prefix": "open/*"}}}
    policy = json.dumps({"Statement": rule}).encode()
    assert users.ask("main", "PUT", f"{bucket}?policy", policy).status == 204
    for method in ("GET", "HEAD"):
        assert users.ask("alt", method, f"{bucket}/open/k").status == 404
        assert users.ask("alt", method, f"{bucket}/closed/k").status == 403
        assert users.ask("alt", method, f"{bucket}/closed/k?prefix=open/").status == 403


def test_a_policy_cannot_allow_something_to_all_but_one(users: Users) -> None:
    bucket = users.make_bucket()
    rule = {"NotPrincipal": {"AWS": users.keys["main"]["id"]}, "Action": "s3:ListBucket"}
    for effect, error in (("Allow", (400, "MalformedPolicy")), ("Deny", (204, ""))):
        policy = {"Statement": {**rule, "Effect": effect, "Resource": f"arn:aws:s3:::{bucket[1:]}"}}
        answer = users.ask("main", "PUT", f"{bucket}?policy", json.dumps(policy).encode())
        assert answer.error == error


@pytest.mark.parametrize("query", ["", "?acl", "?tagging", "?attributes", "?versionId=null"])
@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "DELETE"])
def test_access_denied_does_not_reveal_object_existence(
    users: Users, method: str, query: str
) -> None:
    bucket = users.make_bucket()
    users.ask("main", "PUT", f"{bucket}/1")
    for user in ("alt", ""):
        there, missing = (
            users.ask(user, method, f"{bucket}/{key}{query}", _TAGGING) for key in (1, 2)
        )
        assert there.status == missing.status
        # The answer to a HEAD also has the length of the text.
        assert there.headers["content-length"] == missing.headers["content-length"]


def test_the_source_of_a_copy_is_in_a_bucket(users: Users) -> None:
    """The store keeps access keys beside the buckets, under names that no bucket can have."""
    place = users.make_bucket() + "/copy"
    source = {"x-amz-copy-source": "%00sealing/key"}
    assert users.ask("main", "PUT", place, headers=source).error == (400, "InvalidArgument")


def test_object_of_another_user_is_denied_on_all_ports(users: Users) -> None:
    bucket = users.make_bucket(x_amz_acl="public-read-write")
    path, file = f"{bucket}/k", f"/v1/buckets{bucket}/objects/k"
    users.ask("alt", "PUT", path, b"1")
    assert users.can("GET", path) == "alt"
    assert users.ask("main", "GET", bucket).texts("Contents/Owner/DisplayName") == ["alt"]
    assert users.ask("main", "GET", file, port=API_PORT).status == 403
    assert users.ask("main", "GET", f"/file{path}", port=API_PORT).status == 403
    assert users.ask("main", "GET", f"/v1/ring{path}", port=API_PORT).status == 403
    full = {"x-amz-acl": "bucket-owner-full-control"}
    assert users.ask("alt", "PUT", f"{path}?acl", headers=full).status == 200
    assert users.can("GET", path) == "main alt"
    assert users.ask("main", "GET", file, port=API_PORT).body == b"1"


def test_a_key_that_may_only_write_cannot_publish(users: Users) -> None:
    bucket = users.make_bucket()
    right = f"/v1/buckets{bucket}/keys/{users.keys['alt']['id']}"
    headers = {"Content-Type": "application/json"}
    given = users.ask("main", "PUT", right, b'{"right": "write"}', headers, port=API_PORT)
    assert given.status == 200, given
    assert users.ask("alt", "PUT", f"{bucket}/k", b"1").status == 200
    assert users.can("GET", f"{bucket}/k") == "main", "it uploads for the owner of the bucket"
    public = {"x-amz-acl": "public-read"}
    assert users.ask("alt", "PUT", f"{bucket}/k", b"1", public).error == (403, "AccessDenied")


def test_a_key_with_a_grant_for_a_prefix_finds_its_unfinished_uploads(users: Users) -> None:
    bucket = users.make_bucket()
    right = f"/v1/buckets{bucket}/keys/{users.keys['alt']['id']}"
    given = b'{"right": "write", "prefix": "alt/"}'
    headers = {"Content-Type": "application/json"}
    assert users.ask("main", "PUT", right, given, headers, port=API_PORT).status == 200
    assert users.can("GET", f"{bucket}?location") == "main alt", "some clients ask that first"
    for user, key in (("main", "k"), ("alt", "alt/k")):
        assert users.ask(user, "POST", f"{bucket}/{key}?uploads").status == 200
    assert users.can("GET", f"{bucket}?uploads") == "main"
    assert users.ask("alt", "GET", f"{bucket}?uploads&prefix=alt/").texts("Upload/Key") == ["alt/k"]


def test_policy_allows_and_denies_a_prefix_on_all_ports(users: Users) -> None:
    bucket = users.make_bucket()
    name = bucket[1:]
    users.ask("main", "PUT", f"{bucket}/open/a", b"1")
    assert users.ask("main", "GET", f"{bucket}?policy").error == (404, "NoSuchBucketPolicy")

    def put(effect: str) -> None:
        each = {"Effect": effect, "Principal": "*", "Action": "s3:GetObject"}
        document = {"Statement": {**each, "Resource": f"arn:aws:s3:::{name}/open/*"}}
        answer = users.ask("main", "PUT", f"{bucket}?policy", json.dumps(document).encode())
        assert answer.status == 204, answer

    put("Allow")
    assert users.can("GET", f"{bucket}/open/a") == "main alt third -"
    assert users.can("GET", f"{bucket}/closed") == ""
    assert users.ask("main", "GET", f"{bucket}?policyStatus").text("IsPublic") == "true"
    put("Deny")
    assert users.can("GET", f"{bucket}/open/a") == ""
    file = f"/v1/buckets/{name}/objects/open/a"
    assert users.ask("main", "GET", file, port=API_PORT).status == 403
    assert users.ask("main", "DELETE", f"{bucket}?policy").status == 204
    assert users.ask("main", "GET", file, port=API_PORT).status == 200


def test_policy_that_denies_objects_also_denies_their_checksums(users: Users) -> None:
    bucket = users.make_bucket()
    users.ask("main", "PUT", f"{bucket}/k", b"1")
    rule = {"Effect": "Deny", "Principal": "*", "Resource": f"arn:aws:s3:::{bucket[1:]}/*"}
    for action in ("GetObject", "GetObjectVersion"):
        policy = json.dumps({"Statement": [{**rule, "Action": f"s3:{action}"}]}).encode()
        assert users.ask("main", "PUT", f"{bucket}?policy", policy).status == 204
        version = "&versionId=null" if action == "GetObjectVersion" else ""
        asked = {"x-amz-object-attributes": "Checksum"}
        answer = users.ask("main", "GET", f"{bucket}/k?attributes{version}", headers=asked)
        assert answer.error == (403, "AccessDenied")


def test_policy_denies_uploads_by_tag(users: Users) -> None:
    """Thousands of tags are not compared with the policy, because they are refused anyway."""
    bucket = users.make_bucket()
    rule = {"Effect": "Deny", "Principal": "*", "Resource": f"arn:aws:s3:::{bucket[1:]}/*"}
    asked = {"ForAnyValue:StringEquals": {"s3:RequestObjectTagKeys": "k1"}}
    policy = {"Statement": [{**rule, "Action": "s3:PutObject", "Condition": asked}]}
    assert users.ask("main", "PUT", f"{bucket}?policy", json.dumps(policy).encode()).status == 204
    ten, eleven = ("&".join(f"k{number}=v" for number in range(count)) for count in (10, 11))
    for tags, error in (
        (ten, (403, "AccessDenied")),
        (ten + "&" * 20, (403, "AccessDenied")),
        (eleven, (400, "InvalidTag")),
    ):
        headers = {"x-amz-tagging": tags}
        assert users.ask("main", "PUT", f"{bucket}/k", b"1", headers).error == error


def test_a_policy_gives_each_user_a_folder(users: Users) -> None:
    bucket, folder = users.make_bucket(), users.keys["alt"]["id"]
    users.ask("main", "PUT", f"{bucket}/{folder}/a", b"1")
    each = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    mine = {**each, "Resource": f"arn:aws:s3:::{bucket[1:]}/${{aws:username}}/*"}
    document = {"Version": "2012-10-17", "Statement": mine}
    answer = users.ask("main", "PUT", f"{bucket}?policy", json.dumps(document).encode())
    assert answer.status == 204, answer
    assert users.can("GET", f"{bucket}/{folder}/a") == "main alt"


@pytest.mark.parametrize(
    ("key", "value", "readers"),
    [
        ("aws:PrincipalAccount", "alt", "main alt"),
        ("aws:PrincipalType", "Anonymous", "main -"),
        ("aws:ResourceAccount", "main", "main alt third -"),
        ("aws:SourceVpc", "vpc-1", "main"),
    ],
)
def test_conditions_about_clients(users: Users, key: str, value: str, readers: str) -> None:
    bucket = users.make_bucket()
    users.ask("main", "PUT", f"{bucket}/a", b"1")
    wanted = users.keys[value]["id"] if value in users.keys else value
    each = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    condition = {"Condition": {"StringEquals": {key: wanted}}}
    document = {"Statement": {**each, **condition, "Resource": f"arn:aws:s3:::{bucket[1:]}/*"}}
    answer = users.ask("main", "PUT", f"{bucket}?policy", json.dumps(document).encode())
    assert answer.status == 204, answer
    assert users.can("GET", f"{bucket}/a") == readers


def test_a_policy_that_is_not_understood_is_rejected(users: Users) -> None:
    bucket = users.make_bucket()
    each = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket[1:]}"}
    for document in (
        {"Statement": {**each, "Principal": {"AWS": "DKNOBODY"}}},
        {"Statement": {**each, "Principal": "*", "Until": "tomorrow"}},
        {},
    ):
        answer = users.ask("main", "PUT", f"{bucket}?policy", json.dumps(document).encode())
        assert answer.error == (400, "MalformedPolicy")


def test_error_message_replaces_unencodable_characters(users: Users) -> None:
    policy = rb'{"\ud800": "half of a character"}'
    answer = users.ask("main", "PUT", f"{users.make_bucket()}?policy", policy)
    assert (answer.error, (answer.text("Message") or "")[-2:]) == ((400, "MalformedPolicy"), "?.")


def test_public_access_block_rejects_making_the_bucket_public(users: Users) -> None:
    bucket = users.make_bucket()
    assert users.ask("main", "GET", f"{bucket}?publicAccessBlock").status == 404
    options = "".join(f"<{name}>true</{name}>" for name in ("BlockPublicAcls", "BlockPublicPolicy"))
    body = f"<PublicAccessBlockConfiguration>{options}</PublicAccessBlockConfiguration>".encode()
    assert users.ask("main", "PUT", f"{bucket}?publicAccessBlock", body).status == 200
    shown = users.ask("main", "GET", f"{bucket}?publicAccessBlock")
    assert [each.text for each in shown.xml] == ["true", "false", "true", "false"]
    public = {"x-amz-acl": "public-read"}
    for path in (f"{bucket}?acl", bucket):
        answer = users.ask("main", "PUT", path, headers=public)
        assert answer.error == (403, "AccessDenied"), "also if the bucket is made again"
    each = {"Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket"}
    document = {"Statement": {**each, "Resource": f"arn:aws:s3:::{bucket[1:]}"}}
    answer = users.ask("main", "PUT", f"{bucket}?policy", json.dumps(document).encode())
    assert answer.error == (403, "AccessDenied")


def test_ownership_controls_switch_acls_off(users: Users) -> None:
    bucket = users.make_bucket(x_amz_acl="public-read")
    assert users.ask("main", "GET", f"{bucket}?ownershipControls").status == 404
    rule = "<Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule>"
    body = f"<OwnershipControls>{rule}</OwnershipControls>".encode()
    refused = users.ask("main", "PUT", f"{bucket}?ownershipControls", body)
    assert refused.error == (400, "InvalidBucketAclWithObjectOwnership")
    private = {"x-amz-acl": "private"}
    assert users.ask("main", "PUT", f"{bucket}?acl", headers=private).status == 200
    assert users.ask("main", "PUT", f"{bucket}?ownershipControls", body).status == 200
    for canned in ("public-read", "private", "bucket-owner-read"):
        for path in (f"{bucket}?acl", f"{bucket}/k"):
            answer = users.ask("main", "PUT", path, headers={"x-amz-acl": canned})
            assert answer.error == (400, "AccessControlListNotSupported")
    for name, value in (
        ("x-amz-acl", "bucket-owner-full-control"),
        ("x-amz-grant-full-control", f"id={users.keys['main']['id']}"),
    ):
        assert users.ask("main", "PUT", f"{bucket}/k", headers={name: value}).status == 200


def test_cross_origin_requests_need_a_cors_rule(users: Users) -> None:
    bucket = users.make_bucket(x_amz_acl="public-read")
    page = {"Origin": "https://a.example.com", "Access-Control-Request-Method": "PUT"}
    assert users.ask("", "OPTIONS", f"{bucket}/k", headers=page).error == (403, "AccessForbidden")
    rule = "<AllowedOrigin>https://*.example.com</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>"
    body = f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>".encode()
    assert users.ask("main", "PUT", f"{bucket}?cors", body).status == 200
    assert users.ask("main", "GET", f"{bucket}?cors").text("CORSRule/AllowedMethod") == "PUT"
    asked = users.ask("", "OPTIONS", f"{bucket}/k", headers=page)
    assert (asked.status, asked.headers["access-control-allow-origin"]) == (200, page["Origin"])
    refused = users.ask("", "PUT", f"{bucket}/k", headers={"Origin": page["Origin"]})
    assert refused.headers["access-control-allow-origin"] == page["Origin"], "also on errors"
    shown = users.ask("", "GET", bucket, headers={"Origin": page["Origin"]})
    assert (shown.status, "access-control-allow-origin" in shown.headers) == (200, False)


def test_a_browser_cannot_ask_for_thousands_of_headers(users: Users) -> None:
    """Each of them would be compared with each pattern of the rules."""
    rule = (
        "<AllowedOrigin>*</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>"
        "<AllowedHeader>*</AllowedHeader>"
    )
    body = f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>"
    bucket = users.make_bucket()
    assert users.ask("main", "PUT", f"{bucket}?cors", body.encode()).status == 200
    page = {"Origin": "https://a.example.com", "Access-Control-Request-Method": "PUT"}
    for count, status in ((200, 200), (201, 403)):
        headers = {**page, "Access-Control-Request-Headers": "a," * count}
        assert users.ask("", "OPTIONS", bucket, headers=headers).status == status


def test_open_node_rejects_cross_origin_requests() -> None:
    """A page could otherwise reach a node that only the machine of its reader can reach."""
    node = S3Cluster(2)
    node.make_bucket()
    page = {"Origin": "https://evil.example.com", "Content-Type": "text/plain"}
    assert node.ask("POST", f"/{BUCKET}?delete", b"x", page).error == (403, "AccessDenied")
    assert node.ask("PUT", f"/{BUCKET}/k", b"x", page).error == (403, "AccessDenied")
    assert node.ask("PUT", f"/{BUCKET}/k", b"x").status == 200


class FormOf:
    """An upload form that `main` has signed."""

    def __init__(self, users: Users, bucket: str, *conditions: Any) -> None:
        self.users, self.bucket = users, bucket
        usual = [{"bucket": bucket[1:]}, ["starts-with", "$key", "up/"]]
        policy = {"expiration": "2100-01-01T00:00:00Z", "conditions": [*usual, *conditions]}
        text = base64.b64encode(json.dumps(policy).encode())
        key = users.keys["main"]
        value = base64.b64encode(hmac.digest(key["secret"].encode(), text, "sha1"))
        self.fields = {"AWSAccessKeyId": key["id"].encode(), "policy": text, "signature": value}

    def send(
        self,
        more: Mapping[str, str] = {},
        data: bytes = b"data",
        key: str = "up/${filename}",
        named: bytes = b'filename="C:\\docs\\a.txt"',
    ) -> Answer:
        """Send the form with more fields, and with a file named `a.txt`."""
        plain = {"key": key.encode(), **self.fields}
        plain.update({name: text.encode() for name, text in more.items()})
        parts = [(name, value, None) for name, value in plain.items()]
        body, kind = multipart(*parts, ("file", data, "x"))
        body = body.replace(b'filename="x"', named)
        return self.users.ask("", "POST", self.bucket, body, {"Content-Type": kind})


def test_a_signed_form_uploads_a_file(users: Users) -> None:
    bucket = users.make_bucket()
    form = FormOf(users, bucket, ["starts-with", "$x-amz-meta-from", ""], {"Content-Type": "a/b"})
    sent = form.send({"x-amz-meta-from": "form", "Content-Type": "a/b"})
    assert sent.status == 204, sent
    found = users.ask("main", "GET", f"{bucket}/up/a.txt")
    assert (found.body, found.headers["x-amz-meta-from"]) == (b"data", "form")
    assert found.headers["content-type"] == "a/b"


@pytest.mark.parametrize(
    "named",
    [
        b"filename*=utf-8''b%C3%BCro(1)",
        b"FILENAME*=\"UTF-8''b%C3%BCro%281%29\"",
        b"filename*=iso-8859-1'de'b%FCro(1)",
        b"filename=\"=?utf-8?B?YsO8cm8oMSk=?=\"; filename*=utf-8''b%C3%BCro(1)",
        'filename="a;filename*=b/büro(1)"'.encode(),
    ],
)
def test_the_file_of_a_form_may_have_an_encoded_name(users: Users, named: bytes) -> None:
    bucket = users.make_bucket()
    assert FormOf(users, bucket).send(named=named).status == 204
    assert users.ask("main", "GET", f"{bucket}/up/b%C3%BCro%281%29").body == b"data"


def test_a_form_does_only_what_its_policy_allows(users: Users) -> None:
    bucket = users.make_bucket()
    form = FormOf(users, bucket, ["content-length-range", 2, 5])
    assert form.send(data=b"12345").status == 204
    assert form.send(data=b"123456").error == (400, "EntityTooLarge")
    assert form.send(data=b"1").error == (400, "EntityTooSmall")
    assert form.send(key="down/a").error == (403, "AccessDenied")
    assert form.send({"acl": "public-read"}).error == (403, "AccessDenied")
    form.fields["signature"] = b"wrong"
    assert form.send().error == (403, "SignatureDoesNotMatch")
    del form.fields["signature"]
    assert form.send().error == (400, "InvalidArgument")
    form.fields.clear()
    assert form.send().error == (403, "AccessDenied")


def test_filename_substitutions_in_a_field_are_limited(users: Users) -> None:
    """A form of 2 MB could otherwise take hundreds of megabytes of memory."""
    bucket = users.make_bucket(x_amz_acl="public-read-write")
    for count, error in ((10, (204, "")), (11, (400, "InvalidArgument"))):
        name = ("key", b"${filename}" * count, None)
        body, kind = multipart(name, ("file", b"x", "a"))
        assert users.ask("", "POST", bucket, body, {"Content-Type": kind}).error == error


def test_a_form_honours_a_digest_and_a_condition_in_its_fields(users: Users) -> None:
    bucket = users.make_bucket()
    for field, value, error in (
        ("Content-MD5", b"A" * 22 + b"==", (400, "BadDigest")),
        ("Content-MD5", b"ndTkYSaMgDT1yFZOFVxnpg==", (204, "")),
        ("If-None-Match", b"*", (412, "PreconditionFailed")),
    ):
        body, kind = multipart(("key", b"k", None), (field, value, None), ("file", b"x", "a"))
        assert users.ask("main", "POST", bucket, body, {"Content-Type": kind}).error == error


def test_a_form_chooses_its_response(users: Users) -> None:
    bucket = users.make_bucket(x_amz_acl="public-read-write")
    form = FormOf(users, bucket)
    form.fields.clear()
    made = form.send({"success_action_status": "201"})
    assert (made.status, made.text("Key")) == (201, "up/a.txt")
    assert b"xmlns" not in made.body, "pages look for the bare names"
    sent = form.send({"success_action_redirect": "https://example.com/done?x=1"}, key="b")
    assert (sent.status, sent.headers["location"].partition("&")[0]) == (
        303,
        "https://example.com/done?x=1",
    )


def test_v2_presigned_url_cannot_be_reused_for_another_operation(users: Users) -> None:
    """boto3 makes such links. Their signature covers only some parameters."""
    bucket, key = users.make_bucket(), users.keys["main"]
    ends = int(users.s3.cluster.wall() + 60)
    signature = sign_v2(key["secret"], f"PUT\n\n\n{ends}\n{bucket}/k".encode())
    query = {"AWSAccessKeyId": key["id"], "Expires": ends, "Signature": signature}
    link = f"{bucket}/k?{urlencode(query)}"
    assert users.ask("", "PUT", link, b"x").status == 200
    for more in ("acl", "%61cl", "tagging", "%74agging="):
        assert users.ask("", "PUT", f"{link}&{more}", b"x").error[1] == "SignatureDoesNotMatch"
    uncovered = users.ask("", "PUT", f"{link}&%72etention", b"x")
    assert b"?retention needs signature version 4" in uncovered.body


def test_v2_signature_is_valid_only_on_the_s3_port(users: Users) -> None:
    """It does not cover the port, and there the path names a key in the bucket `file`."""
    bucket, key = users.make_bucket(), users.keys["main"]
    assert users.ask("main", "PUT", f"{bucket}/k", b"1").status == 200
    ends = int(users.s3.cluster.wall() + 60)
    for path, port, status in ((f"{bucket}/k", S3_PORT, 200), (f"/file{bucket}/k", API_PORT, 401)):
        signature = sign_v2(key["secret"], f"GET\n\n\n{ends}\n{path}".encode())
        query = {"AWSAccessKeyId": key["id"], "Expires": ends, "Signature": signature}
        assert users.ask("", "GET", f"{path}?{urlencode(query)}", port=port).status == status


def test_a_refused_bucket_policy_names_the_missing_permission(users):
    bucket = users.make_bucket()
    message = users.ask("alt", "PUT", f"{bucket}?policy", b"{}").text("Message")
    assert "`dynamo key allow " in message
    assert f" --owner {bucket[1:]}`" in message
