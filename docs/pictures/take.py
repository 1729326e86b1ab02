"""Takes the pictures of the console for the README and its guide: `make pictures`.

It starts a demo of five nodes in a temporary folder, stores some files, kills a node, and opens the
pages in a headless Chromium. The demo has no access keys, so a single node shows the pages that
need them. The texts look best with the font Inter (on Debian: fonts-inter).
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from secrets import token_hex
from urllib.error import HTTPError, URLError
from urllib.parse import quote
from urllib.request import Request, urlopen

import yaml
from PIL import Image

from tests.support.browser import Browser, Page
from tests.support.processes import free_ports

HERE = Path(__file__).parent
NODES = 5
READY_S = 120.0
TRAFFIC_S = 45.0
"""Seconds of traffic before the first picture, so that its lines have a shape."""

AWAY_S = 12.0
"""Seconds between the death of a node and its picture."""

SIZE = (1280, 940)
BYTES_MAX = 100_000

HARBOUR = """<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 300">
<defs><linearGradient id="sky" x2="0" y2="1"><stop stop-color="#2b3660"/>
<stop offset=".55" stop-color="#b9667f"/><stop offset="1" stop-color="#f6b26b"/>
</linearGradient></defs>
<path fill="url(#sky)" d="M0 0h720v190H0z"/><circle cx="500" cy="172" r="40" fill="#ffd98e"/>
<path fill="#26304f" d="M0 190h720v110H0z"/>
<path fill="#7d6a68" d="M478 190h44l24 110h-92z"/>
<path fill="#141a2e" d="M90 176h96l-16 24h-64zM136 70v104l-40-6zM140 90l36 80-36 4z"/>
<path fill="#141a2e" d="M262 182h60l-10 16h-40zM290 112v68l-24-4zM293 126l22 52-22 2z"/></svg>"""
FILES = {
    "harbour at dusk.svg": HARBOUR.encode(),
    "2026/regatta/start.jpg": b"1" * 81_000,
    "holidays/lighthouse.jpg": b"2" * 64_000,
    "pier.jpg": b"3" * 2_810_000,
    "pier, fog.jpg": b"4" * 2_240_000,
    "regatta.mp4": b"5" * 11_900_000,
    "tide table.pdf": b"6" * 220_000,
    "lighthouse.txt": b"The lamp turns once in nine seconds.\n",
}
NOTES = (b"Meet at the pier at nine.\n", b"Meet at the pier at ten, and bring bread.\n")
BUCKETS_AND_KEYS = """
buckets:
  backups:
  photos: {versioning: true, keep_old: 30d, max: 500GB}
keys:
  gallery: {secret_env: SECRET, read: [photos], write: [photos/uploads/]}
  indexer: {secret_env: SECRET, read: [photos]}
  restic: {secret_env: SECRET, read: [backups], write: [backups]}
"""


@contextmanager
def demo(folder: Path) -> Iterator[tuple[str, str]]:
    """Run a demo, and give the addresses of its page and of the first node."""
    page, *ports = free_ports(1 + 2 * NODES)
    seeds = [f"127.0.0.1:{port}" for port in ports[NODES:]]
    confs = []
    for number in range(NODES):
        name = f"n{number + 1}"
        told = {
            "node": {"name": name, "data_dir": name, "zone": f"z{number + 1}"},
            "listen": {"api": f"127.0.0.1:{ports[number]}", "cluster": seeds[number]},
            "cluster": {"name": "demo", "seeds": seeds},
            "gossip": {"profile": "local"},
            "access": "local",
        }
        confs.append(folder / f"{name}.yaml")
        confs[-1].write_text(yaml.safe_dump(told))
    command = [sys.executable, "-m", "dynamo.demo", "--port", str(page), *map(str, confs)]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    try:
        yield f"http://127.0.0.1:{page}/", f"http://127.0.0.1:{ports[0]}/"
    finally:
        process.terminate()
        process.wait()


@contextmanager
def node_with_keys(folder: Path, admin_token: str) -> Iterator[str]:
    """Run a node that has `BUCKETS_AND_KEYS`, and give the address of its console."""
    api, cluster = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = {
        "node": {"name": "n1", "data_dir": "with-keys"},
        "listen": {"api": api, "cluster": cluster},
        "access": "keys",
    }
    (folder / "node.yaml").write_text(yaml.safe_dump(settings))
    dynamo = Path(sys.executable).with_name("dynamo")
    env = os.environ | {"DYNAMO_ADMIN_TOKEN": admin_token, "SECRET": token_hex(16)}
    process = subprocess.Popen([dynamo, "start"], cwd=folder, env=env, stdout=subprocess.DEVNULL)
    try:
        subprocess.run(
            [dynamo, "apply", "-", "--node", api],
            input=BUCKETS_AND_KEYS.encode(),
            env=env,
            stdout=subprocess.DEVNULL,
            check=True,
        )
        yield f"http://{api}/"
    finally:
        process.terminate()
        process.wait()


def send(method: str, url: str, body: bytes | None = None, **headers: str) -> None:
    """Send a request. Raise `HTTPError` if the answer is no success."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    with urlopen(Request(url, body, named, method=method), timeout=30) as answer:
        answer.read()


def context_of_missing(url: str) -> str:
    """Return the context with which a client can store a file that does not exist yet."""
    try:
        send("GET", url)
    except HTTPError as missing:
        return str(missing.headers["X-Dynamo-Context"])
    raise AssertionError(f"{url} exists already.")


def wait_until_ready(base: str) -> None:
    """Wait until the demo's traffic runs, which begins when all nodes are up."""
    until = time.monotonic() + READY_S
    while time.monotonic() < until:
        try:
            with urlopen(f"{base}demo/state", timeout=5) as answer:
                if json.load(answer)["load"]["done"]:
                    return
        except URLError:
            pass
        time.sleep(0.5)
    raise SystemExit(f"The demo was not ready after {READY_S:g} s.")


def store_files(base: str) -> None:
    """Store the files of the picture. Two clients write one of them at the same time."""
    bucket = f"{base}v1/buckets/photos"
    for name in ("photos", "backups", "site"):
        send("PUT", f"{base}v1/buckets/{name}")
    for name, body in FILES.items():
        send("PUT", f"{bucket}/objects/{quote(name)}", body)
    notes = f"{bucket}/objects/notes.md"
    context = context_of_missing(notes)
    for body in NOTES:
        send("PUT", notes, body, X_Dynamo_Context=context)


def save(page: Page, name: str, color_scheme: str = "light") -> None:
    """Save the page with a palette of 256 colors, which makes the file much smaller."""
    page.prefer(color_scheme=color_scheme)
    path = HERE / f"{name}.png"
    page.js("document.activeElement.style.outline = 'none'")
    page.picture(path, whole=False)
    with Image.open(path) as picture:
        reduced = picture.convert("RGB").quantize(method=Image.Quantize.MAXCOVERAGE, kmeans=1)
    reduced.save(path, optimize=True)
    size = path.stat().st_size
    print(f"{path.relative_to(Path.cwd())}: {size // 1000} kB")
    assert size < BYTES_MAX, "This picture is too large for the repository."


def take_demo_pictures(browser: Browser, folder: Path) -> None:
    with demo(folder) as (base, node):
        wait_until_ready(base)
        store_files(base)
        page = browser.open(base, *SIZE)
        page.wait("document.querySelector('.nodes td')")
        time.sleep(TRAFFIC_S)
        send("POST", f"{base}demo/kill", b'{"name":"n3"}', Content_Type="application/json")
        page.wait("document.querySelector('h1').innerText.startsWith('n3 is down')", 30)
        time.sleep(AWAY_S)
        save(page, "cluster")
        save(page, "cluster-dark", "dark")
        page.close()
        page = browser.open(f"{node}#/files/photos/harbour%20at%20dusk.svg", *SIZE)
        page.wait("document.querySelectorAll('.holders li').length === 3", 30)
        page.wait("document.querySelector('.preview').naturalWidth", 30)
        time.sleep(1)
        save(page, "files")
        page.close()


def take_admin_pictures(browser: Browser, folder: Path) -> None:
    admin_token = token_hex(32)
    with node_with_keys(folder, admin_token) as node:
        page = browser.open(f"{node}#/keys/gallery", 1100, 740)
        page.wait("document.querySelector('input[name=token]')")
        page.click("input[name=token]")
        page.write(admin_token)
        page.press("Enter")
        page.wait_for_text("New secret")
        save(page, "keys")
        page.js("location.hash = '#/settings/photos'")
        page.wait_for_text("Size limit")
        save(page, "settings")
        page.close()


def main() -> None:
    print("Starting nodes...", flush=True)
    with tempfile.TemporaryDirectory() as folder, Browser() as browser:
        take_admin_pictures(browser, Path(folder))
        take_demo_pictures(browser, Path(folder))


if __name__ == "__main__":
    main()
