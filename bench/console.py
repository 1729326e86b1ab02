"""How quickly the console loads over a slow link, and draws a thousand members."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.browser import Browser, find_chromium
from tests.support.console_server import ConsoleServer
from tests.support.fake_cluster import MadeUpCluster
from tests.support.processes import START_S, TWISTD, Process

UPDATES = 40
SLOW_LINK = {"latency": 100, "downloadThroughput": 125_000, "uploadThroughput": 125_000}

REDRAW = """import(new URL("console/app.js", location)).then(({redraw}) => new Promise(done => {
  let left = COUNT;
  const next = () => {
    redraw();
    requestAnimationFrame(() => left-- ? next() : done(true));
  };
  next();
}))"""
"""Draws the page in so many frames, one after the other."""


@contextmanager
def running_node() -> Iterator[str]:
    """Start a real node, and yield its URL."""
    with TemporaryDirectory() as folder:
        node = Process("n1", Path(folder), {})
        node.command = TWISTD
        node.configure([])
        node.start()
        try:
            deadline = time.monotonic() + START_S
            while "The cluster was bootstrapped" not in node.log_text():
                if not node.running or time.monotonic() > deadline:
                    sys.exit(f"The node did not start:\n{node.log_text()}")
                time.sleep(0.1)
            yield node.url
        finally:
            node.kill()


def report(what: str, ms: float) -> None:
    print(f"{what}: {ms:.0f} ms")


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    if find_chromium() is None:
        sys.exit("This benchmark needs Chromium. On Debian: apt install chromium")
    with Browser() as browser:
        with running_node() as url:
            page = browser.open("about:blank")
            page.call("Network.emulateNetworkConditions", offline=False, **SLOW_LINK)
            page.go(url)
            shown_ms = page.wait("document.querySelector('.ring .place') && performance.now()")
            report("First page at 1 Mbit/s", shown_ms)
            page.close()
        with closing(ConsoleServer(MadeUpCluster(1000, partitions=65536, zones=10))) as server:
            server.start()
            page = browser.open(server.url)
            page.wait("document.querySelector('.nodes td') && document.querySelector('.place')")
            first_s = page.busy_s()
            report("CPU time to draw 1,000 members", 1000 * first_s)
            page.js(REDRAW.replace("COUNT", str(UPDATES)))
            report("CPU time of an update", 1000 * (page.busy_s() - first_s) / UPDATES)
            page.close()


if __name__ == "__main__":
    main()
