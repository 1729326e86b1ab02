"""Logging in to the console, and the Keys page, with a real node that asks for keys."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted

from tests.features.access.policies import allow, document
from tests.support.balancers import TOKEN, cluster_behind
from tests.support.browser import Browser, Page
from tests.support.processes import Cluster

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("chromium"),
]

ADMIN = {"Authorization": f"Bearer {TOKEN}"}
PICTURE = (
    b'<svg xmlns="http://www.w3.org/2000/svg" width="40" height="30"><path d="M0 0h9v9z"/></svg>'
)
SOON_S = 60.0
ALLOW_ALL = json.dumps(document(allow("*", "*")))
HOLD_PUBLIC_CHECK = """(real => window.fetch = async (path, options) => {
  const response = await real(path, options);
  if (!path.endsWith("objects?limit=1")) return response;
  const refusal = await response.json();
  await new Promise(release => Object.assign(window, {release}));
  return Object.assign(response, {json: async () => refusal});
})(fetch), null"""
"""The page learns that a bucket is not public only when `release()` is called."""


@pytest_twisted.async_yield_fixture(scope="module")
async def node(balancer: str, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """A cluster of one node, because every node checks keys by itself."""
    folder = tmp_path_factory.mktemp("keys")
    running = cluster_behind(balancer, folder, names=["n1"], has_keys=True)
    try:
        await running.start()
        yield running
    finally:
        await running.close()


async def ask(node: Cluster, method: str, path: str, told: Any = None, **headers: str) -> Any:
    """Send a request with the admin token, unless `headers` have another credential."""
    body = told if isinstance(told, bytes) else json.dumps(told).encode() if told else None
    kind = {} if body is None else {"Content-Type": "application/json"}
    return await node.ask("n1", method, f"/v1/{path}", body, {**kind, **ADMIN, **headers})


async def make_key(node: Cluster, bucket: str, *rights: str) -> tuple[str, str]:
    """Make a bucket with a picture in it, and a key that has these rights in it."""
    assert (await ask(node, "PUT", f"buckets/{bucket}")).status == 201
    told = (await ask(node, "POST", "keys", {"name": f"key of {bucket}"})).json()
    writer = (await ask(node, "POST", "keys", {"name": "writer"})).json()
    for key, held in ((told, rights), (writer, ("write",))):
        for right in held:
            path = f"buckets/{bucket}/keys/{key['id']}"
            assert (await ask(node, "PUT", path, {"right": right})).status == 200
    bearer = f"Bearer {writer['id']}.{writer['secret']}"
    stored = await ask(
        node, "PUT", f"buckets/{bucket}/objects/a.svg", PICTURE, Authorization=bearer
    )
    assert stored.status == 200
    return told["id"], told["secret"]


def log_in(page: Page, name: str, secret: str) -> None:
    """Fill in the form with the keyboard. `name` is the id of a key, or "admin"."""
    page.wait("document.querySelector('.login input')", SOON_S)
    page.js("document.querySelector('.login').reset()")
    if name != "admin":
        page.js("document.querySelector('input[name=username]').focus()")
        page.write(name)
    field = "token" if name == "admin" else "password"
    page.js(f"document.querySelector('input[name={field}]').focus()")
    page.write(secret)
    page.press("Enter")


@pytest_twisted.ensureDeferred
async def test_the_admin_makes_a_key_that_works_and_revokes_it(
    node: Cluster, browser: Browser
) -> None:
    assert (await ask(node, "PUT", "buckets/photos")).status == 201
    page = browser.open(f"{node.url_for('n1')}/")
    log_in(page, "admin", "a wrong token")
    page.wait_for_text("The admin token is wrong.", SOON_S)
    log_in(page, "admin", TOKEN)
    page.wait_for_text("Healthy", SOON_S)
    page.go(f"{node.url_for('n1')}/?again#/keys")  # The tab is still logged in.
    page.wait("document.querySelector('.title button:enabled')", SOON_S)
    page.click_button("New key", seconds=SOON_S)
    page.wait("document.activeElement.name === 'name'")
    page.write("<b>laptop")
    page.js(
        "(select => { select.value = 'photos';"
        " select.dispatchEvent(new Event('input', {bubbles: true})); })"
        "(document.querySelector('dialog select[name=bucket]'))"
    )
    page.click_button("Create key", "dialog", SOON_S)
    page.wait_for_text("Copy the secret now.", SOON_S)
    key_id, secret = page.js(
        "[...document.querySelectorAll('dialog .command code')].slice(0, 2).map(c => c.innerText)"
    )
    bearer = f"Bearer {key_id}.{secret}"
    told = await ask(node, "GET", "buckets/photos/objects", Authorization=bearer)
    assert told.status == 200
    page.click_button("Close", "dialog", SOON_S)
    page.wait_for_text("reads and writes photos", SOON_S)
    page.js(
        "[...document.querySelectorAll('.key-list a')]"
        ".find(link => link.innerText === '<b>laptop').click()"
    )
    page.wait("document.querySelector('[aria-label=\"Write photos\"]')?.checked")
    page.js("document.querySelector('[aria-label=\"Write photos\"]').click()")
    page.wait("!/writes/.test(document.querySelector('.key-list').innerText)", SOON_S)
    assert page.text("h2") == "<b>laptop"
    page.wait(r"/Last used\s+\w+ \d\d:\d\d.\d\d:\d\d/.test(document.body.innerText)", SOON_S)
    page.click_button("Set policy", ".details", SOON_S)
    page.wait("document.activeElement.name === 'policy'")
    page.write('{"Statement": {"Sid": "<i>", "Effect": "Deny", "Action": "*", "Resource": "*"}}')
    page.click_button("Save", "dialog", SOON_S)
    page.wait_for_text('"Sid": "<i>"', SOON_S)
    page.wait("!document.querySelector('dialog[open]')", SOON_S)
    assert (await ask(node, "GET", "buckets/photos/objects", Authorization=bearer)).status == 403
    page.click_button("Revoke", ".details", SOON_S)
    page.click_button("Revoke", "dialog", SOON_S)
    page.wait_for_text("<b>laptop is revoked. All nodes reject it.", SOON_S)
    told = await ask(node, "GET", "buckets/photos/objects", Authorization=bearer)
    assert (told.status, told.json()["code"]) == (403, "unknown_key")
    page.close()


@pytest_twisted.ensureDeferred
async def test_a_key_opens_its_files_and_nothing_else(
    node: Cluster, browser: Browser, tmp_path: Path
) -> None:
    key_id, secret = await make_key(node, "album", "read")
    page = browser.open(f"{node.url_for('n1')}/#/files/album/a.svg")
    log_in(page, key_id, secret)
    page.wait("document.querySelector('.preview')?.naturalWidth === 40", SOON_S)
    assert page.text("header nav").split() == ["Files", "API"]
    assert not page.js(
        "[...document.querySelectorAll('button')].some(b => /Upload/.test(b.innerText))"
    )
    page.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    page.click("a.main[download]")
    page.wait_for_download()
    assert (tmp_path / "a.svg").read_bytes() == PICTURE
    page.click(".list [type=checkbox]")
    page.wait_for_text("1 selected")
    assert "Delete" not in page.text(".selection")
    page.click_button("Share", seconds=SOON_S)
    page.wait("document.querySelector('dialog code').innerText.startsWith('http')", SOON_S)
    link = page.text("dialog code")
    assert link.startswith(node.url_for("n1", "/"))
    shared = await node.client.ask("GET", link)
    assert (shared.status, shared.body) == (200, PICTURE)
    page.click_button("Close", "dialog", SOON_S)

    # The page says why it ends if the key is revoked meanwhile.
    assert (await ask(node, "DELETE", f"keys/{key_id}")).status in (200, 204)
    page.js("location.hash = '#/files/album/'")
    said = json.dumps(f"There is no access key '{key_id}'.")
    page.wait(f"document.querySelector('.login')?.innerText.includes({said})", SOON_S)
    assert page.js("sessionStorage.length") == 0
    page.close()


@pytest_twisted.ensureDeferred
async def test_write_only_key_does_not_overwrite_without_confirmation(
    node: Cluster, browser: Browser, tmp_path: Path
) -> None:
    key_id, secret = await make_key(node, "inbox", "write")
    (tmp_path / "a.svg").write_text("mine")
    page = browser.open(f"{node.url_for('n1')}/#/files/inbox/")
    log_in(page, key_id, secret)
    page.wait("document.querySelector('input[type=file]')", SOON_S)
    page.choose(tmp_path / "a.svg")
    page.wait_for_text("Your key may not see if a.svg exists already.", SOON_S)
    reader = await make_key(node, "other", "read")
    assert (
        await ask(node, "PUT", f"buckets/inbox/keys/{reader[0]}", {"right": "read"})
    ).status == 200
    bearer = f"Bearer {'.'.join(reader)}"
    path = "buckets/inbox/objects/a.svg"
    assert (await ask(node, "GET", path, Authorization=bearer)).body == PICTURE
    page.click_button("Upload it", seconds=SOON_S)
    page.wait_for_text("Uploaded 1 file", SOON_S)
    assert (await ask(node, "GET", path, Authorization=bearer)).body == b"mine"
    page.close()


@pytest_twisted.ensureDeferred
async def test_bucket_creator_can_change_it_immediately(node: Cluster, browser: Browser) -> None:
    told = (await ask(node, "POST", "keys", {"name": "maker", "create_buckets": True})).json()
    page = browser.open(f"{node.url_for('n1')}/#/files/")
    log_in(page, told["id"], told["secret"])
    page.click_button("New bucket", seconds=SOON_S)
    page.wait("document.activeElement.name === 'name'")
    page.write("mine")
    page.press("Enter")
    page.click(".bucket a[href='#/settings/mine']")
    page.wait_for_text("Size limit", SOON_S)
    page.close()


@pytest_twisted.ensureDeferred
async def test_an_upload_continues_after_a_new_log_in(
    node: Cluster, browser: Browser, tmp_path: Path
) -> None:
    key_id, secret = await make_key(node, "trip", "read", "write")
    paths = [tmp_path / f"{number}.txt" for number in range(30)]
    for path in paths:
        path.write_text(path.name)
    page = browser.open(f"{node.url_for('n1')}/#/files/trip/")
    log_in(page, key_id, secret)
    page.wait("document.querySelector('[data-name=\"a.svg\"]')", SOON_S)
    # The page asks for the buckets now and then, and would notice the revoked key too early.
    page.js("for (let timer = setInterval(() => {}); timer; timer--) clearInterval(timer)")
    assert (await ask(node, "DELETE", f"keys/{key_id}")).status in (200, 204)
    page.choose(*paths)
    page.wait("document.querySelector('.login .notice')", SOON_S)
    page.wait_for_text("Stopped: 30 files", SOON_S)
    new = (await ask(node, "POST", "keys", {"name": "new"})).json()
    for right in ("read", "write"):
        held = f"buckets/trip/keys/{new['id']}"
        assert (await ask(node, "PUT", held, {"right": right})).status == 200
    log_in(page, new["id"], new["secret"])
    page.wait_for_text("Uploaded 30 files", SOON_S)
    page.close()


@pytest_twisted.ensureDeferred
async def test_a_public_bucket_can_be_seen_without_a_key(node: Cluster, browser: Browser) -> None:
    await make_key(node, "open")
    await make_key(node, "closed")
    assert (await ask(node, "PATCH", "buckets/open", {"public": "list"})).status == 200
    page = browser.open(f"{node.url_for('n1')}/#/files/open/")
    page.wait("document.querySelector('[data-name=\"a.svg\"]')", SOON_S)
    assert not page.js("document.querySelector('.login')")
    page.click(".list [type=checkbox]")
    page.wait_for_text("Download as zip")
    assert "Delete" not in page.text(".selection")
    page.js("location.hash = '#/files/closed/'")
    page.wait("document.querySelector('.login')", SOON_S)
    page.close()


@pytest_twisted.ensureDeferred
async def test_a_late_refusal_of_the_visitor_does_not_end_a_login(
    node: Cluster, browser: Browser
) -> None:
    key, secret = await make_key(node, "slow", "read")
    page = browser.open(f"{node.url_for('n1')}/")
    page.wait("document.querySelector('.login')", SOON_S)
    page.js(HOLD_PUBLIC_CHECK)
    page.js("location.hash = '#/files/slow/'")
    page.wait("Boolean(window.release)", SOON_S)
    log_in(page, key, secret)
    page.wait_for_text("a.svg", SOON_S)
    page.js("release()")
    page.leave_by("location.reload()")
    page.wait("document.querySelector('.login, [data-name]')", SOON_S)
    assert "a.svg" in page.text()
    page.close()


@pytest_twisted.ensureDeferred
async def test_changes_of_a_minio_user_offer_to_include_its_service_accounts(
    node: Cluster, browser: Browser
) -> None:
    async def find_account() -> Any:
        keys = (await ask(node, "GET", "keys")).json()["keys"]
        return next((key for key in keys if key["id"] == "7QK2"), None)

    def confirm(button: str) -> None:
        page.wait("document.querySelector('dialog')?.innerText.includes('7QK2 (<b>phone)')", SOON_S)
        page.js("document.querySelector('dialog [name=accounts]')?.click()")
        page.click_button(button, "dialog", SOON_S)
        page.wait("!document.querySelector('dialog')", SOON_S)

    user = {"secret": "a-long-secret", "user": "bob", "policies": {"all": ALLOW_ALL}}
    account = user | {"account_name": "<b>phone", "session_policy": ALLOW_ALL}
    for key_id, imported in (("bob", user), ("7QK2", account)):
        assert (await ask(node, "PUT", f"keys/{key_id}/import", imported)).status == 200
        assert (await ask(node, "PUT", f"keys/{key_id}/rights", {"right": "read"})).status == 200
    page = browser.open(f"{node.url_for('n1')}/#/keys/bob")
    log_in(page, "admin", TOKEN)
    page.wait_for_text("service account \u201c<b>phone\u201d of bob", SOON_S)

    page.js("document.querySelector('[aria-label=\"Read all buckets\"]').click()")
    confirm("Remove from them too")
    assert (await find_account())["in_all_buckets"] == []
    page.click_button("Remove policy", seconds=SOON_S)
    confirm("Remove")
    policy = (await find_account())["policy"]
    assert (json.loads(policy["documents"][""])["Statement"], policy["session"]) == ([], ALLOW_ALL)
    page.click_button("Revoke", seconds=SOON_S)
    confirm("Revoke")
    assert await find_account() is None
    page.close()


@pytest_twisted.ensureDeferred
async def test_an_observer_sees_the_cluster_without_its_buttons(
    node: Cluster, browser: Browser
) -> None:
    name, secret = await make_key(node, "observed")
    assert (await ask(node, "PUT", "buckets/gone")).status == 201
    assert (await ask(node, "DELETE", "buckets/gone?recursive=true")).status == 204
    url = node.url_for("n1")
    admin = browser.open(f"{url}/#/keys/{name}")
    log_in(admin, "admin", TOKEN)
    admin.wait("document.querySelector('.details > .check input')", SOON_S)
    admin.click(".details > .check input")
    admin.wait_for_text("observes the cluster", SOON_S)
    assert admin.js("document.querySelector('.details > .check input').checked")
    admin.close()

    page = browser.open(f"{url}/#/keys")
    log_in(page, name, secret)
    page.wait_for_text("Healthy", SOON_S)
    assert {"Cluster", "Audit", "Keys"} & set(page.text("nav").split()) == {"Cluster", "Audit"}
    for path, text in (
        ("node/n1", "Hinted handoff"),
        ("files/", "Deleted buckets"),
        ("files/observed/", "Observers see the name and the size"),
    ):
        page.js(f"location.hash = '#/{path}'")
        page.wait_for_text(text, SOON_S)
        buttons = page.js("[...document.querySelectorAll('main button')].map(b => b.innerText)")
        assert set(buttons) <= {"Use it from programs"}
    page.js("location.hash = '#/audit'")
    page.wait_for_text("gone", SOON_S)
    assert (await ask(node, "PUT", f"keys/{name}/observe", {"observe": False})).status == 204
    page.js("location.hash = '#/'")
    page.wait("document.querySelector('.notice.bad')", SOON_S)
    assert "not responding" not in page.text(".notice.bad")
    page.close()
