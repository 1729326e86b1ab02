"""The files of the recipes are valid and safe. `tests/recipes` runs them with the programs."""

import re

import pytest
import yaml

from dynamo.cli.apply.rules.declaration import parse_declaration
from tests.recipes.page import EXAMPLES, HEADINGS, PAGE, read_blocks
from tests.support.launcher import ROOT

each_recipe = pytest.mark.parametrize("name", sorted(folder.name for folder in EXAMPLES.iterdir()))


@each_recipe
def test_the_file_is_valid_and_has_a_section(name: str) -> None:
    text = (EXAMPLES / name / "apply.yaml").read_text()
    declaration = parse_declaration(text, {}, {"secret": b"the secret of the key\n"}.__getitem__)
    assert [key.secret for key in declaration.keys.values()] == ["the secret of the key"]
    assert f"recipes/{name}/apply.yaml" in PAGE.read_text()
    assert read_blocks(HEADINGS[name])


@each_recipe
def test_the_key_has_only_named_actions_in_its_own_bucket(name: str) -> None:
    declaration = yaml.safe_load((EXAMPLES / name / "apply.yaml").read_text())
    (bucket,) = declaration["buckets"]
    (key,) = declaration["keys"].values()
    assert key.keys() == {"secret_file", "policy"}
    for statement in key["policy"]["Statement"]:
        assert statement["Resource"] in (f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*")
        assert "*" not in str(statement["Action"])


@each_recipe
def test_only_unconfirmed_uploads_expire(name: str) -> None:
    (bucket,) = yaml.safe_load((EXAMPLES / name / "apply.yaml").read_text())["buckets"].values()
    filters = [rule["Filter"] for rule in bucket["lifecycle"]["Rules"] if "Expiration" in rule]
    assert filters == ([{"Prefix": "incoming/"}] if name == "django" else [])


@pytest.mark.parametrize(
    "path",
    [
        "tests/clients/requirements.txt",
        "tests/recipes/install",
        "examples/recipes/django/requirements.txt",
    ],
)
def test_the_table_of_tested_software_has_the_installed_versions(path: str) -> None:
    table = (ROOT / "docs/reference/tested-software.md").read_text()
    pins = re.findall(r"(\S+?)==?(\d[\d.]+)", (ROOT / path).read_text())
    assert pins
    assert [name for name, version in pins if f" {version}" not in table] in ([], ["trustme"])
