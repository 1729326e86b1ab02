"""The three outcomes of a meeting of two stores, and the terms on which they merge."""

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.model import table_merge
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
from dynamo.kernel.model.merged_settings import Terms
from dynamo.kernel.model.store_contents import (
    describe_collisions,
    has_configuration,
    list_collisions,
    list_dropped,
)
from dynamo.kernel.model.store_meeting import EARLY_S, REPLACEMENT_S, Refusal, Store, judge_meeting
from dynamo.kernel.model.table_merge import ClusterTable, Merge, plan_table_merge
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
    assert judge(blank, attrs.evolve(newcomer, is_joining=True)) == (REAL, Terms.BLANK)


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
def test_a_configured_store_yields_only_to_a_silent_seed(other_ms, name, history):
    states = [*first_start(other_ms), play(name, history, other_ms)]
    assert judge(real_store(), make_store(OTHER, states, has_files=False)) is None
    assert judge(real_store(), make_store(OTHER, states, founded_s=1)) == (REAL, Terms.UNION)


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


@pytest.mark.parametrize(
    ("other_ms", "founded_s", "yields"),
    [
        (INTERIM_MS, 0, True),
        (INTERIM_MS, EARLY_S, True),
        (INTERIM_MS, EARLY_S + 1, False),
        (INTERIM_MS, -1, False),
        (INTERIM_MS, None, False),
    ],
)
def test_silent_seeds_count_only_for_minutes(other_ms, founded_s, yields):
    other = make_store(OTHER, first_start(other_ms), founded_s=founded_s)
    assert judge(real_store(), other) == ((REAL, Terms.REPLACEMENT) if yields else None)


@pytest.mark.parametrize("has_files", [False, True])
def test_a_store_with_another_bootstrap_secret_yields_only_if_it_is_blank(has_files):
    evidence = {"hosts": frozenset({1}), "founded_s": 1, "has_other_secret": True}
    other = make_store(OTHER, first_start(INTERIM_MS), has_files, **evidence)
    verdict = judge(real_store(hosts=frozenset({1, 2}), has_other_secret=True), other)
    assert verdict == (None if has_files else (REAL, Terms.BLANK))


def test_of_two_stores_that_were_founded_without_each_other_the_younger_yields():
    other = make_store(OTHER, [create(INTERIM_MS, public="read")], founded_s=1)
    assert judge(real_store(founded_s=1), other) == (REAL, Terms.UNION)


@pytest.mark.parametrize("is_rule_new", [False, True])
def test_a_configured_store_that_yields_opens_and_expires_no_file(is_rule_new):
    rules = {"public": "read", "lifecycle": "a"}
    old_rules, new_rules = ({}, rules) if is_rule_new else (rules, {})
    real = make_store(REAL, [create(REAL_MS, **old_rules), entry(KEY, REAL_MS)])
    states = [create(INTERIM_MS, **new_rules), entry(APP, INTERIM_MS, RESTRICTED_KEY)]
    table = store_merge(real, make_store(OTHER, states, founded_s=1))
    settings, differences = describe(table["b"])
    assert (settings, len(differences), table[APP].deleted) == ({}, 2, True)


def nodes(names, live, hosts):
    return {"names": frozenset(names), "live_names": frozenset(live), "hosts": frozenset(hosts)}


@pytest.mark.parametrize(
    ("names", "live_names", "age_s", "yields"),
    [
        ("a", "bc", EARLY_S, True),
        ("ab", "c", 0, True),
        ("a", "bc", EARLY_S + 1, False),
        ("a", "abc", 0, False),
        ("ad", "bc", 0, False),
    ],
)
def test_the_names_of_members_that_are_down_count_for_minutes(names, live_names, age_s, yields):
    real = real_store(has_seed=True, **nodes("abc", live_names, {1, 2, 3}))
    other = make_store(OTHER, [create(INTERIM_MS, n=5)], age_s=age_s, **nodes(names, names, {9}))
    assert judge(real, other) == ((REAL, Terms.REPLACEMENT) if yields else None)


@pytest.mark.parametrize("has_files", [False, True])
@pytest.mark.parametrize("is_seed", [False, True])
def test_a_used_trial_does_not_pass_for_a_member_of_its_name(has_files, is_seed):
    real = real_store(has_seed=is_seed, **nodes("abc", "bc", {1, 2, 3}))
    states = first_start(INTERIM_MS)
    other = make_store(OTHER, states, has_files=has_files, **nodes("a", "a", {9}))
    assert judge(real, other) == (None if has_files and not is_seed else (REAL, Terms.REPLACEMENT))


@pytest.mark.parametrize("host", [1, 9])
def test_a_wide_key_of_a_replacement_stays_only_at_the_old_address(host):
    states = [entry(APP, INTERIM_MS, RESTRICTED_KEY)]
    other = make_store(OTHER, states, **nodes("a", "a", {host}))
    assert store_merge(real_store(**nodes("ab", "b", {1, 2})), other)[APP].exists == (host == 1)


def test_a_blank_cluster_yields_to_the_namesake_of_a_member_as_in_earlier_releases():
    blank = make_store(REAL, first_start(REAL_MS), has_files=False, **nodes("ab", "b", {1, 2}))
    other = make_store(OTHER, first_start(INTERIM_MS), **nodes("a", "a", {9}))
    assert judge(blank, other) == (OTHER, Terms.BLANK)


def test_a_new_cluster_does_not_take_its_replaced_member_for_a_silent_seed():
    real = real_store(founded_s=60, **nodes("abc", "bc", {1, 2, 3}))
    other = make_store(OTHER, first_start(INTERIM_MS), age_s=-1, **nodes("a", "a", {9}))
    assert judge(real, other) is None


def test_no_store_yields_to_a_seed_that_has_the_name_of_a_running_node():
    other = make_store(OTHER, first_start(INTERIM_MS), founded_s=1, **nodes("ab", "ab", {1, 2}))
    assert judge(real_store(**nodes("a", "a", {9})), other) is None


def test_a_real_store_that_started_without_a_blank_machine_does_not_yield_to_it():
    real = make_store(REAL, first_start(INTERIM_MS), founded_s=1)
    blank = make_store(OTHER, first_start(REAL_MS), has_files=False)
    assert judge(real, blank) == (REAL, Terms.BLANK)


@pytest.mark.parametrize(
    ("other_ms", "hosts", "age_s", "real_age_s", "yields"),
    [
        (INTERIM_MS, {1}, REPLACEMENT_S, REPLACEMENT_S, True),
        (INTERIM_MS, {1, 2}, 0, 0, True),
        (INTERIM_MS, {1}, 10**7, 2 * 10**7, True),
        (INTERIM_MS, {1}, 10**7, 2 * 10**7 - 1, False),
        (INTERIM_MS, {1, 3}, 0, 0, False),
        (INTERIM_MS, {1, 2, 3}, EARLY_S + 1, 0, False),
        (INTERIM_MS, set(), 0, 0, False),
        (REAL_MS - 500, {1}, 0, EARLY_S + 1, False),
    ],
)
def test_members_that_returned_empty_yield_even_if_configured(
    other_ms, hosts, age_s, real_age_s, yields
):
    real = real_store(hosts=frozenset({1, 2}), age_s=real_age_s)
    other = make_store(OTHER, [create(other_ms, n=5)], hosts=frozenset(hosts), age_s=age_s)
    assert judge(real, other) == ((REAL, Terms.REPLACEMENT) if yields else None)


@pytest.mark.parametrize("hosts", [{1}, {1, 2, 3}], ids=["returned empty", "founded early"])
@pytest.mark.parametrize(("age_s", "yields"), [(0, True), (-1, False)])
def test_a_clock_that_was_set_back_does_not_make_a_store_yield(hosts, age_s, yields):
    older = real_store(hosts=frozenset({1, 2}), age_s=100)
    other = make_store(OTHER, first_start(INTERIM_MS), hosts=frozenset(hosts), age_s=age_s)
    assert judge(older, other) == ((REAL, Terms.REPLACEMENT) if yields else None)


def test_a_slow_clock_on_the_same_hosts_does_not_make_the_real_store_yield():
    hosts = frozenset({1, 2})
    interim = make_store(OTHER, first_start(1), hosts=hosts)
    assert judge(real_store(hosts=hosts), interim) is None


@pytest.mark.parametrize("age_s", [EARLY_S, EARLY_S + 1])
def test_growth_while_the_only_volume_was_missing_counts_like_a_silent_seed(age_s):
    other = make_store(OTHER, first_start(INTERIM_MS), hosts=frozenset({1, 2, 3}), age_s=age_s)
    verdict = judge(real_store(hosts=frozenset({1})), other)
    assert verdict == ((REAL, Terms.REPLACEMENT) if age_s == EARLY_S else None)


@given(SETTINGS, st.sampled_from(["", "cp", "cd"]))
def test_a_bucket_that_nobody_configured_takes_the_established_settings(settings, history):
    members = nodes("abc", "bc", {1, 2, 3})
    real = make_store(REAL, [create(REAL_MS, history, **settings)], **members)
    stand_in = make_store(OTHER, first_start(INTERIM_MS), **nodes("a", "a", {1}))
    assert describe(store_merge(real, stand_in)["b"]) == (settings, [])


def test_a_configured_bucket_of_a_stand_in_gets_safe_settings_and_a_conflict():
    real = make_store(REAL, [create(REAL_MS, lifecycle="a")], hosts=frozenset({1, 2}))
    settings = {"object-lock": "COMPLIANCE Years 7"}
    stand_in = make_store(OTHER, [create(INTERIM_MS, **settings)], hosts=frozenset({1}))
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
def test_stores_without_a_shared_name_collide_only_through_a_credential(
    entries, settings, credential
):
    real = make_store(REAL, [own_bucket(REAL_MS, **settings)])
    states = [entry(name, INTERIM_MS, content) for name, content in entries.items()]
    other = make_store(OTHER, [own_bucket(INTERIM_MS), *states])
    if credential is None:
        assert judge(real, other) == (REAL, Terms.UNION)
        assert judge_meeting(real, other) == Merge(real.table, other.table)
    else:
        assert judge_meeting(real, other) == Refusal([("credential", credential)])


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


def test_a_store_on_the_same_hosts_was_not_founded_early():
    older = make_store(REAL, first_start(REAL_MS), hosts=frozenset({1, 2}))
    other = make_store(OTHER, [create(INTERIM_MS, n=5)], hosts=older.hosts)
    assert judge(older, other) is None


def test_a_store_that_was_configured_while_the_only_volume_was_missing_yields():
    other = make_store(OTHER, [create(INTERIM_MS, n=5)], hosts=frozenset({1, 2, 3}))
    assert judge(real_store(hosts=frozenset({1})), other) == (REAL, Terms.UNION)


def test_a_seed_that_was_set_up_later_opens_and_expires_no_file():
    early = make_store(REAL, first_start(REAL_MS), founded_s=1)
    seed = make_store(OTHER, [create(INTERIM_MS, public="read", lifecycle="a")])
    assert judge(early, seed) == (OTHER, Terms.UNION)
    assert not {"public", "lifecycle"} & describe(store_merge(early, seed)["b"])[0].keys()
    assert judge(early, make_store(OTHER, first_start(INTERIM_MS))) == (OTHER, Terms.REPLACEMENT)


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


def test_new_nodes_yield_to_a_silent_seed_of_another_name():
    other = make_store(OTHER, first_start(INTERIM_MS), founded_s=1, **nodes("bc", "bc", {2, 3}))
    assert judge(real_store(**nodes("a", "a", {1})), other) == (REAL, Terms.REPLACEMENT)


def test_of_two_stores_on_the_same_hosts_the_one_without_files_yields():
    hosts = frozenset({1, 2})
    real = make_store(REAL, first_start(REAL_MS), hosts=hosts)
    empty = make_store(OTHER, first_start(INTERIM_MS), has_files=False, hosts=hosts)
    assert judge_meeting(real, empty) == Merge(real.table, empty.table, Terms.REPLACEMENT)


def test_only_the_kinds_that_collide_get_a_sentence():
    assert describe_collisions([("bucket", "a")]) == "Both have used the bucket 'a'."
    assert describe_collisions([]) == ""


@pytest.mark.parametrize("used_ids", [frozenset(), frozenset({b"bucket"}), None])
def test_two_stores_that_were_empty_at_their_merge_are_still_blank(used_ids):
    first = make_store(777, first_start(INTERIM_MS), has_files=False)
    second = make_store(OTHER, first_start(INTERIM_MS + 1), has_files=False)
    tables = first.table._replace(used_ids=used_ids), second.table
    plan = plan_table_merge(Merge(*tables, Terms.BLANK), NOW_MS, 3)
    merged = make_store(OTHER, [*first.table.states.values(), *plan.entries], has_files=False)
    expected = (REAL, Terms.BLANK) if used_ids == frozenset() else None
    assert judge(real_store(), merged) == expected
