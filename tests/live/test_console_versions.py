"""Old versions and settings in a real browser, by keyboard alone, and with the command."""

import json
from urllib.parse import quote

import pytest
import pytest_twisted

from tests.browser.test_pages import CONTRAST, nameless, no_markup
from tests.live.test_console_keys import SOON_S, TOKEN, ask, log_in, make_key, node
from tests.support.balancers import ON_REQUEST
from tests.support.scripted_node import run_command

__all__ = ["node"]

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("chromium"),
    pytest.mark.parametrize("balancer", ["direct", *ON_REQUEST], indirect=True),
]

BUCKET = "<img src=x> 100% #ä?"
FOLDER = "<img src=x onerror=alert(1)>\u202e\n#?%2F/"
NAMES = ("a.txt", "../up", "deep//" + "ä" * 300)
NAME_OF_FOCUS = "(e => e.ariaLabel || e.name || e.innerText || '')(document.activeElement)"
DIALOG_FITS = "(d => !d || d.scrollWidth <= d.clientWidth)(document.querySelector('dialog[open]'))"
WARNINGS = {
    "Expiry": "Deletes sooner",
    "Old versions": "Deletes sooner",
    "Web site": "Check this",
    "Replicas": "Lowers redundancy",
    "Public access": "Opens access",
}


class Owner:
    """A key that owns a new bucket."""

    def __init__(self, node, bucket):
        self.node, self.bucket = node, quote(bucket, safe="")

    async def begin(self):
        self.key = await make_key(self.node, self.bucket, "owner")
        return self

    async def ask(self, method, path, told=None):
        bearer = f"Bearer {'.'.join(self.key)}"
        path = f"buckets/{self.bucket}{path}"
        answer = await ask(self.node, method, path, told, Authorization=bearer)
        assert answer.status < 300, answer.body
        return answer

    async def keep_versions(self):
        await self.ask("PATCH", "", {"conflicts": "latest"})
        await self.ask("PUT", "/settings", {"versioning": "on"})

    async def file(self, method, key, body=None):
        return (await self.ask(method, f"/objects/{quote(key, safe='')}", body)).body

    def open(self, browser, where):
        page = browser.open(f"{self.node.url_for('n1')}/#/{where}")
        log_in(page, *self.key)
        return page


def tab_to(page, name):
    """Press Tab until the focus is on a control whose name begins like this."""
    for _ in range(60):
        if page.js(NAME_OF_FOCUS).startswith(name):
            return
        page.press("Tab")
    raise AssertionError(f"The keyboard does not reach {name!r}:\n{page.text()}")


def use(page, name):
    """Wait for a button or a link, and press it with the keyboard."""
    names = "[...document.querySelectorAll('a, button')].map(e => e.ariaLabel || e.innerText)"
    page.wait(f"{names}.some(name => name.startsWith({json.dumps(name)}))", SOON_S)
    tab_to(page, name)
    page.press("Enter")


def fill(page, **fields):
    for name, text in fields.items():
        tab_to(page, name)
        page.press("a", "Control")
        page.write(text)


def look_at(page):
    """Check what holds for every page, at both widths and in both colours."""
    for width, scheme in ((400, "dark"), (1400, "light")):
        page.resize(width, 900)
        page.prefer(color_scheme=scheme)
        assert page.js(CONTRAST) == []
        assert page.js("document.documentElement.scrollWidth") == width
        assert page.js(DIALOG_FITS)
    assert (nameless(page, 1), no_markup(page)) == ([], True)
    assert [error for error in page.errors if "Failed to load resource" not in error] == []


@pytest_twisted.ensureDeferred
async def test_deleted_folder_is_restored(node, browser):
    owner = await Owner(node, BUCKET).begin()
    await owner.keep_versions()
    for name in NAMES:
        await owner.file("PUT", FOLDER + name, name.encode())
    page = owner.open(browser, f"files/{owner.bucket}/")
    page.wait_for_text("Restore files…", SOON_S)
    tab_to(page, "Select <img")
    page.press("Delete")
    page.wait_for_text("you can restore them afterwards")
    use(page, "Delete")
    page.wait_for_text("Deleted 3 files", SOON_S)
    use(page, "Restore <img")
    page.wait_for_text("3 files will be restored.", SOON_S)
    look_at(page)
    page.press("Enter")
    page.wait_for_text("Restored 3 files.", SOON_S)
    page.wait("!document.querySelector('.deleted')", SOON_S)
    for name in NAMES:
        assert await owner.file("GET", FOLDER + name) == name.encode()
    use(page, "Restore files")
    page.wait_for_text("so it had no files at", SOON_S)  # The dialog offers an hour ago.
    then = (await owner.ask("GET", f"/versions/{quote(FOLDER + NAMES[0], safe='')}")).json()
    shown = json.dumps(then["versions"][0]["modified"])
    page.wait(f"Date.now() > Date.parse({shown}) + 1000", SOON_S)
    await owner.file("PUT", "new", b"new")
    page.js(f"""(field => {{
        const then = new Date({shown});
        field.value = new Date(then - then.getTimezoneOffset() * 60000).toISOString().slice(0, 19);
        field.dispatchEvent(new Event("input", {{bubbles: true}}));
    }})(document.querySelector('[name=moment]'))""")
    page.wait_for_text("1 file did not exist then, and will stay.", SOON_S)
    tab_to(page, "exact")
    page.press(" ")
    page.wait_for_text("1 file did not exist then, and will be deleted.", SOON_S)
    page.press("Enter")
    page.wait_for_text("Deleted here: 1", SOON_S)
    page.close()


@pytest_twisted.ensureDeferred
async def test_an_old_version_of_a_deleted_file_is_opened_and_restored(node, browser):
    owner, name = await Owner(node, "texts").begin(), FOLDER[:-1]
    await owner.file("PUT", name, b"<img src=x> first")
    await owner.keep_versions()
    await owner.file("DELETE", name)
    page = owner.open(browser, f"where/texts/{quote(name, safe='')}")
    page.wait_for_text("This file was deleted.", SOON_S)
    use(page, "Open its folder")
    page.wait_for_text("Deleted here: 1", SOON_S)
    use(page, "<img")
    page.wait_for_text("This file is deleted.", SOON_S)
    use(page, "Open the version")
    page.wait_for_text("<img src=x> first", SOON_S)
    look_at(page)
    use(page, "Restore the version")
    page.wait("document.querySelectorAll('.history li').length === 3", SOON_S)
    page.wait("document.querySelectorAll('.holders i:not(.none)').length === 1", SOON_S)
    assert await owner.file("GET", name) == b"<img src=x> first"
    page.close()


@pytest_twisted.ensureDeferred
async def test_each_setting_is_described_and_takes_effect(node, browser):
    owner = await Owner(node, f"{BUCKET}2").begin()
    page = owner.open(browser, f"files/{owner.bucket}/")
    use(page, "Settings")
    for setting, fields, effect, state in (
        ("Expiry", {"prefix": FOLDER[:28], "days": "7"}, "cannot be undone", "7 days after they"),
        ("Old versions", {"days": "14"}, "its own first version", "removed after 14 days"),
        ("Size limit", {"most": "1.5"}, "None is deleted.", "At most 1.5 GB"),
        ("Size limit", {"most": "0,5 tb"}, "At 500 GB the bucket", "At most 500 GB"),
        ("Other web sites", {"site": "https://Example.com/a"}, "They stay", "may send GET"),
        ("Web site", {"error": "<b>404.html"}, "only those that are public", "“<b>404.html”"),
        ("Encryption", {}, "They stay as they are.", "New files are encrypted"),
        ("Replicas", {"n": "2", "w": "quorum"}, "added or removed", "2 replicas of each file"),
        ("Public access", None, "public immediately, also their old", "Anybody with the address"),
    ):
        use(page, f"{setting}:")
        page.wait("document.querySelector('dialog[open]')")
        if fields is None:
            page.press("ArrowDown")
        fill(page, **(fields or {}))
        page.wait_for_text(effect, SOON_S)
        if setting == "Expiry":
            look_at(page)
            field = "document.querySelector('[name=days]')"
            page.js(f"{field}.value = '1y'")  # It must not become one day.
            page.wait(f"{field}.validity.patternMismatch", SOON_S)
            page.js(f"{field}.value = '7'")
        tab_to(page, "Cancel")
        page.press("Tab")
        page.press("Enter")
        if setting in WARNINGS:
            page.wait_for_text(WARNINGS[setting], SOON_S)
            use(page, "Make the change")
        page.wait("!document.querySelector('dialog[open]')", SOON_S)
        page.wait_for_text(state, SOON_S)
    look_at(page)
    told = (await owner.ask("GET", "/settings")).json() | (await owner.ask("GET", "")).json()
    assert told["expiry"] == [{"prefix": FOLDER[:28], "days": 7}]
    assert (told["versioning"], told["old_versions"]["days"]) == ("on", 14)
    assert (told["max_bytes"], told["public"], told["encryption"]) == (5e11, "read", True)
    assert (told["n"], told["w"], told["r"], told["quorum"]) == (2, "quorum", None, None)
    assert told["cors"][0]["origins"] == ["https://example.com"]
    use(page, "Remove the rule for <img")
    use(page, "Remove it")
    page.wait_for_text("Files stay until somebody deletes them", SOON_S)
    page.close()


@pytest_twisted.ensureDeferred
async def test_one_login_shows_the_cluster_and_the_files(node, browser):
    key_id, secret = await make_key(node, "both", "read")
    await make_key(node, "foreign")
    page = browser.open(f"{node.url_for('n1')}/")
    for name, word, why in (
        ("nonsense", "x", "the cluster has no such key"),
        (key_id, "x", "the secret does not belong to it"),
        (key_id, "“x”", "it contains an invalid character"),
    ):
        log_in(page, name, word)
        page.wait_for_text(f"The access key is wrong: {why}", SOON_S)
    fill(page, password=secret, token=TOKEN)
    page.press("Enter")
    page.wait_for_text("Healthy", SOON_S)
    page.go(f"{node.url_for('n1')}/?again#/files/both/a.svg")
    page.wait("document.querySelector('.preview')?.naturalWidth === 40", SOON_S)
    page.wait("document.querySelector('.file-ring')", SOON_S)
    page.js("location.hash = '#/files/foreign/'")
    use(page, "Let my key use it")
    use(page, "Allow it")
    page.wait("document.querySelector('[data-name=\"a.svg\"]')", SOON_S)
    # The token makes a bucket, and the key can use it at once.
    page.js("location.hash = '#/files/'")
    use(page, "New bucket")
    fill(page, name="made")
    page.press("Tab")
    page.press(" ")
    page.press("Enter")
    page.wait_for_text("This bucket is empty.", SOON_S)
    page.wait_for_text("Restore files…", SOON_S)
    page.close()


@pytest_twisted.ensureDeferred
async def test_the_admin_adds_a_key_and_stays_logged_in_if_it_is_wrong(node, browser):
    key_id, secret = await make_key(node, "later", "read")
    page = browser.open(f"{node.url_for('n1')}/#/files/later/")
    log_in(page, "admin", TOKEN)
    use(page, "Add an access key")
    fill(page, username=key_id, password="wrong")
    page.press("Enter")
    page.wait_for_text("The access key is wrong", SOON_S)
    fill(page, password=secret)
    page.press("Enter")
    page.wait("document.querySelector('[data-name=\"a.svg\"]')", SOON_S)
    assert "Keys" in page.text("header nav")
    page.close()


@pytest_twisted.ensureDeferred
async def test_the_command_lists_versions_and_restores(node, monkeypatch, tmp_path):
    owner = await Owner(node, "shell").begin()
    variables = {"XDG_STATE_HOME": tmp_path, "DYNAMO_KEY": ".".join(owner.key)}
    for name, value in {**node.client_variables(), **variables}.items():
        monkeypatch.setenv(name, str(value))

    def run(line, code=0):
        result = run_command(*line.split(), url=node.url_for("n1"))
        assert result.exit_code == code, result.output
        return " ".join(result.output.split())

    assert "--versioning on" in run("restore shell/a.svg", 2)
    assert "--conflicts latest" in run("bucket set shell --versioning on", 1)
    run("bucket set shell --versioning on --keep-old 30d --conflicts latest --yes")
    assert (await owner.ask("GET", "/settings")).json()["old_versions"]["days"] == 30
    for body in (b"1", b"22"):
        await owner.file("PUT", "dir/f", body)
    run("rm -r --yes shell/dir/")
    assert "shell/dir/" in run("versions shell/")
    assert "end its name with a slash" in run("restore shell/dir", 3)
    assert "Would restore: 1 file." in run("restore shell/dir/ --dry-run")
    assert "Restored: 1 file." in run("restore shell/dir/")
    assert "has it 2 B" in run("where shell/dir/f")
    first = json.loads(run("versions shell/dir/f --json"))["versions"][-1]
    assert f"{first['id']} " in run("versions shell/dir/f")
    run(f"cp shell/dir/f {tmp_path}/old --version {first['id']}")
    assert (tmp_path / "old").read_bytes() == b"1"
    run(f"restore shell/dir/ --as-of {first['modified']}")
    assert await owner.file("GET", "dir/f") == b"1"
    for row in run_command("versions", "shell/dir/f", url=node.url_for("n1")).stdout.splitlines()[
        -2:
    ]:
        day, clock, size = row.split()[1:4]
        run_command("restore", "shell/dir/f", "--as-of", f"{day} {clock}", url=node.url_for("n1"))
        assert len(await owner.file("GET", "dir/f")) == int(size)
    assert "is in the future" in run("restore shell/dir/ --as-of 2999-01-01", 2)
    assert "is not a time" in run("restore shell/dir/ --as-of soon", 2)
    monkeypatch.setenv("DYNAMO_KEY", "nonsense.secret")
    assert "The access key is wrong." in run("versions shell/", 4)
