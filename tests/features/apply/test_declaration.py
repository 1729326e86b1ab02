"""Tests of how the file of `dynamo apply` is read, and of its error messages."""

import json
import re

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from dynamo.cli.apply.rules.declaration import Declaration, Grant, parse_declaration
from dynamo.cli.apply.rules.yaml_tree import FileError, parse_tree
from tests.support.sources import ROOT

SECRET = "hunter2hunter2"
ENVIRON = {"APP_SECRET": SECRET, "EMPTY": "", "SHORT": "hunter2", "NUMBER": "0012345678\n"}
POLICY = {
    "Version": "2012-10-17",
    "Statement": [
        {
            "Effect": "Allow",
            "Action": "s3:*",
            "Resource": "arn:aws:s3:::abc/${aws:username}/\N{CAT}",
            "Condition": {"Bool": {"aws:SecureTransport": True}},
        }
    ],
}
FILES = {
    "policy.json": json.dumps(POLICY, indent="\t"),
    "bad.json": json.dumps(POLICY, indent=1).replace("Allow", "allow"),
    "secrets/reader": SECRET,
    "two-lines": f"{SECRET}\n{SECRET}",
}
EXAMPLES = re.findall("(?s)```yaml\n(.*?)```", (ROOT / "docs/reference/apply.md").read_text())


def read_file(path: str) -> bytes:
    if path not in FILES:
        raise FileNotFoundError(2, "No such file or directory")
    return FILES[path].encode()


def parse(text: str) -> Declaration:
    return parse_declaration(text, ENVIRON, read_file)


def bucket(*lines: str) -> str:
    """Return a file whose line 3 is the first of `lines`."""
    return "buckets:\n  abc:\n" + "".join(f"    {line}\n" for line in lines)


def key(*lines: str) -> str:
    return bucket(*lines).replace("buckets", "keys", 1)


def rule(*lines: str) -> str:
    """Return a file whose second lifecycle rule begins in line 6, and has `lines` from line 7."""
    first = "  - {Status: Enabled, Filter: {}, Expiration: {Days: 1}}"
    return bucket(
        "lifecycle:", "  Rules:", first, "  - Status: Enabled", *(f"    {x}" for x in lines)
    )


@pytest.mark.parametrize("example", EXAMPLES)
def test_example_means_the_same_with_crlf_and_as_json(example: str) -> None:
    def summarize(text: str) -> object:
        entries = (*parse(text).buckets.values(), *parse(text).keys.values())
        return [(entry.name, entry.settings, entry.secret) for entry in entries]

    assert summarize(example.replace("\n", "\r\n")) == summarize(example)
    assert summarize(json.dumps(yaml.safe_load(example))) == summarize(example)


def test_text_that_yaml_would_convert_stays_text() -> None:
    declaration = parse(
        "buckets: {007: {versioning: On, public: no}, 1e3: , 2026-01-01: , off: }\n"
        "keys: {123: {secret_env: NUMBER, name: no, read: 007/1.10, write: [s3://off/]}}"
    )
    assert list(declaration.buckets) == ["007", "1e3", "2026-01-01", "off"]
    assert declaration.buckets["007"].settings == {"versioning": True, "public": None}
    entry = declaration.keys["123"]
    assert (entry.secret, entry.settings["name"]) == ("0012345678", "no")
    assert entry.grants == [Grant("read", "007", "1.10"), Grant("write", "off")]
    assert "0012345678" not in repr(declaration)


@pytest.mark.parametrize(
    "lines",
    [
        [f"policy: {json.dumps(POLICY, separators=(',', ':'))}"],
        [f"policy: '{json.dumps(POLICY)}'"],
        ["policy: |", *(f"  {line}" for line in FILES["policy.json"].splitlines())],
        ["policy_file: policy.json"],
        yaml.dump({"policy": POLICY}).replace("'2012-10-17'", "2012-10-17").splitlines(),
    ],
)
def test_policy_is_the_same_in_every_form(lines: list[str]) -> None:
    assert parse(key(*lines)).keys["abc"].settings == {"policy": POLICY}


def test_anchors_are_merged_and_can_be_overridden() -> None:
    text = "x-usual: &usual {max: 1kB, n: 2}\nbuckets: {abc: {n: 1, <<: *usual}, def: *usual}"
    settings = [entry.settings for entry in parse(text).buckets.values()]
    assert settings == [{"max": 1000, "n": 1}, {"max": 1000, "n": 2}]


MISTAKES = [
    ("", 1, "neither"),
    ("- abc", 1, "name: value"),
    ("buckets: [abc]", 1, "name: value"),
    ("bucket: {}", 1, "Use buckets."),
    ("buckets:\n\tabc:", 2, "tab"),
    ("buckets:\n  abc:\n  abc:", 3, "duplicate of line 2"),
    ("buckets: {}\n---\nkeys: {}", 2, "second document"),
    ("buckets:\n  a/b:", 2, "slashes"),
    ("buckets:\n  abc: {\n\n", 2, "not valid YAML"),
    ("buckets:\n  abc: \x07", 2, "U+0007"),
    ("buckets: &loop {abc: *loop}", 1, "circular"),
    ("keys:\n  ab:", 2, "3 to 255"),
    (bucket("versioning:\u00a0on", "n: 1"), 3, "non-ASCII space"),
    (bucket("versioning: maybe"), 3, "true, false"),
    (bucket("versioning:"), 3, "needs a single value"),
    (bucket("public: yes"), 3, "read, list"),
    (bucket("max: lots"), 3, "or none"),
    (bucket("keep_old: 6m"), 3, "keep_old"),
    (bucket("keep_old: 36h"), 3, "whole days"),
    (bucket("n: 2", "w: 3"), 4, "more than n"),
    (bucket("code: 4"), 3, "4+2"),
    (bucket("code_after: 1h"), 3, "needs a code"),
    (bucket("versioning: on", "conflicts: siblings"), 4, "cannot keep siblings"),
    (bucket("lifecycle:"), 3, "needs a single value"),
    (bucket("lifecycle: [1]"), 3, "Rule is empty, or has a value of the wrong kind"),
    (bucket("cors:", "  - AllowedOrigins: [*]"), 4, "needs quotes"),
    (bucket("cors:", '  - AllowedOrigins: ["${ORIGIN}"]'), 4, "not expanded"),
    (bucket("cors:", "  CORSRules:", "  - AllowedMethods: [GET]", "    Origin: x"), 6, "Origin"),
    (bucket("cors: [{AllowedOrigins: [x], AllowedMethods: [get]}]"), 3, "'get'"),
    (bucket("policy_file: policy.json"), 3, "Principal"),
    (bucket("policy: none", "policy_file: policy.json"), 4, "either"),
    (rule("Expiration: {Days: 1}"), 6, 'Filter or a Prefix. For all files, add "Filter": {}'),
    (bucket("default_retention:"), 3, "or none"),
    (bucket("default_retention: {days: 3}"), 3, "needs a mode"),
    (bucket("default_retention: {mode: compliance, days: 3, years: 1}"), 3, "either days or"),
    (bucket("default_retention: {mode: compliance, years: 3650}"), 3, "100"),
    (bucket("default_retention:", "  mode: strict", "  days: 1"), 4, "governance, compliance"),
    (bucket("default_retention: {mode: governance, days: 1}", "object_lock: no"), 4, "needs"),
    (bucket("object_lock: true", "versioning: paused"), 4, "needs `versioning: true`"),
    (bucket("public_access_block:"), 3, "needs a single value"),
    (bucket("public_access_block:", "  BlockPublicPolicies: true"), 4, "Use BlockPublicPolicy"),
    (bucket("website: {index: a/b}"), 3, "without a slash"),
    (bucket("tags: [a]"), 3, "{team: finance}"),
    (bucket("tags: {a: <b>}"), 3, "A tag value"),
    (key("expires: 90d"), 3, "fixed time"),
    (key("expires: 2031-01-31 12:00"), 3, "with a zone"),
    (key("expires: 2031-02-31"), 3, "valid date"),
    (key("revoked:"), 3, "needs a single value"),
    (rule("Expiration: {Days: 1}", "Filter:", "  Prefix:"), 9, "Prefix is empty"),
    (rule("Expiration: {Days: 1}", "Filter:", "  Prefix: #recycle/"), 9, "start of a comment"),
    (rule("Expiration: {Days: 1}", "Filter: {Prefix: #recycle/}"), 8, "start of a comment"),
    (rule("ID: typed", "Expiration: {Days: 1}"), 6, "Filter or a Prefix"),
    (rule("Expiration: {Days: 1}", "Filter: logs/"), 8, "wrong kind"),
    (rule("Expiration: {Days: 1}", 'Filter: ""'), 8, "Filter is empty"),
    (rule("Expiration: {Days: 1}", "Filter: {Tags: []}"), 8, "Tags is empty"),
    (rule("Expiration: {Days: 1}", "Filter:", '  And: {Prefix: "", Tags: []}'), 9, "Tags is empty"),
    (rule("Expiration: {Days: 1}", "Filter:", "  prefix: logs/"), 9, "no element prefix"),
    (rule("Filter: {}", "Expiration:", "  Days: 0"), 9, "positive"),
    (rule("Filter: {}", "Transitions: [{Days: 1, StorageClass: GLACIER}]"), 6, "storage classes"),
    (
        rule("Filter: {}", "NoncurrentVersionExpiration: {NoncurrentDays: 1}") + "    keep_old: 2d",
        9,
        "Keep one",
    ),
    (key("policy:", "  Version: 2012-10-18", "  Statement: [{}]"), 4, "Version"),
    (key("policy:", "  Statement:", "  - Action: s3:*", "    Effect: allow"), 6, "Effect"),
    (key("policy_file: bad.json"), 3, "In line 5 of bad.json"),
    (key("""policy: '{"Statement": [],}'"""), 3, "not valid JSON"),
    (key("read:"), 3, "[] for none"),
    (key("read: [abc/*]"), 3, "not a pattern"),
    (key("owner:", "- abc", "- abc/x"), 5, "no prefix"),
    (key("secret_env: UNSET_NAME"), 3, "The variable UNSET_NAME is not set"),
    (key("secret_env: EMPTY"), 3, "is empty"),
    (key("secret_env: SHORT"), 3, "8 to 1024"),
    (key("secret_env: ${APP_SECRET}"), 3, "not expanded"),
    (key("secret_env: $APP_SECRET"), 3, "without a $"),
    (key("secret_file: two-lines"), 3, "one line"),
    (key("secret_env: APP_SECRET", "secret_file: secrets/reader"), 4, "either"),
    (key(f"secret: {SECRET}"), 3, "Use secret_env, secret_file."),
    (key(f"secret_env: {SECRET}"), 3, "is not set"),
    (key(f"secret_file: {SECRET}"), 3, "No such file"),
    (key(f"secret: *{SECRET}"), 3, "needs quotes"),
    (key(f"secret: !{SECRET}"), 3, "needs quotes"),
    (key(f'secret: "{SECRET}'), 3, "not valid YAML"),
    (key(f"{{secret:{SECRET}}}"), 3, "not a setting"),
    (key("policy_file: secrets/reader"), 3, "not valid JSON"),
]


@pytest.mark.parametrize(("text", "line", "message"), MISTAKES)
def test_mistake_is_named_with_its_line_and_without_secrets(text, line, message) -> None:
    with pytest.raises(FileError, match=re.escape(message)) as caught:
        parse(text)
    assert caught.value.line == line
    assert "hunter2" not in str(caught.value)


def test_expansion_of_aliases_is_limited(monkeypatch) -> None:
    monkeypatch.setattr("dynamo.cli.apply.rules.yaml_tree.VALUES_MAX", 1000)
    text = "a0: &a0 []\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(60))
    with pytest.raises(FileError, match="more than 1,000 values"):
        parse(text)


@pytest.mark.parametrize("value", ["%s", "{? %s : b}"])
def test_expansion_of_a_long_value_is_limited(value) -> None:
    text = f"x-a: &a {value % ('x' * 20_000)}\nx-b: &b [{'*a, ' * 300}]\nx-c: [{'*b, ' * 300}]"
    with pytest.raises(FileError, match="aliases expanded, the file has more than 33,554,432"):
        parse(text)


def test_rule_for_all_files_is_read_as_mc_exports_it() -> None:
    exported = {"Expiration": {"Days": 7}, "ID": "all", "Status": "Enabled"}
    text = json.dumps({"Rules": [exported]})
    declaration = parse_declaration(
        bucket("lifecycle_file: rules.json"), {}, lambda _: text.encode()
    )
    (entry,) = declaration.buckets.values()
    assert entry.settings["lifecycle"] == {"Rules": [exported | {"Filter": {}}]}
    with pytest.raises(FileError, match="Filter or a Prefix"):  # It may be written by hand.
        parse(bucket(f"lifecycle: {text}"))


_texts = st.text(st.characters(codec="utf-8", exclude_characters="$<"), max_size=6)
_json = st.recursive(
    st.none() | st.booleans() | st.integers(-(10**18), 10**18) | _texts,
    lambda children: st.lists(children, max_size=3) | st.dictionaries(_texts, children, max_size=3),
    max_leaves=8,
)


@given(_json)
def test_pasted_json_keeps_its_meaning(document: object) -> None:
    assert parse_tree(json.dumps(document).replace("\x7f", r"\u007f")).as_json() == document


def _list_places(document: object) -> list[tuple[object, object]]:
    if not isinstance(document, dict | list):
        return []
    names = list(document) if isinstance(document, dict) else range(len(document))
    return [place for name in names for place in ((document, name), *_list_places(document[name]))]


@given(st.sampled_from(EXAMPLES), st.data(), _json)
def test_any_value_in_any_place_is_accepted_or_gets_a_line(example, data, value) -> None:
    document = yaml.safe_load(example)
    parent, name = data.draw(st.sampled_from(_list_places(document)))
    parent[name] = value
    text = json.dumps(document, indent=1)
    line = 1
    try:
        parse(text)
    except FileError as error:
        line = error.line
    assert 1 <= line <= text.count("\n") + 1


def test_policy_as_the_aws_cli_prints_it_is_unwrapped() -> None:
    output = json.dumps({"Policy": json.dumps(POLICY)})
    for text in (output, json.dumps(output)):
        assert parse(key(f"policy: {text}")).keys["abc"].settings["policy"] == POLICY
