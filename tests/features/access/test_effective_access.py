"""Who can use a bucket: the report agrees with the decisions on real requests."""

import json
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.features.access.rules.access_summary import summarize_permissions
from dynamo.features.access.rules.acl import canned_acl, encode_acl
from dynamo.features.access.rules.activities import ACTIVITIES, SETTINGS_ACTIVITIES
from dynamo.features.access.rules.anonymous_access import describe_anonymous_access
from dynamo.features.access.rules.effective_access import (
    FILE_OWNER,
    POLICY_PREFIXES_MAX,
    SOME_ACTIONS,
    SOME_SETTINGS,
    evaluate_activity,
    merge_prefixes,
)
from dynamo.features.access.rules.operation import (
    Arguments,
    ClientContext,
    ObjectPermissions,
    VerifiedSession,
)
from dynamo.features.access.rules.people import Person
from dynamo.features.access.rules.s3_actions import ACTIONS
from tests.features.access.policies import allow, deny, document
from tests.features.access.test_decision import OF_VERSION, TAGGED, app, box, imported, may
from tests.features.access.test_decision_properties import build_statement
from tests.support.keyed_store import APP, ROOT, Store
from tests.support.s3 import ADMIN

FROM_OFFICE = {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}
BLOCKED = {"public-access": '{"restrict_public_buckets": true, "ignore_public_acls": true}'}
WRITABLE_ACL = {"acl": encode_acl(canned_acl("public-read-write", "root", "root"))}

PREFIX_PATTERNS = ["*", "box/*", "box/a*", "box/a/*", "box/a/b/*", "box/${aws:username}/*"]
OTHER_PATTERNS = ["box/a", "box/*b", "box/?", "b*/a/*", "box/${*}*", "box/${jwt:sub}/*"]
FIXED_CONDITIONS = [
    {},
    {"StringEquals": {"aws:username": "app"}},
    {"StringNotEquals": {"aws:userid": "app"}},
]
OTHER_CONDITIONS = [
    *(FROM_OFFICE, TAGGED, OF_VERSION),
    {"Bool": {"aws:SecureTransport": "false"}},
    {"StringLike": {"s3:prefix": "a/*"}},
    {"StringNotEquals": {"jwt:sub": "a"}},
]
NAMES = ("a", "ab", "a/c", "a/b/c", "b", "*c", "app/b", "ann/c")
REQUESTS = [
    {},
    {"context": lambda: ClientContext(address="10.0.0.1", is_secure=False), "is_key_free": True},
    {"stored": ObjectPermissions(None, {"a": "b"}), "arguments": Arguments(version_id="1")},
]
PERSON = Person(
    issuer="i", issuer_name="i", subject="a", claims={"sub": ("a",)}, qualifiers=frozenset(["jwt"])
)
AS_PERSON = {"session": VerifiedSession("id", "app", "a", "a", "i", 0, 0, "", person=PERSON)}


def report(table, bucket, key_id="app"):
    return {
        activity: merge_prefixes(evaluate_activity(table, bucket, key_id, activity))
        for activity in ACTIVITIES
    }


@st.composite
def stores(draw, patterns, conditions, documents):
    statement = st.builds(
        build_statement,
        st.sampled_from(["Allow", "Deny"]),
        st.tuples(
            st.sampled_from(["Action", "NotAction"]),
            st.sampled_from(["*", "s3:Get*", "s3:DeleteObject", "s3:*Version"]),
        ),
        st.tuples(st.sampled_from(["Resource", "NotResource"]), st.sampled_from(patterns)),
        st.just({}) | st.sampled_from(conditions),
    )
    table = app(
        *draw(st.lists(statement, max_size=3)),
        grant=draw(st.sampled_from(["", "read", "read a/", "write a", "owner"])),
        user=draw(st.sampled_from(["", "", "ann"])),
    )
    principals = st.sampled_from(["*", {"AWS": "app"}])
    statements = draw(st.lists(st.builds(dict, statement, Principal=principals), max_size=3))
    public = draw(st.sampled_from([None, None, "read", "list"]))
    return table, box(*statements, public=public, **draw(st.sampled_from(documents)))


def compare_with_decisions(table, bucket):
    """Check each definite answer, and return what the conditional ones about files depend on."""
    unknowns = set()
    for key_id, requests in (("app", [*REQUESTS, AS_PERSON]), (None, REQUESTS)):
        for activity, permissions in report(table, bucket, key_id).items():
            # Temporary credentials may never share a bucket.
            is_for_bucket = activity in (*SETTINGS_ACTIVITIES, "see")
            cases = ([""], REQUESTS) if is_for_bucket else (NAMES, requests)
            for action, name, request in product(ACTIVITIES[activity].actions, *cases):
                permission = [each for each in permissions if name.startswith(each.prefix)][-1]
                assert bool(permission.depends_on) == (permission.allowed == "conditional")
                if permission.only_actions and action not in permission.only_actions:
                    assert not may(table, action, bucket, name, key_id, **request)
                elif permission.depends_on:
                    unknowns.update(permission.depends_on if activity != "see" else ())
                else:
                    is_allowed = may(table, action, bucket, name, key_id, **request)
                    assert is_allowed == (permission.allowed == "yes"), (action, name, key_id)
    return unknowns


@pytest.mark.long
@settings(max_examples=60)
@given(
    stores(
        PREFIX_PATTERNS + OTHER_PATTERNS,
        FIXED_CONDITIONS + OTHER_CONDITIONS,
        [{}, BLOCKED, WRITABLE_ACL, BLOCKED | WRITABLE_ACL],
    )
)
def test_yes_and_no_hold_for_every_request(store):
    compare_with_decisions(*store)
    table, bucket = store
    assert describe_anonymous_access("box", bucket.properties).activities.keys() == {
        activity
        for activity, permissions in report(table, bucket, None).items()
        if any(permission.allowed != "no" for permission in permissions)
    }


@pytest.mark.long
@settings(max_examples=20)
@given(stores(PREFIX_PATTERNS, FIXED_CONDITIONS, [{}, BLOCKED]))
def test_access_to_files_that_is_given_by_client_and_prefix_depends_on_no_name_or_condition(store):
    assert compare_with_decisions(*store) <= {SOME_SETTINGS, SOME_ACTIONS, FILE_OWNER}


@pytest.mark.parametrize(
    ("table", "bucket", "summary"),
    [
        (app(), box(), "May do nothing."),
        (app(grant="owner"), box(), "May do everything."),
        (app(), box(public="read"), "May read, read old versions and read metadata."),
        (app(), box(allow("GetObject", "box/*"), public="read", **BLOCKED), "May do nothing."),
        (app(), box(public="list", **BLOCKED), "May do nothing."),
        (app(allow("ListAllMyBuckets", "*")), box(), "May see the bucket's properties."),
        (app(), box(allow("ListBucketVersions", "box")), "May list versions."),
        (
            app(allow("List*", "box"), deny("ListBucket ListBucketMultipartUploads", "box")),
            box(),
            "May list versions. "
            "May not list with s3:ListBucket: denied by statement 1 of the key's policy.",
        ),
        (
            app(allow("PutObjectLegalHold PutObjectRetention PutObjectAcl", "box/*")),
            box(),
            "May share files by ACL (only s3:PutObjectAcl), set retention and "
            "set or release legal holds.",
        ),
        (
            app(),
            box(allow("PutObject", "box/*"), ownership="BucketOwnerEnforced"),
            "May write.",
        ),
        (
            app(),
            box(*(deny("GetObject", f"box/{n}/*") for n in range(POLICY_PREFIXES_MAX + 1))),
            "May do nothing.",
        ),
        (imported(allow("ListBucket", "box")), box(public="read"), "May list and list versions."),
        (
            app(deny("*", "box", "box/*"), grant="read"),
            box(),
            "May do nothing: denied by statement 1 of the key's policy.",
        ),
        (
            app(grant="read a/"),
            box(deny("Get*", "box/a/secret/*")),
            "For names that begin with 'a/', may list, list versions, read, read old versions and "
            "read metadata. For names that begin with 'a/secret/', may not read, "
            "read old versions or read metadata: "
            "denied by statement 1 of the bucket policy.",
        ),
        (
            app(allow("PutObject", "box/*", Condition=FROM_OFFICE)),
            box(),
            "May write, depending on aws:sourceip.",
        ),
        (
            app(allow("GetObject", "box/home/${jwt:sub}/*")),
            box(),
            "For names that begin with 'home/', may read, "
            "depending on a match with 'box/home/${jwt:sub}/*'.",
        ),
        (
            app(allow("PutLifecycleConfiguration", "box")),
            box(),
            "May change settings (only s3:PutLifecycleConfiguration).",
        ),
        (
            app(),
            box(**WRITABLE_ACL),
            "May list, list versions and manage unfinished uploads. May read, read old versions, "
            "read metadata, write, change tags, share files by ACL, set retention, "
            "set or release legal holds and delete, depending on the file's owner.",
        ),
        (
            app(allow("GetObject", *(f"box/{n}/*" for n in range(POLICY_PREFIXES_MAX + 1)))),
            box(),
            "May read, depending on the file's name.",
        ),
    ],
)
def test_the_summary_names_prefixes_conditions_and_denials(table, bucket, summary):
    assert " ".join(summarize_permissions(report(table, bucket))) == summary


def test_each_action_has_one_place_in_the_report():
    reported_actions = [action for activity in ACTIVITIES.values() for action in activity.actions]
    assert sorted(reported_actions) == sorted([*ACTIONS, "DescribeBucket"])


def test_an_imported_key_shares_files_with_its_permission_for_the_bucket_policy():
    table = imported(allow("PutBucketPolicy", "box"))
    assert may(table, "PutObjectAcl", box(), "a")
    assert report(table, box())["share_files"][0].allowed == "yes"


@pytest.mark.parametrize(
    ("bucket", "summary"),
    [
        (box(), ""),
        (box(public="read"), "read"),
        (box(public="list"), "list and read"),
        (box(deny("*", "*"), public="list"), ""),
        (box(allow("*Object", "box/*")), "read, write and delete"),
        (box(allow("GetObject", "box/a/*")), "read in part"),
        (box(allow("GetObject", "box/a/*"), deny("*", "box/a*")), ""),
        (box(allow("ListBucketVersions", "box")), "list versions"),
        (box(allow("GetObject", "box/*", Principal={"AWS": "arn:aws:iam:::user/*"})), ""),
        (box(allow("GetObject", "box/*", Condition={"Null": {"s3:authType": "false"}})), ""),
        (box(allow("GetObject", "box/*"), **BLOCKED), ""),
        (
            box(allow("GetObject", "box/*", Condition=FROM_OFFICE), **BLOCKED),
            "read under a condition",
        ),
        (
            box(allow("DeleteObject", "box/*", Condition=FROM_OFFICE), public="read"),
            "read; delete under a condition",
        ),
        (
            box(allow("DeleteObjectVersion", "box/*"), allow("DeleteObject", "box/a/*")),
            "delete versions; delete in part",
        ),
        (
            box(**WRITABLE_ACL),
            "list and manage unfinished uploads; write and delete under a condition",
        ),
    ],
)
def test_the_label_names_access_without_a_key(bucket, summary):
    assert describe_anonymous_access("box", bucket.properties).summary == summary


def test_the_route_knows_the_state_of_keys_and_shows_an_owner_only_named_ones():
    store = Store()

    def call(line, body=b"", credential=ADMIN):
        response = store.call(credential, line, body)
        assert response.status < 300, response.body
        return json.loads(response.body or "null")

    for key_id, expires in (("brief", "5s"), ("gone", None), ("unrelated", None)):
        call("POST /v1/keys", {"id": key_id, "name": key_id.title(), "expires": expires})
    policy = document(allow("GetObject", "box/*", Principal={"AWS": ["brief", "gone"]}))
    call("PUT /v1/buckets/box/settings", {"policy": json.dumps(policy)})
    call("PUT /v1/keys/app/policy", document(allow("PutObject", "box/*")))
    call("DELETE /v1/keys/gone")
    store.cluster.pass_time(6)

    clients = call("GET /v1/buckets/box/access")["clients"]
    assert {client["key"]: client["summary"] for client in clients} == {
        None: ["May do nothing."],
        "root": ["May do everything."],
        "app": ["May write."],
        "brief": ["May do nothing: the key is expired."],
        "gone": ["May do nothing: the key is revoked."],
    }
    assert (clients[-1]["name"], clients[-1]["permissions"]["read"][0]["allowed"]) == (
        "Brief",
        "no",
    )

    for_owner = call("GET /v1/buckets/box/access", credential=ROOT)
    assert [client["key"] for client in for_owner["clients"]] == [None, "root", "brief", "gone"]
    assert "Brief" not in str(for_owner)
    assert "1 other key, which only the admin can list" in for_owner["notes"][0]
    assert store.call(APP, "GET /v1/buckets/box/access").status == 403


def test_the_report_says_what_a_key_may_do_that_does_not_exist_yet():
    store = Store()
    policy = document(allow("GetObject", "box/*", Principal={"AWS": "arn:aws:iam:::user/*"}))
    store.call(ADMIN, "PUT /v1/buckets/box/settings", {"policy": json.dumps(policy)})
    notes = json.loads(store.call(ADMIN, "GET /v1/buckets/box/access").body)["notes"]
    assert "Any other valid key, even a new one: May read." in notes


def test_a_public_access_block_hides_a_bucket_that_anyone_could_list():
    store = Store()
    store.call(ADMIN, "PATCH /v1/buckets/box", {"public": "list"})
    assert store.call("", "GET /v1/buckets/box").status == 200
    block = {"public_access_block": {"restrict_public_buckets": True}}
    store.call(ADMIN, "PUT /v1/buckets/box/settings", block)
    assert store.call("", "GET /v1/buckets/box").status in (401, 403)


def test_a_refusal_names_an_action_that_is_not_plain_reading():
    store = Store()
    policy = document(allow("GetObject", "box/*", Principal="*"))
    store.call(ADMIN, "PUT /v1/buckets/box/settings", {"policy": json.dumps(policy)})
    store.call(ADMIN, "PUT /v1/buckets/box/settings", {"versioning": "on", "locks": True})
    store.call(ROOT, "PUT /v1/buckets/box/objects/a")
    assert b"s3:GetObjectLegalHold" in store.call("", "GET /v1/buckets/box/legal-hold/a").body
