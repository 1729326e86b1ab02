"""A headless Chromium for tests of the console.

    with Browser() as browser:
        page = browser.open("http://127.0.0.1:8001/")
        page.wait("document.querySelector('h1')")
        page.press("Tab")

It speaks the DevTools protocol over a pair of pipes, so it needs no library and no port. Every wait
has a limit. `tests/conftest.py` skips tests if there is no Chromium.
"""

import base64
import fcntl
import json
import os
import select
import shutil
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

ANSWER_S = 120.0
"""Longest wait for an answer of the browser. A busy machine needs seconds to open a page."""

FLAGS = (
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-dev-shm-usage",  # The shared memory of a container is often too small.
    "--disable-quic",
    "--allow-insecure-localhost",  # The balancers of the tests have their own CA.
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    # Nobody looks at the first window, or at the suggestions below the address of each window.
    # They take more computing than the page that is tested.
    "--no-startup-window",
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup",
    "--hide-scrollbars",
    "--force-color-profile=srgb",
)
KEYS = {
    "Enter": (13, "\r"),
    "Tab": (9, ""),
    "Escape": (27, ""),
    " ": (32, " "),
    "ArrowDown": (40, ""),
}
"""The code and the text of keys that are not letters."""

RENUMBER = """
import os, sys
os.dup2(int(sys.argv[1]), 3)
os.dup2(int(sys.argv[2]), 4)
os.execvp(sys.argv[3], sys.argv[3:])
"""
"""A program that gives the two pipes the numbers that Chromium expects, and becomes Chromium."""

MODIFIERS = {"Shift": 8, "Control": 2, "Alt": 1}


class BrowserError(AssertionError):
    """An error in the page, or something that did not happen in time."""


def find_chromium() -> str | None:
    """Return the path of a Chromium, or None. `CHROMIUM` in the environment names another one."""
    names = (os.environ.get("CHROMIUM", ""), "chromium", "chromium-browser", "google-chrome")
    return next(filter(None, map(shutil.which, filter(None, names))), None)


class Browser:
    """The process of a browser with an empty profile. It ends with the `with` block."""

    def __init__(self) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="chromium", ignore_cleanup_errors=True)
        theirs_in, self._out = os.pipe()
        self._in, theirs_out = os.pipe()
        # The browser reads from descriptor 3 and writes to 4. Higher numbers cannot collide.
        passed = [fcntl.fcntl(end, fcntl.F_DUPFD, 20) for end in (theirs_in, theirs_out)]
        self._process = subprocess.Popen(
            [sys.executable, "-c", RENUMBER, *map(str, passed), *self._command()],
            pass_fds=passed,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={**os.environ, "HOME": self._folder.name, "TZ": "UTC"},
        )
        for end in (theirs_in, theirs_out, *passed):
            os.close(end)
        self._number = 0
        self._buffer = b""
        self._pages: dict[str, Page] = {}

    def _command(self) -> Iterator[str]:
        chromium = find_chromium()
        assert chromium, "There is no Chromium on this machine."
        yield chromium
        yield from FLAGS
        yield f"--user-data-dir={self._folder.name}"
        if os.geteuid() == 0:
            yield "--no-sandbox"  # Chromium refuses to start as root with its sandbox.

    def __enter__(self) -> Browser:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        try:
            self._process.wait(timeout=ANSWER_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait(timeout=ANSWER_S)
        os.close(self._in)
        os.close(self._out)
        self._folder.cleanup()

    def open(self, url: str, width: int = 1400, height: int = 900, **media: str) -> Page:
        """Open a page in a tab of its own. `media` are features, such as `color_scheme="dark"`."""
        context = self.call("Target.createBrowserContext")["browserContextId"]
        target = self.call("Target.createTarget", url="about:blank", browserContextId=context)
        found = self.call("Target.attachToTarget", targetId=target["targetId"], flatten=True)
        page = Page(self, found["sessionId"], context)
        self._pages[found["sessionId"]] = page
        for domain in ("Page", "Runtime", "Network", "Log"):
            page.call(f"{domain}.enable")
        page.call("Page.setLifecycleEventsEnabled", enabled=True)
        page.call("Performance.enable", timeDomain="threadTicks")
        page.resize(width, height)
        page.prefer(**media)
        page.go(url)
        return page

    def call(self, method: str, session: str | None = None, **parameters: Any) -> Any:
        """Send a command to the browser and return its result."""
        self._number += 1
        number = self._number
        message: dict[str, Any] = {"id": number, "method": method, "params": parameters}
        if session is not None:
            message["sessionId"] = session
        os.write(self._out, json.dumps(message).encode() + b"\0")
        deadline = time.monotonic() + ANSWER_S
        while True:
            told = self._read(deadline, method)
            if told.get("id") == number:
                if "error" in told:
                    raise BrowserError(f"{method}: {told['error']['message']}")
                return told["result"]

    def listen(self, done: Callable[[], bool], what: str) -> None:
        """Take events until `done` returns True."""
        deadline = time.monotonic() + ANSWER_S
        while not done():
            self._read(deadline, what)

    def _read(self, deadline: float, what: str) -> Any:
        """Return the next message. Keep it for its page if it is an event."""
        while b"\0" not in self._buffer:
            left = deadline - time.monotonic()
            if left <= 0 or not select.select([self._in], [], [], left)[0]:
                raise BrowserError(f"{what}: no answer within {ANSWER_S:g} s")
            data = os.read(self._in, 1 << 20)
            if not data:
                raise BrowserError("The browser has ended.")
            self._buffer += data
        text, _, self._buffer = self._buffer.partition(b"\0")
        told = json.loads(text)
        if "method" in told and (page := self._pages.get(told.get("sessionId", ""))):
            page.take(told["method"], told["params"])
        return told


class Tab(ABC):
    """What a tab of any browser can do with scripts alone."""

    errors: list[str]

    @abstractmethod
    def js(self, expression: str) -> Any:
        """Return the value of an expression, True for an element. A promise is awaited."""

    def wait(self, condition: str, seconds: float = ANSWER_S / 2) -> Any:
        """Wait until a JavaScript expression is true, and return its value."""
        deadline = time.monotonic() + seconds
        while True:
            left = deadline - time.monotonic()
            look = WAIT.replace("LIMIT", f"{left * 1000:.0f}").replace("CONDITION", condition)
            try:
                found = self.js(look)
            except BrowserError as error:
                if "navigated" not in str(error):
                    raise
                found = None  # The page was loaded again meanwhile.
            if found:
                return found
            if time.monotonic() >= deadline:
                text = self.js("document.body?.innerText.slice(0, 1500)")
                raise BrowserError(f"not within {seconds:g} s: {condition}\n{self.errors}\n{text}")

    def text(self, selector: str = "body") -> str:
        """Return the visible text of the first element that matches, or ""."""
        return str(self.js(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''"))

    def click_button(self, text: str, within: str = "body", seconds: float = ANSWER_S / 2) -> None:
        """Click the button whose text begins like this, as soon as it is there."""
        buttons = f"[...document.querySelectorAll({json.dumps(within + ' button')})]"
        found = f"{buttons}.find(button => button.innerText.startsWith({json.dumps(text)}))"
        self.wait(f"{found} !== undefined", seconds)
        self.js(f"{found}.click()")

    def wait_for_text(self, text: str, seconds: float = ANSWER_S / 2) -> None:
        """Wait until the page shows a text."""
        self.wait(f"document.body.innerText.includes({json.dumps(text)})", seconds)


class Page(Tab):
    """A tab of Chromium."""

    def __init__(self, browser: Browser, session: str, context: str) -> None:
        self._browser, self._session, self._context = browser, session, context
        self.requested: list[str] = []
        """The address of each request that the page has sent."""
        self.loaded_bytes: dict[str, int] = {}
        """Size of each response that has ended, by address, as it came over the network."""
        self.errors: list[str] = []
        """Uncaught errors, and what the browser refused or reported."""
        self._addresses: dict[str, str] = {}
        self._loaded: set[str] = set()
        self._has_saved = False

    def call(self, method: str, **parameters: Any) -> Any:
        """Send a command of the DevTools protocol to this page."""
        return self._browser.call(method, self._session, **parameters)

    def take(self, method: str, told: dict[str, Any]) -> None:
        """Remember an event of the page."""
        if method == "Page.lifecycleEvent" and told["name"] == "DOMContentLoaded":
            self._loaded.add(told["loaderId"])
        elif method == "Network.requestWillBeSent":
            self.requested.append(told["request"]["url"])
            self._addresses[told["requestId"]] = told["request"]["url"]
        elif method == "Network.loadingFinished":
            address = self._addresses.get(told["requestId"], "")
            self.loaded_bytes[address] = int(told["encodedDataLength"])
        elif method == "Page.downloadProgress":
            self._has_saved = told["state"] == "completed"
        elif method == "Runtime.exceptionThrown":
            details = told["exceptionDetails"]
            self.errors.append(details.get("exception", {}).get("description", details["text"]))
        elif method == "Log.entryAdded" and told["entry"]["level"] == "error":
            entry = told["entry"]
            self.errors.append(f"{entry['text']} ({entry.get('url', '')})")

    def go(self, url: str) -> None:
        """Load an address, and wait until its scripts have run for the first time.

        An address that differs only behind the `#` is opened by the page that is there.
        """
        loader = self.call("Page.navigate", url=url).get("loaderId")
        if loader is not None:
            self._browser.listen(lambda: loader in self._loaded, f"loading {url}")

    def leave_by(self, script: str, documents: int = 1) -> None:
        """Run a script that navigates, and wait until this many documents have loaded."""
        count = len(self._loaded) + documents
        self.js(f"setTimeout(() => {{ {script} }})")
        self._browser.listen(lambda: len(self._loaded) >= count, f"the page after {script}")

    def resize(self, width: int, height: int) -> None:
        self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )

    def prefer(self, **media: str) -> None:
        """Set what the visitor prefers, such as `color_scheme="dark"`."""
        features = [
            {"name": f"prefers-{n.replace('_', '-')}", "value": v} for n, v in media.items()
        ]
        self.call("Emulation.setEmulatedMedia", features=features)

    def js(self, expression: str) -> Any:
        told = self.call(
            "Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True
        )
        if "exceptionDetails" in told:
            details = told["exceptionDetails"]
            raise BrowserError(details.get("exception", {}).get("description", details["text"]))
        value = told["result"].get("value")
        return True if value == {} else value  # This is all that the browser tells of an element.

    def busy_s(self) -> float:
        """Return the processor time that the page has used so far, in seconds.

        It hardly depends on what else runs on the machine.
        """
        metrics = self.call("Performance.getMetrics")["metrics"]
        return float(next(m["value"] for m in metrics if m["name"] == "TaskDuration"))

    def press(self, key: str, *held: str) -> None:
        """Press a key, such as "a", "Enter" or "Tab", perhaps while others are held."""
        code, text = KEYS.get(key, (ord(key[0].upper()), key) if len(key) == 1 else (0, ""))
        told: dict[str, Any] = {"key": key, "windowsVirtualKeyCode": code}
        told["modifiers"] = sum(MODIFIERS[name] for name in held)
        down = {"text": text} if text else {}
        self.call("Input.dispatchKeyEvent", type="keyDown", **down, **told)
        self.call("Input.dispatchKeyEvent", type="keyUp", **told)

    def write(self, text: str) -> None:
        """Type a text into the focused field."""
        self.call("Input.insertText", text=text)

    def point(self, selector: str) -> tuple[float, float]:
        """Move the mouse to the middle of the first element that matches."""
        where = self.wait(f"(() => {{{MIDDLE % json.dumps(selector)}}})()")
        self.call("Input.dispatchMouseEvent", type="mouseMoved", x=where[0], y=where[1])
        return where[0], where[1]

    def click(self, selector: str) -> None:
        """Click the middle of the first element that matches."""
        x, y = self.point(selector)
        for kind in ("mousePressed", "mouseReleased"):
            self.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def choose(self, *paths: Path) -> None:
        """Choose files in the page's first field for files, but not in one for folders."""
        found = self.call(
            "Runtime.evaluate",
            expression="document.querySelector('input[type=file]:not([webkitdirectory])')",
        )
        files = [str(path) for path in paths]
        self.call("DOM.setFileInputFiles", files=files, objectId=found["result"]["objectId"])

    def wait_for_download(self) -> None:
        """Wait until the browser has saved the last download of the page."""
        self._browser.listen(lambda: self._has_saved, "saving a download")

    def picture(self, path: Path, whole: bool = True) -> None:
        """Save a picture of the page as PNG. `whole` includes what one has to scroll to."""
        told = self.call("Page.captureScreenshot", captureBeyondViewport=whole)
        path.write_bytes(base64.b64decode(told["data"]))

    def close(self) -> None:
        self._browser.call("Target.disposeBrowserContext", browserContextId=self._context)


WAIT = """new Promise(done => {
  const until = performance.now() + Math.min(LIMIT, 5000);
  const look = () => {
    let found = null;
    try { found = CONDITION; } catch {}
    if (found || performance.now() > until) done(found instanceof Node || found || null);
    else setTimeout(look, 20);
  };
  look();
})"""
MIDDLE = """const found = document.querySelector(%s);
  if (!found) return null;
  found.scrollIntoView({block: "nearest"});
  const {x, y, width, height} = found.getBoundingClientRect();
  return width ? [x + width / 2, y + height / 2] : null;"""
