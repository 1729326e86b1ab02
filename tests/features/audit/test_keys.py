"""A search for a key tells whether it is still tried, and what was done to it."""

import json
from base64 import b64encode
from typing import Any

import pytest

from dynamo.features.audit.recorder import REFUSALS_MAX
from tests.features.audit.test_audit import API_PORT, AS_ADMIN, Audited
from tests.features.identity.sts_store import StsStore
from tests.support.keyed_store import APP, NOBODY, SECRET, signed_form
from tests.support.s3 import ADMIN, request_of
from tests.support.s3_commands import CommandedS3Cluster
from tests.support.signing import Signer

FILE = "/box/open"


def search(store: StsStore, query: str) -> list[Any]:
    return list(json.loads(store.call(ADMIN, f"GET /v1/audit?{query}").body)["entries"])


def try_each_way(store: StsStore, key_id: str, secret: str) -> int:
    """Send a refused request by each way to authenticate, and return their number."""
    now = store.cluster.wall_ms() / 1000
    signer = Signer(key_id, secret, "localhost")
    basic = b64encode(f"{key_id}:{secret}".encode()).decode()
    attempts = [
        (FILE, {"authorization": f"Bearer {key_id}.{secret}"}),
        (FILE, {"authorization": f"Basic {basic}"}),
        (FILE, {"authorization": f"AWS {key_id}:c2lnbmF0dXJl"}),
        (FILE, signer.headers("GET", FILE, now=now)),
        (FILE, signer.headers("GET", FILE, now=now - 7200)),
        (signer.link("GET", FILE, now), {}),
        (signer.link("GET", FILE, now - 7200), {}),
        (f"{FILE}?AWSAccessKeyId={key_id}&Expires=9999999999&Signature=eA", {}),
    ]
    answers = [store.ask("GET", target, b"", headers) for target, headers in attempts]
    store.cluster.pass_time(1)
    answers += [
        store.call(NOBODY, "POST /box", signed_form(key_id, "new", secret)),
        store.call(f"{key_id}.{secret}", "GET /v1/access"),
        store.sts(f"{key_id}.{secret}"),
    ]
    store.cluster.pass_time(1)
    assert {answer.status for answer in answers} <= {400, 403}
    return len(answers)


@pytest.mark.parametrize("change", ["POST /v1/keys/app/rotate", "DELETE /v1/keys/app"])
def test_each_way_to_try_an_old_secret_is_found_but_not_as_the_key(change: str) -> None:
    store = StsStore()
    session = store.assume(parent=APP)
    assert store.call(ADMIN, change, {} if "rotate" in change else b"").status == 200
    count = try_each_way(store, "app", SECRET)
    assert store.call(session, f"GET {FILE}").status in (400, 403)
    entries = search(store, "key=app&only=refusals")
    assert [(e["key"], e["claimed_key"]) for e in entries] == [("nobody", "app")] * (count + 1)


@pytest.mark.parametrize("secret", ["hunter2!", "DKABCDEFGHIJKLMNOPQRST"[::-1]])
def test_a_secret_in_place_of_an_id_is_never_logged(secret: str) -> None:
    store = StsStore()
    try_each_way(store, secret, "app")
    for key_id in (secret, f"app.{secret}"):
        for route in (f"/v1/buckets/box/keys/{key_id}", f"/v1/keys/{key_id}/rights"):
            assert store.call(ADMIN, f"PUT {route}", {"right": "read"}).status == 404
    entries = search(store, "only=refusals")
    assert len(entries) > 10
    assert secret not in json.dumps(entries)
    assert not any("claimed_key" in entry for entry in entries)


def test_the_life_of_a_key_is_found_by_its_name_and_its_id() -> None:
    cluster = CommandedS3Cluster(1)
    cluster.succeed("bucket make docs")
    key = cluster.succeed("key make web").stdout.strip()
    key_id = key.partition(".")[0]
    for line in (
        "allow web --read docs/a/",
        "disallow web docs",
        "rotate web --yes",
        "rm web --yes",
    ):
        cluster.succeed(f"key {line}")
    assert cluster.s3("GET", "/docs/a/b", token=key).status == 403
    web = f"web ({key_id[:8]}…)"
    for text in ("web", key_id, web):
        result = cluster.succeed(f"audit --key '{text}'")
        assert [" ".join(line.split()[2:-2]) for line in result.stdout.splitlines()[:0:-1]] == [
            f"admin create key {web}",
            f"admin allow read in docs/a/ for {web}",
            f"admin disallow read in docs/a/ for {web}",
            f"admin rotate key {web}",
            f"admin revoke key {web}",
            f"nobody claiming {web} GetObject: refused docs/a/b",
        ]
        assert "was not accepted as that key" in result.stderr


def test_a_dry_run_is_not_shown_as_the_creation_of_a_key() -> None:
    store = Audited(1, log={"audit_scope": "all"})
    body = json.dumps({"id": "web", "dry_run": True}).encode()
    assert store.ask("POST", "/v1/keys", body, AS_ADMIN, port=API_PORT).status == 204
    actions = store.told("", "action_text")
    assert actions.count(("create key",)) == 1
    assert actions[-1] == ("POST",)


def test_a_flood_neither_hides_a_key_nor_grows_by_naming_it() -> None:
    store = Audited(1)
    store.cluster.pass_time(1 - store.cluster.wall_ms() % 1000 / 1000)
    store.send_together(*[request_of("GET", "/box/f")] * (REFUSALS_MAX + 5))
    wrong = {"Authorization": f"Bearer {store.key['id']}.wrong"}
    store.send_together(*[request_of("GET", "/box/f", b"", wrong)] * 30)
    assert store.told("only=refusals", "claimed_name") == [*[(None,)] * REFUSALS_MAX, ("app",)]
