"""The pure decision: how policies combine, prefixes, and the operations that S3 lacks."""

import json
from itertools import product

import pytest

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.acl import Acl, canned_acl, encode_acl
from dynamo.features.access.rules.decision import (
    COMPOSITE_ACTIONS,
    decide,
    decide_list_buckets,
    is_guest_writer,
    owner_of_upload,
)
from dynamo.features.access.rules.entries import ALL_BUCKETS, KeyPolicy, Right, StoredKey
from dynamo.features.access.rules.identity_policy import (
    KEY_POLICY_BYTES_MAX,
    denies_everything,
    list_policy_warnings,
    validate_policy,
)
from dynamo.features.access.rules.operation import (
    AccessOperation,
    Arguments,
    ClientContext,
    ObjectPermissions,
)
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.s3_actions import ACCOUNT_ACTIONS, ACTIONS
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from tests.features.access.policies import allow, deny, document

ALL = allow("*", "*")
OTHER = allow("GetObject", "other/*")
TAGGED = {"StringEquals": {"s3:ExistingObjectTag/a": "b"}}
OF_VERSION = {"StringEquals": {"s3:VersionId": "1"}}
VERSION = Arguments(version_id="1")
MISSING = Bucket("box")


def text(statements):
    return json.dumps(document(*statements)) if statements else ""


def box(*statements, public=None, **documents):
    for_all = [
        each if "NotPrincipal" in each else {"Principal": "*", **each} for each in statements
    ]
    properties = BucketProperties(owner="root", public=public)
    return MISSING.create(
        1, 1, properties.with_documents(0, {"policy": text(for_all), **documents})
    )


def app(*statements, session=(), user="", grant="", creates=False):
    """Return a table with one key. Each statement is a document; `grant` is RIGHT[ PREFIX]."""
    policy = KeyPolicy(tuple(("", text([each])) for each in statements), text(session), user)
    key = StoredKey(
        "app", b"", create_buckets=creates, policy=policy if statements or session or user else None
    )
    table = AccessTable({"app": key})
    if grant:
        entry = Bucket(Right(ALL_BUCKETS, "app", *grant.split()).entry_name)
        table.update(entry.create(1, 1, BucketProperties()))
    return table


def imported(*statements, **more):
    return app(*statements, user="ann", **more)


def operation(action, bucket=None, key="", key_id="app", **more):
    return AccessOperation(
        key_id=key_id, action=action, bucket=bucket or box(), key=key, now=0, **more
    )


def may(table, *what, **more):
    return decide(table, operation(*what, **more)).is_allowed


def test_a_deny_in_a_later_document_overrides_an_allow_in_an_earlier_one():
    documents = (("first", text([ALL])), ("second", text([deny("GetObject", "box/*")])))
    table = AccessTable({"app": StoredKey("app", b"", policy=KeyPolicy(documents))})
    assert decide(table, operation("GetObject"))[:3] == (
        False,
        "statement 1 of policy 'second'",
        True,
    )
    assert decide(table, operation("PutObject"))[:3] == (
        True,
        "statement 1 of policy 'first'",
        False,
    )


def test_no_action_bypasses_the_session_policy():
    for user in ("", "ann"):
        free = app(ALL, session=[ALL], user=user, grant="owner", creates=True)
        limited = app(ALL, session=[OTHER], user=user, grant="owner", creates=True)
        for bucket in (box(ALL, public="list"), MISSING):
            for action in (*ACTIONS, *ACCOUNT_ACTIONS, *COMPOSITE_ACTIONS):
                assert may(free, action, bucket), action
                assert not may(limited, action, bucket), action


@pytest.mark.parametrize(
    ("table", "asked", "reason", "is_explicit"),
    [
        (
            app(),
            operation("DescribeBucket", box(deny("List*", "*"), deny("*", "*"))),
            "statement 1 of the bucket policy",
            True,
        ),
        (app(deny("*", "*")), operation("GetObject"), "statement 1 of the key's policy", True),
        (
            app(ALL),
            operation("GetObject", box(deny("*", "*"))),
            "statement 1 of the bucket policy",
            True,
        ),
        (
            app(ALL, session=[deny("*", "*")]),
            operation("GetObject"),
            "statement 1 of the session policy",
            True,
        ),
        (
            app(ALL, session=[OTHER]),
            operation("GetObject"),
            "the session policy, in which no statement allows it",
            False,
        ),
        (
            app({"Later": 1}, grant="owner"),
            operation("GetObject"),
            "the key's policy, which this release cannot read",
            False,
        ),
        (
            app(ALL),
            operation("GetObject", box({"Later": 1})),
            "the bucket's settings, which this release cannot read",
            False,
        ),
        (
            app(ALL),
            operation(
                "GetObject", stored=ObjectPermissions(canned_acl("private", "guest", ""), {})
            ),
            "the ACL of the object, which belongs to another key",
            False,
        ),
    ],
)
def test_a_refusal_names_its_cause(table, asked, reason, is_explicit):
    assert decide(table, asked)[:3] == (False, reason, is_explicit)


def test_a_permission_names_its_source():
    for asked, reason in (
        (
            operation("DeleteBucketWithFiles", box(allow("DeleteBucket", "*"), ALL)),
            "statement 1 of the bucket policy",
        ),
        (operation("CreateBucket"), "the key's permission to create buckets"),
        (operation("GetObject", box(ALL)), "statement 1 of the bucket policy"),
        (operation("GetObject", box(public="read")), "the bucket's property `public`"),
    ):
        assert decide(app(creates=True), asked)[:3] == (True, reason, False)


def test_the_admin_configures_buckets_but_reads_no_files():
    assert may(app(), "DeleteBucketWithFiles", box(deny("*", "*")), key_id=None, is_admin=True)
    assert not may(app(), "GetObject", key_id=None, is_admin=True)


@pytest.mark.parametrize(
    ("action", "statement"),
    [
        ("DeleteBucketWithFiles", deny("DeleteBucket", "box")),
        ("DeleteBucketWithFiles", deny("DeleteObject", "box/keep/*")),
        ("DeleteBucketWithFiles", deny("DeleteObjectVersion", "box/*", Condition=OF_VERSION)),
        *(
            ("MirrorFiles", deny(f"GetObject{end}", "box/keep"))
            for end in ("", "Tagging", "Version", "VersionTagging")
        ),
        ("MirrorFiles", deny("GetObject", "box/*", Condition=TAGGED)),
        ("MirrorFiles", deny("GetObject", "box/${s3:ExistingObjectTag/a}")),
        *(("FetchFiles", deny(f"PutObject{end}", "box/keep")) for end in ("", "Tagging")),
        ("DescribeBucket", deny("*", "*")),
        ("ManageGrants", deny("PutBucketPolicy", "box")),
        ("CopyTags", deny("GetObjectTagging", "box/*")),
    ],
)
def test_a_deny_in_either_policy_stops_a_composite_action(action, statement):
    grant = "read" if action == "ManageGrants" else "owner"
    assert may(app(grant=grant), action, box(ALL, versioning="Enabled"))
    assert not may(app(statement, grant=grant), action, box(ALL, versioning="Enabled"))
    assert not may(app(grant=grant), action, box(ALL, statement, versioning="Enabled"))


def test_what_a_composite_action_needs():
    deletes = allow("Delete*", "*")
    assert may(app(), "DeleteBucketWithFiles", box(deletes))
    assert not may(app(), "DeleteBucketWithFiles", box(allow("Delete*", "box", "box/a*")), "a")
    assert not may(imported(deletes, grant="write"), "DeleteBucketWithFiles")
    assert may(imported(deletes, allow("ForceDeleteBucket", "box")), "DeleteBucketWithFiles")
    assert may(imported(grant="owner"), "DeleteBucketWithFiles")
    assert may(app(allow("GetObject", "box/a*"), deny("*Version", "*")), "MirrorFiles", key="a")
    assert may(app(allow("PutObject", "box/a*")), "FetchFiles", key="a")
    assert not may(app(ALL), "ManageGrants")
    assert may(app(), "ManageGrants", MISSING)
    for action in ("GetObjectTagging", "GetObjectVersionTagging"):
        assert may(app(allow(action, "*")), "CopyTags", arguments=VERSION)
    assert not may(app(ALL, deny("*VersionTagging", "*")), "CopyTags", arguments=VERSION)
    assert may(app(grant="write a"), "StageUpload")
    assert may(app(allow("PutObject", "box/a")), "StageUpload")
    assert not may(app(allow("Get*", "*"), grant="read"), "StageUpload")


def test_who_sees_a_bucket():
    at_top = {"StringEquals": {"s3:prefix": "", "s3:delimiter": "/"}}
    for statement in (
        allow("ListAllMyBuckets", "*"),
        allow("ListBucket", "box", Condition=at_top),
        allow("GetBucketLocation", "box"),
        allow("GetObject", "box/a"),
        allow("PutObject", "box/a"),
    ):
        assert may(app(statement), "DescribeBucket")
        assert may(imported(statement), "SeeBucket") == ("Object" not in statement["Action"][0])
    assert not may(app(allow("ListAllMyBuckets", "box", "?*")), "SeeBucket")
    assert may(app(grant="write a"), "DescribeBucket", box(deny("ListBucket", "box")))
    assert may(app(), "SeeBucket", box(public="list"), key_id=None)
    assert not may(app(), "SeeBucket", box(public="list"), s3_action="HeadBucket")


def test_who_lists_and_creates_buckets():
    def lists(table, **more):
        return decide_list_buckets(
            table, operation("ListAllMyBuckets", Bucket("x"), **more), [box()]
        ).is_allowed

    assert lists(app(deny("*", "?*")))
    assert lists(imported(allow("ListBucket", "box")))
    assert not lists(imported(creates=True))
    assert not lists(app(deny("ListAllMyBuckets", "*"), grant="read"))
    assert not lists(app(), key_id=None)
    assert not may(app(), "CreateBucket")
    assert may(app(), "FindNameTaken")
    assert not may(imported(), "FindNameTaken")
    assert not may(app(deny("CreateBucket", "*")), "FindNameTaken")


def test_who_learns_that_a_bucket_or_an_object_is_missing():
    for table in (app(), app(ALL), app(OTHER, grant="read a"), app(OTHER, creates=True)):
        assert may(table, "GetObject", MISSING, "a")
    assert not may(app(OTHER), "GetObject", MISSING)
    assert not may(app(), "GetObject", MISSING, key_id=None)
    assert may(app(), "GetObject", MISSING, key_id=None, s3_action="GetObject")
    reader = allow("GetObject", "box/*")
    for main in ("GetObject", "PutObject", "GetObjectTagging", "ListBucket", ""):
        assert may(imported(reader), "ListBucket", s3_action=main) == main.endswith("Object")
        assert not may(app(reader), "ListBucket", s3_action=main)
    assert may(imported(allow("ListBucket", "box")), "ListBucket", s3_action="GetBucketLocation")


def test_an_imported_key_follows_the_rules_of_minio():
    assert may(imported(allow("ListBucket", "box")), "ListBucketVersions")
    assert may(imported(ALL, deny("ListBucket", "box")), "ListBucketVersions")
    assert not may(imported(deny("ListBucketVersions", "box"), grant="read"), "ListBucketVersions")
    assert may(
        imported(allow("DeleteObject", "box/${aws:username}")), "DeleteObjectVersion", key="ann"
    )
    assert not may(imported(ALL, deny("DeleteObjectVersion", "*")), "DeleteObjectVersion")
    assert may(imported(allow("PutObject", "*")), "PutObjectTagging", s3_action="PutObject")
    assert not may(imported(), "GetObject", box(ALL))
    assert not may(imported(), "GetObject", box(public="read"))
    assert may(imported(), "GetObject", box({**ALL, "Principal": {"AWS": "app"}}))


def test_the_owner_of_an_object_needs_no_grant_in_its_acl():
    assert may(app(), "GetObjectTagging", stored=ObjectPermissions(Acl("app", ()), {}))


def test_who_uploads_as_a_guest():
    acl = encode_acl(canned_acl("authenticated-read", "root", "")).replace("READ", "WRITE")
    assert is_guest_writer(app(grant="write a"), box(acl=acl), "app", "b")
    assert not is_guest_writer(app(grant="write a"), box(acl=acl), "app", "a")
    assert not is_guest_writer(app(), box(acl=acl), None, "a")
    assert not is_guest_writer(app(), box(acl=acl, ownership="BucketOwnerEnforced"), "app", "a")
    for table in (app(grant="write a"), app(ALL), imported()):
        assert owner_of_upload(table, operation("PutObject", key="a")) is None
    assert may(app(grant="write a"), "PutObject", key="a")


def test_a_wildcard_arn_never_admits_an_anonymous_client():
    keys = {"AWS": "arn:aws:iam::*:user/*"}
    for bucket in (box({**ALL, "Principal": keys}), box(ALL, deny("*", "*", NotPrincipal=keys))):
        assert may(app(), "GetObject", bucket)
        assert not may(app(), "GetObject", bucket, key_id=None)
    assert not may(app(), "GetObject", box(ALL, deny("*", "*", Principal=keys)), key_id=None)


@pytest.mark.parametrize(
    "arn", ["app:root", ":user/app", "app:user/app", ":user/*", "*:root", "b:root"]
)
def test_the_principal_arn_has_all_documented_forms(arn):
    for operator in ("ArnLike", "StringNotLike"):
        table = app(
            allow("*", "*", Condition={operator: {"aws:PrincipalArn": f"arn:aws:iam::{arn}"}})
        )
        assert may(table, "GetObject") == ((arn in ("*:root", "b:root")) == ("Not" in operator))


def test_an_identity_policy_as_a_whole():
    def policy(*statements, **more):
        return app(*statements, **more).keys["app"].policy

    for unusable in (policy(ALL, session=[deny("*", "*")]), policy({"Later": 1})):
        assert denies_everything(unusable)
    assert not denies_everything(policy(ALL, deny("*", "box"), deny("*", "*", Condition=TAGGED)))
    assert "cannot read" in list_policy_warnings(policy({"Later": 1}))[0]
    assert len(list_policy_warnings(policy(allow("GetObject", "box")))) == 1
    largest = text([ALL]).ljust(KEY_POLICY_BYTES_MAX)
    assert len(validate_policy(KeyPolicy((), largest))) == 1
    with pytest.raises(PolicyError, match="at most"):
        validate_policy(KeyPolicy((), largest + " "))


@pytest.mark.parametrize(
    ("statements", "scopes"),
    [
        ([allow("*", "box/a*"), deny("*", "box/b*", "box/", "box/c?")], "one unread some all"),
        ([allow("*", "box/a")], "one unread some"),
        ([allow("*", "box/ab*")], "some"),
        ([allow("*", "box/${aws:username}")], "some"),
        ([allow("*", "box/b${aws:username}")], ""),
        ([allow("*", "box/${s3:VersionId}")], "unread some"),
        ([allow("*", "*", Condition=OF_VERSION)], "unread some"),
        (
            [
                allow(
                    "*",
                    "*",
                    Condition={"StringEquals": {"aws:userid": "${s3:ExistingObjectTag/a}"}},
                )
            ],
            "unread some",
        ),
        ([allow("*", "*", Condition={"StringEquals": {"aws:userid": "other"}})], ""),
        ([ALL, deny("*", "*", Condition=TAGGED)], "one unread some"),
        ([ALL, deny("*", "box/?b", "box/b")], "one unread some"),
        ([ALL, deny("*", "box/${aws:Referer}")], "one unread some"),
        ([ALL, deny("*", "box/a")], "some"),
        ([ALL, {"Effect": "Deny", "Action": "*", "NotResource": "arn:aws:s3:::box/ab*"}], "some"),
    ],
)
def test_the_scopes_in_which_a_policy_allows_a_name(statements, scopes):
    table = app(*statements)
    allowed = [
        s
        for s in ("one", "unread", "some", "all")
        if may(table, "GetObjectVersion", key="a", scope=s)
    ]
    assert allowed == scopes.split()


@pytest.mark.parametrize("action", ["DeleteObjects", "deleteobject", "s3:GetObject", "read", ""])
def test_an_unknown_action_is_an_error_for_every_client(action):
    tables = (app(), app(ALL, grant="owner"), app(deny("*", "*")), imported(ALL))
    clients = ({}, {"key_id": None}, {"key_id": None, "is_admin": True})
    for table, client, bucket in product(tables, clients, (box(ALL), MISSING)):
        with pytest.raises(ValueError, match="is not an action"):
            decide(table, operation(action, bucket, **client))


def forwarded(**context):
    peer = ClientContext(address="10.0.0.1", is_secure=True, tls_version="1.3", **context)
    return {"context": lambda: peer, "may_be_proxy": True}


@pytest.mark.parametrize(
    ("condition", "context", "is_allowed"),
    [
        ({"IpAddress": {"aws:SourceIp": "10.0.0.1"}}, {}, False),
        ({"NotIpAddress": {"aws:SourceIp": "10.0.0.1"}}, {}, False),
        ({"Null": {"aws:SourceIp": "false"}}, {}, False),
        ({"NumericGreaterThan": {"s3:TlsVersion": "1.2"}}, {}, False),
        ({"Bool": {"aws:SecureTransport": "true"}}, {"is_reported_insecure": True}, False),
        ({"Bool": {"aws:SecureTransport": "true"}}, {}, True),
        ({"StringEquals": {"aws:Referer": "a"}}, {"referer": "a"}, True),
    ],
)
def test_a_condition_must_hold_for_a_proxy_and_for_its_client(condition, context, is_allowed):
    statement = allow("GetObject", "*", Condition=condition)
    for table, bucket in (app(statement), box()), (app(), box(statement)):
        assert may(table, "GetObject", bucket, **forwarded(**context)) == is_allowed


@pytest.mark.parametrize("operator", ["IpAddress", "NotIpAddress"])
def test_a_deny_for_a_proxy_or_its_client_is_explicit(operator):
    statement = deny("*", "*", Condition={operator: {"aws:SourceIp": "10.0.0.1"}})
    assert decide(app(statement), operation("GetObject", **forwarded())).is_explicit_deny


def test_the_upload_of_a_key_that_the_policy_allows_by_name_belongs_to_the_bucket_owner():
    def find_owner(*statements):
        return owner_of_upload(app(), operation("PutObject", box(*statements), "a"))

    def allow_all(operator, key, value):
        return allow("PutObject", "box/*", Condition={operator: {key: value}})

    for_all, name = allow("PutObject", "box/*"), {"AWS": "app"}
    assert find_owner(allow("PutObject", "box/*", Principal=name)) == ""
    assert find_owner(allow_all("StringEquals", "aws:username", "app")) == ""
    assert owner_of_upload(app(), operation("PutObject", box(for_all), "a", None)) == ""
    for other in (
        allow("PutObject", "box/b", Principal=name),
        allow("PutObject", "box/*", NotPrincipal={"AWS": "other"}),
        deny("PutObject", "box/*", Principal=name),
        allow_all("StringLike", "aws:username", "*"),
        allow_all("StringEquals", "aws:PrincipalType", "User"),
    ):
        assert find_owner(for_all, other) == "app"
    assert find_owner() == "app"
