"""Locks, policies, effective permissions and the audit log, on a real node and a narrow screen."""

import json
from collections.abc import AsyncIterator
from urllib.parse import quote

import pytest
import pytest_twisted

from tests.browser.conftest import Open
from tests.browser.test_pages import CONTRAST, HOSTILE, nameless, no_markup
from tests.features.access.policies import allow, deny, document
from tests.live.test_console_keys import ask, log_in
from tests.support.balancers import TOKEN, cluster_behind
from tests.support.browser import Browser, Page
from tests.support.processes import Cluster
from tests.support.served_cluster import ServedCluster

WIDTH = 375
SECRET = "a-long-secret"
AS_OWNER = {"Authorization": f"Bearer owner.{SECRET}"}
FILE = quote(f"{HOSTILE}.txt")
DIALOGS = "document.querySelectorAll('dialog')"
TOP_DIALOG = "dialog:last-of-type"
ENTRIES = "document.querySelectorAll('.audit li')"
LOCK_MARKS = "[...document.querySelectorAll('%s .lock')].map(mark => mark.ariaLabel).join()"
SMALL_PAGES = """(real => window.fetch = (path, options) =>
  real(path.replace("limit=100", "limit=2"), options))(fetch)"""
LAST_USE = """(real => Response.prototype.json = async function () {
  const told = await real.call(this);
  for (const key of told.keys ?? []) key.last_use = %s;
  return told;
})(Response.prototype.json), null"""


@pytest_twisted.async_yield_fixture(scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    cluster = cluster_behind("direct", tmp_path_factory.mktemp("node"), ["n1"], has_keys=True)
    try:
        await cluster.start()
        for key_id, right in (("owner", "owner"), ("analyst", "read"), ("clerk", "read")):
            key = {"id": key_id, "secret": SECRET, "name": f"{key_id} {HOSTILE}"}
            assert (await ask(cluster, "POST", "keys", key)).status == 201
            await put(cluster, f"keys/{key_id}/rights", {"right": right})
        yield cluster
    finally:
        await cluster.close()


async def put(node: Cluster, path: str, body: object, **headers: str) -> None:
    response = await ask(node, "PUT", path, body, **headers)
    assert response.status < 300, response.body


async def read(node: Cluster, path: str) -> dict:
    return (await ask(node, "GET", f"buckets/{path}", **AS_OWNER)).json()


async def make_locked_bucket(node: Cluster, name: str) -> None:
    await put(node, f"buckets/{name}", {"conflicts": "latest"})
    await put(node, f"buckets/{name}/settings", {"versioning": "on", "locks": True})
    await put(node, f"buckets/{name}/objects/{FILE}", b"first", **AS_OWNER)


def open_as(browser: Browser, node: Cluster, key_id: str, path: str) -> Page:
    page = browser.open(f"{node.url_for('n1')}/#/{path}", width=WIDTH)
    log_in(page, key_id, TOKEN if key_id == "admin" else SECRET)
    return page


def press(page: Page, selector: str) -> None:
    element = f"document.querySelector({json.dumps(selector)})"
    page.wait(element)
    page.js(f"{element}.click()")


def fill(page: Page, **fields: str) -> None:
    for name, value in fields.items():
        field = f"document.querySelector(':is(main, dialog) [name={name}]')"
        page.wait(field)
        page.js(f"{field}.value = {json.dumps(value)}")
        page.js(f"{field}.dispatchEvent(new Event('input', {{bubbles: true}}))")


def save(page: Page) -> None:
    press(page, "dialog .main:enabled")


def answer(page: Page, button: str, dialogs_left: int = 0) -> None:
    page.click_button(button, TOP_DIALOG)
    page.wait(f"{DIALOGS}.length === {dialogs_left}")


def expect(page: Page, text: str) -> None:
    """Wait for a text, and check that the page fits, is readable and has no injected markup."""
    page.wait_for_text(text)
    assert page.js("document.documentElement.scrollWidth") == WIDTH
    assert page.js(f"[...{DIALOGS}].every(each => each.scrollWidth <= each.clientWidth)")
    assert (page.js(CONTRAST), nameless(page, 0), no_markup(page)) == ([], [], True)
    assert [error for error in page.errors if "Failed to load resource" not in error] == []


@pytest_twisted.ensureDeferred
async def test_a_compliance_default_is_set_only_after_its_period_is_confirmed(node, browser):
    bucket = quote(HOSTILE)
    await put(node, f"buckets/{bucket}", {"conflicts": "latest"})
    page = open_as(browser, node, "owner", f"settings/{bucket}")
    press(page, "[aria-label^='Object lock: ']")
    press(page, "[value=COMPLIANCE]")
    fill(page, period="7", unit="years")
    expect(page, "Keep each version for")
    save(page)
    expect(page, "COMPLIANCE mode cannot be undone.")
    assert "7 years" in page.text(TOP_DIALOG)
    assert page.js(f"document.querySelector('{TOP_DIALOG} .danger').disabled")
    answer(page, "Cancel", 1)
    settings = await read(node, f"{bucket}/settings")
    assert (settings["locks"], settings["versioning"]) == (False, "off")

    save(page)
    press(page, "[name=understood]")
    answer(page, "Make the change")
    expect(page, "Compliance mode, for 7 years")
    retention = (await read(node, f"{bucket}/settings"))["default_retention"]
    assert retention == {"mode": "COMPLIANCE", "days": None, "years": 7}

    # An owner can undo a policy that hides the settings.
    lockout = json.dumps(document(deny("*", "*", Principal="*")))
    await put(node, f"buckets/{bucket}/settings", {"policy": lockout})
    page.leave_by("location.reload()")
    expect(page, "has locked you out")
    page.click_button("Remove the policy")
    page.click_button("Remove it", "dialog")
    answer(page, "Make the change")
    page.wait_for_text("Compliance mode, for 7 years")
    page.close()


@pytest_twisted.ensureDeferred
async def test_each_page_names_the_access_that_a_policy_gives_without_a_key(node, browser):
    from_office = {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
    policy = document(allow("*Object", "office/*", Principal="*", Condition=from_office))
    for name in ("closed", "office"):
        await put(node, f"buckets/{name}", {})
    await put(node, "buckets/office/settings", {"policy": json.dumps(policy)})
    access = "read, write and delete under a condition"
    page = open_as(browser, node, "admin", "files/")
    expect(page, f"everybody: {access}")
    page.js("location.hash = '#/files/office/'")
    expect(page, f"anybody can {access}")
    page.js("location.hash = '#/settings/office'")
    expect(page, f"Anybody can {access}")
    assert "requires an access key" not in page.text("main")
    page.js("location.hash = '#/settings/closed'")
    expect(page, "Only keys")
    page.close()


@pytest_twisted.ensureDeferred
async def test_a_policy_is_edited_and_shows_in_the_permissions_and_the_audit_log(node, browser):
    await put(node, "buckets/reports", {"conflicts": "latest"})
    await put(node, "keys/analyst/policy", document(deny("*", "reports*", Sid=HOSTILE)))
    over_tls = {"Bool": {"aws:SecureTransport": "true"}}
    policy = document(allow("GetObject", f"reports/{HOSTILE}/*", Principal="*", Condition=over_tls))
    page = open_as(browser, node, "admin", "settings/reports")
    page.wait_for_text(f"May do nothing: denied by statement 1 ('{HOSTILE}') of the key's policy.")
    press(page, "[aria-label^='Policy: ']")
    fill(page, policy=json.dumps(document(allow(HOSTILE, "reports/*", Principal="*"))))
    save(page)
    expect(page, "unknown Action")
    fill(page, policy=json.dumps(policy))
    save(page)
    expect(page, "Opens access")
    answer(page, "Make the change")
    expect(page, f"begin with '{HOSTILE}/', may read, depending on aws:securetransport.")
    assert page.text(".bucket-clients .links").split("\n")[1:] == [
        "public",
        "conditional",
        "by prefix",
    ]
    assert json.loads(page.text("pre.policy")) == policy

    page.click_button("Grants")
    fill(page, key="clerk", right="write", prefix="customer-1")
    save(page)
    expect(page, "would cover every name that begins with it")
    press(page, "dialog [name=raw]")
    save(page)
    expect(page, "begin with 'customer-1', may write")
    answer(page, "Close")
    page.click_button("Remove the policy")
    answer(page, "Remove it")
    assert (await read(node, "reports/settings"))["policy"] is None

    press(page, "nav [href='#/audit']")
    expect(page, "key analyst policy")
    fill(page, file="reports", key="admin", only="changes", since="2020-01-01T00:00")
    page.click_button("Search")
    page.wait(f"{ENTRIES}.length && !document.body.innerText.includes('analyst')")
    page.js("document.querySelectorAll('.audit details').forEach(each => each.open = true)")
    expect(page, f"reports/{HOSTILE}/*")
    fill(page, until="2020-01-02T00:00")
    page.click_button("Search")
    page.wait_for_text("No matching entries.")

    page.js("location.hash = '#/keys/analyst'")
    page.click_button("Remove policy")
    page.click_button("Remove", "dialog")
    page.wait_for_text(f"loses all or part of the Deny in statement 1 ('{HOSTILE}')")
    page.close()


@pytest_twisted.ensureDeferred
async def test_retention_and_hold_change_on_the_version_that_is_shown(node, browser):
    await make_locked_bucket(node, "vault")
    version = (await read(node, f"vault/retention/{FILE}"))["version"]
    page = open_as(browser, node, "owner", f"files/vault/{FILE}")
    press(page, "[aria-label^='Legal hold: Place']")
    answer(page, "Place the hold")
    press(page, "[aria-label^='Retention: Set']")
    fill(page, until="2020-01-01T00:00")
    save(page)
    page.wait_for_text("Choose a time in the future.")
    fill(page, until="2100-01-31T12:00")
    answer(page, "Save")
    expect(page, "Governance, until 31 Jan 2100")
    for place in ".history", ".file-table":
        page.wait(f"{LOCK_MARKS % place}.match(/retention until 31 Jan 2100.*Legal hold/)")

    press(page, "[aria-label^='Retention: Change']")
    press(page, "[value=COMPLIANCE]")
    press(page, "[name=bypass]")
    expect(page, "Bypass the governance retention")
    save(page)
    expect(page, "years, from now), or shorten that period.")
    assert (await read(node, f"vault/retention/{FILE}"))["retention"]["mode"] == "GOVERNANCE"
    await put(node, f"buckets/vault/objects/{FILE}", b"second", **AS_OWNER)
    press(page, "[name=understood]")
    page.click_button("Make the change", "dialog")
    expect(page, "This version is no longer the current one.")
    save(page)
    press(page, "[name=understood]")
    answer(page, "Make the change")
    assert (await read(node, f"vault/retention/{FILE}"))["retention"] is None

    page.leave_by("location.reload()")
    page.wait(f"{LOCK_MARKS % '.history'}.match(/retention until 31 Jan 2100.*Legal hold/)")
    assert page.js(LOCK_MARKS % ":is(.current, .file-table)") == ""
    press(page, "[aria-label^='Open the version']")
    expect(page, "Compliance, until 31 Jan 2100")
    press(page, ".history [aria-label^='Legal hold: Remove']")
    answer(page, "Remove the hold")
    assert (await read(node, f"vault/legal-hold/{FILE}?version={version}"))["legal_hold"] is False
    page.wait(f"{LOCK_MARKS % '.history'}.match(/^Locked: Compliance [^.]*$/)")
    page.close()


@pytest_twisted.ensureDeferred
async def test_a_key_without_the_permissions_is_told_so_and_changes_nothing(node, browser):
    await make_locked_bucket(node, "ledger")
    page = open_as(browser, node, "clerk", f"files/ledger/{FILE}")
    page.wait_for_text("Legal hold")
    assert not page.js("document.querySelector('.file-lock button, [href=\"#/audit\"]')")

    hidden = deny("GetObjectRetention GetBucketPolicy", "ledger*")
    await put(node, "keys/clerk/policy", document(allow("Get*", "ledger"), hidden))
    page.leave_by("location.reload()")
    expect(page, "Your key may not see this.")
    press(page, "[aria-label^='Legal hold: Place']")
    save(page)
    expect(page, "may not change this file")
    answer(page, "Cancel")
    assert (await read(node, f"ledger/legal-hold/{FILE}"))["legal_hold"] is False

    page.js("location.hash = '#/settings/ledger'")
    expect(page, "This cannot be shown.")
    assert "s3:GetBucketPolicy" in page.text("[aria-label=Policy]")
    press(page, "[aria-label^='Object lock: ']")
    press(page, "[value=GOVERNANCE]")
    fill(page, period="1")
    save(page)
    page.wait("document.querySelector('dialog [role=alert]').innerText.includes('may not')")
    assert (await read(node, "ledger/settings"))["default_retention"] is None
    page.close()


def test_a_number_field_takes_a_printed_count_but_no_point(show: Open) -> None:
    page = show(ServedCluster(1), "audit")
    page.js("""import(new URL("number_fields.js", document.querySelector("script[src]").src))
        .then(({wholeOf}) => window.numbers = ["1,095", "1.095", "1,5"].map(wholeOf))""")
    assert page.wait("window.numbers") == [1095, None, None]


def test_the_audit_log_is_paged_and_names_a_node_whose_entries_are_missing(show: Open) -> None:
    cluster = ServedCluster(3)
    for number in range(3):
        cluster.put(f"file-{number}.txt", "text")
        cluster.delete(f"file-{number}.txt")
    cluster.kill("n3")
    cluster.run(20)
    page = show(cluster, "audit", width=WIDTH)
    page.wait_for_text("The entries of n3 are missing")
    page.js(SMALL_PAGES)
    page.click_button("Search")
    page.wait(f"{ENTRIES}.length === 2")
    page.click_button("Show older entries")
    page.wait_for_text("b/file-0.txt")
    assert page.text(".audit ol").count("b/file-") == 3
    assert page.text(".audit ol").count("\ndelete") == 3
    fill(page, file="s3://b/file-1.txt ")
    page.click_button("Search")
    page.wait(f"{ENTRIES}.length === 1")
    assert "The log begins" in page.text(".audit")
    fill(page, since="2020-01-02T00:00", until="2020-01-01T00:00")
    page.click_button("Search")
    page.wait_for_text("Swap them.")


@pytest.mark.parametrize(
    ("hour", "remark"),
    [(None, "earlier use is unknown"), ("2020-03-04T12:00:00Z", "last known use")],
)
def test_a_key_with_incomplete_records_says_since_when_it_is_unused(node, browser, hour, remark):
    last_use = {"status": "not_since", "hour": hour, "unused_since": "2020-05-06T12:00:00Z"}
    page = open_as(browser, node, "admin", "audit")
    page.wait("document.querySelector('.audit')")
    page.js(LAST_USE % json.dumps(last_use))
    page.js("location.hash = '#/keys'")
    expect(page, "unused since")
    assert f"({remark}" in page.text(".key-list")
    page.close()
