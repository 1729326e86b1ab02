"""Who can use a bucket: the report agrees with the decisions on real requests."""

from __future__ import annotations

import json
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.features.access.rules.access_summary import summarize_permissions
from dynamo.features.access.rules.acl import canned_acl, encode_acl
from dynamo.features.access.rules.effective_access import (
    ACTIVITIES,
    POLICY_PREFIXES_MAX,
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
from tests.features.access.policies import allow, deny, document
from tests.features.access.test_decision import OF_VERSION, TAGGED, app, box, imported, may
from tests.features.access.test_decision_properties import build_statement
from tests.features.access.test_identity_policies import APP, ROOT, Store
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
    """Check each definite answer, and return the activities that have a conditional one."""
    conditional_activities = set()
    for key_id, requests in (("app", [*REQUESTS, AS_PERSON]), (None, REQUESTS)):
        for activity, permissions in report(table, bucket, key_id).items():
            # Temporary credentials may never share a bucket.
            cases = ([""], REQUESTS) if activity == "configure" else (NAMES, requests)
            for action, name, request in product(ACTIVITIES[activity], *cases):
                permission = [each for each in permissions if name.startswith(each.prefix)][-1]
                assert bool(permission.depends_on) == (permission.allowed == "conditional")
                if permission.depends_on:
                    conditional_activities.add(activity)
                else:
                    is_allowed = may(table, action, bucket, name, key_id, **request)
                    assert is_allowed == (permission.allowed == "yes"), (action, name, key_id)
    return conditional_activities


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


@pytest.mark.long
@settings(max_examples=20)
@given(stores(PREFIX_PATTERNS, FIXED_CONDITIONS, [{}, BLOCKED]))
def test_access_to_files_that_depends_only_on_client_and_prefix_is_never_conditional(store):
    assert compare_with_decisions(*store) <= {"configure"}


@pytest.mark.parametrize(
    ("table", "bucket", "summary"),
    [
        (app(), box(), "May do nothing."),
        (app(grant="owner"), box(), "May do everything."),
        (app(), box(public="read"), "May read and read old versions."),
        (app(), box(allow("GetObject", "box/*"), public="list", **BLOCKED), "May do nothing."),
        (imported(allow("ListBucket", "box")), box(public="read"), "May list."),
        (
            app(deny("*", "box", "box/*"), grant="read"),
            box(),
            "May do nothing: denied by statement 1 of the key's policy.",
        ),
        (
            app(grant="read a/"),
            box(deny("Get*", "box/a/secret/*")),
            "For names that begin with 'a/', may list, read and read old versions. "
            "For names that begin with 'a/secret/', may not read or read old versions: "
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
            "May change settings, depending on the setting.",
        ),
        (
            app(),
            box(**WRITABLE_ACL),
            "May list. May write and delete, depending on the file's owner.",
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
