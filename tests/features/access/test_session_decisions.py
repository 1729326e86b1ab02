"""The pure decision for temporary credentials: session policies, role names and claims."""

import pytest
from msgspec.structs import replace

from dynamo.features.access.rules.bucket_policy import parse_identity_policy
from dynamo.features.access.rules.decision import decide, decide_list_buckets, may_observe
from dynamo.features.access.rules.entries import KeyPolicy
from dynamo.features.access.rules.identity_policy import list_allow_statements
from dynamo.features.access.rules.operation import Arguments, VerifiedSession
from dynamo.features.access.rules.people import CLAIMS, TOKEN_GROUPS, Person, digest_value
from dynamo.features.access.rules.session_limits import is_denied_everything
from dynamo.features.access.rules.statements import PolicyRequest
from dynamo.text.keys import role_arn
from tests.features.access.policies import allow, deny
from tests.features.access.test_decision import (
    ALL,
    OTHER,
    app,
    box,
    forwarded,
    imported,
    may,
    operation,
    text,
)

ISSUER = "idp.test:8443"
OWNER = app(grant="owner")


def session(*statements, person=None):
    return VerifiedSession("id", "app", "job", "ann", "", 0, 1, text(statements), "", person)


def ann(*, unknown=(), digests=None, shared_in_key="", shared_in_cluster="", **claims):
    """Return a session of a person. The claims that are not `unknown` have no value by default."""
    person = Person(
        issuer=f"https://{ISSUER}",
        issuer_name="idp",
        subject="ann",
        claims={name: () for name in CLAIMS if name not in unknown} | {"sub": ("ann",)} | claims,
        digests=digests or {},
        qualifiers=frozenset(("jwt", ISSUER)),
        shared_in_key=frozenset(shared_in_key.split()),
        shared_in_cluster=frozenset(shared_in_cluster.split()),
    )
    return session(person=person)


def may_read(holder, key, *statements):
    return may(app(*statements), "GetObject", key=key, session=holder)


def where(operator, key, value):
    return {"Condition": {operator: {key: value}}}


def outside(statement):
    """Turn a statement's Resource into a NotResource."""
    return {"NotResource" if name == "Resource" else name: v for name, v in statement.items()}


def test_a_session_policy_only_limits_the_parent_key():
    reader = session(allow("GetObject", "box/*"))
    assert may(OWNER, "GetObject", session=reader)
    assert not may(OWNER, "PutObject", session=reader)
    assert not may(app(), "GetObject", session=reader)


def test_a_session_policy_does_not_hide_a_deny_that_names_the_session():
    bucket = box(deny("GetObject", "box/*", Principal={"AWS": role_arn("app")}))
    for limits in ((), (ALL,), (OTHER,)):
        decision = decide(OWNER, operation("GetObject", bucket, session=session(*limits)))
        assert (decision.is_allowed, decision.is_explicit_deny) == (False, True)
    assert may(OWNER, "GetObject", bucket)
    other_role = box(deny("GetObject", "box/*", Principal={"AWS": role_arn("other")}))
    assert may(OWNER, "GetObject", other_role, session=session())


def test_the_other_names_of_a_session_only_deny():
    is_role = where("StringEquals", "aws:PrincipalType", "AssumedRole")
    assert not may_read(session(), "a", allow("*", "*", **is_role))
    assert not may_read(session(), "a", ALL, deny("*", "*", **is_role))
    assert may_read(None, "a", ALL, deny("*", "*", **is_role))
    is_own_role = where("StringLike", "aws:PrincipalArn", "*:role/${aws:username}")
    assert not may_read(session(), "a", ALL, deny("*", "*", **is_own_role))


def test_a_session_shares_no_access():
    assert may(OWNER, "ShareBucket")
    for action in ("ShareBucket", "PutReplicationConfiguration"):
        assert not may(OWNER, action, session=session())
    assert not may(OWNER, "PutBucketPolicy", s3_action="PutBucketPolicy", session=session())
    for grantee, is_allowed in (("app", True), ("root", True), ("other", False)):
        arguments = Arguments(grantees=frozenset([grantee]))
        assert may(OWNER, "PutBucketAcl", arguments=arguments, session=session()) == is_allowed


@pytest.mark.parametrize(
    ("limits", "is_allowed"),
    [
        ([allow("DeleteObject DeleteObjectVersion", "box/*")], True),
        ([allow("DeleteObject", "box/*")], False),
        ([allow("Delete*", "box/tmp/*")], False),
        ([ALL, deny("Delete*", "box/kept/*")], False),
    ],
)
def test_a_session_sets_lifecycle_rules_only_if_it_may_delete_all_files(limits, is_allowed):
    holder = session(allow("PutLifecycleConfiguration", "box"), *limits)
    assert may(OWNER, "PutLifecycleConfiguration", key="tmp/", session=holder) == is_allowed


def test_a_session_that_may_list_buckets_sees_those_of_its_holder():
    table = app(allow("ListBucket", "box", **where("StringEquals", "jwt:sub", "ann")))
    person = ann().person
    for limit, is_seen in ((allow("ListAllMyBuckets", "*"), True), (OTHER, False)):
        assert may(table, "SeeBucket", session=session(limit, person=person)) == is_seen
        assert may(OWNER, "SeeBucket", session=session(limit)) == is_seen
        assert not may(app(), "SeeBucket", session=session(limit))


def test_a_session_is_denied_everything_only_by_such_a_statement():
    limits = ((), (OTHER,), (deny("*", "*"),))
    assert [is_denied_everything(session(*each)) for each in limits] == [False, False, True]


def test_a_decision_tells_whether_the_bucket_policy_has_allowed_it():
    asked = operation("GetObject", box(ALL))
    assert [decide(table, asked).is_by_bucket_policy for table in (app(), OWNER)] == [True, False]


def test_the_allow_statements_of_a_key_come_from_all_its_documents():
    documents = (("a", text([OTHER, deny("*", "*")])), ("b", text([allow("PutObject", "*")])))
    statements = list_allow_statements(KeyPolicy(documents))
    assert [statement.actions.items for statement in statements] == [("getobject",), ("putobject",)]


@pytest.mark.parametrize(
    ("principal", "is_allowed"),
    [
        ({"Principal": {"AWS": "app"}}, True),
        ({"Principal": {"AWS": ["app", "other"]}}, False),
        ({"Principal": "*"}, False),
    ],
)
def test_a_claim_that_two_issuers_share_allows_only_through_one_key(principal, is_allowed):
    statement = allow("GetObject", "box/*", **where("StringEquals", "jwt:sub", "ann"))
    holder = ann(shared_in_cluster="jwt")
    assert may(app(), "GetObject", box(statement | principal), session=holder) == is_allowed
    assert may_read(holder, "a", statement)
    assert not may_read(ann(shared_in_key="jwt"), "a", statement)


@pytest.mark.parametrize(
    ("principal", "is_exempt"),
    [
        ({"Principal": {"AWS": "app"}}, True),
        ({"Principal": {"AWS": role_arn("app")}}, False),
        ({"NotPrincipal": {"AWS": "other"}}, False),
    ],
)
def test_a_claim_that_two_issuers_share_exempts_only_through_one_key(principal, is_exempt):
    holder = ann(shared_in_cluster="jwt")
    for statement in (
        deny("GetObject", "box/*", **where("StringNotEquals", "jwt:sub", "ann")),
        outside(deny("GetObject", "box/${jwt:sub}/*")),
    ):
        bucket = box(statement | principal)
        assert may(OWNER, "GetObject", bucket, "ann/a", session=holder) == is_exempt


def test_a_deny_for_somebody_else_spares_a_person_whose_claim_is_shared():
    for_bob = deny("*", "*", **where("StringEquals", "jwt:sub", "bob"))
    assert may_read(ann(shared_in_key="jwt"), "a", ALL, for_bob)


@pytest.mark.parametrize("holder", [ann(unknown=["email"]), ann(email=("a", "b"))])
def test_a_variable_without_one_known_value_counts_against_its_holder(holder):
    assert not may_read(holder, "none/a", allow("*", "box/${jwt:email, 'none'}/*"))
    own_folder = deny("*", "box/${jwt:email}/secret")
    assert not may_read(holder, "c/secret", ALL, own_folder)
    assert may_read(holder, "c/other", ALL, own_folder)
    assert not may_read(holder, "none/a", ALL, outside(deny("*", "box/${jwt:email, 'none'}/*")))
    elsewhere = outside(deny("*", "box/open/*", **where("StringLike", "jwt:sub", "${jwt:email}")))
    assert may_read(holder, "open/a", ALL, elsewhere)
    assert not may_read(holder, "closed/a", ALL, elsewhere)


def test_a_variable_that_is_no_claim_is_never_unknown():
    holder = ann(unknown=["email"], shared_in_key="aws")
    assert may_read(holder, "app/ann", allow("*", "box/${aws:username}/${jwt:sub}"))
    assert may_read(holder, "a", allow("*", "*", **where("StringEquals", "aws:username", "app")))


@pytest.mark.parametrize("key", ["jwt:groups", f"{ISSUER}:groups"])
def test_the_groups_of_the_token_give_access_and_all_groups_take_it(key):
    holder = ann(groups=("staff", "guests"), **{TOKEN_GROUPS: ("staff",)})
    folder = f"box/${{{key}}}/*"
    for name, is_of_token in (("staff/a", True), ("guests/a", False)):
        assert may_read(holder, name, allow("*", folder)) == is_of_token
        assert may_read(holder, name, ALL, outside(deny("*", folder))) == is_of_token
        assert not may_read(holder, name, ALL, deny("*", folder))
        assert not may_read(holder, name, outside(allow("*", folder)))
    assert may_read(holder, "other/a", ALL, deny("*", folder))
    assert may_read(holder, "other/a", outside(allow("*", folder)))


def test_a_condition_compares_with_the_groups_in_the_same_way():
    claims = {"groups": ("staff", "guests"), TOKEN_GROUPS: ("staff",)}
    is_group, is_no_group = (
        where(name, "jwt:name", "${jwt:groups}") for name in ("StringEquals", "StringNotEquals")
    )
    for name, is_of_token in (("staff", True), ("guests", False)):
        holder = ann(name=(name,), **claims)
        assert may_read(holder, "a", allow("*", "*", **is_group)) == is_of_token
        assert may_read(holder, "a", ALL, deny("*", "*", **is_no_group)) == is_of_token
        assert not may_read(holder, "a", allow("*", "*", **is_no_group))
        assert not may_read(holder, "a", ALL, deny("*", "*", **is_group))


def test_the_groups_of_the_token_decide_what_further_groups_cannot_change():
    holder = ann(unknown=["groups"], **{TOKEN_GROUPS: ("staff",)})
    for operator, group, holds in (
        ("StringEquals", "staff", True),
        ("StringNotEquals", "staff", False),
        ("StringEquals", "guests", None),
    ):
        condition = where(operator, "jwt:groups", group)
        assert may_read(holder, "a", allow("*", "*", **condition)) == (holds is True)
        assert may_read(holder, "a", ALL, deny("*", "*", **condition)) == (holds is False)
    for key in ("jwt:name", "elsewhere.test:groups"):
        assert not may_read(holder, "a", allow("*", "*", **where("StringEquals", key, "staff")))


def test_digests_belong_to_one_claim_of_one_issuer():
    person = ann(unknown=["groups"], digests={"groups": digest_value("", "\ud800")}).person
    assert person.find_digests(f"{ISSUER}:groups") == [digest_value("", "\ud800").hex()]
    assert person.find_digests("elsewhere.test:groups") == person.find_digests("jwt:name") == []
    assert person.list_unknown_claims() == ["groups"]


def test_a_folder_whose_variable_has_no_value_yet_may_be_under_a_prefix():
    policy = parse_identity_policy(text([allow("GetObject", "box/${jwt:sub}/${aws:referer}")]))
    for values, is_possible in (({"jwt:sub": ["ann"]}, True), ({}, False)):
        find = lambda key, values=values: values.get(key, ())  # noqa: E731
        request = PolicyRequest("app", "GetObject", "box/", find, "some")
        assert (policy.find(request) is not None) == is_possible


def test_a_variable_of_a_token_counts_as_a_claim():
    statements = (ALL, allow("*", "box/${jwt:sub}"))
    has_claims = [parse_identity_policy(text([each])).has_claims for each in statements]
    assert has_claims == [False, True]


def test_a_session_may_name_its_key_and_the_owner_in_one_acl():
    arguments = Arguments(grantees=frozenset(["app", "root"]))
    assert may(OWNER, "PutBucketAcl", arguments=arguments, session=session())


def test_the_groups_of_the_token_stand_only_for_their_own_key():
    holder = ann(unknown=["groups"], **{TOKEN_GROUPS: ("staff",)})
    folders = allow("*", "box/open/*", "box/${jwt:groups}/*")
    assert may_read(holder, "open/a", folders)
    assert may_read(holder, "staff/a", folders)
    assert not may_read(holder, "staff/a", folders | where("StringEquals", "jwt:name", "staff"))


@pytest.mark.parametrize(
    "holder",
    [
        ann(unknown=["groups"], **{TOKEN_GROUPS: ("staff",)}),
        ann(groups=("a", "b"), **{TOKEN_GROUPS: ("a", "b")}),
    ],
)
def test_a_deny_of_the_own_group_covers_all_unless_that_is_one_known_group(holder):
    assert not may_read(holder, "other/a", ALL, deny("*", "box/${jwt:groups}/*"))


def test_a_proxy_does_not_open_a_session_policy():
    holder = session(allow("*", "*", **where("IpAddress", "aws:SourceIp", "10.0.0.1")))
    for may_be_proxy in (False, True):
        request = {**forwarded(), "may_be_proxy": may_be_proxy, "session": holder}
        assert may(OWNER, "GetObject", **request) != may_be_proxy


def test_a_proxy_does_not_open_the_list_of_buckets_for_a_session_of_an_imported_key():
    inside = allow("ListAllMyBuckets", "*", **where("IpAddress", "aws:SourceIp", "10.0.0.1"))
    listing = allow("ListBucket", "box")
    for may_be_proxy in (False, True):
        request = {**forwarded(), "may_be_proxy": may_be_proxy, "session": session(inside, listing)}
        asked = operation("ListAllMyBuckets", **request)
        assert decide_list_buckets(imported(listing), asked, [box()]).is_allowed != may_be_proxy


def test_only_a_key_with_the_permission_observes_unless_a_policy_limits_it():
    def observes(table, *, observe=True, **more):
        table.keys["app"] = replace(table.keys["app"], observe=observe)
        return may_observe(table, operation("ListAllMyBuckets", **more))

    for table in (app(), app(OTHER), imported(OTHER), app(deny("GetObject", "*"))):
        assert observes(table)
        assert observes(table, session=session())
        assert not observes(table, session=session(ALL))
        assert not observes(table, key_id=None)
        assert not observes(table, key_id="unknown")
    assert not observes(app(ALL), observe=False)
    assert not observes(app(ALL, deny("ListAllMyBuckets", "*")))
