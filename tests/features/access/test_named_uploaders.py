"""`dynamo doctor` names the uploaders whose files a policy gives to the bucket's owner."""

import json

import pytest

from tests.features.access.policies import allow, document
from tests.support.linked_store import OWNER, LinkedStore

BY_NAME = {"Principal": {"AWS": "app"}}
BY_CONDITION = {"Principal": "*", "Condition": {"StringEquals": {"aws:username": "app"}}}
OWNER_ENFORCED = (
    b"<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule>"
    b"</OwnershipControls>"
)


@pytest.fixture
def store() -> LinkedStore:
    store = LinkedStore()
    store.make_key("app", id="app")
    return store


def find_note(store, action="", **elements):
    if action:
        policy = json.dumps(document(allow(action, "box/*", **elements))).encode()
        assert store.s3("PUT", "/box?policy", policy, OWNER).status in (200, 204)
    problems = store.cluster.nodes["n1"].features.access.policy_problems.problems()
    return next((problem for problem in problems if problem.code == "named_uploaders"), None)


def test_only_a_named_key_that_may_upload_is_noted(store):
    assert find_note(store, "PutObject", **BY_NAME).severity == "note"
    assert find_note(store, "*", **BY_CONDITION)
    assert not find_note(store, "GetObject", **BY_NAME)
    assert not find_note(store, "PutObject", Principal="*")
    assert not find_note(store, "PutObject", Principal={"AWS": OWNER.partition(".")[0]})


@pytest.mark.parametrize("remedy", ["grant", "ownership", "key policy"])
def test_each_remedy_ends_the_note(store, remedy):
    note = find_note(store, "PutObject", **BY_NAME)
    if remedy == "grant":
        store.succeed(note.do[0].command.removeprefix("dynamo "))
    elif remedy == "ownership":
        assert store.s3("PUT", "/box?ownershipControls", OWNER_ENFORCED, OWNER).status == 200
    else:
        store.succeed("key policy app -", json.dumps(document(allow("PutObject", "box/*"))))
    assert not find_note(store)
