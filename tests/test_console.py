"""Tests of the console's files that need no browser: their size, and what they may not contain."""

import re
from pathlib import Path

import pytest

from dynamo.features.console.scripts import bundle_scripts
from dynamo.text.bucket_kinds import S3_PROPERTIES, is_s3_bucket_name

CONSOLE = Path(__file__).parents[1] / "dynamo/features/console/static"
MODULES = sorted(CONSOLE.glob("*.js"))
IMPORT = re.compile(r'(?:from|import) "([^"]+)"')


@pytest.mark.parametrize("path", MODULES, ids=lambda path: path.name)
def test_a_module_keeps_to_the_content_security_policy(path: Path) -> None:
    text = path.read_text(encoding="utf-8")
    assert text.startswith("// "), "The module does not say what it is for."
    for word in (" style=", "innerHTML", "eval(", "new Function"):
        assert word not in text
    for name in IMPORT.findall(text):
        assert name.startswith("./")
        assert (CONSOLE / name).is_file()


def test_a_page_comes_without_the_modules_that_the_first_page_has_brought() -> None:
    joined = bundle_scripts(
        {
            "app.js": 'import {a as b} from "./a.js";\nconst open = () => import("./page.js");',
            "a.js": "export const a = 'first';",
            "b.js": "const x = 'later';export{x as b};",
            "page.js": 'import {a} from "./a.js";\nimport {b} from "./b.js";\nexport class C {}',
        }
    )
    assert {name: re.findall("first|later", text) for name, text in joined.items()} == {
        "app.js": ["first"],
        "page.js": ["later"],
    }


@pytest.mark.parametrize(
    ("text", "mistake"),
    [
        ('import {a} from "./app.js";', "circle: app.js > a.js > app.js"),
        ('import {a} from "./gone.js";', "a.js > gone.js"),
        ("export let a = 1;", "a.js has a form of import or export that is not known"),
        ('import a from "./b.js";', "a.js has a form of import or export that is not known"),
    ],
)
def test_a_module_that_would_not_work_when_joined_is_rejected(text: str, mistake: str) -> None:
    with pytest.raises(ValueError, match=mistake):
        bundle_scripts({"app.js": 'import {a} from "./a.js";', "a.js": text})


def test_each_imported_name_is_exported() -> None:
    """A browser checks this for modules, but not for the functions that they are joined into."""
    for path in MODULES:
        for names, other in re.findall(r'import \{(.*)\} from "\./(\w+\.js)"', path.read_text()):
            for name in (each.split()[0] for each in names.split(",")):
                exported = rf"^export ([a-z* ]+ |\{{){name}\b"
                assert re.search(exported, (CONSOLE / other).read_text(), re.M), (path.name, name)


def test_the_dialog_makes_the_same_s3_buckets_as_the_command() -> None:
    text = (CONSOLE / "bucket_dialogs.js").read_text()
    properties = ", ".join(f'{name}: "{value}"' for name, value in S3_PROPERTIES.items())
    assert f"const S3_PROPERTIES = {{{properties}}};" in text
    (pattern,) = re.findall("const S3_NAME = /(.*)/;", text)
    for name in (
        "abc",
        "a.b-c",
        "ab",
        "a" * 64,
        "Abc",
        "a_b",
        "a..b",
        "1.2.3.4",
        "xn--a",
        "a.mrap",
    ):
        assert bool(re.search(pattern, name)) == is_s3_bucket_name(name), name


def test_doc_comments_are_left_out_but_not_licenses_or_code() -> None:
    source = "/** @license MIT */\n/**\n * Gone.\n */\n/** @type {A} */ (a).b();\n/** Gone. */\n"
    script = bundle_scripts({"app.js": source})["app.js"]
    assert "@license MIT */\n/** @type {A} */ (a).b();\n" in script
    assert "Gone" not in script
