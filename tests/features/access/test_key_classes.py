"""The report on a bucket evaluates each class of keys once, and is still right for every key."""

import json
from collections import Counter
from itertools import combinations

import pytest

from dynamo.features.access import bucket_access_api
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.acl import Acl, Grant, encode_acl
from dynamo.features.access.rules.effective_access import evaluate_activity
from dynamo.features.access.rules.entries import ALL_BUCKETS, KeyPolicy, Right, StoredKey
from dynamo.features.access.rules.key_classes import KeyClassifier
from dynamo.kernel.model.bucket import Bucket
from tests.features.access.policies import allow, deny, document
from tests.features.access.test_decision import box
from tests.features.access.test_effective_access import report
from tests.support.keyed_store import Store
from tests.support.s3 import ADMIN

ANN = {"StringEquals": {"aws:username": "ann"}}


def make_key(*statements, session=(), user=""):
    texts = [json.dumps(document(*each)) if each else "" for each in (statements, session)]
    policy = KeyPolicy((("", texts[0]),), texts[1], user)
    return StoredKey("", b"", policy=policy if statements else None)


def make_table(keys, *grants):
    table = AccessTable(keys, "first")
    for grant in grants:
        table.update(Bucket(grant.entry_name, generation=1, deleted=False))
    return table


@pytest.mark.parametrize(
    "bucket",
    [
        box(public="read"),
        box(allow("GetObject", "box/*", Principal={"AWS": "ann"})),
        box(allow("*", "box/*"), deny("PutObject", "box/*", Condition=ANN)),
        box(allow("GetObject", "box/${aws:userid}/*")),
        box(allow("GetObject", "box/*", Condition={"StringLike": {"aws:PrincipalArn": "*/b*"}})),
        box(acl=encode_acl(Acl("bob", (Grant("ann", "READ"),)))),
    ],
)
def test_the_keys_of_a_class_have_the_same_permissions(bucket):
    read = allow("GetObject", "box/*")
    home = allow("GetObject", "box/${aws:username}/*")
    keys = dict.fromkeys(
        ("ann", "bob", "cy", "dan", "root", "first", "all", "part"), make_key()
    ) | {
        "elsewhere": make_key(allow("*", "other/*")),
        "neighbor": make_key(allow("*", "box2", "box2/*")),
        "wildcard": make_key(allow("GetObject", "b?x/*")),
        "lister": make_key(allow("ListAllMyBuckets", "*")),
        "reader": make_key(read),
        "imported": make_key(read, user="u"),
        "limited": make_key(read, session=[allow("*", "other/*")]),
        "home1": make_key(home),
        "home2": make_key(home),
        "home3": make_key(home, user="u"),
        "home4": make_key(home, user="v"),
        "unreadable": make_key({"Later": 1}),
    }
    grants = Right(ALL_BUCKETS, "all", "read"), Right(bucket.bucket_id, "part", "read", "a/")
    table = make_table(keys, *grants)
    classify = KeyClassifier(table, bucket).classify
    for first, second in combinations(keys, 2):
        if classify(first) == classify(second):
            assert report(table, bucket, first) == report(table, bucket, second), (first, second)
    has_variable = "${" in bucket.properties.document("policy")
    assert (classify("elsewhere") == classify("neighbor")) != has_variable


def test_3000_unrelated_keys_add_one_evaluation(monkeypatch):
    store = Store()
    outside = {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
    folders = (f"box/team{number}/*" for number in range(10))
    policy = document(deny("*", *folders, Principal="*", Condition=outside))
    assert store.call(ADMIN, "PUT /box?policy", policy).status == 204
    evaluations = Counter()

    def count(table, bucket, key_id, activity):
        evaluations[activity] += 1
        return evaluate_activity(table, bucket, key_id, activity)

    monkeypatch.setattr(bucket_access_api, "evaluate_activity", count)
    before = store.call(ADMIN, "GET /v1/buckets/box/access").body
    assert evaluations.pop("read") == 3  # Anonymous clients, the owner, and other keys.
    keys = store.cluster.nodes["n1"].features.access.keys.table.keys
    for number in range(3000):
        keys[f"app{number}"] = make_key(*[allow("*", f"b{number}/*")] * (number % 10 == 0))
    assert store.call(ADMIN, "GET /v1/buckets/box/access").body == before
    assert evaluations["read"] == 4  # Also the keys with a policy for another bucket.


def test_the_cost_of_a_folder_does_not_grow_with_the_other_grants(monkeypatch):
    list_grants = AccessTable.list_grants
    sizes = []

    def record(table, key_id, bucket):
        sizes.append(len(grants := list_grants(table, key_id, bucket)))
        return grants

    monkeypatch.setattr(AccessTable, "list_grants", record)
    costs = []
    for count in (50, 200):
        grants = (Right(ALL_BUCKETS, "app", "read", f"{number}/") for number in range(count))
        permissions = evaluate_activity(make_table({}, *grants), box(), "app", "read")
        assert [permission.allowed for permission in permissions] == ["no", *["yes"] * count]
        costs.append(sum(sizes))
        sizes.clear()
    assert costs[1] < 5 * costs[0]
