"""The rule by which a delete with `only_if_old` spares the current version."""

from itertools import product

import pytest
from msgspec.structs import replace

from dynamo.features.versioning.rules.file_versions import (
    FileVersion,
    VersionSorter,
    make_delete_marker,
)
from dynamo.features.versioning.rules.old_versions import is_old_version
from dynamo.kernel.model.formats.versions import NULL, STAMP_MAX, make_version_id, record_key
from dynamo.kernel.model.record import UNREADABLE, Record

RECORD = Record().put(make_delete_marker(b"w"), actor="n1", stamp=1)
VERSION = RECORD.siblings()[0]


def list_file(null_stamp, *ids):
    sorter = VersionSorter()
    null_record = replace(RECORD, versions=(replace(VERSION, stamp=null_stamp),))
    files = sorter.add("f", null_record)
    for version_id in sorted(ids):
        files += sorter.add(record_key("f", version_id), RECORD)
    return files + sorter.finish()


@pytest.mark.parametrize("null_stamp", [9, 10, 11, 20, 21])
def test_the_rule_agrees_with_the_order_of_listings(null_stamp):
    ids = make_version_id(10, 1), make_version_id(10, 2), make_version_id(20, 1)
    files = list_file(null_stamp, *ids)
    assert len(files) == 4
    for (i, newest), (j, file) in product(enumerate(files), repeat=2):
        assert is_old_version(file.id, file.version, newest, STAMP_MAX) is (i < j)


@pytest.mark.parametrize("version_id", [NULL, make_version_id(10, 1)])
def test_without_a_readable_version_none_is_old(version_id):
    assert not is_old_version(version_id, None, None, 0)


@pytest.mark.parametrize("version", [None, *UNREADABLE.versions])
@pytest.mark.parametrize(("latest_null", "is_old"), [(10, True), (11, False)])
def test_an_unreadable_null_version_is_as_new_as_it_can_be(version, latest_null, is_old):
    newest = FileVersion("f", make_version_id(10, 1), 10, VERSION, is_latest=True)
    assert is_old_version(NULL, version, newest, latest_null) is is_old
