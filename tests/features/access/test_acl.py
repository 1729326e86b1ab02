"""Canned ACLs, and what an ACL says about itself."""

import pytest

from dynamo.features.access.rules.acl import (
    Acl,
    Grant,
    canned_acl,
    decode_acl,
    private_acl,
    public_canned_acl_name,
)


@pytest.mark.parametrize(
    ("name", "others", "is_public"),
    [
        ("private", (), False),
        ("public-read", ("AllUsers",), True),
        ("public-read-write", ("AllUsers",), True),
        ("authenticated-read", ("AuthenticatedUsers",), True),
        ("log-delivery-write", ("LogDelivery",), False),
        ("bucket-owner-read", ("root",), False),
    ],
)
def test_a_canned_acl_shares_with_whom_its_name_says(name, others, is_public):
    acl = canned_acl(name, "ann", "root")
    assert (acl.owner, acl.grantees) == ("ann", {"ann", *others})
    assert (acl.is_private, acl.is_public) == (not others, is_public)
    assert public_canned_acl_name(acl) == (name if is_public else None)
    assert acl.allows("ann", "WRITE_ACP", ignores_groups=True)


def test_the_owner_of_the_bucket_needs_no_second_grant():
    assert canned_acl("bucket-owner-read", "root", "root") == private_acl("root")


def test_unknown_names_and_damaged_acls_grant_nothing():
    assert canned_acl("other", "ann", "root") is None
    assert decode_acl("damaged") == Acl("?", ())


def test_nobody_holds_the_grant_of_an_absent_owner():
    acl = Acl("", (Grant("", "FULL_CONTROL"),))
    assert not any(acl.allows(key_id, "READ", ignores_groups=False) for key_id in ("", None))
