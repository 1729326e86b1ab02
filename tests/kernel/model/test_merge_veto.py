"""No merge that nobody has asked for exposes or expires a file of the store that yields."""

import json

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.entries import RIGHTS, Right, StoredKey, encode_key
from dynamo.kernel.model.formats.entries import (
    ACCESS_KEY_PREFIX,
    ADMIN,
    BOOTSTRAP_PREFIX,
    FIRST_KEY_ENTRY,
    ISSUER_PREFIX,
    RESTRICTED_KEY,
    TRUST_PREFIX,
)
from dynamo.kernel.model.formats.settings import SETTINGS
from dynamo.kernel.model.merging.merge_veto import NodeAccess
from dynamo.kernel.model.merging.merged_settings import Terms, read_settings
from dynamo.kernel.model.merging.store_meeting import Refusal, judge_meeting
from dynamo.kernel.model.merging.table_merge import MERGE_PREFIX
from tests.kernel.model.test_merge_conflicts import create
from tests.kernel.model.test_store_meeting import (
    OTHER,
    OWNER_GRANT,
    REAL,
    entry,
    judge,
    make_store,
    nodes,
    store_merge,
)
from tests.support.bucket_tables import INTERIM_MS, REAL_MS, play

KEYS = NodeAccess(requires_keys=True, admin_digest=b"")
KEY = encode_key(StoredKey("", b""))
DOCS = create(REAL_MS).bucket_id
ROOT = {ACCESS_KEY_PREFIX + "root": KEY, OWNER_GRANT: b"", BOOTSTRAP_PREFIX + "root": b""}
MERGE_RECORD = {f"{MERGE_PREFIX}777/{OTHER}": b""}
MOVED = nodes("a", moved="a")
ALLOW = {"Effect": "Allow", "Principal": "*"}
DENY = {"Effect": "Deny", "Principal": "*"}


def policy(*statements):
    return {"policy": json.dumps({"Statement": statements})}


def grant(key_id, right="read", bucket_id=DOCS, prefix=""):
    return {
        ACCESS_KEY_PREFIX + key_id: KEY,
        Right(bucket_id, key_id, right, prefix).entry_name: b"",
    }


def make_side(lineage, settings=(), entries=(), history="", **evidence):
    """Return the surviving half REAL of two nodes, or the store OTHER of the emptied one."""
    time_ms = REAL_MS if lineage == REAL else INTERIM_MS
    states = [entry(name, time_ms, content) for name, content in (ROOT | dict(entries)).items()]
    bucket = create(time_ms, history, **{"owner": "root", **dict(settings)})
    evidence = {
        "access": KEYS,
        **({"has_seed": True, **nodes("ab", "b")} if lineage == REAL else nodes("a")),
        **evidence,
    }
    return make_store(lineage, [bucket, *states], **evidence)


def find_veto(seed, new):
    verdict = judge_meeting(seed, new)
    assert verdict == judge_meeting(new, seed)
    if not isinstance(verdict, Refusal):
        return ""
    assert verdict.established_lineage == REAL
    return verdict.reason.partition("a merge would ")[2]


HARMS = [
    ({"settings": {"public": "read"}}, {}, "public setting"),
    ({"settings": {"website": "{}"}}, {}, "website setting"),
    ({"settings": {"acl": "[]"}}, {}, "ACL setting"),
    ({"settings": policy(ALLOW)}, {}, "policy setting"),
    ({"settings": {"lifecycle": "a"}}, {}, "lifecycle setting"),
    ({"settings": {"replication": "[]"}}, {}, "mirrors setting"),
    ({"settings": {"future": "a"}}, {}, "future setting"),
    ({"settings": {"owner": "a"}, "entries": grant("a", bucket_id=b"x")}, {}, "open 'b' to"),
    ({"entries": grant("a")}, {}, "open 'b' to the access key 'a'"),
    ({"entries": grant("a", "write", b"")}, {}, "open 'b' to the access key 'a'"),
    ({"entries": {ACCESS_KEY_PREFIX + "a": RESTRICTED_KEY}}, {}, "open 'b' to the access key 'a'"),
    ({"entries": {TRUST_PREFIX + "1": b"a"}}, {}, "open 'b' to a rule of single sign-on"),
    ({"entries": {ISSUER_PREFIX: b"a"}}, {"entries": {ISSUER_PREFIX: b"b"}}, "replace a rule"),
    ({"entries": {ADMIN: b"a"}}, {}, "admin tokens"),
    ({}, {"entries": {ADMIN: b"a", **grant("a", bucket_id=b"x")}, **MOVED}, "admin tokens"),
    ({"access": NodeAccess(True, b"a")}, {"access": NodeAccess(True, b"b")}, "admin tokens"),
    ({"access": NodeAccess()}, {}, "open access"),
    ({}, {"entries": grant("a")}, "take 'b' from the access key 'a'"),
    ({}, {"entries": grant("a", bucket_id=b""), **MOVED}, "take 'b' from the access key 'a'"),
    ({}, {"different_keys": frozenset(ROOT)}, "replace the access key 'root'"),
    (
        {"settings": {"acl": "AuthenticatedUsers"}, "entries": grant("a", bucket_id=b"x")},
        {"settings": {"acl": "AuthenticatedUsers"}},
        "open 'b' to the access key 'a'",
    ),
]


@pytest.mark.parametrize(("seed", "new", "harm"), HARMS)
def test_each_harm_keeps_a_store_with_files_apart_until_consent(seed, new, harm):
    assert harm in find_veto(make_side(REAL, **seed), make_side(OTHER, **new))
    assert find_veto(make_side(REAL, **seed), make_side(OTHER, **new, has_files=False)) == ""
    assert judge(make_side(REAL, **seed), make_side(OTHER, **new), REAL) == (REAL, Terms.CONSENT)


@pytest.mark.parametrize(
    ("seed", "new"),
    [
        ({"settings": policy(DENY) | {"cors": "[]", "versioning": "Enabled", "n": 5}}, {}),
        ({"settings": policy(ALLOW, DENY)}, {"settings": policy(ALLOW)}),
        ({"settings": {"public": "read", "lifecycle": "a"}}, {"settings": {"n": 5}}),  # Withheld.
        ({"settings": {"lifecycle": "a"}, "entries": grant("a")},) * 2,
        ({"entries": grant("a", bucket_id=b"x") | grant("root", prefix="a/")}, {}),
        ({"entries": {Right(DOCS, "revoked", "read").entry_name: b""}}, {}),
        ({"entries": {ADMIN: b"a"}}, {"access": NodeAccess(True, b"a")}),
        ({"access": NodeAccess(True, b"a")}, {"access": NodeAccess(True, None)}),
        ({"settings": {"public": "read"}, "entries": grant("a")}, {"access": NodeAccess()}),
    ],
)
def test_a_merge_that_harms_no_file_needs_no_operator(seed, new):
    assert find_veto(make_side(REAL, **seed), make_side(OTHER, **new)) == ""


def test_a_store_that_has_merged_may_have_files_that_no_member_reports():
    seed = make_side(REAL, {"lifecycle": "a"})
    assert find_veto(seed, make_side(OTHER, has_files=False, age_s=1)) == ""
    merged = make_side(OTHER, entries=MERGE_RECORD, has_files=False, age_s=1)
    assert "lifecycle setting" in find_veto(seed, merged)


def test_each_withheld_setting_has_been_considered():
    harmless = {"conflicts", "notification"}  # They let nobody read or delete a file.
    vetoed = {name for seed, _, _ in HARMS for name in seed.get("settings", ())}
    assert {name for name, setting in SETTINGS.items() if setting.risk} - vetoed == harmless


def test_a_store_whose_files_are_unknown_may_have_some():
    new = make_side(OTHER)
    new = attrs.evolve(new, table=new.table._replace(used_ids=None))
    assert find_veto(make_side(REAL, {"public": "read"}), new)


def test_the_files_of_a_deleted_bucket_count():
    states = [play("b", "cd", INTERIM_MS)]
    new = make_store(OTHER, states, access=KEYS, **nodes("a"))
    assert "open 'b' to" in find_veto(make_side(REAL), new)


@pytest.mark.parametrize(
    ("names", "moved", "rejoins"), [("abc", "", True), ("abc", "a", False), ("abcd", "", False)]
)
def test_only_members_that_return_in_place_to_a_majority_are_exempt(names, moved, rejoins):
    cluster = make_side(REAL, {"public": "read"}, has_seed=True, **nodes(names, "bc"))
    member = make_side(OTHER, **nodes("a", moved=moved))
    assert bool(find_veto(cluster, member)) != rejoins


GRANTS = st.builds(
    grant,
    st.sampled_from("ab"),
    st.sampled_from(RIGHTS),
    st.sampled_from([DOCS, b"", create(REAL_MS, "cp").bucket_id]),
    st.sampled_from(["", "p/"]),
)
FIRST_KEYS = st.sampled_from([{FIRST_KEY_ENTRY: key_id} for key_id in (b"a", b"b")])
VALUES = {"public": ("read", "list"), "lifecycle": "ab", "owner": ("", "a", "b"), "n": (5,)}
SIDES = st.fixed_dictionaries(
    {
        "settings": st.fixed_dictionaries(
            {}, optional={name: st.sampled_from(values) for name, values in VALUES.items()}
        ),
        "entries": st.lists(GRANTS | FIRST_KEYS, max_size=2).map(
            lambda groups: {name: group[name] for group in groups for name in group}
        ),
        "history": st.sampled_from(["", "cp"]),
    }
)


def list_allowed(states):
    """Return what the authorization of requests lets each key do in the bucket."""
    table = AccessTable()
    for state in states.values():
        table.update(state)
    return {
        (key_id, action, name)
        for key_id in table.keys
        for action in ("read", "write", "configure")
        for name in ("file", "p/file")
        if table.allows(key_id, states["b"], action, name)
    }


@given(SIDES, SIDES, st.booleans(), st.booleans())
def test_an_unasked_merge_changes_nobodys_access_to_the_files(first, second, is_same, has_files):
    seed = make_side(REAL, **first, has_files=has_files)
    new = make_side(OTHER, **(first if is_same else second))
    verdict = judge_meeting(seed, new)
    if isinstance(verdict, Refusal):
        assert not is_same
    elif verdict.interim is new.table:
        merged = store_merge(seed, new)
        assert list_allowed(merged) == list_allowed(new.table.states)
        before, after = (read_settings(t["b"].properties) for t in (new.table.states, merged))
        for name in ("public", "lifecycle"):
            assert after.get(name) in (None, before.get(name))
