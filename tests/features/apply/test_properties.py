"""Property tests of `dynamo apply`, with in-memory nodes and their own access decisions."""

import json
import re
from itertools import product
from typing import Any

import pytest
from click.testing import Result
from hypothesis import event, example, given, settings
from hypothesis import strategies as st

from dynamo.cli.apply.rules.mappings import BLOCK_FLAGS
from dynamo.features.access.rules.decision import decide
from dynamo.features.access.rules.operation import AccessOperation
from tests.features.apply.application import SECRET, is_write, list_writes
from tests.support.s3_commands import CommandedS3Cluster

pytestmark = pytest.mark.long

EXAMPLES = settings(max_examples=12) if settings().derandomize else settings()
BUCKETS = ("one", "two")
KEYS = ("ann", "bob")
ACTIONS = ("GetObject", "PutObject")
FOLDERS = ("a/", "b/")
RULE = {"Status": "Enabled", "Filter": {"Prefix": "007"}}
REDIRECT = {"prefix": "old/", "redirect": {"prefix": "new/", "status": 302}}


def one_of(*values: Any) -> st.SearchStrategy[Any]:
    return st.sampled_from(values)


def make_statement(effect: str, action: str, path: str, principal: str = "") -> dict[str, Any]:
    statement = {"Effect": effect, "Action": f"s3:{action}", "Resource": f"arn:aws:s3:::{path}*"}
    return statement | ({"Principal": {"AWS": principal}} if principal else {})


def make_policy(*fields: str) -> dict[str, Any]:
    return {"Statement": [make_statement(*fields)]}


def policies(buckets: tuple[str, ...], *principals: str) -> st.SearchStrategy[Any]:
    paths = one_of(*(f"{bucket}/{folder}" for bucket in buckets for folder in ("", *FOLDERS)))
    statements = st.builds(
        make_statement, one_of("Allow", "Deny"), one_of("*", *ACTIONS), paths, one_of(*principals)
    )
    lists = st.lists(statements, min_size=1, max_size=3)
    return st.fixed_dictionaries({"Statement": lists}) | st.just("none")


STORAGE = {
    "n": one_of(2, 3, "default"),
    "w": one_of(1, "quorum"),
    "max": one_of("none", "0B", "1001B", "3GiB"),
    "versioning": one_of(True, False, "paused"),
    "keep_old": one_of("always", "30d"),
    "encryption": st.booleans(),
    "code": one_of("off", "2+1"),
    "default_retention": one_of(
        "none", {"mode": "governance", "days": 3}, {"mode": "compliance", "years": 1}
    ),
    "tags": one_of("none", {"no": "true", "1": "", "é": "a: b"}),
    "website": one_of("none", {"error": "404"}, {"rules": [REDIRECT]}, {"moved": {"host": "a.b"}}),
    "cors": one_of("none", [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"], "ID": "1"}]),
    "lifecycle": one_of(
        "none", *([RULE | {"Expiration": e}] for e in ({"Days": 9}, {"Date": "2999-01-01"}))
    ),
}
CONFLICTS = {
    "w": one_of(1, 3),
    "code": one_of("off", "2+1", "4+2"),
    "conflicts": one_of("latest", "latest", "siblings"),
    "object_lock": st.booleans(),
}


@st.composite
def files(draw: st.DrawFn, bucket_options: dict[str, Any], *, revokes: bool = False) -> Any:
    """Draw a valid file with access settings and `bucket_options`."""
    names = draw(one_of(BUCKETS, BUCKETS[:1]))
    key_ids = draw(one_of(KEYS, KEYS[:1]))
    buckets = {}
    for name in names:
        options = bucket_options | {
            "public": one_of("no", "read", "list"),
            "public_access_block": one_of(True, False, *({flag: True} for flag in BLOCK_FLAGS)),
            "policy": policies((name,), "*", *key_ids),
        }
        bucket = draw(st.fixed_dictionaries({}, optional=options))
        if bucket.get("default_retention", "none") != "none" or bucket.get("object_lock"):
            bucket |= {"versioning": True, "object_lock": True}
        if bucket.get("keep_old") == "30d":
            bucket["versioning"] = True
        if bucket.get("versioning"):
            bucket.pop("conflicts", None)
        if bucket.get("w") == 3:
            bucket.pop("n", None)
        buckets[name] = bucket
    grants = st.lists(one_of("*", *names, *(f"{name}/a/" for name in names)), max_size=2)
    options = {
        "read": grants,
        "write": grants,
        "owner": one_of([], ["one"]),
        "policy": policies(BUCKETS, ""),
        "expires": one_of("never", "2999-01-01", "1970-01-01"),
        "revoked": one_of(False, False, revokes),
    }
    keys = st.fixed_dictionaries({}, optional=options)
    return {"buckets": buckets, "keys": {key_id: draw(keys) for key_id in key_ids}}


class Store(CommandedS3Cluster):
    def __init__(self, file: Any = None) -> None:
        super().__init__(1)
        if file:
            self.apply(file, "--force")

    def apply(self, file: Any, options: str = "") -> Result:
        keys = {name: {"secret_env": "SECRET", **key} for name, key in file["keys"].items()}
        text = json.dumps(file | {"keys": keys})
        result = self.dynamo(f"apply - --yes {options}", text, SECRET=SECRET)
        assert result.exit_code in (0, 1), result.output
        return result

    def list_permissions(self) -> set[tuple[str | None, str, str, str]]:
        node = self.cluster.nodes["n1"]
        table = node.features.access.keys.table
        valid_ids = [k for k in KEYS if k in table.keys and table.keys[k].expires_ms != 0]
        permissions = set()
        for key_id, name, action, folder in product((None, *valid_ids), BUCKETS, ACTIONS, FOLDERS):
            bucket = node.buckets.get(name)
            operation = AccessOperation(
                key_id=key_id, action=action, bucket=bucket, key=f"{folder}x", now=0
            )
            if bucket.exists and decide(table, operation).is_allowed:
                permissions.add((key_id, name, action, folder))
        return permissions

    def describe(self) -> list[Any]:
        """Return the settings, as `/v1` reports them."""
        values = [key for key in self.read("/v1/keys")["keys"] if key["id"] in KEYS]
        for bucket in self.read("/v1/buckets")["buckets"]:
            path = f"/v1/buckets/{bucket['name']}"
            code = self.read(f"{path}/code")
            values += [bucket | {"created": ""}, self.read(f"{path}/settings"), code["code"]]
        return values


@EXAMPLES
@given(files(STORAGE), files(STORAGE))
def test_export_changes_nothing_and_reproduces_settings_and_decisions(first, second) -> None:
    store = Store(first)
    assert store.describe()
    store.apply(second, "--force")
    export = store.succeed("apply --export --strict").stdout
    assert SECRET not in export
    store.succeed("apply -", export)
    assert list_writes(store) == []
    copy = Store()
    secrets = dict.fromkeys(re.findall(r"secret_env: (\w+)", export), SECRET)
    copy.succeed("apply - --yes --force", export, **secrets)
    assert copy.describe() == store.describe()
    assert copy.list_permissions() == store.list_permissions()


@EXAMPLES
@given(files(STORAGE | CONFLICTS), files(STORAGE | CONFLICTS, revokes=True), one_of("", "--force"))
def test_run_does_what_its_dry_run_has_foreseen(first, second, option) -> None:
    store = Store(first)
    dry_run = store.apply(second, f"--dry-run --json {option}")
    assert list_writes(store) == []
    run = store.apply(second, f"--json {option}")
    event(f"exit status {run.exit_code}")
    assert run.exit_code == dry_run.exit_code, run.output
    if run.exit_code and "The cluster still differs" not in run.output:
        assert list_writes(store) == []
    else:
        assert json.loads(run.stdout)["changes"] == json.loads(dry_run.stdout)["changes"]


@EXAMPLES
@given(files({}), files({}, revokes=True))
@example(
    {"buckets": {"one": {"public": "read"}}, "keys": {}},
    {"buckets": {"one": {"policy": make_policy("Deny", "*", "one/", "ann")}}, "keys": {"ann": {}}},
)
@example(
    {"buckets": {}, "keys": {"ann": {"write": ["*"]}, "bob": {"write": ["*"]}}},
    {
        "buckets": {"one": {}},
        "keys": {"ann": {"write": []}, "bob": {"policy": make_policy("Deny", "*", "one/")}},
    },
)
@example(
    {"buckets": {"one": {"public": "read", "public_access_block": True}}, "keys": {}},
    {
        "buckets": {
            "one": {"public_access_block": False, "policy": make_policy("Deny", "*", "one/", "*")}
        },
        "keys": {},
    },
)
@example(
    {"buckets": {"one": {}}, "keys": {"ann": {"read": ["one"], "expires": "1970-01-01"}}},
    {"keys": {"ann": {"policy": make_policy("Deny", "*", "one/"), "expires": "never"}}},
)
def test_no_prefix_of_a_plan_allows_what_both_ends_forbid(first, second) -> None:
    store = Store(first)
    allowed = store.list_permissions()
    interim_permissions = set()

    def observe(method: str, target: str, body: bytes) -> None:
        if is_write(method, body):
            interim_permissions.update(store.list_permissions())

    store.before_request = observe
    store.apply(second)
    store.before_request = lambda *_: None
    allowed |= store.list_permissions()
    # A new, empty bucket exists before its policy, which cannot yet restrict an existing key.
    for name in second.get("buckets", {}).keys() - first["buckets"].keys():
        store.rest("PUT", f"/v1/buckets/{name}/settings", {"policy": None})
        allowed |= {p for p in store.list_permissions() if p[0] in first["keys"]}
    assert interim_permissions <= allowed
