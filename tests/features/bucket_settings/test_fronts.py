"""A change has the same effect, warnings and audit entry through each front that offers it.

The console sends the requests of `/v1`.
"""

import json
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any, NamedTuple
from urllib.parse import unquote

import pytest

from dynamo.cli.settings_preview import preview_change
from dynamo.errors import CallersFault
from tests.support.s3 import ADMIN
from tests.support.s3_commands import CommandedS3Cluster

pytestmark = pytest.mark.long

_numbers = count(100)


class Change(NamedTuple):
    """One change in the language of each front. BUCKET stands for the bucket's name."""

    rest: dict[str, Any]
    s3: tuple[str, str] | None = None
    command: str = ""
    declaration: dict[str, Any] | None = None
    setup: dict[str, Any] | None = None


def xml(path: str, *children: str, **leaves: object) -> str:
    text = "".join((*children, *(f"<{tag}>{value}</{tag}>" for tag, value in leaves.items())))
    for tag in reversed(path.split("/")):
        text = f"<{tag}>{text}</{tag}>"
    return text


def versioning(state: str, status: str, setup: dict | None = None) -> Change:
    s3 = "versioning", xml("VersioningConfiguration", Status=status)
    command = f"set BUCKET --versioning {state}"
    return Change({"versioning": state}, s3, command, {"versioning": state == "on"}, setup)


def lock(days: int, setup: dict | None) -> Change:
    rule = xml("Rule/DefaultRetention", Mode="GOVERNANCE", Days=days)
    return Change(
        {"default_retention": {"mode": "GOVERNANCE", "days": days}},
        ("object-lock", xml("ObjectLockConfiguration", rule, ObjectLockEnabled="Enabled")),
        f"lock BUCKET --mode governance --for {days}d --yes",
        {"object_lock": True, "default_retention": {"mode": "governance", "days": days}},
        setup,
    )


def tags(name: str) -> Change:
    settings = {"tags": {name: "b"}}
    return Change(
        settings, ("tagging", xml("Tagging/TagSet/Tag", Key=name, Value="b")), "", settings
    )


def moved_site(host: str) -> Change:
    body = xml("WebsiteConfiguration/RedirectAllRequestsTo", HostName=host)
    settings = {"website": {"moved": {"host": host}}}
    return Change(settings, ("website", body), "", settings)


VERSIONED = {"versioning": "on"}
BLOCK = {"public_access_block": {"block_public_policy": True}}
STATEMENT = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
POLICY = {"Statement": [STATEMENT | {"Resource": "arn:aws:s3:::BUCKET/*"}]}
RULE = {"ID": "all", "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 1}}
RULE_PARTS = xml("Filter", Prefix=""), xml("Expiration", Days=1)
SSE = "ServerSideEncryptionConfiguration/Rule/ApplyServerSideEncryptionByDefault"

CHANGES = {
    "n": Change({"n": 1}, None, "set BUCKET --n 1", {"n": 1}),
    "public": Change({"public": "read"}, None, "set BUCKET --public read", {"public": "read"}),
    "quota": Change({"max_bytes": 1000}, None, "set BUCKET --max 1kB", {"max": "1kB"}),
    "versioning": versioning("on", "Enabled"),
    "suspension": versioning("off", "Suspended", VERSIONED),
    "keep_old": Change(
        {"old_versions": {"days": 2}},
        None,
        "set BUCKET --keep-old 2d",
        {"keep_old": "2d"},
        VERSIONED,
    ),
    "lifecycle": Change(
        {"lifecycle": {"Rules": [RULE]}},
        ("lifecycle", xml("LifecycleConfiguration/Rule", *RULE_PARTS, ID="all", Status="Enabled")),
        declaration={"lifecycle": {"Rules": [RULE]}},
    ),
    "policy": Change(
        {"policy": json.dumps(POLICY)},
        ("policy", json.dumps(POLICY)),
        "policy BUCKET -",
        {"policy": POLICY},
    ),
    "cors": Change(
        {"cors": [{"origins": ["*"], "methods": ["GET"]}]},
        ("cors", xml("CORSConfiguration/CORSRule", AllowedOrigin="*", AllowedMethod="GET")),
        declaration={"cors": {"CORSRules": [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}]}},
    ),
    "encryption": Change(
        {"encryption": True},
        ("encryption", xml(SSE, SSEAlgorithm="AES256")),
        declaration={"encryption": True},
    ),
    "block": Change(
        BLOCK,
        ("publicAccessBlock", xml("PublicAccessBlockConfiguration", BlockPublicPolicy="true")),
        declaration={"public_access_block": {"BlockPublicPolicy": True}},
    ),
    "website": Change(
        {"website": {"index": "a.html"}},
        ("website", xml("WebsiteConfiguration/IndexDocument", Suffix="a.html")),
        declaration={"website": {"index": "a.html"}},
    ),
    "redirect": moved_site("example.com"),
    "lock": lock(30, VERSIONED),
    "tags": tags("a"),
}
REFUSALS = {
    "blocked policy": CHANGES["policy"]._replace(setup=BLOCK),
    "suspension under a lock": versioning("off", "Suspended", VERSIONED | {"locks": True}),
    "lock without versioning": lock(30, None)._replace(command="", declaration=None),
    "no period": lock(0, VERSIONED),
    "reserved tag": tags("aws:a"),
    "bad host": moved_site("https://example.com"),
}


class Trial:
    """A new bucket. Each front returns whether it made the change, and what it told the user."""

    def __init__(self, store: CommandedS3Cluster, change: Change) -> None:
        self.store = store
        self.name = f"bucket{next(_numbers)}"
        self.path = f"/v1/buckets/{self.name}"
        self.change = Change(*json.loads(json.dumps(change).replace("BUCKET", self.name)))
        assert store.s3("PUT", f"/{self.name}").status == 200
        if change.setup:
            assert store.rest("PUT", f"{self.path}/settings", change.setup).status == 200

    def use_rest(self, token: str = ADMIN, **options: bool) -> tuple[bool, str]:
        is_property = self.change.rest.keys() <= {"n", "public", "max_bytes"}
        method, path = ("PATCH", self.path) if is_property else ("PUT", f"{self.path}/settings")
        answer = self.store.rest(method, path, self.change.rest | options, token)
        assert answer.status < 500
        return answer.status == 200, answer.body.decode()

    def use_s3(self) -> tuple[bool, str]:
        resource, body = self.change.s3
        answer = self.store.s3("PUT", f"/{self.name}?{resource}", body.encode())
        assert answer.status < 500
        return answer.status < 300, unquote(answer.headers.get("x-dynamo-warning", ""))

    def use_command(self) -> tuple[bool, str]:
        policy = self.change.rest.get("policy", "")
        result = self.store.dynamo(f"bucket {self.change.command}", policy)
        return result.exit_code == 0, result.stderr

    def use_apply(self) -> tuple[bool, str]:
        file = json.dumps({"buckets": {self.name: self.change.declaration}})
        result = self.store.dynamo("apply - --force", file)
        return result.exit_code == 0, result.stderr

    def read_state(self) -> dict[str, Any]:
        return self.store.read(self.path) | self.store.read(f"{self.path}/settings")

    def observe(self) -> dict[str, Any]:
        """Return the settings and the audited changes, without what identifies the bucket."""
        state = self.read_state()
        state |= {"created": None, "exact": None, "policy": json.loads(state["policy"] or "null")}
        entries = self.store.read(f"/v1/audit?file={self.name}&only=changes")["entries"]
        fields = "key", "file", "outcome", "changes", "warnings"
        state["entries"] = [{field: entry.get(field, []) for field in fields} for entry in entries]
        return json.loads(json.dumps(state).replace(self.name, "BUCKET"))


def list_fronts(change: Change) -> Iterator[Callable[[Trial], tuple[bool, str]]]:
    fronts = Trial.use_rest, Trial.use_s3, Trial.use_command, Trial.use_apply
    return (front for front, form in zip(fronts, change, strict=False) if form)


@pytest.fixture(scope="module")
def store() -> CommandedS3Cluster:
    return CommandedS3Cluster(1)


@pytest.mark.parametrize("name", CHANGES)
def test_fronts_have_equal_effects_and_entries(store: CommandedS3Cluster, name: str) -> None:
    outcomes = []
    for front in list_fronts(CHANGES[name]):
        trial = Trial(store, CHANGES[name])
        is_done, output = front(trial)
        assert is_done, output
        outcomes.append(trial.observe())
        entry, *earlier_entries = outcomes[-1]["entries"]
        assert len(earlier_entries) == 1 + bool(trial.change.setup)
        assert entry["changes"]
        for warning in entry["warnings"]:
            assert warning.replace("BUCKET", trial.name) in output
        assert outcomes[-1] == outcomes[0], front


@pytest.mark.parametrize("name", CHANGES)
def test_previews_predict_the_change_and_make_none(store: CommandedS3Cluster, name: str) -> None:
    trial = Trial(store, CHANGES[name])
    old_outcome = trial.observe()
    preview = preview_change(trial.name, trial.read_state(), trial.change.rest)
    prediction = trial.use_rest(dry_run=True)
    assert trial.observe() == old_outcome
    assert trial.use_rest() == prediction
    assert preview.state.items() <= trial.read_state().items()
    warnings = json.loads(prediction[1]).get("warnings", [])
    assert [w.message for w in preview.warnings] == [w["message"] for w in warnings]


@pytest.mark.parametrize("name", REFUSALS)
def test_fronts_and_previews_refuse_alike(store: CommandedS3Cluster, name: str) -> None:
    trial = Trial(store, REFUSALS[name])
    old_outcome = trial.observe()
    with pytest.raises(CallersFault) as refusal:
        preview_change(trial.name, trial.read_state(), trial.change.rest)
    assert json.loads(trial.use_rest(dry_run=True)[1])["detail"] == str(refusal.value)
    assert not any(front(trial)[0] for front in list_fronts(trial.change))
    assert trial.observe() == old_outcome


@pytest.mark.parametrize(
    ("name", "action"),
    [("lock", "ObjectLockConfiguration"), ("block", "PublicAccessBlock"), ("tags", "Tagging")],
)
def test_setting_needs_its_s3_permission(store: CommandedS3Cluster, name: str, action: str) -> None:
    trial = Trial(store, CHANGES[name])
    statements = [
        {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
        {"Effect": "Deny", "Action": f"s3:*Bucket{action}", "Resource": "*"},
    ]
    key = store.make_key(name, policy=json.dumps({"Statement": statements}))
    token = f"{key['id']}.{key['secret']}"
    assert "access_denied" in trial.use_rest(token)[1]
    assert "access_denied" in trial.use_rest(token, dry_run=True)[1]
    settings = json.loads(store.rest("GET", f"{trial.path}/settings", token=token).body)
    assert ("tags" in settings, "public_access_block" in settings) == (
        name != "tags",
        name != "block",
    )


def test_dry_run_creates_no_bucket_and_make_prints_its_warnings(store: CommandedS3Cluster) -> None:
    answer = store.rest("PUT", "/v1/buckets/new", {"n": 1, "dry_run": True})
    assert answer.status == 201
    output = store.succeed("bucket make new --n 1").stderr
    assert json.loads(answer.body)["warnings"][0]["message"] in output


def test_keep_old_is_refused_where_it_would_keep_nothing(store: CommandedS3Cluster) -> None:
    store.succeed("bucket make bare --s3")
    for line in ("make kept --s3", "make kept --versioning off", "set bare --max 1GB"):
        result = store.dynamo(f"bucket {line} --keep-old 30d")
        assert result.exit_code != 0
        assert "Add --versioning on." in " ".join(result.stderr.split())
    assert store.rest("GET", "/v1/buckets/kept").status == 404
    assert store.read("/v1/buckets/bare")["max_bytes"] is None
    assert store.read("/v1/buckets/bare/settings")["old_versions"] is None
    store.succeed("bucket set bare --keep-old always")
    store.succeed("bucket set bare --keep-old 30d --versioning on")
    store.succeed("bucket set bare --versioning off")
    store.succeed("bucket set bare --keep-old 9d")
    assert store.read("/v1/buckets/bare/settings")["old_versions"]["days"] == 9
