"""Whether two stores that meet stay apart, and the terms on which they merge."""

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import (
    ACCESS_KEY_PREFIX,
    ADMIN,
    BOOTSTRAP_PREFIX,
    FIRST_KEY_ENTRY,
    FORMER_ADMIN,
    REMOTE_PREFIX,
    RESTRICTED_KEY,
    SEALING,
    TRUST_PREFIX,
    permissions_prefix,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.merging import table_merge
from dynamo.kernel.model.merging.merged_settings import Terms
from dynamo.kernel.model.merging.store_contents import (
    describe_collisions,
    has_configuration,
    list_collisions,
    list_dropped,
)
from dynamo.kernel.model.merging.store_meeting import (
    NAMESAKE_S,
    REPLACEMENT_S,
    Refusal,
    Store,
    has_names_of_down_members,
    judge_meeting,
)
from dynamo.kernel.model.merging.table_merge import ClusterTable, Merge, plan_table_merge
from tests.kernel.model.test_merge_conflicts import SETTINGS, create, describe
from tests.support.bucket_tables import INTERIM_MS, KEY, NOW_MS, REAL_MS, play

REAL = 1
OTHER = 2
AGES = pytest.mark.parametrize("other_ms", [REAL_MS - 500, INTERIM_MS], ids=["older", "younger"])
OWNER_GRANT = permissions_prefix(b"") + "root/owner/"


def entry(name, time_ms, content=b""):
    return Bucket(name).create(time_ms << LOGICAL_BITS, time_ms, BucketProperties(entry=content))


def first_start(time_ms):
    """Return what `bootstrap` and the first node create."""
    names = (KEY, OWNER_GRANT, BOOTSTRAP_PREFIX + "root", ADMIN, SEALING)
    bucket = create(time_ms, conflicts="latest", quorum="strict", owner="root")
    return [bucket, *(entry(name, time_ms, b"%d" % time_ms) for name in names)]


def make_store(lineage, states, has_files=True, **evidence):
    ids = frozenset(state.bucket_id for state in states if has_files)
    return Store(ClusterTable(lineage, {state.name: state for state in states}, ids), **evidence)


def real_store(**evidence):
    return make_store(REAL, [*first_start(REAL_MS), create(REAL_MS, public="read")], **evidence)


def nodes(names, live=None, moved=""):
    """Return the evidence of hosts with one-letter names. Those in `moved` have other addresses."""
    hosts = frozenset(ord(name) + 1000 * (name in moved) for name in names)
    live_names = frozenset(names if live is None else live)
    return {"names": frozenset(names), "live_names": live_names, "hosts": hosts}


def judge(first, second, kept=0):
    """Return the established lineage and the terms, or None for a refusal."""
    verdict = judge_meeting(first, second, kept)
    assert verdict == judge_meeting(second, first, kept)
    return None if isinstance(verdict, Refusal) else (verdict.established.lineage, verdict.terms)


def store_merge(first, second, kept=0):
    """Return the merged table, after a late member of each side has met it too."""
    plan = plan_table_merge(judge_meeting(first, second, kept), NOW_MS, 3)
    table = {}
    for state in (*plan.entries, *plan.reconciled, *first.table.states.values()):
        table[state.name] = state.merge(table.get(state.name, state))
    for late in (second, first, second):
        other_lineage = REAL + OTHER - late.table.lineage
        verdict = judge_meeting(late, Store(ClusterTable(other_lineage, dict(table))))
        plan = plan_table_merge(verdict, NOW_MS, 3)
        for state in (*plan.reconciled, *late.table.states.values()):
            local = table.get(state.name, state)
            table[state.name] = local.merge(plan.rules.guard(local, state, NOW_MS))
    return table


@AGES
def test_a_store_with_only_automatic_state_yields_whatever_its_age(other_ms):
    blank = make_store(OTHER, first_start(other_ms), has_files=False, age_s=10**8)
    assert judge(real_store(), blank) == (REAL, Terms.BLANK)
    table = store_merge(real_store(), blank)
    for name in ("b", KEY, ADMIN):
        assert describe(table[name]) == describe(real_store().table.states[name])
        assert table[name].properties.entry == real_store().table.states[name].properties.entry


def test_of_two_blank_stores_the_one_that_joins_yields():
    blank = make_store(REAL, first_start(INTERIM_MS), has_files=False)
    newcomer = make_store(OTHER, first_start(REAL_MS), has_files=False)
    assert judge(blank, newcomer) == (OTHER, Terms.BLANK)
    joining_blank, joining = (attrs.evolve(store, is_joining=True) for store in (blank, newcomer))
    assert judge(blank, joining) == (REAL, Terms.BLANK)
    assert judge(joining_blank, newcomer) == judge(joining_blank, joining) == (OTHER, Terms.BLANK)


@pytest.mark.parametrize("has_seed", [False, True])
def test_a_newcomer_does_not_reconfigure_the_empty_bucket_that_it_joins(has_seed):
    blank = make_store(OTHER, first_start(INTERIM_MS), has_files=False, has_seed=has_seed)
    assert judge(real_store(is_joining=True), blank) == ((REAL, Terms.BLANK) if has_seed else None)


@AGES
@pytest.mark.parametrize(
    ("name", "history"),
    [
        *(("b", history) for history in ("cd", "cp", "cpc", "ce")),
        (KEY, "cp"),
        (ACCESS_KEY_PREFIX + "demo", "c"),
        (permissions_prefix(b"12345678") + "root/read/", "c"),
        (OWNER_GRANT, "cp"),
        ("\0unknown", "c"),
    ],
)
def test_a_configured_store_is_not_blank(other_ms, name, history):
    states = [*first_start(other_ms), play(name, history, other_ms)]
    assert judge(real_store(), make_store(OTHER, states, has_files=False)) is None


def test_the_keys_of_a_race_for_the_first_key_are_automatic():
    states = [
        entry(FIRST_KEY_ENTRY, INTERIM_MS, b"winner"),
        entry(ACCESS_KEY_PREFIX + "winner", INTERIM_MS),
        play(ACCESS_KEY_PREFIX + "loser", "cp", INTERIM_MS),
    ]
    assert judge(real_store(), make_store(OTHER, states)) == (REAL, Terms.BLANK)


def test_a_store_whose_members_do_not_all_answer_may_have_files():
    unknown = ClusterTable(OTHER, {state.name: state for state in first_start(INTERIM_MS)}, None)
    assert judge(real_store(), Store(unknown)) is None


@AGES
@pytest.mark.parametrize("is_joining", [False, True])
@pytest.mark.parametrize("has_seed", [False, True])
def test_two_stores_with_files_stay_apart_whatever_their_seeds(other_ms, has_seed, is_joining):
    real = make_store(REAL, first_start(REAL_MS), has_seed=has_seed, **nodes("a"))
    other = make_store(
        OTHER, first_start(other_ms), has_seed=True, is_joining=is_joining, **nodes("bc")
    )
    assert judge(real, other) is None


@pytest.mark.parametrize("has_files", [False, True])
def test_a_store_with_another_bootstrap_secret_yields_only_if_it_is_blank(has_files):
    other = make_store(
        OTHER, first_start(INTERIM_MS), has_files, has_other_secret=True, **nodes("a")
    )
    verdict = judge(real_store(has_other_secret=True, **nodes("abc", "bc")), other)
    assert verdict == (None if has_files else (REAL, Terms.BLANK))


@pytest.mark.parametrize(
    ("names", "live_names", "are_down"),
    [
        ("a", "bc", True),
        ("ab", "c", True),
        ("a", "abc", False),
        ("ad", "bc", False),
        ("", "b", False),
    ],
)
def test_a_store_may_have_the_names_of_members_that_are_down(names, live_names, are_down):
    other = make_store(OTHER, [], **nodes(names))
    assert has_names_of_down_members(other, real_store(**nodes("abc", live_names))) == are_down


@pytest.mark.parametrize(
    ("is_seed", "age_s", "live_names", "yields"),
    [
        (True, NAMESAKE_S, "bc", True),
        (True, NAMESAKE_S + 1, "bc", False),
        (False, 0, "bc", False),
        (True, 0, "b", False),
        (True, 0, "abc", False),
    ],
)
def test_a_new_machine_passes_for_a_member_only_as_the_new_seed_of_a_running_majority(
    is_seed, age_s, live_names, yields
):
    real = real_store(has_seed=is_seed, **nodes("abc", live_names))
    other = make_store(OTHER, first_start(INTERIM_MS), age_s=age_s, **nodes("a", moved="a"))
    assert judge(real, other) == ((REAL, Terms.REPLACEMENT) if yields else None)


def test_a_wide_key_of_a_replacement_stays_only_at_the_old_address():
    real = real_store(has_seed=True, **nodes("abc", "bc"))
    states = [entry(APP, INTERIM_MS, RESTRICTED_KEY)]
    assert store_merge(real, make_store(OTHER, states, **nodes("a")))[APP].exists
    assert store_merge(real, make_store(OTHER, states, **nodes("a", moved="a")))[APP].deleted


def test_a_blank_cluster_yields_to_the_namesake_of_a_member_as_in_earlier_releases():
    blank = make_store(REAL, first_start(REAL_MS), has_files=False, **nodes("ab", "b"))
    other = make_store(OTHER, first_start(INTERIM_MS), **nodes("a", moved="a"))
    assert judge(blank, other) == (OTHER, Terms.BLANK)


def judge_return(members, live_names, emptied, real_age_s=0.0, age_s=0.0):
    """Return True if emptied members with files and settings yield, or False for a refusal."""
    real = real_store(age_s=real_age_s, **nodes(members, live_names))
    other = make_store(OTHER, [create(INTERIM_MS, n=5)], age_s=age_s, **nodes(emptied))
    verdict = judge(real, other)
    assert verdict in (None, (REAL, Terms.REPLACEMENT))
    return verdict is not None


@pytest.mark.parametrize(
    ("members", "live_names", "emptied", "yields"),
    [
        ("abc", "bc", "a", True),
        ("abc", "abc", "a", True),
        ("abc", "b", "a", False),
        ("abc", "ab", "a", False),  # The former process of a may not have been missed yet.
        ("abc", "c", "ab", False),
        ("abcde", "cde", "ab", True),
        ("abcde", "bcd", "ab", False),
        ("abc", "abc", "abc", False),
        ("abc", "bc", "ad", False),
        ("abc", "bc", "", False),
        ("a", "a", "abc", False),
    ],
)
def test_members_that_returned_empty_yield_only_to_a_running_majority(
    members, live_names, emptied, yields
):
    assert judge_return(members, live_names, emptied) == yields


@pytest.mark.parametrize(
    "meeting", [("ab", "b", "a"), ("abcd", "bc", "a"), ("abcd", "cd", "ab")], ids=str
)
def test_half_of_the_members_are_enough(meeting):
    assert judge_return(*meeting)


@pytest.mark.parametrize(
    ("age_s", "real_age_s", "yields"),
    [
        (REPLACEMENT_S, REPLACEMENT_S, True),
        (REPLACEMENT_S + 1, REPLACEMENT_S + 1, False),
        (10**7, 2 * 10**7, True),
        (10**7, 2 * 10**7 - 1, False),
    ],
)
def test_a_store_that_has_outlived_the_trial_on_its_machines_does_not_yield(
    age_s, real_age_s, yields
):
    assert judge_return("abc", "bc", "a", real_age_s=real_age_s, age_s=age_s) == yields


def test_an_older_store_has_not_returned_empty():
    older = make_store(OTHER, [create(REAL_MS - 500, n=5)], **nodes("a"))
    assert judge(real_store(**nodes("abc", "bc")), older) is None


@pytest.mark.parametrize("has_files", [False, True])
def test_a_member_that_returned_empty_yields_to_a_cluster_that_is_still_blank(has_files):
    real = make_store(REAL, first_start(REAL_MS), has_files=False, **nodes("abc", "bc"))
    other = make_store(OTHER, first_start(INTERIM_MS), has_files, **nodes("a"))
    assert judge(real, other) == (REAL, Terms.REPLACEMENT)


@pytest.mark.parametrize(("age_s", "yields"), [(0, True), (-1, False)])
def test_a_clock_that_was_set_back_does_not_make_a_store_yield(age_s, yields):
    assert judge_return("abc", "bc", "a", real_age_s=100, age_s=age_s) == yields


def test_a_slow_clock_on_the_same_hosts_does_not_make_the_real_store_yield():
    interim = make_store(OTHER, first_start(1), **nodes("ab"))
    assert judge(real_store(**nodes("ab")), interim) is None


@given(SETTINGS, st.sampled_from(["", "cp", "cd"]))
def test_a_bucket_that_nobody_configured_takes_the_established_settings(settings, history):
    members = nodes("abc", "bc")
    real = make_store(REAL, [create(REAL_MS, history, **settings)], **members)
    stand_in = make_store(OTHER, first_start(INTERIM_MS), **nodes("a"))
    assert describe(store_merge(real, stand_in)["b"]) == (settings, [])


def test_a_configured_bucket_of_a_stand_in_gets_safe_settings_and_a_conflict():
    real = make_store(REAL, [create(REAL_MS, lifecycle="a")], **nodes("abc", "bc"))
    settings = {"object-lock": "COMPLIANCE Years 7"}
    stand_in = make_store(OTHER, [create(INTERIM_MS, **settings)], **nodes("a"))
    settings, differences = describe(store_merge(real, stand_in)["b"])
    assert (settings, len(differences)) == ({"object-lock": "on"}, 2)


def own_bucket(time_ms, **settings):
    bucket = play(f"bucket of {time_ms}", "c", time_ms)
    return bucket.change(bucket.stamp, BucketProperties(**{"owner": "somebody", **settings}))


POLICY = BucketProperties().with_documents(1, {"policy": '{"AWS": "app"}'}).documents
ACL = BucketProperties().with_documents(1, {"acl": '["AuthenticatedUsers"]'}).documents
APP = ACCESS_KEY_PREFIX + "app"


@pytest.mark.parametrize(
    ("entries", "settings", "credential"),
    [
        ({APP: b""}, {}, None),
        ({APP: b"", FIRST_KEY_ENTRY: b"app"}, {}, None),
        ({APP: b"", FIRST_KEY_ENTRY: b"app"}, {"owner": ""}, "the access key 'app'"),
        ({APP: b"", permissions_prefix(b"") + "app/read/": b""}, {}, "the access key 'app'"),
        ({APP: RESTRICTED_KEY}, {}, "the access key 'app'"),
        ({APP: b""}, {"documents": POLICY}, "the access key 'app'"),
        ({APP: b""}, {"documents": ACL}, "the access key 'app'"),
        ({REMOTE_PREFIX + "r": b""}, {"documents": ACL}, None),
        ({APP: b"", FIRST_KEY_ENTRY: b"\xff"}, {"owner": ""}, None),
        ({ADMIN: b"token"}, {}, "the admin token"),
        ({TRUST_PREFIX + "1": b""}, {}, "the users of single sign-on"),
    ],
)
def test_stores_without_a_shared_name_stay_apart_and_a_wide_credential_is_named(
    entries, settings, credential
):
    real = make_store(REAL, [own_bucket(REAL_MS, **settings)])
    states = [entry(name, INTERIM_MS, content) for name, content in entries.items()]
    other = make_store(OTHER, [own_bucket(INTERIM_MS), *states])
    refusal = judge_meeting(real, other)
    assert refusal == Refusal(describe_collisions([("credential", credential)] * bool(credential)))
    assert (credential or "They share no name") in refusal.reason
    assert judge(real, other, OTHER) == (OTHER, Terms.CONSENT)


def test_deleted_buckets_and_revoked_keys_collide_and_are_named():
    names = ("a", "b", KEY, REMOTE_PREFIX + "r", ADMIN)
    first = {name: play(name, "c", REAL_MS) for name in names}
    second = {name: play(name, "cp", INTERIM_MS) for name in names}
    assert describe_collisions(list_collisions(first, second | {"c": create(1)})) == (
        "Both have used the access key 'root', and the buckets 'a' and 'b', and the remote 'r'. "
        "A merge would let the admin token reach the other's files."
    )


@given(st.sampled_from([REAL_MS - 500, INTERIM_MS]), SETTINGS, SETTINGS)
def test_consent_keeps_the_chosen_settings_and_what_stored_files_need(other_ms, first, second):
    real = make_store(REAL, [create(REAL_MS, **first)])
    trial = make_store(OTHER, [create(other_ms, **second)])
    assert judge(real, trial, REAL) == (REAL, Terms.CONSENT)
    needed = {"versioning": "Suspended"} if "versioning" in second else {}
    if "object-lock" in second.keys() - first.keys():
        needed = {"versioning": "Enabled", "object-lock": "on"}
    assert describe(store_merge(real, trial, REAL)["b"]) == (needed | first, [])


@AGES
def test_consent_spreads_no_default_retention(other_ms):
    trial = make_store(OTHER, [create(other_ms, **{"object-lock": "COMPLIANCE Years 7"})])
    assert store_merge(real_store(), trial, REAL)["b"].properties.document("object-lock") == "on"


@AGES
@pytest.mark.parametrize("history", ["c", "cp", "cpc"])
def test_consent_keeps_the_chosen_keys_on_every_page_of_the_record(monkeypatch, other_ms, history):
    monkeypatch.setattr(table_merge, "FINGERPRINTS_MAX", 2)
    names = [f"{ACCESS_KEY_PREFIX}{number}" for number in range(5)]
    real = make_store(REAL, [play(name, "c", REAL_MS) for name in names])
    trial = make_store(OTHER, [play(name, history, other_ms) for name in names])
    table = store_merge(real, trial, REAL)
    for name in names:
        assert (table[name].exists, table[name].properties.entry) == (True, b"%d" % REAL_MS)


@AGES
def test_after_consent_no_credential_of_the_other_store_reaches_the_kept_files(other_ms):
    real = make_store(REAL, [create(REAL_MS), entry(APP, REAL_MS)])
    own_grant = permissions_prefix(own_bucket(other_ms).bucket_id) + "root/read/"
    revoked = {
        ADMIN: b"token",
        OWNER_GRANT: b"",
        permissions_prefix(create(other_ms).bucket_id) + "root/read/": b"",
        ACCESS_KEY_PREFIX + "wide": RESTRICTED_KEY,
        TRUST_PREFIX + "1": b"",
    }
    contents = {KEY: b"", own_grant: b"", FIRST_KEY_ENTRY: b"root", **revoked}
    entries = [entry(name, other_ms, content) for name, content in contents.items()]
    trial = make_store(OTHER, [create(other_ms), own_bucket(other_ms), *entries])
    table = store_merge(real, trial, REAL)
    assert [name for name in contents if table[name].deleted] == list(revoked)
    assert table[FIRST_KEY_ENTRY].properties.entry == table[ADMIN].properties.entry == b""
    assert table[FORMER_ADMIN + b"token".hex()].exists


@pytest.mark.parametrize("buckets", [[], first_start(REAL_MS)[:1]], ids=["other name", "plain"])
def test_a_blank_store_yields_to_a_newcomer_that_would_change_no_setting(buckets):
    newcomer = make_store(REAL, [own_bucket(REAL_MS, public="read"), *buckets], is_joining=True)
    blank = make_store(OTHER, first_start(INTERIM_MS), has_files=False)
    assert judge(newcomer, blank) == (REAL, Terms.BLANK)


def test_the_grant_of_a_bootstrap_key_with_a_slash_is_automatic():
    names = (BOOTSTRAP_PREFIX + "a/b", permissions_prefix(b"") + "a,b/owner/")
    states = {name: entry(name, REAL_MS) for name in names}
    assert not has_configuration(states, {})


@pytest.mark.parametrize(("token", "collides"), [(b"other", True), (b"same", False), (None, False)])
def test_stores_without_buckets_collide_through_different_admin_tokens(token, collides):
    first = {ADMIN: entry(ADMIN, REAL_MS, b"same")}
    second = {ADMIN: entry(ADMIN, INTERIM_MS, token)} if token else {}
    assert bool(list_collisions(first, second)) == collides


@pytest.mark.parametrize(
    ("name", "labels"),
    [
        (APP, ["the access key 'app'"]),
        (TRUST_PREFIX + "1", ["the trust rule '1'"]),
        (OWNER_GRANT, ["the grant 'root/owner/'"]),
        (SEALING, []),
    ],
)
def test_an_entry_is_dropped_if_it_is_revoked_or_replaced(name, labels):
    state = entry(name, REAL_MS)
    assert list(list_dropped(state, state)) == []
    assert list(list_dropped(state, state.delete(state.stamp + 1))) == labels
    assert list(list_dropped(state, entry(name, REAL_MS, b"other"))) == labels


def test_a_setting_is_dropped_if_its_value_changes():
    states = create(REAL_MS, n=2, public="read"), create(REAL_MS, n=2, lifecycle="a")
    assert list(list_dropped(*states)) == ["public of the bucket 'b'"]


def test_of_two_stores_on_the_same_hosts_the_one_without_files_yields():
    real = make_store(REAL, first_start(REAL_MS), **nodes("ab"))
    empty = make_store(OTHER, first_start(INTERIM_MS), has_files=False, **nodes("ab"))
    assert judge_meeting(real, empty) == Merge(real.table, empty.table, Terms.BLANK)


def test_only_the_kinds_that_collide_get_a_sentence():
    assert describe_collisions([("bucket", "a")]) == "Both have used the bucket 'a'."
    assert describe_collisions([]) == "They share no name, but both may have files or settings."


@pytest.mark.parametrize("used_ids", [frozenset(), frozenset({b"bucket"}), None])
def test_two_stores_that_were_empty_at_their_merge_are_still_blank(used_ids):
    first = make_store(777, first_start(INTERIM_MS), has_files=False)
    second = make_store(OTHER, first_start(INTERIM_MS + 1), has_files=False)
    tables = first.table._replace(used_ids=used_ids), second.table
    plan = plan_table_merge(Merge(*tables, Terms.BLANK), NOW_MS, 3)
    merged = make_store(OTHER, [*first.table.states.values(), *plan.entries], has_files=False)
    expected = (REAL, Terms.BLANK) if used_ids == frozenset() else None
    assert judge(real_store(), merged) == expected
