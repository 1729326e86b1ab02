"""Every action on a file runs once, on the state that the user saw, and survives a failed request.

The files are ten days old, so that the browser's cache would keep them.
"""

import json
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

import attrs
import pytest

from tests.browser.old_files import Store, click_twice, forget_refusals, prepare, visit
from tests.browser.test_protection import DIALOGS, fill
from tests.support.browser import Browser, Page

UNTIL = "2999-01-01T00:00:30Z"
LATER = "2999-06-01T00:00:00Z"
FILES_PER_STATE = 24


@attrs.frozen
class File:
    store: Store
    bucket: str
    folder: str

    @property
    def key(self) -> str:
        return f"{self.folder}/item"

    def path(self, route: str) -> str:
        return f"{self.bucket}/{route}/{self.key}"

    def put(self, route: str, **body: object) -> None:
        self.store.call("PUT", self.path(route), body)

    def write(self, text: str, suffix: str = "") -> None:
        self.store.write(self.bucket, self.key + suffix, text)

    def list_versions(self) -> list[str]:
        return [each["id"] for each in self.store.find(self.path("versions")).get("versions", [])]

    def delete_oldest(self) -> None:
        self.store.call("DELETE", f"{self.path('versions')}?version={self.list_versions()[-1]}")

    def describe(self) -> dict[str, Any]:
        store = self.store
        facts = {
            "content": store.read(self.bucket, self.key),
            "target": store.read(self.bucket, f"{self.key}2"),
            "tags": store.find(self.path("tags")).get("tags", {}),
        }
        if self.bucket != "kept":
            return facts
        retention = store.find(self.path("retention")).get("retention")
        return facts | {
            "versions": len(self.list_versions()),
            "until": retention and retention["until"][:10],
            "hold": store.find(self.path("legal-hold")).get("legal_hold", False),
        }


def make_file(store: Store, state: str, folder: str) -> File:
    bucket = {"plain": "strict", "tagged": "strict", "siblings": "split"}.get(state, "kept")
    file = File(store, bucket, folder)
    before = store.read_context(bucket, file.key)
    file.write("one")
    if state in ("tagged", "siblings"):
        file.put("tags", tags={"stage": "draft"})
    if state == "siblings":
        store.write(bucket, file.key, "two", before)
    elif state == "versions":
        file.write("two")
    elif state == "deleted":
        store.call("DELETE", file.path("objects"))
    elif state == "locked":
        file.put("retention", retention={"mode": "GOVERNANCE", "until": UNTIL})
        file.put("legal-hold", legal_hold=True)
    return file


@attrs.frozen
class Action:
    state: str
    button: str
    confirmation: str
    """The button of its dialog, or "" if it has none."""

    effect: dict[str, Any]
    interfere: Callable[[File], None]
    """What a second client does just before the last click."""

    objection: str
    """What the console then says instead of acting."""

    fields: dict[str, str] = attrs.field(factory=dict)
    within: str = ".details"


def overwrite(file: File) -> None:
    file.write("theirs")


def take_target(file: File) -> None:
    file.write("theirs", "2")


CHANGED = "has changed since you opened"
MEANWHILE = "meanwhile, so nothing was"
TAKEN = "item2 exists already"
TARGET = {"name": "{key}2"}
MOVED = {"content": [], "tags": {}, "target": ["one"]}

ACTIONS = {
    "delete": Action("plain", "Delete…", "Delete", {"content": []}, overwrite, CHANGED),
    "copy": Action("plain", "Copy…", "Copy", {"target": ["one"]}, take_target, TAKEN, TARGET),
    "rename": Action("tagged", "Rename…", "Rename", MOVED, take_target, TAKEN, TARGET),
    "move": Action("tagged", "Move…", "Move", MOVED, take_target, TAKEN, TARGET),
    "tag": Action(
        "tagged",
        "Edit tags",
        "Save",
        {"tags": {"stage": "final"}},
        lambda file: file.put("tags", tags={"stage": "draft", "by": "them"}),
        MEANWHILE,
        {"value0": "final"},
    ),
    "keep a sibling": Action(
        "siblings",
        "Keep this one",
        "",
        {"content": ["one"], "tags": {"stage": "draft"}},
        overwrite,
        MEANWHILE,
        within=".versions article:last-child",
    ),
    "restore a version": Action(
        "versions", "Restore the", "", {"content": ["one"], "versions": 3}, overwrite, MEANWHILE
    ),
    "delete a version": Action(
        "versions",
        "Delete the version",
        "Delete for good",
        {"content": ["one"], "versions": 1},
        File.delete_oldest,
        "nothing of it remains",
    ),
    "restore a deleted file": Action(
        "deleted",
        "Restore item",
        "",
        {"content": ["one"], "versions": 3},
        overwrite,
        "exists again",
        within=".deleted",
    ),
    "extend the retention": Action(
        "locked",
        "Retention:",
        "Save",
        {"until": "2999-02-01"},
        lambda file: file.put("retention", retention={"mode": "GOVERNANCE", "until": LATER}),
        CHANGED,
        {"until": "2999-02-01T00:00"},
    ),
    "remove the hold": Action(
        "locked",
        "Legal hold:",
        "Remove the hold",
        {"hold": False},
        lambda file: file.put("legal-hold", legal_hold=False),
        "Place…",
    ),
}

DIALOGS_BY_STATE = {
    "plain": ["Share…", "Copy…", "Rename…", "Move…", "Delete…", "Add tags…"],
    "tagged": ["Share…", "Copy…", "Rename…", "Move…", "Delete…", "Edit tags…"],
    "siblings": [],
    "versions": ["Retention: Set…", "Legal hold: Place…", "Delete the version"],
    "locked": ["Retention: Change…", "Legal hold: Remove…", "Delete the version"],
    "deleted": ["Delete the version"],
}


@attrs.frozen
class Console:
    store: Store
    page: Page
    files: dict[str, list[File]]

    def open(self, state: str) -> File:
        file = self.files[state].pop()
        visit(self.page, f"{file.bucket}/{file.key}")
        return file

    def begin(self, action: Action, file: File) -> None:
        """Do all but the last click. If the dialog fails to open, try again."""
        if not action.confirmation:
            return
        click_twice(self.page, action.button, action.within)
        if self.page.text("dialog h2") == "That failed":
            click_twice(self.page, "Close", "dialog")
            click_twice(self.page, action.button, action.within)
        assert self.page.js(f"{DIALOGS}.length") == 1
        fill(self.page, **{name: text.format(key=file.key) for name, text in action.fields.items()})

    def confirm(self, action: Action) -> None:
        within = "dialog" if action.confirmation else action.within
        click_twice(self.page, action.confirmation or action.button, within)

    def finish(self, action: Action) -> None:
        """Answer the error that the page shows, if the action has not survived it."""
        # The queue also tries again by itself, so its notice may be gone at a second look.
        outcome = self.page.wait(
            "tap.writes ? 'written' : document.querySelector('.tasks .notice') ? 'paused'"
            " : document.querySelector('.notice.bad:not([hidden])') && 'refused'"
        )
        if outcome == "paused":
            self.page.js("document.querySelector('.tasks .notice button')?.click()")
        elif outcome == "refused":
            if self.page.text("dialog h2") == "That failed":
                click_twice(self.page, "Close", "dialog")
            self.confirm(action)

    def wait_for_one_write(self) -> None:
        self.page.wait("tap.writes && !document.querySelector('dialog, .tasks progress')")
        self.page.js("settle()")
        assert self.page.js("tap.writes") == 1


@pytest.fixture(scope="module")
def console(browser: Browser) -> Iterator[Console]:
    store = Store()
    folders = (f"f{number}" for number in count())
    files = {
        state: [make_file(store, state, next(folders)) for _ in range(FILES_PER_STATE)]
        for state in DIALOGS_BY_STATE
    }
    store.age()
    store.open()
    page = prepare(browser.open(f"{store.url}#/files/", height=1400))
    yield Console(store, page, files)
    forget_refusals(page)
    page.close()
    store.close()
    assert page.errors == []


@pytest.mark.parametrize("state", DIALOGS_BY_STATE)
def test_a_dialog_that_is_saved_unchanged_changes_nothing(console: Console, state: str) -> None:
    page = console.page
    file = console.open(state)
    before = file.describe()
    for button in DIALOGS_BY_STATE[state]:
        click_twice(page, button, ".details")
        assert page.js(f"{DIALOGS}.length") == 1
        assert page.text("dialog .notice.bad:not([hidden])") == "", button
        if page.text("dialog .main") in ("Save", "Copy", "Rename", "Move"):
            page.js("document.querySelector('dialog .main').click(), settle()")
        page.js("document.querySelector('dialog')?.close(), settle()")
    assert (page.js("tap.writes"), file.describe()) == (0, before)


@pytest.mark.parametrize("action", ACTIONS.values(), ids=ACTIONS)
def test_an_action_runs_once_whichever_request_fails(console: Console, action: Action) -> None:
    page = console.page

    def run(failing: int | None) -> None:
        file = console.open(action.state)
        expected = file.describe() | action.effect
        page.js(f"tap.failing = {json.dumps(failing)}")
        console.begin(action, file)
        has_failed = page.js("tap.hasFailed")
        console.confirm(action)
        if failing is not None and not has_failed:
            page.wait("tap.hasFailed")
            console.finish(action)
        console.wait_for_one_write()
        assert file.describe() == expected, failing

    run(None)
    for failing in range(page.js("tap.sent.length")):
        run(failing)


@pytest.mark.parametrize("action", ACTIONS.values(), ids=ACTIONS)
def test_an_action_spares_what_a_second_client_has_done(console: Console, action: Action) -> None:
    file = console.open(action.state)
    console.begin(action, file)
    action.interfere(file)
    theirs = file.describe()
    console.confirm(action)
    console.page.wait_for_text(action.objection)
    assert file.describe() == theirs
    if action.objection == TAKEN:
        file.write("newer", "2")
        click_twice(console.page, "Replace it", ".tasks")
        console.page.wait_for_text("Somebody has written it meanwhile.")
        assert file.describe()["target"] == ["newer"]
        click_twice(console.page, "Replace it", ".tasks")
        console.wait_for_one_write()
        assert file.describe() == theirs | action.effect


def test_tags_that_both_have_changed_are_merged(console: Console) -> None:
    action = ACTIONS["tag"]
    file = console.open(action.state)
    console.begin(action, file)
    action.interfere(file)
    console.confirm(action)
    console.page.wait_for_text(action.objection)
    console.confirm(action)
    console.wait_for_one_write()
    assert file.describe()["tags"] == {"by": "them", "stage": "final"}


def test_the_refusal_of_a_locked_version_names_its_locks(console: Console) -> None:
    action = attrs.evolve(ACTIONS["delete a version"], state="locked")
    console.begin(action, console.open("locked"))
    console.confirm(action)
    console.page.wait_for_text(
        "It has a legal hold, which must be removed first. "
        "Its governance retention lasts until 1 Jan 2999, 00:00:30 UTC."
    )


def test_a_folder_is_restored_only_as_previewed(console: Console) -> None:
    page = console.page
    file = console.open("deleted")
    click_twice(page, "Restore this folder", ".tools")
    page.wait_for_text("1 file will be restored.")
    file.write("secret", "2")
    console.store.call("DELETE", file.path("objects") + "2")
    click_twice(page, "Restore", "dialog")
    page.wait_for_text("2 files will be restored.")
    assert page.js("tap.writes") == 0
    file.write("secret", "2")  # A folder in use asks only once.
    console.store.call("DELETE", file.path("objects") + "2")
    click_twice(page, "Restore", "dialog")
    console.wait_for_one_write()
    assert file.describe()["target"] == ["secret"]


@pytest.mark.parametrize("name", ["extend the retention", "remove the hold"])
def test_a_lock_asks_again_if_its_version_is_replaced(console: Console, name: str) -> None:
    action = ACTIONS[name]
    file = console.open(action.state)
    console.begin(action, file)
    assert "no longer the current" not in console.page.text("dialog")
    overwrite(file)
    console.confirm(action)
    console.page.wait_for_text("This version is no longer the current one.")
    assert console.page.js("tap.writes") == 0
    console.confirm(action)
    console.wait_for_one_write()


def test_a_version_of_a_file_in_use_is_restored_at_the_second_click(console: Console) -> None:
    file = console.open("versions")
    for content in ("theirs", "one"):
        overwrite(file)
        click_twice(console.page, "Restore the", ".history li:last-child")
        assert file.describe()["content"] == [content]


def test_the_panel_and_its_links_show_the_present_file(console: Console) -> None:
    page, file = console.page, console.open("plain")
    link = "document.querySelector('.details a[download]').href"
    cached_text = "new Promise(done => Object.assign(%s, {onload: e => done(e.target.response)}))"
    request = "(r => (r.open('GET', %s), r.send(), r))(new XMLHttpRequest())"
    first_link = json.dumps(page.js(link))
    assert page.js(cached_text % (request % first_link)) == "one"
    overwrite(file)
    assert page.js(cached_text % (request % first_link)) == "one"  # The cache is on.
    visit(page, f"{file.bucket}/{file.key}")
    assert page.text(".details pre") == "theirs"
    assert page.js(cached_text % (request % link)) == "theirs"
