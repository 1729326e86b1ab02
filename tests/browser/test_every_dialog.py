"""Every dialog for buckets and keys: saved unchanged, clicked twice, and with failing requests.

The buttons are found on the pages, so a new one fails here until it has a row in `ACTIONS`.
"""

import json
import re
from collections.abc import Iterator
from itertools import count
from typing import Any

import attrs
import pytest
from twisted.internet.defer import ensureDeferred

from dynamo.features.migration.rules.state import MigrationState, SourceIdentity
from dynamo.kernel.model.formats.migration import MIGRATION_RUN, MIGRATION_STATE
from tests.browser.dialog_scene import SECRET, STORE, Outcome, Scene, Step
from tests.features.access.policies import allow, deny, document
from tests.support.browser import Browser
from tests.support.receiver import URL


def settings(**fields: Any) -> Step:
    return "PUT", "buckets/@/settings", fields


def properties(**fields: Any) -> Step:
    return "PATCH", "buckets/@", fields


def old_versions_rule(name: str, **action: int) -> dict[str, Any]:
    return {"ID": name, "Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": action}


def public_policy(bucket: str) -> str:
    return json.dumps(document(allow("GetObject", f"{bucket}/*", Principal="*")))


KEY_POLICY = document(deny("DeleteObject", "*"))
SHARED_CORS = {
    "id": "apps",
    "origins": ["https://a.example", "https://b.example"],
    "methods": ["GET", "DELETE"],
    "max_age_s": 5,
}
VERSIONED = [properties(conflicts="latest"), settings(versioning="on")]
STATES: dict[str, list[Step]] = {
    "plain": [],
    "usual": [
        *VERSIONED,
        properties(quorum="strict", public="read", max_bytes=1_500_000_000),
        settings(old_versions={"days": 30}, expiry=[{"prefix": "logs/", "days": 90}]),
        settings(website={}, cors=[SHARED_CORS], policy=public_policy("@"), encryption=True),
        ("PUT", "buckets/@/code", {"code": "4+2"}),
        ("PUT", "buckets/@/keys/clerk", {"right": "read", "prefix": "in/"}),
        ("POST", "webhooks", {"url": URL, "only_for": "@", "token": "secret"}),
        ("PUT", "remotes/@", {"url": STORE, "key_id": "a", "secret": "b", "only_for": "@/copy"}),
        ("POST", "buckets/@/mirrors", {"remote": "@", "bucket": "copy", "deletes": False}),
        ("PUT", "webhooks/@", {"url": "http://10.0.2.8/hook"}),
        ("POST", "buckets/@/webhooks", {"webhook": "@", "prefix": "in/", "events": ["created"]}),
    ],
    "paused": [
        *VERSIONED,
        properties(n=4, r="quorum", w=1, public="list", max_bytes=1001),
        settings(versioning="paused", old_versions={"days": 1095, "kept": 3}),
        settings(website={"moved": {"host": "example.com", "protocol": "https"}}),
        ("PUT", "buckets/@/code", {"code": "6+2", "after_s": 1234, "force": True}),
        ("PUT", "remotes/shared", {"url": STORE}),
        ("POST", "buckets/@/mirrors", {"remote": "shared", "prefix": "a/", "deletes": "markers"}),
        ("POST", "buckets/@/mirrors", {"remote": "shared", "prefix": "b/"}),
    ],
    "locked": [
        *VERSIONED,
        properties(quorum="sloppy", max_bytes=2**30, public="read"),
        settings(default_retention={"mode": "COMPLIANCE", "years": 1}),
        settings(lifecycle={"Rules": [old_versions_rule("few", NewerNoncurrentVersions=5)]}),
        settings(website={"error": "404.html", "rules": [{"redirect": {"key": "a.txt"}}]}),
        settings(public_access_block={"restrict_public_buckets": True}, tags={"team": "a"}),
    ],
    "governed": [*VERSIONED, settings(default_retention={"mode": "GOVERNANCE", "days": 3})],
    "lockable": VERSIONED,
    "holdable": [*VERSIONED, settings(locks=True)],
}
"""Together, these buckets have each setting in each of its states."""


@attrs.frozen
class Action:
    """A change that the button `label` makes. `{}` in a text stands for the name of the action."""

    name: str
    label: str
    fields: dict[str, str] = attrs.field(factory=dict)
    state: str = "plain"
    page: str = "settings/{}"
    has_steps: bool = False
    """True if no single request can make the change, so that a failure may leave a part of it."""

    is_addition: bool = False


ACTIONS = [
    Action("version", "Old versions: ", has_steps=True),
    Action("pause", "Old versions: ", {"state": "paused", "days": "400"}, "usual"),
    Action("lock", "Object lock: ", {"mode": "GOVERNANCE", "period": "1"}, "lockable"),
    Action("expire", "Expiry: ", {"prefix": "tmp/", "days": "30"}, is_addition=True),
    Action("limit", "Size limit: ", {"most": "5"}),
    Action("publish", "Public access: ", {"open": "read"}),
    Action("policy", "Policy: ", {"policy": public_policy("{}")}),
    Action("no-policy", "Remove the policy", state="usual"),
    Action("grant", "Who can use this bucket: ", {"key": "The clerk"}, is_addition=True),
    Action("site", "Web site: "),
    Action("cors", "Other web sites: ", {"site": "https://c.example"}, is_addition=True),
    Action("no-rule", "Remove the rule for ", state="usual"),
    Action("encrypt", "Encryption: "),
    Action("replicas", "Replicas: ", {"quorum": "strict"}),
    Action("code", "Erasure coding: "),
    Action("hook", "Webhooks: ", {"webhook": "", "url": URL}, has_steps=True, is_addition=True),
    Action("no-hook", "Remove the webhook ", state="usual"),
    Action("mirror", "Mirrors: ", {"url": STORE}, has_steps=True, is_addition=True),
    Action("deletes", "Edit the mirror ", {"deletes": "all"}, "usual"),
    Action("no-mirror", "Remove the mirror ", state="usual"),
    Action("delete", "Delete bucket", {"typed": "{}"}, page="files/{}/"),
    Action("restore", "Restore", page="files/"),
    Action("purge", "Purge", page="files/"),
    Action("create", "New", {"name": "{}"}, page="files/"),
    Action("key", "New key", {"name": "{}"}, page="keys"),
    Action("key-policy", "Set policy", {"policy": json.dumps(KEY_POLICY)}, page="keys/{}"),
    Action("no-key-policy", "Remove policy", page="keys/{}"),
    Action("revoke", "Revoke", page="keys/{}"),
    Action("rotate", "New secret", page="keys/{}"),
]
OTHER_BUTTONS = ("Permissions", "Edit policy", "Use it from programs", "Add an access key", "Allow")
"""These open a dialog that another button of `ACTIONS` opens too, or none that changes anything."""


@pytest.fixture(scope="module")
def running_scene(browser: Browser) -> Iterator[Scene]:
    scene = Scene()
    scene.call("POST", "keys", {"id": "clerk", "name": "The clerk", "secret": SECRET})
    scene.call("PUT", "keys/clerk/policy", KEY_POLICY)
    for name, steps in STATES.items():
        scene.make_bucket(name, steps)
    for action in ACTIONS:
        if action.page == "keys/{}":
            policy = json.dumps(KEY_POLICY) if action.name == "no-key-policy" else None
            scene.call("POST", "keys", {"id": action.name, "policy": policy})
        elif action.name != "create":
            scene.make_bucket(action.name, STATES[action.state])
    scene.open(browser)
    yield scene
    scene.close()


@pytest.fixture
def scene(running_scene: Scene) -> Iterator[Scene]:
    yield running_scene
    errors, running_scene.page.errors = running_scene.page.errors, []
    assert [error for error in errors if "Failed to load resource" not in error] == []


@pytest.mark.parametrize(
    ("bucket", "page"),
    [
        *((name, f"settings/{name}") for name in STATES),
        ("usual", "files/usual/"),
        ("usual", "keys/clerk"),
    ],
)
def test_an_unedited_dialog_changes_nothing(scene: Scene, bucket: str, page: str) -> None:
    before = scene.read_state(bucket)
    scene.visit(page)
    labels = scene.page.js("driver.labels()")
    known_labels = (*(action.label for action in ACTIONS), *OTHER_BUTTONS)
    assert labels
    assert [label for label in labels if not label.startswith(known_labels)] == []
    if bucket in ("governed", "lockable", "holdable"):  # All else is as in the other buckets.
        labels = [label for label in labels if label.startswith(("Old versions", "Object lock"))]
    for label in labels:
        if label == "Allow":  # This form has no dialog.
            continue
        opened = scene.press(label)
        assert len(opened.titles) == 1, label
        assert opened.titles != ["That failed"], opened.text
        # Any other button names the change that it makes, such as "Switch on".
        if opened.button == "Save":
            is_incomplete = scene.page.js("document.querySelector('dialog form:invalid')")
            saved = scene.save()
            assert (saved.titles, saved.writes) == (opened.titles if is_incomplete else [], [])
        scene.cancel()
    assert scene.read_state(bucket) == before


def open_despite_failures(scene: Scene, label: str) -> None:
    for number in count(1):
        outcome = scene.press(label, number)
        assert (len(outcome.titles), outcome.writes) == (1, [])
        if not outcome.failed_request:
            return
        scene.cancel()


def save_despite_failures(scene: Scene, action: Action, before: dict[str, Any]) -> Outcome:
    """Fail the first request, then the second, and so on. Return the outcome of the success."""
    has_begun = False
    for number in range(1, 20):
        outcome = scene.save(number)
        if has_begun and "This has changed" in outcome.text:
            outcome = scene.save(number)
        assert len(set(outcome.writes)) == len(outcome.writes)
        if not scene.page.text("dialog [role=alert]:not([hidden]):has(+ .buttons)"):
            return outcome
        assert "Injected failure." in outcome.text
        has_begun = has_begun or (action.has_steps and bool(outcome.writes))
        assert has_begun or not outcome.writes
        if outcome.failed_request != "GET" and not has_begun:
            assert scene.read_state(action.name) == before
    raise AssertionError("The change never succeeds.")


@pytest.mark.parametrize("action", ACTIONS, ids=lambda action: action.name)
def test_an_action_runs_once_and_survives_each_failure(scene: Scene, action: Action) -> None:
    if action.name in ("restore", "purge"):
        scene.call("DELETE", f"buckets/{action.name}?recursive=true")
    fields = {name: value.replace("{}", action.name) for name, value in action.fields.items()}
    before = scene.read_state(action.name)
    scene.visit(action.page.format(action.name))
    open_despite_failures(scene, action.label)
    scene.fill(**fields)
    assert save_despite_failures(scene, action, before).writes
    after = scene.read_state(action.name)
    assert after != before or action.name == "rotate"  # The API reports no secret.

    if action.is_addition:
        scene.visit(action.page.format(action.name))
        scene.press(action.label)
        scene.fill(**fields)
        scene.save()
        assert scene.page.text("dialog [role=alert]:not([hidden])") == ""
        assert scene.read_state(action.name) == after


@pytest.mark.parametrize(
    ("label", "fields"),
    [
        ("Mirrors: ", {"url": f"{STORE}:80/"}),
        ("Webhooks: ", {"webhook": "usual"}),
        ("Expiry: ", {"prefix": "logs/"}),
        ("Other web sites: ", {"site": "https://B.example/page"}),
    ],
)
def test_adding_what_exists_starts_from_its_values(scene: Scene, label: str, fields: dict) -> None:
    scene.visit("settings/usual")
    scene.press(label)
    scene.fill(**fields)
    outcome = scene.save()
    assert (outcome.titles, outcome.writes) == ([], [])


def test_a_new_key_or_token_keeps_what_a_target_gets(scene: Scene) -> None:
    scene.make_bucket("rekeyed", STATES["usual"])
    name = scene.call("POST", "webhooks", {"url": URL, "only_for": "rekeyed"})["name"]
    scene.call("POST", "buckets/rekeyed/webhooks", {"webhook": name, "events": ["deleted"]})
    before = scene.read_state("rekeyed")
    scene.visit("settings/rekeyed")
    scene.press("Webhooks: ")
    scene.fill(url=URL, token="new")
    assert len(scene.save().writes) == 1
    scene.press("Mirrors: ")
    scene.fill(url=STORE, key_id="new", secret="new")
    scene.save()
    after = scene.read_state("rekeyed")
    assert [path for path in after if after[path] != before[path]] == ["remotes"]
    assert "new" in [remote["key_id"] for remote in after["remotes"]["remotes"]]


def test_an_address_never_gets_the_rule_of_another_on_its_host(scene: Scene) -> None:
    scene.make_bucket("hosted")
    for path, rule in (("audit", {}), ("partner", {"prefix": "public/", "events": ["created"]})):
        name = scene.call("POST", "webhooks", {"url": URL + path, "only_for": "hosted"})["name"]
        scene.call("POST", "buckets/hosted/webhooks", {"webhook": name, **rule})
    before = scene.call("GET", "buckets/hosted/webhooks")
    scene.visit("settings/hosted")
    for path, fields, is_refused in (
        ("partner", {"token": "new"}, False),
        ("partner", {"only": "deleted"}, True),
        ("partner/", {"token": "new"}, True),
    ):
        scene.press("Webhooks: ")
        scene.fill(url=URL + path, **fields)
        assert bool(scene.save().titles) == is_refused
        scene.cancel()
        assert scene.call("GET", "buckets/hosted/webhooks") == before


def test_the_names_follow_the_chosen_webhook_after_an_edit(scene: Scene) -> None:
    scene.visit("settings/usual")
    scene.press("Webhooks: ")
    scene.fill(prefix="other/")
    scene.fill(webhook="usual")
    outcome = scene.save()
    assert (outcome.titles, outcome.writes) == ([], [])


def test_a_mirror_takes_a_new_secret_alone_and_refuses_a_path(scene: Scene) -> None:
    scene.make_bucket("addressed", STATES["usual"])
    scene.visit("settings/addressed")
    scene.press("Edit the mirror ")
    scene.fill(secret="new")
    outcome = scene.save()
    assert (outcome.titles, len(outcome.writes)) == ([], 1)
    before = scene.read_state("addressed")
    scene.press("Mirrors: ")
    scene.fill(url=f"{STORE}/other", key_id="new", secret="new")
    assert scene.save().titles == ["Add a mirror"]
    assert scene.read_state("addressed") == before


@pytest.mark.parametrize("has_upload_rule", [False, True])
def test_a_site_that_may_upload_may_send_its_headers(scene: Scene, has_upload_rule: bool) -> None:
    name, site = f"uploads-{has_upload_rule:d}", {"origins": ["https://a.example"]}
    headers = {"headers": ["*"], "exposed": ["ETag"]}
    upload_rules = [site | headers | {"methods": ["PUT"]}] * has_upload_rule
    scene.make_bucket(name, [settings(cors=[site | {"methods": ["GET"]}, *upload_rules])])
    scene.visit(f"settings/{name}")
    scene.press("Other web sites: ")
    scene.fill(site="https://a.example", may="write")
    scene.save()
    methods = {"methods": ["GET", "HEAD", "PUT", "POST"]}
    assert scene.call("GET", f"buckets/{name}/settings")["cors"] == [site | headers | methods]


def test_a_site_is_edited_alone_and_spelled_as_browsers_do(scene: Scene) -> None:
    scene.make_bucket("origins", [settings(cors=[SHARED_CORS])])
    scene.visit("settings/origins")
    for site in ("https://a.example", "https://bücher.example:443", "http://*.example"):
        scene.press("Other web sites: ")
        scene.fill(site=site, may="read")
        assert scene.save().text == ""
    edited, rest, *added = scene.call("GET", "buckets/origins/settings")["cors"]
    assert edited == {"origins": ["https://a.example"], "methods": ["GET", "HEAD"], "max_age_s": 5}
    assert rest == SHARED_CORS | {"origins": ["https://b.example"]}
    origins = [rule["origins"] for rule in added]
    assert origins == [["https://xn--bcher-kva.example"], ["http://*.example"]]


@pytest.mark.parametrize(
    ("label", "fields"),
    [
        ("Old versions: ", {"kept": "500"}),
        ("Webhooks: ", {"webhook": "", "url": URL, "prefix": "x" * 2000}),
    ],
)
def test_a_refused_save_changes_nothing(scene: Scene, label: str, fields: dict) -> None:
    before = scene.read_state("plain")
    assert before["file"][0] == 409
    scene.visit("settings/plain")
    scene.press(label)
    scene.fill(**fields)
    assert len(scene.save().titles) == 1
    assert scene.read_state("plain") == before


def test_a_colleagues_policy_is_shown_and_not_replaced_unasked(scene: Scene) -> None:
    def set_policy(name: str) -> str:
        text = json.dumps(document(deny("DeleteObject", "shared/*", Principal="*", Sid=name)))
        return scene.call("PUT", "buckets/shared/settings", {"policy": text})["policy"]

    scene.make_bucket("shared")
    scene.visit("settings/shared")
    set_policy("BeforeOpening")
    scene.press("Policy: ")
    assert "BeforeOpening" in scene.page.js("document.querySelector('dialog textarea').value")
    scene.fill(policy=public_policy("shared"))
    set_policy("WhileEditing")
    assert "WhileEditing" in scene.save().text
    assert scene.save(confirms=False).titles[-1] == "Make this change?"
    last_policy = set_policy("WhileConfirming")
    assert "WhileConfirming" in scene.save().text
    assert scene.call("GET", "buckets/shared/settings")["policy"] == last_policy


def test_a_box_shows_what_the_node_has_after_a_failure(scene: Scene) -> None:
    box = "document.querySelector('[aria-label=\"Read all buckets\"]').checked"
    scene.call("POST", "keys", {"id": "reader"})
    scene.call("PUT", "keys/reader/rights", {"right": "read"})
    scene.visit("keys/reader")
    assert "permissions of reader may be unchanged" in scene.press("Read all buckets", 1).text
    assert scene.page.js(box)
    scene.cancel()
    assert len(scene.press("Read all buckets").writes) == 1
    assert not scene.page.js(box)


def test_a_raw_prefix_gets_a_further_permission_and_is_no_headline(scene: Scene) -> None:
    scene.make_bucket("raw")
    scene.call("POST", "keys", {"id": "customer"})
    scene.call(
        "PUT", "buckets/raw/keys/customer", {"right": "read", "prefix": "c1", "raw_prefix": True}
    )
    scene.visit("keys/customer")
    assert scene.press("Write raw/c1").titles == []
    [key] = [key for key in scene.call("GET", "keys")["keys"] if key["id"] == "customer"]
    assert [grant["right"] for grant in key["rights"]] == ["read", "write"]
    scene.page.js("location.hash = '#/'")
    scene.page.wait("document.querySelector('.problems')?.textContent.includes('final slash')")
    assert "final slash" not in scene.page.text(".headline h1")


def test_a_new_bucket_with_a_used_name_changes_nothing(scene: Scene) -> None:
    scene.make_bucket("carts")
    before = scene.read_state("carts")
    scene.visit("files/")
    scene.press("New bucket")
    scene.fill(name="carts")
    outcome = scene.save()
    assert "There is a bucket “carts” already" in outcome.text
    assert scene.read_state("carts") == before


def test_the_texts_say_what_holds(scene: Scene) -> None:
    rules = [old_versions_rule(n, NoncurrentDays=d) for n, d in (("own", 400), ("s3", 365))]
    steps = [settings(lifecycle={"Rules": rules}, website={}), properties(public="read")]
    scene.make_bucket("texts", [*VERSIONED, *steps, properties(max_bytes=100)])
    scene.visit("settings/texts")
    assert re.search("after 365 days.*400 days has no effect", scene.page.text(".setting"))
    scene.press("Size limit: ")
    assert scene.page.js("document.querySelector('dialog input').value") == "100 B"
    scene.cancel()
    scene.press("Public access: ")
    scene.fill(open="")
    assert "no effect" not in scene.save(confirms=False).text
    scene.cancel()
    scene.press("Web site: ")
    scene.fill(index="", state="off")
    assert "This bucket is public" in scene.page.text("dialog")
    assert scene.save().titles == []

    scene.call("DELETE", "buckets/texts?recursive=true")
    scene.visit("files/")
    scene.press("New bucket")
    scene.fill(name="texts")
    assert "cannot be restored while" in scene.page.text("dialog")

    scene.visit("settings/paused")
    scene.page.wait_for_text("for “b/”")


def test_a_bucket_that_is_being_migrated_says_so(scene: Scene) -> None:
    scene.make_bucket("moving")
    state = MigrationState(SourceIdentity(STORE), 0)
    mark = {MIGRATION_RUN: "0" * 16, MIGRATION_STATE: state.encode()}
    with scene.cluster:
        world = scene.cluster.world
        coordinator = world.hosts["n1"].node.coordinator
        world.schedule.wait(ensureDeferred(coordinator.change_documents("moving", lambda _: mark)))
    for page, selector in (
        ("files/", "table"),
        ("files/moving/", ".bucket"),
        ("settings/moving", "main"),
    ):
        scene.visit(page)
        assert "migrat" in scene.page.text(selector)
