"""How quickly the console loads over a slow link, and draws a thousand members."""

from __future__ import annotations

import argparse
import sys
from contextlib import closing

from tests.support.browser import Browser, find_chromium
from tests.support.console_server import ConsoleServer
from tests.support.made_up_cluster import MadeUpCluster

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


def report(what: str, ms: float, target_ms: int) -> None:
    print(f"{what}: {ms:.0f} ms (target {target_ms} ms{'' if ms < target_ms else ', MISSED'})")


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    if find_chromium() is None:
        sys.exit("This benchmark needs Chromium. On Debian: apt install chromium")
    with Browser() as browser:
        with closing(ConsoleServer(MadeUpCluster(3))) as server:
            server.start()
            page = browser.open("about:blank")
            page.call("Network.emulateNetworkConditions", offline=False, **SLOW_LINK)
            page.go(server.url)
            shown_ms = page.wait("document.querySelector('.ring .place') && performance.now()")
            report("First page at 1 Mbit/s", shown_ms, 3000)
            page.close()
        with closing(ConsoleServer(MadeUpCluster(1000, partitions=65536, zones=10))) as server:
            server.start()
            page = browser.open(server.url)
            page.wait("document.querySelector('.nodes td') && document.querySelector('.place')")
            first_s = page.busy_s()
            report("CPU time to draw 1,000 members", 1000 * first_s, 1000)
            page.js(REDRAW.replace("COUNT", str(UPDATES)))
            report("CPU time of an update", 1000 * (page.busy_s() - first_s) / UPDATES, 16)
            page.close()


if __name__ == "__main__":
    main()
