"""Access to a bucket and its files: rights, policies, ACLs and the settings that limit them."""

import json
from collections.abc import Mapping
from typing import Any

import pytest

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.acl import Acl, canned_acl, encode_acl
from dynamo.features.access.rules.bucket_policy import POLICY_BYTES_MAX
from dynamo.features.access.rules.bucket_rules import (
    CLOSED,
    BucketRules,
    parse_new_policy,
    rules_of,
)
from dynamo.features.access.rules.decision import decide, owner_of_upload
from dynamo.features.access.rules.entries import Right
from dynamo.features.access.rules.operation import AccessOperation, ObjectPermissions
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.kernel.model.bucket import Bucket, BucketProperties

OWNER, READER, WRITER, OTHER = "DKOWNER", "DKREADER", "DKWRITER", "DKOTHER"


def bucket(public: Any = None, **documents: str) -> Bucket:
    """Return a bucket. An underscore in the name of a document stands for a hyphen."""
    properties = BucketProperties(owner=OWNER, public=public)
    texts = {name.replace("_", "-"): text for name, text in documents.items()}
    return Bucket("album").create(1, 1, properties.with_documents(0, texts))


def acl(name: str, owner: str = OWNER) -> Acl:
    found = canned_acl(name, owner, OWNER)
    assert found is not None
    return found


def policy(effect: str, action: str, principal: Any = "*") -> str:
    resources = ["arn:aws:s3:::album", "arn:aws:s3:::album/*"]
    each = {"Effect": effect, "Principal": principal, "Action": action, "Resource": resources}
    return json.dumps({"Statement": [each]})


def table(place: Bucket) -> AccessTable:
    """Return a table in which a reader and a writer have their rights in the bucket."""
    found = AccessTable()
    for key_id, right in ((READER, "read"), (WRITER, "write")):
        entry = Bucket(Right(place.bucket_id, key_id, right).entry_name)  # type: ignore[arg-type]
        found.update(entry.create(1, 1, BucketProperties()))
    return found


def allowed(
    place: Bucket, action: str, stored: Acl | None = None, is_key_free: bool = False
) -> set[str | None]:
    """Return the clients that may do something. None stands for one without an access key."""

    def may(key_id: str | None) -> bool:
        access = AccessOperation(
            bucket=place,
            key_id=key_id,
            action=action,
            key="a",
            now=0,
            stored=ObjectPermissions(stored, {}),
            is_key_free=is_key_free,
        )
        return decide(table(place), access).is_allowed

    return {key_id for key_id in (OWNER, READER, WRITER, OTHER, None) if may(key_id)}


ALL = {OWNER, READER, WRITER, OTHER, None}


def test_permissions_decide_without_bucket_configuration() -> None:
    assert allowed(bucket(), "GetObject") == {OWNER, READER}
    assert allowed(bucket(), "PutObject") == {OWNER, WRITER}
    assert allowed(bucket(), "PutBucketPolicy") == {OWNER}
    assert allowed(bucket("read"), "GetObject") == ALL
    assert allowed(bucket("read"), "ListBucket") == {OWNER, READER}


@pytest.mark.parametrize("action", sorted(ACTIONS))
def test_a_bucket_gives_anonymous_clients_nothing(action: str) -> None:
    assert not {OTHER, None} & allowed(bucket(), action)
    assert OWNER in allowed(bucket(), action)


@pytest.mark.parametrize(
    ("canned", "lists", "writes"),
    [
        ("private", {OWNER, READER}, {OWNER, WRITER}),
        ("public-read", ALL, {OWNER, WRITER}),
        ("public-read-write", ALL, ALL),
        ("authenticated-read", ALL - {None}, {OWNER, WRITER}),
    ],
)
def test_the_acl_of_a_bucket_lets_others_list_and_write(
    canned: str, lists: set[str], writes: set[str]
) -> None:
    place = bucket(acl=encode_acl(acl(canned)))
    assert allowed(place, "ListBucket") == lists
    for action in ("PutObject", "DeleteObject"):
        assert allowed(place, action, is_key_free=True) == writes
        assert allowed(place, action) == {OWNER, WRITER}, "the object of somebody else stays"
    assert allowed(place, "GetObject") == {OWNER, READER}, "the ACL of the object decides"
    assert allowed(place, "PutBucketAcl") == {OWNER}


def test_the_acl_of_an_object_lets_others_read_it() -> None:
    assert allowed(bucket(), "GetObject", acl("public-read")) == ALL
    assert allowed(bucket(), "GetObjectAcl", acl("public-read")) == {OWNER, READER}
    assert allowed(bucket(), "PutObject", acl("public-read-write")) == {OWNER, WRITER}


def test_bucket_owner_cannot_access_an_object_of_another_user() -> None:
    assert allowed(bucket(), "GetObject", acl("private", OTHER)) == {OTHER}
    assert allowed(bucket(), "GetObject", acl("bucket-owner-read", OTHER)) == {OTHER, OWNER}
    assert allowed(bucket(), "DeleteObject") == {OWNER, WRITER}
    enforced = bucket(ownership="BucketOwnerEnforced")
    assert allowed(enforced, "GetObject", acl("private", OTHER)) == {OWNER, READER}


def test_a_policy_reaches_only_objects_of_the_owner_of_the_bucket() -> None:
    place = bucket(policy=policy("Allow", "s3:GetObject"))
    assert allowed(place, "GetObject") == ALL
    assert allowed(place, "GetObject", acl("private", OTHER)) == {OTHER}


def test_deny_applies_to_the_owner_except_for_editing_the_policy() -> None:
    place = bucket("list", policy=policy("Deny", "s3:*"))
    assert allowed(place, "GetObject", acl("public-read")) == set()
    assert allowed(place, "ListBucket") == set()
    assert allowed(place, "DeleteBucketPolicy") == {OWNER}


def test_public_access_block_revokes_existing_public_access() -> None:
    def block(name: str) -> str:
        return json.dumps({name: True})

    public = policy("Allow", "s3:*")
    ignoring = bucket(acl=encode_acl(acl("public-read")), public_access=block("ignore_public_acls"))
    assert allowed(ignoring, "ListBucket") == {OWNER, READER}
    assert allowed(ignoring, "GetObject", acl("public-read")) == {OWNER, READER}
    restricted = bucket("list", policy=public, public_access=block("restrict_public_buckets"))
    assert allowed(restricted, "GetObject") == {OWNER, READER}
    named = policy("Allow", "s3:GetObject", {"AWS": OTHER})
    restricted = bucket(policy=named, public_access=block("restrict_public_buckets"))
    assert allowed(restricted, "GetObject") == {OWNER, READER, OTHER}


@pytest.mark.parametrize(
    "documents",
    [{"policy": "{}"}, {"public_access": "?"}, {"ownership": "Nobody"}],
)
def test_configuration_from_a_newer_release_grants_nothing(documents: Mapping[str, str]) -> None:
    place = bucket("list", **documents)
    assert rules_of(place) == BucketRules(acl("private"), is_readable=False, block=CLOSED)
    for action in ACTIONS:
        corrects_policy = action in ("GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy")
        assert allowed(place, action) == ({OWNER} if corrects_policy else set()), action


def test_upload_ownership() -> None:
    def owner(place: Bucket, key_id: str | None) -> str | None:
        upload = AccessOperation(bucket=place, key_id=key_id, action="PutObject", key="a", now=0)
        return owner_of_upload(table(place), upload)

    place = bucket(acl=encode_acl(acl("public-read-write")))
    owners = {key: owner(place, key) for key in (OWNER, WRITER, None)}
    assert owners == {OWNER: None, WRITER: None, None: ""}, "they upload for the bucket's owner"
    assert owner(place, OTHER) == OTHER
    assert owner(bucket(ownership="BucketOwnerEnforced"), OTHER) is None


PUBLIC_ACL = encode_acl(acl("public-read"))
FOR_OTHER_BUCKET = policy("Allow", "s3:*").replace("album", "other")


@pytest.mark.parametrize(
    ("documents", "is_public"),
    [
        ({}, False),
        ({"policy": policy("Allow", "s3:GetObject")}, True),
        ({"policy": FOR_OTHER_BUCKET}, False),
        ({"acl": PUBLIC_ACL}, True),
        ({"acl": PUBLIC_ACL, "ownership": "BucketOwnerEnforced"}, False),
        ({"acl": PUBLIC_ACL, "public_access": '{"ignore_public_acls": true}'}, False),
    ],
)
def test_a_bucket_is_public_by_its_policy_or_by_an_acl_that_applies(documents, is_public) -> None:
    assert rules_of(bucket(**documents)).is_public == is_public


def test_a_bucket_without_an_acl_is_private() -> None:
    default = Bucket("album").create(1, 1, BucketProperties(owner="DKNEW"))
    assert rules_of(default).acl == acl("private", "DKNEW")
    assert rules_of(bucket(ownership="BucketOwnerPreferred")).acl == acl("private")


def test_a_new_policy_is_bounded_and_allows_only_those_whom_it_names() -> None:
    allowing, denying = (policy(effect, "s3:*", {"AWS": OTHER}) for effect in ("Allow", "Deny"))
    for text in (allowing.ljust(POLICY_BYTES_MAX), denying.replace("Principal", "NotPrincipal")):
        assert len(parse_new_policy(text, "album").statements) == 1
    for text in (
        allowing.ljust(POLICY_BYTES_MAX + 1),
        allowing.replace("Principal", "NotPrincipal"),
        FOR_OTHER_BUCKET,
    ):
        with pytest.raises(PolicyError):
            parse_new_policy(text, "album")
