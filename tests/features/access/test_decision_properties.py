"""Properties that hold for all policies."""

import json

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dynamo.features.access.rules.decision import (
    COMPOSITE_ACTIONS,
    decide,
)
from dynamo.features.access.rules.operation import ObjectPermissions, VerifiedSession
from dynamo.features.access.rules.s3_actions import ACCOUNT_ACTIONS
from tests.features.access.policies import document
from tests.features.access.test_decision import (
    OF_VERSION,
    TAGGED,
    VERSION,
    app,
    box,
    may,
    operation,
)


def build_statement(effect, action, resource, condition):
    return {
        "Effect": effect,
        action[0]: action[1],
        resource[0]: f"arn:aws:s3:::{resource[1]}",
        "Condition": condition,
    }


STATEMENT = st.builds(
    build_statement,
    st.sampled_from(["Allow", "Allow", "Deny"]),
    st.tuples(
        st.sampled_from(["Action", "NotAction"]),
        st.sampled_from(["*", "s3:Get*", "s3:DeleteObject", "s3:*Version"]),
    ),
    st.tuples(
        st.sampled_from(["Resource", "NotResource"]),
        st.sampled_from(["*", "box/*", "box/a*", "box/a", "box/*b", "box/?"]),
    ),
    st.sampled_from([{}, {}, TAGGED, OF_VERSION, {"Null": {"s3:ExistingObjectTag/a": True}}]),
)
POLICY = st.lists(STATEMENT, max_size=4)
GRANT = st.sampled_from(["", "read", "write a", "owner"])
OBJECTS = [
    {"key": key, **more}
    for key in ("a", "ab", "b")
    for more in ({}, {"stored": ObjectPermissions(None, {"a": "b"}), "arguments": VERSION})
]
ON_OBJECTS = ("GetObject", "DeleteObject", "DeleteObjectVersion")


def list_allowed(own, of_bucket, grant, session=None):
    table = app(*own, grant=grant)
    bucket = box(*of_bucket)
    asked = [operation(action, bucket, **each) for action in ON_OBJECTS for each in OBJECTS]
    asked += [operation(action, bucket) for action in (*COMPOSITE_ACTIONS, *ACCOUNT_ACTIONS)]
    asked = [replace(each, session=session) for each in asked]
    asked.append(operation("GetObject", bucket, "a", key_id=None))
    return {number for number, each in enumerate(asked) if decide(table, each).is_allowed}


@settings(max_examples=50)
@given(POLICY, POLICY, GRANT, st.data())
def test_the_order_of_statements_and_documents_changes_nothing(own, of_bucket, grant, data):
    shuffled = (data.draw(st.permutations(each)) for each in (own, of_bucket))
    assert list_allowed(*shuffled, grant) == list_allowed(own, of_bucket, grant)


@settings(max_examples=50)
@given(POLICY, POLICY, GRANT, STATEMENT)
def test_adding_a_deny_never_allows_more(own, of_bucket, grant, statement):
    added = {**statement, "Effect": "Deny"}
    before = list_allowed(own, of_bucket, grant)
    assert list_allowed([*own, added], of_bucket, grant) <= before
    assert list_allowed(own, [added, *of_bucket], grant) <= before


@settings(max_examples=50)
@given(POLICY, POLICY, GRANT, st.lists(STATEMENT, min_size=1, max_size=3))
def test_a_session_gets_what_both_its_parent_and_its_policy_allow(own, of_bucket, grant, limits):
    session = VerifiedSession("id", "app", "job", "job", "", 0, 0, json.dumps(document(*limits)))
    allowed = list_allowed(own, of_bucket, grant, session)
    of_parent = list_allowed(own, of_bucket, grant)
    assert allowed <= of_parent
    on_objects = set(range(len(ON_OBJECTS) * len(OBJECTS)))
    assert allowed & on_objects == of_parent & list_allowed(limits, [], "") & on_objects


@settings(max_examples=50)
@given(POLICY, POLICY, GRANT)
def test_a_prefix_is_allowed_only_if_each_object_is(own, of_bucket, grant):
    table = app(*own, grant=grant)
    bucket = box(*of_bucket)
    for action in ON_OBJECTS:
        for each in OBJECTS:
            if may(table, action, bucket, **each):
                assert may(table, action, bucket, each["key"], scope="unread")
            else:
                assert not any(
                    may(table, action, bucket, p, scope="all") for p in ("", each["key"][0])
                )
