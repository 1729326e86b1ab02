"""A Deny on a group holds however an issuer reports its groups, and however many there are."""

import json
from random import Random
from uuid import UUID

import pytest

from tests.features.access.policies import allow, deny, document
from tests.features.identity.test_people import Company
from tests.features.identity.test_sign_in import sign_in

RANDOM = Random(1)
GROUPS = [str(UUID(bytes=RANDOM.randbytes(16))) for _ in range(201)]
IS_CONTRACTOR = {"StringEquals": {"jwt:groups": "contractors"}}


@pytest.fixture
def store():
    company = Company()
    company.trust("app", sub="bob")
    company.set_policy(allow("*", "*"), deny("*", "*", Condition=IS_CONTRACTOR))
    return company


def console(store, **claims):
    (session,) = sign_in(store, sub="bob", **claims)["sessions"]
    return session["credential"]


def test_a_token_that_omits_its_groups_does_not_pass_a_deny(store):
    store.issuer.pages["/userinfo"] = {"sub": "bob"}
    for claims, can_read in (({"hasgroups": True}, False), ({}, True)):
        assert store.can_read(store.start_session(sub="bob", **claims)) == can_read
        assert store.can_read(console(store, **claims)) == can_read


@pytest.mark.parametrize("groups", [["staff"], []])
def test_a_deny_sees_the_groups_of_user_info_and_a_trust_rule_does_not(store, groups):
    store.trust("root", groups="contractors")
    for more_groups, can_read in ((["contractors"], False), (["choir"], True)):
        store.issuer.pages["/userinfo"] = {"sub": "bob", "groups": ["staff", *more_groups]}
        assert store.can_read(console(store, groups=groups)) == can_read


def test_groups_are_incomplete_without_a_user_info_that_has_had_more(store):
    for page, can_read in ((500, True), ({"sub": "bob", "groups": ["a"]}, True), (500, False)):
        store.issuer.pages["/userinfo"] = page
        assert store.can_read(console(store, groups=["staff"])) == can_read


def test_a_login_does_not_wait_long_for_a_user_info_that_nothing_needs(store):
    store.issuer.pages["/userinfo"] = None

    def log_in():
        started_ms = store.cluster.wall_ms()
        session = console(store, groups=["staff"])
        return session, (store.cluster.wall_ms() - started_ms) / 1000

    assert log_in()[1] >= 10
    store.set_policy(allow("*", "*"))
    session, seconds = log_in()
    assert (store.can_read(session), seconds < 3) == (True, True)
    store.set_policy(allow("*", "*"), deny("*", "*", Condition=IS_CONTRACTOR))
    assert not store.can_read(session)


@pytest.mark.parametrize("count", [60, 130, 200])
def test_many_groups_fit_a_token_and_decide_a_later_policy(store, count):
    store.set_policy(allow("*", "*"))
    policy = json.dumps(document(allow("*", "box/*")))
    token = store.token(sub="bob", groups=GROUPS[:count], name="Bob", email="bob@example.com")
    answer = store.sts("", "AssumeRoleWithWebIdentity", WebIdentityToken=token, Policy=policy)
    parts = [answer.text(f".//{n}") for n in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    assert len(parts[2]) <= 4096
    session = ".".join(parts)
    own_group = GROUPS[count - 1]
    for operator, values, holds in [
        ("StringEquals", own_group, True),
        ("StringEquals", GROUPS[count], False),
        ("StringEquals", "*", False),
        ("StringLike", "*", True),
        ("StringLike", [GROUPS[count], own_group], True),
        ("StringNotEquals", own_group, False),
        ("StringNotLike", GROUPS[count], True),
        ("ForAllValues:StringEquals", own_group, False),
        ("ForAllValues:StringEquals", GROUPS, True),
        ("Null", "true", False),
        ("Null", "false", True),
    ]:
        condition = {operator: {"jwt:groups": values}}
        store.set_policy(allow("*", "*", Condition=condition))
        assert store.can_read(session) == holds, condition
        store.set_policy(allow("*", "*"), deny("*", "*", Condition=condition))
        assert store.can_read(session) != holds, condition


@pytest.mark.long
def test_a_long_session_policy_displaces_only_claims_that_no_policy_uses(store):
    def count_short_tokens():
        lengths = []
        for count in range(108, 121, 2):
            policy = json.dumps(document(allow("*", "box/*", *GROUPS[:count])))
            token = store.token(sub="bob", groups=["staff"])
            answer = store.sts(
                "", "AssumeRoleWithWebIdentity", WebIdentityToken=token, Policy=policy
            )
            names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
            parts = [answer.text(f".//{name}") for name in names]
            assert store.can_read(".".join(parts)), count
            lengths.append(len(parts[2]))
        return sum(length <= 4096 for length in lengths)

    count_with_claims = count_short_tokens()
    store.set_policy(allow("*", "*"))
    assert 0 < count_with_claims < count_short_tokens()


def test_a_test_that_needs_the_text_of_many_groups_counts_against_their_holder(store):
    session = store.start_session(sub="bob", groups=GROUPS)
    for condition in (
        {"StringLike": {"jwt:groups": f"{GROUPS[0][:8]}*"}},
        {"StringEqualsIgnoreCase": {"jwt:groups": GROUPS[0].upper()}},
        {"StringEquals": {"jwt:groups": "${jwt:sub}"}},
        {"StringEquals": {"jwt:sub": "${jwt:groups}"}},
    ):
        store.set_policy(allow("*", "*", Condition=condition))
        assert not store.can_read(session)
        store.set_policy(allow("*", "*"), deny("*", "*", Condition=condition))
        assert not store.can_read(session)


@pytest.mark.parametrize("count", [123, 130])
def test_a_wildcard_sees_as_many_groups_as_in_release_0_7(store, count):
    session = store.start_session(sub="bob", groups=["eng-a", *GROUPS[:count]])
    assert len(session.split(".")[2]) <= 4096
    for pattern, can_read in (("ops-*", True), (f"{GROUPS[0][:8]}*", False)):
        store.set_policy(
            allow("*", "*", Condition={"StringLike": {"jwt:groups": "eng-*"}}),
            deny("*", "*", Condition={"StringLike": {"jwt:groups": pattern}}),
        )
        assert store.can_read(session) == can_read


def outside(statement):
    """Turn a statement's Resource into a NotResource."""
    return {name.replace("Resource", "NotResource"): value for name, value in statement.items()}


@pytest.mark.long
@pytest.mark.parametrize("rest", ["text", "digests", "unknown"])
def test_the_groups_of_the_token_grant_access_and_all_groups_restrict_it(store, rest):
    groups = ["sales", "choir", *(GROUPS if rest == "digests" else ())]
    store.issuer.pages["/userinfo"] = {
        "sub": "bob",
        "groups": groups,
        "hasgroups": rest == "unknown",
    }
    session = console(store, groups=["sales"])
    team = "box/${jwt:groups}/*"
    folders = ["sales", "choir", "other"]
    foreign_folders = ["other"] if rest == "text" else []
    anything = allow("*", "*")

    def when(operator, value):
        return {"Condition": {operator: {"jwt:groups": value}}}

    for statements, expected in [
        ([allow("*", team)], ["sales"]),
        ([allow("*", team, **when("StringNotEquals", "choir"))], []),
        ([allow("*", team), deny("*", "*", **when("StringEquals", "choir"))], []),
        ([outside(allow("*", team))], foreign_folders),
        ([anything, deny("*", team)], foreign_folders),
        ([anything, outside(deny("*", team))], ["sales"]),
        ([allow("*", "*", **when("StringLike", "sa*"))], folders),
        ([allow("*", "*", **when("ForAllValues:StringLike", "sa*"))], []),
        ([anything, deny("*", "*", **when("StringLike", "ch*"))], []),
        ([anything, deny("*", "*", **when("StringNotLike", "sa*"))], folders),
        ([anything, deny("*", "*", **when("ForAnyValue:StringNotLike", "sa*"))], []),
        ([anything, deny("*", "*", **when("Null", "true"))], folders),
    ]:
        store.set_policy(*statements)
        writable_folders = [name for name in folders if store.can_write(session, f"{name}/a")]
        assert writable_folders == expected, statements


def test_the_group_of_the_token_is_plain_text_in_a_variable(store):
    store.issuer.pages["/userinfo"] = {"sub": "bob", "groups": ["choir"]}
    store.set_policy(allow("*", "box/$${jwt:groups}/*"))
    for group in ("*", "{jwt:sub}", "${jwt:sub}"):
        session = console(store, groups=[group])
        results = [store.can_write(session, f"{name}/a") for name in (f"${group}", "$bob", "bob")]
        assert results == [True, False, False]
