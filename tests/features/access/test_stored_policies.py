"""A stored policy keeps its meaning. One that cannot be read is reported, and opens nothing."""

import json

import pytest
from msgspec.structs import replace

from dynamo.features.access.rules.entries import KeyPolicy
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.identity.rules.sts_requests import check_policy
from tests.features.access.policies import allow, deny, document
from tests.support.keyed_store import APP, NOBODY, ROOT, SECRET, Store
from tests.support.s3 import ADMIN
from tests.support.s3_commands import CommandedS3Cluster

OLD_DATES = ["2099-12-31T24:00:00Z", "2099-12-31T00:00:00+05:60"]
SETTINGS = "/v1/buckets/box/settings"


def until(date, **more):
    condition = {"DateLessThan": {"aws:CurrentTime": date}}
    return document(
        allow("GetObject", "box/*", Condition=condition, **more),
        deny("GetObject", "box/secret/*", **more),
    )


def store_unchecked(store, *, key_policy=None, **documents):
    """Store settings of `box` or the policy of `app`, as another release has."""
    node = store.cluster.nodes["n1"]
    if documents:
        store.cluster.run(node.coordinator.change_documents("box", lambda _: documents))
    if key_policy:
        policy = KeyPolicy((("", json.dumps(key_policy)),))
        keys = node.features.access.keys
        store.cluster.run(keys.change("app", lambda key: replace(key, policy=policy)))


def read_files(store, token):
    return [store.call(token, f"GET /box/{name}").status for name in ("open", "secret/a")]


def list_unreadable(store):
    problems = json.loads(store.call(ADMIN, "GET /v1/problems").body)["problems"]
    assert "hunter2" not in str(problems)
    return [(p["severity"], p["says"]) for p in problems if p["code"] == "policy_unreadable"]


@pytest.mark.parametrize("date", OLD_DATES)
def test_an_old_date_is_refused_in_a_new_policy_and_in_force_in_a_stored_one(date):
    store = Store()
    text = json.dumps(until(date, Principal="*"))
    key_text = json.dumps(until(date))
    for line, body in (
        ("PUT /box?policy", text.encode()),
        (f"PUT {SETTINGS}", {"policy": text}),
        ("PUT /v1/keys/app/policy", until(date)),
        ("POST /v1/keys", {"name": "new", "policy": key_text}),
        ("PUT /v1/keys/app/import", {"secret": SECRET, "user": "a", "policies": {"p": key_text}}),
    ):
        answer = store.call(ADMIN, line, body)
        assert (answer.status, b"statement 1" in answer.body) == (400, True), line
    with pytest.raises(PolicyError, match="statement 1"):
        check_policy(key_text)

    store_unchecked(store, key_policy=until(date))
    assert read_files(store, APP) == [200, 403]
    store_unchecked(store, policy=text)
    assert read_files(store, NOBODY) == read_files(store, ROOT) == [200, 403]
    assert store.call(ROOT, f"PUT {SETTINGS}", {"policy": text, "tags": {"a": "b"}}).status == 200
    assert list_unreadable(store) == []


def test_a_file_may_keep_an_old_date_but_not_introduce_it():
    store = CommandedS3Cluster(1)
    store.succeed("bucket make box --conflicts latest")
    store.succeed("key make app --id app --secret app-secret")
    policy, key_policy = until(OLD_DATES[0], Principal="*"), until(OLD_DATES[0])
    for file in (
        {"buckets": {"box": {"policy": policy}}},
        {"keys": {"app": {"policy": key_policy}}},
    ):
        result = store.dynamo("apply -", json.dumps(file))
        assert (result.exit_code, "Nothing was changed." in result.output) == (1, True)
    store_unchecked(store, policy=json.dumps(policy), key_policy=key_policy)
    store.succeed("apply - --check", store.succeed("apply --export --strict").stdout)


@pytest.mark.parametrize("token", [ROOT, ADMIN])
def test_an_unreadable_bucket_policy_binds_the_owner_until_it_is_replaced(token):
    store = Store()
    store_unchecked(store, policy=json.dumps(until("hunter2", Principal="*")))
    assert list_unreadable(store) == [
        ("warn", "This release cannot read the policy of the bucket 'box'.")
    ]
    assert read_files(store, NOBODY) == read_files(store, ROOT) == [403, 403]
    assert store.call(ROOT, f"PUT {SETTINGS}", {"expiry": [{"days": 1}]}).status == 403
    assert store.call(ROOT, "DELETE /v1/buckets/box?recursive=true").status == 403
    assert store.call(ADMIN, f"PUT {SETTINGS}", {"tags": {"a": "b"}}).status == 200
    assert b"hunter2" in store.call(token, f"GET {SETTINGS}?only=policy").body
    assert store.call(token, "PUT /box?policy", until("2099-01-01", Principal="*")).status == 204
    assert (read_files(store, ROOT), list_unreadable(store)) == ([200, 403], [])


@pytest.mark.parametrize(
    ("settings", "subject"),
    [
        ({"key_policy": until("hunter2")}, "policy of the key 'app'"),
        ({"acl": "hunter2"}, "ACL of the bucket 'box'"),
        ({"ownership": "hunter2"}, "object ownership of the bucket 'box'"),
    ],
)
def test_status_names_an_unreadable_setting(settings, subject):
    secrets = {"admin_token": ADMIN, "secret": "a long secret that only members know"}
    store = CommandedS3Cluster(1, cluster=secrets)
    store.succeed("bucket make box")
    store.succeed("key make app --id app --secret app-secret")
    store.succeed("status")
    store_unchecked(store, **settings)
    store.cluster.pass_time(15)
    result = store.dynamo("status")
    assert (result.exit_code, subject in " ".join(result.output.split())) == (10, True), (
        result.output
    )
    assert "hunter2" not in result.output + store.dynamo("doctor").output
