"""Tests of the subcommands for access: key, link and login."""

import json
import re
import stat
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from dynamo.client.login import Login, effective_login, login_file, read_login, store_login
from tests.support.scripted_node import Reply, ScriptedNode, problem, run_command

KEY, TOKEN = "DKAAAAAAAAAAAAAAAAAAAA.secret", "the token of the operators"
MADE = {"id": "DK1", "secret": "s3cret", "name": "backup"}


def key(name: str, key_id: str, **changes: Any) -> dict[str, Any]:
    told: dict[str, Any] = {"id": key_id, "name": name, "expires": None, "rights": []}
    told |= {"in_all_buckets": [], "policy": None, "disabled": False, "service_account": None}
    last_use = {"status": "never", "hour": None, "unused_since": None}
    return {**told, "create_buckets": False, "last_use": last_use, **changes}


def bodies(store: ScriptedNode, method: str, start: str) -> list[tuple[str, Any]]:
    return [(seen.path, json.loads(seen.body)) for seen in store.requests(method, start)]


def test_a_key_is_made_with_its_permissions_and_printed_once(store: ScriptedNode) -> None:
    store.prepare("POST /v1/keys", Reply(201, MADE))
    store.prepare("PUT /v1/buckets/photos/keys/DK1", Reply(200, {}))
    rights = ("--read", "photos", "--write", "photos/2027/", "--expires", "90d")
    result = run_command("key", "make", "backup", *rights, url=store.url)
    assert result.stdout == "DK1.s3cret\n"
    wanted = {"name": "backup", "expires": "2027-04-15T08:00:00+00:00"}
    assert bodies(store, "POST", "/v1/keys") == [("/v1/keys", wanted)]
    assert [body for _, body in bodies(store, "PUT", "/v1/buckets/photos/keys/DK1")] == [
        {"right": "read"},
        {"right": "write", "prefix": "2027/"},
    ]


def test_a_new_key_is_printed_as_json_with_its_permissions(store: ScriptedNode) -> None:
    store.prepare("POST /v1/keys", Reply(201, MADE))
    store.prepare("GET /v1/buckets/%2A", problem(404, "no_such_bucket", "There is none."))
    store.prepare("PUT /v1/keys/DK1/rights", Reply(200, {}))
    after = key("backup", "DK1", in_all_buckets=[{"right": "read", "prefix": None}])
    store.prepare("GET /v1/keys", Reply(200, {"keys": []}), Reply(200, {"keys": [after]}))
    result = run_command("key", "make", "backup", "--read", "*", "--json", url=store.url)
    assert json.loads(result.stdout).items() >= {**after, "secret": "s3cret"}.items()


def test_a_second_key_of_a_name_is_made_with_a_warning(store: ScriptedNode) -> None:
    store.prepare("GET /v1/keys", Reply(200, {"keys": [key("backup", "DK1")]}))
    store.prepare("POST /v1/keys", Reply(201, MADE))
    result = run_command("key", "make", "backup", url=store.url)
    assert (result.exit_code, len(result.stdout.splitlines())) == (0, 1)
    assert "The name backup is also used by DK1" in result.stderr


def test_a_rotation_takes_a_secret_from_the_input_and_renews_the_login(store: ScriptedNode) -> None:
    store_login(Login(store.url, "DK1.old", TOKEN))
    store.prepare("GET /v1/keys", Reply(200, {"keys": [key("backup", "DK1")]}))
    store.prepare("POST /v1/keys/DK1/rotate", Reply(200, MADE))
    result = run_command(
        "key", "rotate", "backup", "--overlap", "1h", "--secret", "-", input="s3cret"
    )
    assert bodies(store, "POST", "/v1/keys")[0][1] == {"secret": "s3cret", "overlap": 3600}
    assert ("s3cret" in result.output, read_login().key) == (False, "DK1.s3cret")


def test_no_key_is_made_for_a_bucket_that_does_not_exist(store: ScriptedNode) -> None:
    result = run_command("key", "make", "backup", "--read", "nix", url=store.url)
    assert (result.exit_code, store.requests("POST")) == (3, [])


def test_key_without_permissions_prints_how_to_grant_them(store: ScriptedNode) -> None:
    store.prepare("POST /v1/keys", Reply(201, MADE))
    advice = "dynamo key allow DK1 --read BUCKET --write BUCKET\n"
    assert advice in run_command("key", "make", "backup", url=store.url).stderr
    store.prepare("POST /v1/keys", Reply(201, MADE))
    able = run_command("key", "make", "backup", "--create-buckets", url=store.url)
    assert "no permissions" not in able.stderr


def test_key_creation_warns_on_an_open_cluster(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.prepare("POST /v1/keys", Reply(201, MADE))
    warning = "The cluster also serves clients without a key."
    assert warning in run_command("key", "make", "backup", url=store.url).stderr
    monkeypatch.setenv("DYNAMO_ADMIN_TOKEN", TOKEN)
    assert warning not in run_command("key", "make", "backup", url=store.url).stderr


def test_a_key_is_found_by_its_name_and_revoked(store: ScriptedNode) -> None:
    keys = [key("backup", "DK1"), key("web", "DK2"), key("web", "DK3")]
    store.prepare("GET /v1/keys", Reply(200, {"keys": keys}))
    told = {"id": "DK1", "known_to": ["n1", "n2"], "unknown_to": ["n3"]}
    store.prepare("DELETE /v1/keys/DK1", Reply(200, told))
    result = run_command("key", "rm", "backup", "--yes", url=store.url)
    assert result.stderr == (
        "Warning: Revoke the key backup (DK1)? Its clients will lose access. Confirmed by --yes.\n"
        "n1 and n2 reject the key from now on. "
        "n3 cannot be reached, and will apply the revocation later.\n"
    )
    twice = run_command("key", "rm", "web", "--yes", url=store.url)
    assert "Several keys have the name web: DK2 and DK3." in twice.stderr
    assert run_command("key", "rm", "nix", "--yes", url=store.url).exit_code == 3


def test_keys_are_listed_with_their_permissions(store: ScriptedNode) -> None:
    rights = [
        {"bucket": "photos", "right": "owner", "prefix": None},
        {"bucket": "logs", "right": "write", "prefix": "web/"},
    ]
    keys = [key("web", "DK2", rights=rights, create_buckets=True), key("old", "DK3")]
    store.prepare("GET /v1/keys", Reply(200, {"keys": keys, "silent": []}))
    lines = run_command("key", "list", url=store.url).stdout.splitlines()
    assert lines[1].split("  ")[-1] == "owner photos/, write logs/web/, create buckets"
    assert lines[2].split() == ["old", "DK3", "never", "never", "none"]


def test_keys_are_listed_with_what_is_proven_about_their_last_use(store: ScriptedNode) -> None:
    hour = datetime(2026, 3, 4, 15).astimezone().isoformat()
    since = datetime(2026, 5, 6, 7, 8).astimezone().isoformat()
    uses = {
        "2026-03-04 15:00-16:00": ("used", hour, since),
        "never": ("never", None, since),
        "not since 2026-05-06 07:08": ("not_since", None, since),
        "not since 2026-05-06 07:08 (used 2026-03-04 15:00-16:00)": ("not_since", hour, since),
        "unknown": ("unknown", None, None),
    }
    fields = ("status", "hour", "unused_since")
    keys = [key("a", "DK", last_use=dict(zip(fields, use, strict=True))) for use in uses.values()]
    silent = [{"node": name, "why": "is down"} for name in ("n2", "n3")]
    store.prepare("GET /v1/keys", Reply(200, {"keys": keys, "silent": silent}))
    result = run_command("key", "ls", url=store.url)
    assert [re.split("  +", line)[3] for line in result.stdout.splitlines()] == ["LAST USED", *uses]
    assert result.stderr == "Warning: The uses of keys through n2 and n3 are unknown (is down).\n"
    assert result.exit_code == 0


def test_a_presigned_url_is_printed_alone_on_stdout(store: ScriptedNode) -> None:
    told = {"url": "http://n/x?sig", "method": "GET", "until": "2027-01-15T09:00:00Z"}
    store.prepare("POST /v1/links", Reply(200, told))
    store.fill({"cat.jpg": b""})
    result = run_command("link", "photos/cat.jpg", "--for", "1h", url=store.url)
    assert (result.stdout, result.stderr) == (
        "http://n/x?sig\n",
        "The URL is valid until today 09:00.\n",
    )
    wanted = {"bucket": "photos", "key": "cat.jpg", "seconds": 3600}
    assert bodies(store, "POST", "/v1/links") == [("/v1/links", wanted)]
    assert run_command("link", "photos/cat.jpg", "--for", "ever", url=store.url).exit_code == 2


@pytest.mark.parametrize("place", ["photos/cta.jpg", "nix/cat.jpg"])
def test_a_presigned_url_to_a_file_that_does_not_exist_has_a_warning(
    store: ScriptedNode, place: str
) -> None:
    told = {"url": "http://n/x?sig", "method": "GET", "until": None}
    store.prepare("POST /v1/links", Reply(200, told))
    result = run_command("link", place, url=store.url)
    assert (result.stdout, result.exit_code) == ("http://n/x?sig\n", 0)
    assert f"{place} does not exist yet" in result.stderr
    assert "does not exist" not in run_command("link", place, "--upload", url=store.url).stderr


def test_each_request_carries_the_credential_that_fits(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAMO_KEY", KEY)
    monkeypatch.setenv("DYNAMO_ADMIN_TOKEN", TOKEN)
    store.prepare("GET /v1/keys", Reply(200, {"keys": []}))
    run_command("ls", "photos", url=store.url)
    run_command("key", "ls", url=store.url)
    used = {seen.path: seen.headers.get("authorization") for seen in store.requests()}
    assert used["/v1/buckets/photos/objects"] == f"Bearer {KEY}"
    assert used["/v1/cluster"] == used["/v1/keys"] == f"Bearer {TOKEN}"


def test_a_request_that_the_key_may_not_make_is_tried_with_the_token(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAMO_KEY", KEY)
    monkeypatch.setenv("DYNAMO_ADMIN_TOKEN", TOKEN)
    denied = problem(403, "access_denied", "The access key may not delete this bucket.")
    store.prepare("DELETE /v1/buckets/photos", denied, Reply(204))
    assert run_command("bucket", "rm", "photos", "--yes", url=store.url).exit_code == 0
    used = [seen.headers["authorization"] for seen in store.requests("DELETE")]
    assert used == [f"Bearer {KEY}", f"Bearer {TOKEN}"]


def test_missing_login_prints_instructions(store: ScriptedNode) -> None:
    refusal = problem(403, "no_credentials", "You need the admin token to do this.")
    store.prepare("GET /v1/keys", refusal)
    result = run_command("key", "ls", url=store.url)
    assert result.exit_code == 4
    assert result.stderr == "You need the admin token to do this. Log in with `dynamo login`.\n"


@pytest.mark.long
def test_login_is_verified_stored_privately_and_used(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAMO_KEY", KEY)
    assert run_command("login", store.url).exit_code == 0
    monkeypatch.delenv("DYNAMO_KEY")
    piped = run_command("login", store.url, input=f"{TOKEN}\r\n".encode("utf-16"))
    assert (piped.exit_code, "Access key" in piped.stderr) == (0, False)
    assert run_command("login", store.url, input="").exit_code == 2
    assert read_login() == Login(store.url, KEY, TOKEN)
    path = Path(login_file() or "")
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    store.seen.clear()
    assert run_command("ls").exit_code == 0
    assert {seen.headers.get("authorization") for seen in store.requests("GET", "/v1/b")} == {
        f"Bearer {KEY}"
    }
    store.prepare("GET /v1/buckets", problem(403, "wrong_secret", "The secret is wrong."))
    monkeypatch.setenv("DYNAMO_KEY", "DKB.x")
    assert run_command("login", store.url).exit_code == 4
    assert read_login().key == KEY
    assert run_command("login", "--forget").exit_code == 0
    assert read_login() == Login()


def test_stored_credentials_stay_with_their_cluster() -> None:
    """They go to the node that they were stored with, or over TLS to others that the same
    certificate authority has certified."""
    near, far, other = "http://127.0.0.1:8001", "https://n1:8001", "http://127.0.0.1:8002"
    store_login(Login(near, KEY, TOKEN))
    assert effective_login("").credentials(near, "/v1/buckets") == [KEY, TOKEN]
    assert not effective_login(other).has_credentials
    assert not effective_login(far).has_credentials
    store_login(Login(far, KEY, TOKEN, ca="PEM"))
    assert effective_login("https://n2:8001").key == KEY
    assert not effective_login(near).has_credentials


def test_secrets_are_not_sent_over_insecure_connections() -> None:
    login = Login("", KEY, TOKEN)
    assert login.credentials("http://192.0.2.1:8001", "/v1/buckets") == []
    assert login.credentials("http://localhost:8001", "/v1/ring/plan?join=n4") == [TOKEN, KEY]
    assert login.credentials("https://192.0.2.1:8001", "/v1/ring/photos/cat") == [KEY, TOKEN]
