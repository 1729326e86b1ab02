"""The HTTP API that serves the console's files."""

import gzip
import re
from urllib.parse import urljoin

from twisted.internet.task import Clock

from dynamo.features.console.api import ConsoleApi
from dynamo.http.site import site
from tests.support.http import Client

BROWSER = {"Accept": "text/html,application/xhtml+xml,*/*;q=0.8"}


def client() -> Client:
    api = ConsoleApi("n1", "<demo>")
    return Client(site(api.app, reactor=Clock(), wall_clock=lambda: 0.0, body_limit=100))


def test_a_browser_gets_the_console_with_all_files_that_it_names() -> None:
    node = client()
    page = node.ask("GET", "/", headers=BROWSER)
    assert (page.status, page.headers["content-type"]) == (200, "text/html; charset=utf-8")
    named = re.findall(r'(?:src|href)="(console/[^"]+)"', page.body.decode())
    assert len(named) >= 3
    for path in named:
        assert node.ask("GET", f"/{path}").status == 200
        assert node.ask("HEAD", f"/{path}").status == 200


def test_a_page_may_not_load_anything_from_elsewhere() -> None:
    policy = client().ask("GET", "/", headers=BROWSER).headers["content-security-policy"]
    assert policy.startswith("default-src 'none'; script-src 'self';")
    assert "unsafe" not in policy


def test_cached_file_is_not_sent_again() -> None:
    node = client()
    first = node.ask("GET", "/console/app.js")
    known = {"If-None-Match": first.headers["etag"]}
    again = node.ask("GET", "/console/app.js", headers=known)
    assert (again.status, again.body) == (304, b"")


def test_files_are_compressed_for_clients_that_can_unpack_them() -> None:
    node = client()
    plain = node.ask("GET", "/console/app.js")
    packed = node.ask("GET", "/console/app.js", headers={"Accept-Encoding": "gzip, br"})
    assert packed.headers["content-encoding"] == "gzip"
    assert gzip.decompress(packed.body) == plain.body
    assert packed.headers["etag"] != plain.headers["etag"]
    known = {"If-None-Match": packed.headers["etag"], "Accept-Encoding": "gzip"}
    assert node.ask("GET", "/console/app.js", headers=known).status == 304


def test_the_folder_of_the_files_leads_to_the_console_also_behind_a_proxy() -> None:
    for path in ("/console", "/console/", "/console/index.html"):
        answer = client().ask("GET", path, headers=BROWSER)
        found = urljoin(f"https://proxy/store{path}", answer.headers["location"])
        assert (answer.status, found) == (303, "https://proxy/store/")


def test_other_files_are_not_served() -> None:
    node = client()
    for path in ("nothing.js", "../errors.py", "vendor", "vendor/lit-html.LICENSE"):
        assert node.ask("GET", f"/console/{path}").status == 404


def test_non_browser_clients_get_json_with_the_node_name() -> None:
    told = client().ask("GET", "/").json()
    assert (told["service"], told["node"], told["cluster"]) == ("dynamo", "n1", "<demo>")
