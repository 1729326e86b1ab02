"""What proves that the version `null` was deleted by its id, and the ids of its copies."""

import pytest

from dynamo.features.mirrors.rules.null_versions import (
    find_erased_stamp,
    is_alias,
    make_alias,
    make_alias_site,
)
from dynamo.features.versioning.version_changes import name_erased_version
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import NULL, VERSIONING, make_version_id
from dynamo.kernel.model.record import make_draft

FILE = make_draft(write=b"put", size=1, etag="etag", stamp=5)
TOMBSTONE = make_draft(write=b"delete", size=0, etag="", stamp=30, deleted=True)
UNVERSIONED = BucketProperties().with_documents(1, {"tags": "a=b", VERSIONING: ""})
VERSIONED = UNVERSIONED.with_documents(20, {VERSIONING: "Enabled"})


@pytest.mark.parametrize(
    ("null", "properties", "erased_stamp"),
    [
        (name_erased_version(TOMBSTONE, FILE), VERSIONED, 5),
        (name_erased_version(FILE, FILE), VERSIONED, None),  # A lock has undone the delete.
        (TOMBSTONE, VERSIONED, None),
        (FILE.removal(b"delete", 21), VERSIONED, 5),
        (FILE.removal(b"move", 20), VERSIONED, None),
        (FILE.removal(b"move", 21), UNVERSIONED, None),
    ],
)
def test_only_a_delete_by_id_names_its_version(null, properties, erased_stamp):
    assert find_erased_stamp(null, properties) == erased_stamp


def test_aliases_are_stable_and_belong_to_one_source():
    alias = make_alias("12ab", 5)
    assert (alias, make_alias_site("12ab")) == ("fffffffffffffffaffffffffffffffff980a6c52", "ba21")
    assert is_alias("12ab", alias)
    others = (make_alias("34cd", 5), make_version_id(5, 1), NULL, "an id of another store")
    assert not any(is_alias("12ab", version_id) for version_id in others)
