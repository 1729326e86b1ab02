"""Nothing that stores, shows or declares a bucket setting is missing from their table."""

import ast
import importlib
import json
from pathlib import Path

import pytest

import dynamo
from dynamo.api.settings import Settings, SettingsChange
from dynamo.cli.apply.rules.declaration import BUCKET_SETTINGS
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.backup.rules.manifest import SavedBucket
from dynamo.features.backup.rules.restoring import rename_bucket
from dynamo.features.bucket_settings.permissions import PROPERTY_FIELDS, READ_ACTIONS
from dynamo.features.bucket_settings.rules.validation import check_documents
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.settings import APPLY_FIELDS, BOOKKEEPING, SETTINGS
from dynamo.kernel.model.merging.merge_conflicts import list_open_differences
from dynamo.kernel.model.merging.merged_settings import PROPERTY_DEFAULTS, choose_safe_value
from tests.features.access.policies import allow, document
from tests.kernel.model.test_merge_conflicts import create, merge
from tests.support.bucket_tables import INTERIM_MS, REAL_MS
from tests.support.s3_commands import CommandedS3Cluster

ENCRYPTION = (
    "<ServerSideEncryptionConfiguration><Rule><BucketKeyEnabled>true</BucketKeyEnabled>"
    "<BlockedEncryptionTypes><EncryptionType>{}</EncryptionType></BlockedEncryptionTypes>"
    "</Rule></ServerSideEncryptionConfiguration>"
)


def test_every_entry_that_the_code_reads_is_declared():
    root = Path(dynamo.__file__).parent
    names = set()
    for path in root.rglob("*.py"):
        if ".document(" not in (source := path.read_text()):
            continue
        parts = path.relative_to(root.parent).with_suffix("").parts
        constants = vars(importlib.import_module(".".join(parts)))
        for call in ast.walk(ast.parse(source)):
            if isinstance(call, ast.Call) and getattr(call.func, "attr", "") == "document":
                for argument in call.args:
                    names.add(constants.get(ast.unparse(argument), getattr(argument, "value", 0)))
    names = {name for name in names if isinstance(name, str)}
    assert {"lifecycle", "mfa delete", "listened"} <= names <= {*SETTINGS, *BOOKKEEPING}


def test_a_client_cannot_write_an_undeclared_entry():
    with pytest.raises(LookupError, match=r"Declare .*max file size"):
        check_documents("b", BucketProperties(), {"max file size": "1"})


def test_every_property_and_field_is_declared():
    fields = {field for setting in SETTINGS.values() for field in setting.fields}
    assert PROPERTY_DEFAULTS.keys() <= SETTINGS.keys()
    assert set(SettingsChange.__struct_fields__) - fields == {"dry_run"}
    assert set(Settings.__struct_fields__) == {*READ_ACTIONS, *PROPERTY_FIELDS, "warnings"}
    assert sorted(BUCKET_SETTINGS) == sorted(APPLY_FIELDS)


@pytest.mark.parametrize("name", SETTINGS)
def test_a_declaration_is_consistent(name):
    setting = SETTINGS[name]
    if setting.action or setting.fields:
        assert {f"Get{setting.action}", f"Put{setting.action}"} <= ACTIONS.keys()
    assert setting.risk or setting.merge != "withhold"
    assert setting.has_effect or setting.merge == "older silently"
    value = {"n": 5, "quorum": "strict", "policy": '{"Statement": {"Effect": "Deny"}}'}.get(name)
    is_withheld = choose_safe_value(name, value or "{}", None, 3) is None
    assert is_withheld == (setting.merge == "withhold")


@pytest.mark.parametrize("name", ["bucket key", "mfa delete", "transition size", "tags"])
def test_a_merge_keeps_an_entry_without_effect_and_reports_no_conflict(name):
    merged = merge(create(REAL_MS, **{name: "true"}), create(INTERIM_MS))
    assert merged.properties.document(name) == "true"
    assert list_open_differences(merged.properties) == []


def test_a_copy_under_another_name_has_only_the_settings_that_its_files_need():
    properties = dict.fromkeys(PROPERTY_DEFAULTS, "x")
    documents = tuple((name, 1, "x") for name in (*SETTINGS, "future") if name not in properties)
    copy = rename_bucket(SavedBucket("old", b"id", 1, properties, documents), "new")
    assert properties.keys() - copy.properties.keys() == {"public"}
    kept_names = {name for name, _, _ in copy.documents}
    assert kept_names == {"versioning", "object-lock", "encryption", "blocked encryption"}


def test_an_export_warns_that_it_lacks_a_blocked_encryption_type():
    node = CommandedS3Cluster(1)
    node.s3("PUT", "/box")
    assert node.s3("PUT", "/box?encryption", ENCRYPTION.format("NONE").encode()).status == 200
    node.succeed("apply --export --strict")
    assert node.s3("PUT", "/box?encryption", ENCRYPTION.format("SSE-C").encode()).status == 200
    warning = "The file lacks these settings of the bucket box: blocked encryption."
    assert warning in node.succeed("apply --export").stderr


def test_the_declared_action_is_that_of_s3():
    node = CommandedS3Cluster(1)
    node.s3("PUT", "/box")
    resources = {"public-access": "publicAccessBlock", "ownership": "ownershipControls"}
    resources |= {"tags": "tagging", "mfa delete": "versioning", "transition size": "lifecycle"}
    resources |= dict.fromkeys(("blocked encryption", "bucket key"), "encryption")
    for name, setting in SETTINGS.items():
        if setting.action:
            policy = json.dumps(document(allow(f"Get{setting.action}", "box")))
            key = node.make_key("user", create_buckets=False, policy=policy)
            path = f"/box?{resources.get(name, name)}"
            assert node.s3("GET", path, token=f"{key['id']}.{key['secret']}").status in (200, 404)
