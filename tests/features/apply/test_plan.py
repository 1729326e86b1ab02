"""Property tests of the plans of `dynamo apply`, with a model of the cluster."""

import json
from copy import deepcopy
from itertools import product
from typing import Any
from urllib.parse import parse_qsl, unquote

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dynamo.api.keys import KeyJson
from dynamo.cli.apply.rules.declaration import Declaration, parse_declaration
from dynamo.cli.apply.rules.plan import make_plan
from dynamo.cli.apply.rules.state import State
from dynamo.cli.apply.rules.steps import Step
from dynamo.cli.settings_preview import preview_change
from tests.support.replies import build

BUCKETS = ("one", "two")
KEYS = ("ann", "bob")
FOLDERS = ("a", "b")
DENY = {"Effect": "Deny", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::one/a"}


def _policies(bucket: str, **principal: Any) -> st.SearchStrategy[Any]:
    statements = st.fixed_dictionaries(
        {
            "Effect": st.sampled_from(["Allow", "Deny"]),
            "Action": st.just("s3:GetObject"),
            "Resource": st.sampled_from([f"arn:aws:s3:::{bucket}/{name}" for name in FOLDERS]),
            **principal,
        }
    )
    lists = st.lists(statements, min_size=1, max_size=2)
    return st.just("none") | st.fixed_dictionaries({"Statement": lists})


def _buckets(name: str) -> st.SearchStrategy[Any]:
    options = {
        "max": st.sampled_from(["none", "1kB"]),
        "public": st.sampled_from(["no", "read", "list"]),
        "versioning": st.booleans(),
        "policy": _policies(name, Principal=st.sampled_from([{"AWS": key} for key in KEYS])),
    }
    return st.fixed_dictionaries({}, optional=options)


def _declare(file: Any) -> Declaration:
    return parse_declaration(json.dumps(file), {"SECRET": "12345678"}, lambda _: b"")


_places = ["*", "one", {"raw_prefix": "one/a"}, {"raw_prefix": "two/b"}]
_grants = st.lists(st.sampled_from(_places), max_size=2)
_keys = st.fixed_dictionaries(
    {"secret_env": st.just("SECRET")}, optional={"read": _grants, "policy": _policies("one")}
)
declarations = st.fixed_dictionaries(
    {
        "buckets": st.fixed_dictionaries({name: _buckets(name) for name in BUCKETS}),
        "keys": st.fixed_dictionaries(dict.fromkeys(KEYS, _keys)),
    }
).map(_declare)


class Model:
    """The buckets and keys of a cluster, in the API's forms. It has no way to delete either."""

    def __init__(self) -> None:
        self.buckets: dict[str, Any] = {}
        self.keys: dict[str, Any] = {}

    def plan(self, declaration: Declaration) -> list[Step]:
        keys = {name: build(KeyJson, key) for name, key in self.keys.items()}
        plan = make_plan(declaration, State(self.buckets, keys), force=False)
        assert (plan.blockers, plan.skipped_keys) == ([], [])
        return plan.steps

    def apply(self, declaration: Declaration) -> Model:
        for step in self.plan(declaration):
            self.send(step)
        return self

    def send(self, step: Step) -> None:
        path, _, query = step.path.partition("?")
        body = dict(step.body or parse_qsl(query, keep_blank_values=True))
        body.pop("raw_prefix", None)
        match step.method, *map(unquote, path.split("/")[2:]):
            case "PUT" | "PATCH", "buckets", name:
                self.buckets[name] = preview_change(name, self.buckets.get(name), body).state
            case "PUT", "buckets", name, "settings":
                assert all(
                    s["Principal"]["AWS"] in self.keys for s in _statements(body.get("policy"))
                )
                self.buckets[name] = preview_change(name, self.buckets[name], body).state
            case "POST", "keys":
                policy = body["policy"] and {"minio_user": None, "documents": {"": body["policy"]}}
                defaults = {"rights": [], "disabled": False, "service_account": None}
                self.keys.setdefault(body["id"], {**body, **defaults, "policy": policy})
            case method, "keys", key, "policy":
                policy = {"minio_user": None, "documents": {"": json.dumps(body)}}
                self.keys[key]["policy"] = policy if method == "PUT" else None
            case method, "keys", key, "rights":
                self._change_grant(method, key, {**body, "bucket": "*"})
            case method, "buckets", name, "keys", key:
                assert name in self.buckets
                self._change_grant(method, key, {**body, "bucket": name})
            case _:
                raise AssertionError(step)

    def _change_grant(self, method: str, key: str, grant: dict[str, str]) -> None:
        others = [other for other in self.keys[key]["rights"] if other != grant]
        self.keys[key]["rights"] = sorted([*others, *[grant] * (method == "PUT")], key=str)

    def list_permissions(self) -> set[tuple[str, str, str]]:
        permissions = set()
        for key, bucket, folder in product(self.keys, self.buckets, FOLDERS):
            key_policy = (self.keys[key]["policy"] or {}).get("documents", {}).get("")
            effects = {
                statement["Effect"]
                for text in (key_policy, self.buckets[bucket].get("policy"))
                for statement in _statements(text)
                if statement["Resource"].endswith(f":{bucket}/{folder}")
                and statement.get("Principal", {"AWS": key}) == {"AWS": key}
            }
            is_granted = self.buckets[bucket].get("public") or any(
                grant["bucket"] in ("*", bucket) and folder.startswith(grant["prefix"])
                for grant in self.keys[key]["rights"]
            )
            if "Deny" not in effects and (effects or is_granted):
                permissions.add((key, bucket, folder))
        return permissions


def _statements(text: str | None) -> list[Any]:
    return json.loads(text)["Statement"] if text else []


@pytest.mark.long
@settings(max_examples=150)
@given(st.none() | declarations, declarations)
@example(
    _declare({"buckets": {"one": {}}, "keys": {"ann": {"secret_env": "SECRET"}}}),
    _declare(
        {"buckets": {"one": {"public": "read"}}, "keys": {"ann": {"policy": {"Statement": [DENY]}}}}
    ),
)
def test_every_prefix_of_a_plan_is_safe_and_resumable(earlier, declaration) -> None:
    model = Model().apply(earlier) if earlier else Model()
    final = deepcopy(model).apply(declaration)
    assert final.plan(declaration) == []
    allowed = model.list_permissions() | final.list_permissions()
    for step in model.plan(declaration):
        model.send(step)
        assert model.list_permissions() <= allowed
        assert vars(deepcopy(model).apply(declaration)) == vars(final)


@given(declarations, declarations, st.randoms(use_true_random=False))
@pytest.mark.long
def test_interleaved_plans_end_in_the_declared_state(earlier, declaration, rng) -> None:
    model = Model().apply(earlier)
    runs = [model.plan(declaration), model.plan(declaration)]
    while runs := [steps for steps in runs if steps]:
        model.send(rng.choice(runs).pop(0))
    assert model.plan(declaration) == []


@given(declarations)
def test_file_that_names_no_setting_changes_none(earlier) -> None:
    bare_file = parse_declaration("{buckets: {one: , two: }, keys: {ann: , bob: }}", {}, bytes)
    assert Model().apply(earlier).plan(bare_file) == []


@pytest.mark.parametrize(
    ("minio_user", "name"), [("ann", "readonly"), (None, "restored")], ids=["imported", "restored"]
)
def test_composed_policy_denies_everything_until_its_replacement_is_stored(minio_user, name):
    def parse(text: str) -> Declaration:
        return parse_declaration(text, {"SECRET": "12345678"}, bytes)

    plain_file = parse("{buckets: {one: }, keys: {ann: {secret_env: SECRET, read: [one]}}}")
    model = Model().apply(plain_file)
    documents = {name: json.dumps({"Statement": [DENY]})}
    model.keys["ann"]["policy"] = {"minio_user": minio_user, "documents": documents}
    assert model.plan(plain_file) == []
    policy = {"Statement": [{**DENY, "Principal": {"AWS": "ann"}}]}
    file = parse(
        json.dumps({"buckets": {"one": {"policy": policy}}, "keys": {"ann": {"policy": "none"}}})
    )
    restriction, *_ = model.plan(file)
    assert [(each["Effect"], each["Resource"]) for each in restriction.body["Statement"]] == [
        ("Deny", "*")
    ]
    assert model.apply(file).keys["ann"]["policy"] is None
