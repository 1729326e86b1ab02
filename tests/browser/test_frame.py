"""What holds on every page: an action runs once, on the present state, and the focus is kept."""

from tests.browser.conftest import Open
from tests.support.browser import Page
from tests.support.fake_cluster import MadeUpCluster
from tests.support.served_cluster import ServedCluster

SET_UP = """import("./console/app.js").then(({$need}) => {
  Object.assign(window, $need("actions.js"), $need("dialog.js"), $need("vendor/lit-html.js"));
  Object.assign(window, {runs: 0, state: 1});
  const box = document.createElement("section");
  document.querySelector("main").prepend(box);
  window.put = content => void render(content, box);
  window.ask = (title, act) => openDialog({title, button: "Do", content: () => "", act});
})"""
DIALOGS = "document.querySelectorAll('dialog[open]').length"


def click_again(page: Page, selector: str) -> None:
    """Send the second click of a double click."""
    x, y = page.point(selector)
    for kind in ("mousePressed", "mouseReleased"):
        page.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=2)


def focus_is(page: Page, text: str) -> None:
    page.wait(f"document.querySelector(':focus-visible').innerText === {text!r}")
    assert page.js("getComputedStyle(document.activeElement).outlineStyle") == "solid"


def open_blank(show: Open) -> Page:
    page = show(MadeUpCluster(1))
    page.wait_for_text("Healthy")
    page.js(SET_UP)
    return page


def test_an_action_runs_once_on_the_present_state(show: Open) -> None:
    page = open_blank(show)
    page.js("put(html`<button id=it @click=${() => runs++}>Quick</button>`)")
    page.click("#it")
    click_again(page, "#it")
    held = {"key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r", "autoRepeat": True}
    page.call("Input.dispatchKeyEvent", type="keyDown", **held)
    assert page.js("runs") == 1

    slow = "once(() => new Promise((_, fail) => { runs++; window.fail = fail; }))"
    page.js(f"put(html`<button id=it @click=${{{slow}}}>Slow</button>`)")
    page.click("#it")
    page.press("Enter")
    assert page.js("runs") == 2
    page.js("fail(new Error('It is broken.'))")
    page.wait_for_text("It is broken.")
    page.press("Escape")

    page.js("put(html`<button id=it @click=${() => ask('Sure?', () => runs++)}>Ask</button>`)")
    page.click("#it")
    click_again(page, "dialog .main")
    click_again(page, "dialog button")
    page.js("it.click()")
    assert page.js(f"[runs, {DIALOGS}]") == [2, 1]
    page.press("Escape")

    describe = "seen => ({title: `State ${seen}`, button: 'Do', content() {}, act: () => runs++})"
    page.js(f"openChange(async () => state, {describe}).then(() => state++)")
    page.click("dialog[open] .main")
    page.wait_for_text("State 2")
    assert page.js("runs") == 2
    page.click("dialog[open] .main")
    page.wait(f"runs === 3 && !{DIALOGS}")


def test_the_focus_stays_near_the_last_action(show: Open) -> None:
    page = open_blank(show)
    row = "name => html`<li><button @click=${remove}>${name}</button></li>`"
    page.js("""window.remove = ({target}) => ask("Remove?", () => new Promise((done, fail) =>
      openDialog({title: "Really?", button: "Yes", content() {}, closed: () => fail(new Error()),
        act: () => done(target.parentElement.remove())}))), 0""")
    page.js(f"put(html`<ul id=rows>${{['a', 'b', 'c'].map({row})}}</ul>`)")
    page.js("rows.children[1].firstElementChild.focus()")

    def confirm(button: str) -> None:
        page.press("Tab")
        focus_is(page, button)
        page.press("Enter")

    page.press("Enter")
    confirm("Do")
    page.wait(f"{DIALOGS} === 2")
    page.press("Escape")
    page.wait("!document.querySelector('[aria-disabled=true]')")
    focus_is(page, "Do")
    page.press("Escape")
    focus_is(page, "b")
    for neighbor in ("c", "a", "Healthy"):
        page.press("Enter")
        confirm("Do")
        confirm("Yes")
        focus_is(page, neighbor)


def test_a_warning_does_not_hide_a_decommission(show: Open) -> None:
    cluster = MadeUpCluster(5)
    cluster.join("n6")
    cluster.change |= {"joining": [], "leaving": ["n1"]}
    cluster.kill("n3")
    cluster.happen("problem_began", "https://minio.example", "The mirror fails.")
    page = show(cluster)
    page.wait("document.querySelector('h1').innerText.startsWith('n3 is down.')")
    page.wait_for_text("n1 is leaving: 58 %")
    assert page.text(".change button") == "Keep n1"
    page.js("location.hash = '#/activity'")
    page.wait("document.querySelector('.day').innerText.includes('The mirror fails.')")
    assert page.text("main select").split() == ["all", "nodes", "n3", "n6"]


def test_the_next_row_has_the_focus_after_a_delete_from_the_panel(show: Open) -> None:
    cluster = ServedCluster(1)
    cluster.fill("texts", "a", "b", "c")
    page = show(cluster, "files/texts/")
    for name, neighbor in (("b", "c"), ("c", "a")):
        link = f"document.querySelector('[data-name={name}] a')"
        page.wait(link)
        page.js(f"{link}.focus()")
        page.press("Enter")
        buttons = "[...document.querySelectorAll('.details button')]"
        delete = f"{buttons}.find(button => button.innerText.startsWith('Delete'))"
        page.wait(delete)
        page.js(f"{delete}.focus()")
        page.press("Enter")
        page.wait("document.querySelector('dialog .danger')")
        page.js("document.querySelector('dialog .danger').focus()")
        page.press("Enter")
        page.wait(f"!{link} && !document.querySelector('.details')")
        focus_is(page, neighbor)
