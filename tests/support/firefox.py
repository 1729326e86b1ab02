"""A headless Firefox with one tab, driven over WebDriver BiDi.

    async with running_firefox(folder) as tab:
        tab.go("http://127.0.0.1:8001/")
        tab.wait_for_text("Files")

A test that uses it has the marker `needs("firefox")`.
"""

import itertools
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from websockets.sync.client import ClientConnection, connect

from tests.support.browser import ANSWER_S, MIDDLE, BrowserError, Tab
from tests.support.fork_server import die_with_parent
from tests.support.processes import until

PREFERENCES = {
    # Firefox would contact its maker. Loopback needs no DNS.
    "network.dns.disabled": True,
    "network.proxy.type": 0,
    # One tab needs no further processes.
    "dom.ipc.processPrelaunch.enabled": False,
    "fission.autostart": False,
}

EVALUATE = """(async () => {
  const value = await (%s);
  return JSON.stringify(value instanceof Node || (value ?? null));
})()"""


class FirefoxTab(Tab):
    """The tab. It accepts any certificate."""

    def __init__(self, connection: ClientConnection) -> None:
        self.errors = []
        self._connection = connection
        self._numbers = itertools.count()
        self._call("session.new", capabilities={"alwaysMatch": {"acceptInsecureCerts": True}})
        self._call("session.subscribe", events=["log.entryAdded"])
        self._context = self._call("browsingContext.getTree")["contexts"][0]["context"]

    def _call(self, method: str, **parameters: Any) -> Any:
        number = next(self._numbers)
        self._connection.send(json.dumps({"id": number, "method": method, "params": parameters}))
        deadline = time.monotonic() + ANSWER_S
        while True:
            message = json.loads(self._connection.recv(deadline - time.monotonic()))
            if message["type"] == "error":
                raise BrowserError(f"{method}: {message['message']}")
            if message.get("id") == number:
                return message["result"]
            if message["params"]["level"] == "error":
                self.errors.append(message["params"]["text"])

    def _evaluate(self, expression: str) -> Any:
        target = {"context": self._context}
        outcome = self._call(
            "script.evaluate", expression=expression, target=target, awaitPromise=True
        )
        if outcome["type"] == "exception":
            raise BrowserError(outcome["exceptionDetails"]["text"])
        return outcome["result"]

    def _perform(self, device: str, actions: list[dict[str, Any]]) -> None:
        source = {"type": device, "id": device, "actions": actions}
        self._call("input.performActions", context=self._context, actions=[source])

    def js(self, expression: str) -> Any:
        return json.loads(self._evaluate(EVALUATE % expression)["value"])

    def go(self, url: str) -> None:
        self._call("browsingContext.navigate", context=self._context, url=url, wait="interactive")

    def reload(self) -> None:
        self._call("browsingContext.reload", context=self._context, wait="interactive")

    def click(self, selector: str) -> None:
        """Click the middle of the first element that matches."""
        x, y = self.wait(f"(() => {{{MIDDLE % json.dumps(selector)}}})()")
        presses = [{"type": kind, "button": 0} for kind in ("pointerDown", "pointerUp")]
        self._perform("pointer", [{"type": "pointerMove", "x": x, "y": y}, *presses])

    def write(self, text: str) -> None:
        """Type a text into the focused field."""
        strokes = itertools.product(text, ("keyDown", "keyUp"))
        self._perform("key", [{"type": kind, "value": letter} for letter, kind in strokes])

    def choose(self, *paths: Path) -> None:
        """Choose files in the page's first field for files, but not in one for folders."""
        field = self._evaluate("document.querySelector('input[type=file]:not([webkitdirectory])')")
        files = [str(path) for path in paths]
        self._call("input.setFiles", context=self._context, element=field, files=files)


@asynccontextmanager
async def running_firefox(folder: Path) -> AsyncIterator[FirefoxTab]:
    """Run Firefox with an empty profile in `folder`."""
    lines = [f'user_pref("{name}", {json.dumps(value)});\n' for name, value in PREFERENCES.items()]
    (folder / "user.js").write_text("".join(lines))
    options = ["--headless", "--no-remote", "--remote-debugging-port=0", "--profile", str(folder)]
    log = folder / "log"
    with log.open("wb") as out:
        process = subprocess.Popen(
            ["firefox", *options, "about:blank"],
            stdout=out,
            stderr=out,
            env={**os.environ, "HOME": str(folder), "TZ": "UTC"},
            process_group=0,
            preexec_fn=die_with_parent,
        )

    async def find_address() -> list[str]:
        assert process.poll() is None, log.read_text()
        return re.findall(r"WebDriver BiDi listening on (\S+)\n", log.read_text())

    try:
        (address,) = await until(find_address, "Firefox listens")
        with connect(
            f"{address}/session", proxy=None, open_timeout=ANSWER_S, ping_interval=None
        ) as connection:
            yield FirefoxTab(connection)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
