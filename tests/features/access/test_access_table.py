"""The index of access keys and grants follows the entries of the bucket table."""

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.entries import (
    ALL_BUCKETS,
    Right,
    StoredKey,
    encode_key,
    key_entry_name,
)
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import FIRST_KEY_ENTRY

KEY = StoredKey("app", b"secret")


def entry(name, content=b""):
    return Bucket(name).create(1, 1, BucketProperties(entry=content))


BOX = entry("box")
WRITE_ALL = Right(ALL_BUCKETS, "bob", "write")
READ_A, READ_B = (Right(BOX.bucket_id, "ann", "read", prefix) for prefix in ("XX", "b/"))


def table_with(*grants):
    table = AccessTable({"ann": KEY}, "root")
    for grant in grants:
        table.update(entry(grant.entry_name))
    return table


def test_the_first_key_owns_a_bucket_without_an_owner():
    table = AccessTable()
    for content, owner in ((b"root", "root"), (b"\xff", "\ufffd")):
        table.update(entry(FIRST_KEY_ENTRY, content))
        assert table.owner_of(BOX) == owner


def test_a_revoked_or_damaged_key_is_forgotten():
    table, stored = AccessTable(), entry(key_entry_name("ann"), encode_key(KEY))
    for later in (stored.delete(2), entry(stored.name, b"damaged")):
        table.update(stored)
        assert table.keys == {"ann": KEY}
        table.update(later)
        assert table.keys == {}


def test_a_revocation_removes_only_its_own_grant():
    elsewhere = Right(b"other", "ann", "read")
    table = table_with(READ_A, READ_B, elsewhere)
    for revoked, remaining in ((elsewhere, [READ_A, READ_B]), (READ_A, [READ_B]), (READ_B, [])):
        table.update(entry(revoked.entry_name).delete(2))
        assert table.rights() == remaining
    assert table == table_with()


def test_a_grant_for_a_prefix_reveals_the_bucket_and_opens_only_the_prefix():
    table = table_with(READ_A)
    assert table.allows("ann", BOX, "see")
    assert table.allows("ann", BOX, "read", "XX1")
    assert not table.allows("ann", BOX, "read")


def test_grants_are_listed_in_order_and_counted():
    table = table_with(READ_B, READ_A, WRITE_ALL)
    assert table.rights() == [WRITE_ALL, READ_A, READ_B]
    assert table.rights(BOX.bucket_id) == table.rights(key_id="ann") == [READ_A, READ_B]
    assert table.rights(key_id="eve") == []
    assert [table.count_grants(BOX.bucket_id, name) for name in ("ann", "bob", "eve")] == [2, 0, 0]


def test_an_assumed_grant_leaves_the_table_unchanged():
    table = table_with(READ_A)
    assert table.with_grant(READ_B) == table_with(READ_A, READ_B)
    assert table.with_grant(WRITE_ALL) == table_with(WRITE_ALL)
    assert table == table_with(READ_A)
