"""The application in `examples/web` works in Chromium, with the store behind nginx and TLS."""

import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import httpx
import pytest

from tests.clients.s3_server import COMMAND_S, run, wait_for
from tests.clients.usual_work import Samples
from tests.support.balancers import BalancedCluster
from tests.support.browser import Browser, Page
from tests.support.processes import ROOT

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.needs("linux", "nginx")]

EXAMPLE = ROOT / "examples/web"
VIDEO = Path(__file__).with_name("video.webm")
"""From `ffmpeg -f lavfi -i testsrc=d=10:s=64x36:r=1 -c:v libvpx -g 5 -b:v 2k video.webm`."""

PLAYER = "document.querySelector('video')"


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[httpx.Client]:
    """Return a visitor who is logged in. Only the origin with `localhost` has a CORS rule."""
    folder = tmp_path_factory.mktemp("web")
    cluster = BalancedCluster("nginx", folder, ["n1"])
    with ExitStack() as stack:
        stack.callback(lambda: wait_for(cluster.close()))
        wait_for(cluster.start())
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        port = listener.getsockname()[1]
        declaration = (EXAMPLE / "store.yaml").read_text()
        (folder / "store.yaml").write_text(declaration.replace("host:8080", f"host:{port}"))
        env = {**os.environ, "HOME": str(folder), "APP_SECRET": "the-secret-of-the-application"}
        dynamo = Path(sys.executable).with_name("dynamo")
        run(dynamo, "apply", "store.yaml", cwd=folder, env=env | cluster.client_variables())
        env |= {
            "APP_PASSWORD": "demo",
            "DYNAMO_NODE": cluster["n1"].url,
            "DYNAMO_CA": str(cluster.balancer.ca),
            "STORE_PUBLIC_URL": cluster.balancer.url,
        }
        command = [sys.executable, "-m", "uvicorn", "app:app", "--fd", str(listener.fileno())]
        process = subprocess.Popen(command, cwd=EXAMPLE, env=env, pass_fds=[listener.fileno()])
        listener.close()
        stack.callback(process.wait)
        stack.callback(process.kill)
        url = f"http://127.0.0.1:{port}"
        with httpx.Client(base_url=url, auth=("me", "demo"), timeout=COMMAND_S) as visitor:
            yield visitor


def log_in(browser: Browser, host: str, app: httpx.Client) -> closing[Page]:
    page = browser.open(f"http://me:demo@{host}:{app.base_url.port}/")
    page.wait("document.querySelector('input:enabled')")
    return closing(page)


def test_the_page_uploads_plays_and_seeks(app, browser, tmp_path: Path) -> None:
    video = shutil.copy(VIDEO, tmp_path / "été #1 100%.webm")
    with log_in(browser, "localhost", app) as page:
        page.choose(video)
        page.wait_for_text(f"Stored {video.name}.")
        page.wait(f"{PLAYER}.duration >= 10")
        page.js(f"{PLAYER}.muted = true; {PLAYER}.currentTime = 7; {PLAYER}.play()")
        page.wait(f"{PLAYER}.currentTime > 7.2")
        assert page.js(f"{PLAYER}.played.start(0)") >= 6
        assert any(url.startswith("https://") for url in page.requested)
        download = app.get(page.js("document.querySelector('li:has(video) a').pathname"))
    assert (download.content, download.headers["Content-Type"]) == (
        VIDEO.read_bytes(),
        "video/webm",
    )


def test_an_origin_without_a_rule_reads_and_changes_nothing(app, browser, tmp_path: Path) -> None:
    app.put("/files/note.txt", content=b"old").raise_for_status()
    link = json.dumps(app.get("/videos/note.txt").headers["Location"])
    read = f"fetch({link}).then(response => response.text(), error => error.name)"
    (tmp_path / "note.txt").write_text("new")
    with log_in(browser, "127.0.0.1", app) as page:
        assert page.js(read) == "TypeError"
        page.choose(tmp_path / "note.txt")
        page.wait_for_text("The upload failed")
    with log_in(browser, "localhost", app) as page:
        assert page.js(read) == "old"


def test_a_private_file_streams_both_ways(app, samples: Samples) -> None:
    content = samples.large.read_bytes()
    assert app.get("/files/large").status_code == 404
    assert app.put("/files/large", content=content).status_code == 204
    download = app.get("/files/large")
    assert download.content == content
    assert download.headers["Content-Length"] == str(len(content))
    assert app.get("/files/large", auth=("me", "wrong")).status_code == 401


def test_the_example_and_typical_calls_pass_strict_type_checks(tmp_path: Path) -> None:
    (tmp_path / "calls.py").write_text(
        "from contextlib import closing\n"
        "from typing import BinaryIO\n"
        "from dynamo.client import Client\n"
        "closing(Client().stream('bucket', 'key'))\n"
        "file: BinaryIO = Client().open('bucket', 'key')\n"
    )
    run(sys.executable, "-m", "mypy", "--strict", EXAMPLE / "app.py", "calls.py", cwd=tmp_path)
