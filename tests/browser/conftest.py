"""Fixtures for tests in a real browser. Without Chromium they are skipped."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from tests.support.browser import Browser, Page
from tests.support.console_server import ConsoleServer
from tests.support.fake_cluster import MadeUpCluster
from tests.support.served_cluster import ServedCluster

Open = Callable[..., Page]


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run these tests among the live ones of the second tier."""
    for item in items:
        if "tests/browser" in item.path.as_posix():
            item.add_marker(pytest.mark.live)
            item.add_marker(pytest.mark.long)


@pytest.fixture
def serve() -> Iterator[Callable[[MadeUpCluster], ConsoleServer]]:
    """Return a function that serves the console with a made-up cluster."""
    with ExitStack() as stack:

        def start(cluster: MadeUpCluster) -> ConsoleServer:
            server = ConsoleServer(cluster)
            server.start()
            stack.callback(server.close)
            return server

        yield start


@pytest.fixture
def show(browser: Browser, serve: Callable[[MadeUpCluster], ConsoleServer]) -> Iterator[Open]:
    """Return a function that opens a page of a server or of a cluster.

    At the end no page may have had an error.
    """
    pages: list[Page] = []
    served = ExitStack()

    def open_page(
        shown: ServedCluster | MadeUpCluster | ConsoleServer, path: str = "", **options: Any
    ) -> Page:
        server = serve(shown) if isinstance(shown, MadeUpCluster) else shown
        if isinstance(server, ServedCluster):
            server.open()
            served.callback(server.close)
        page = browser.open(f"{server.url}#/{path}", **options)
        pages.append(page)
        page.wait("document.querySelector('main > :not(.late)')")
        return page

    yield open_page
    errors = [error for page in pages for error in page.errors if not is_expected(error)]
    for page in pages:
        page.close()
    served.close()
    assert errors == []


def is_expected(error: str) -> bool:
    """Return True for an error that the browser reports and that the page handles."""
    return any(part in error for part in ("/demo/state", "/v1/room", "ERR_", "status of 503"))
