"""Links to a real node in a browser: players, stored scripts, and pages of other origins."""

import json
from pathlib import Path

import pytest
import pytest_twisted
import urllib3

from dynamo.text.manage_header import manage_headers
from tests.support.processes import Cluster, free_ports
from tests.support.signing import Signer

pytestmark = pytest.mark.needs("chromium")

KEY_ID, SECRET = "owner", "a-long-secret"
FILM = Path(__file__).with_name("ten_seconds.webm")
PLAYER = "document.querySelector('video')"
SCRIPTED = b'<svg xmlns="http://www.w3.org/2000/svg"><script>window.hasRun = true</script></svg>'


class Store:
    """The bucket `box`, as its owner uses it."""

    def __init__(self, url, s3_host):
        self.url = url
        self.s3_host = s3_host

    def ask(self, method, path, content_type="application/json", **options):
        headers = {"Authorization": f"Bearer {KEY_ID}.{SECRET}", "Content-Type": content_type}
        headers |= manage_headers(method, f"/v1/{path}")
        url = f"{self.url}/v1/{path}"
        response = urllib3.request(method, url, headers=headers, timeout=60, **options)
        assert response.status == 200, response.data
        return response

    def link(self, key, **fields):
        return self.ask("POST", "links", json={"bucket": "box", "key": key, **fields}).json()["url"]

    def share(self, key, content, content_type):
        """Store a file, and yield a link for each port."""
        self.ask("PUT", f"buckets/box/objects/{key}", content_type, body=content)
        yield self.link(key)
        signer = Signer(KEY_ID, SECRET, self.s3_host)
        target = signer.link("GET", f"/box/{key}", now=None, X_Amz_Expires="3600")
        yield f"http://{self.s3_host}{target}"


@pytest_twisted.async_yield_fixture(scope="module")
async def store(tmp_path_factory):
    s3_host = f"127.0.0.1:{free_ports(1)[0]}"
    token = "the-admin-token-of-the-tests"
    settings = {
        "access": "keys",
        "cluster": {"admin_token": token, "partitions": 16},
        "listen": {"s3": s3_host},
        "bootstrap": {"key_id": KEY_ID, "key_secret": SECRET, "buckets": ["box"]},
    }
    cluster = Cluster(tmp_path_factory.mktemp("links"), ["n1"], settings, token=token)
    try:
        await cluster.start()
        yield Store(cluster.url_for("n1"), s3_host)
    finally:
        await cluster.close()


@pytest.fixture
def page(browser):
    opened = browser.open("about:blank", 500, 300)
    yield opened
    opened.close()


def test_a_shared_video_plays_and_seeks(store, page):
    for link in store.share("film", FILM.read_bytes(), "video/webm"):
        page.go(link)
        page.wait(f"{PLAYER}.duration === 10")
        page.js(f"{PLAYER}.muted = true; {PLAYER}.currentTime = 7; {PLAYER}.play()")
        page.wait(f"{PLAYER}.currentTime > 7")
        assert page.js(f"{PLAYER}.seekable.end(0)") == 10


def test_a_stored_script_does_not_run_whatever_its_type(store, page):
    content_types = ("text/html", "image/svg+xml", "video/webm", "video/webm;a, text/html")
    for number, content_type in enumerate(content_types):
        for link in store.share(f"script{number}", SCRIPTED, content_type):
            page.go(link)
            assert page.js("window.hasRun") is None, content_type


def test_only_a_page_with_a_rule_uses_links(store, page):
    def fetch(url, **options):
        request = f"fetch({json.dumps(url)}, {json.dumps(options)})"
        return page.js(f"{request}.then(response => response.status, () => 'blocked')")

    site = store.url.replace("127.0.0.1", "app.localhost")
    rule = {"origins": [site], "methods": ["GET", "PUT"], "headers": ["*"]}
    store.ask("PUT", "buckets/box/settings", json={"cors": [rule]})
    upload = store.link("note", method="PUT", content_type="text/plain", max_bytes=3)
    download = store.link("note")

    page.go(f"{site}/healthz")
    assert fetch(upload, method="PUT", body="one") == 200
    assert fetch(upload, method="PUT", body="three") == 413
    assert fetch(download) == 200
    assert fetch(download, credentials="include") == "blocked"
    assert fetch(download, headers={"Authorization": f"Bearer {KEY_ID}.{SECRET}"}) == "blocked"

    page.go(site.replace("app.", "other.") + "/healthz")
    assert fetch(download) == "blocked"
    assert fetch(upload, method="PUT", body="two") == "blocked"
    assert store.ask("GET", "buckets/box/objects/note").data == b"one"


def test_another_origin_embeds_links_and_public_files_but_no_private_file(store, page):
    def loads(kind, url):
        return page.js(f"""new Promise(resolve => document.body.append(Object.assign(
            document.createElementNS("http://www.w3.org/1999/xhtml", "{kind}"),
            {{src: "{url}", onload: () => resolve(true), onerror: () => resolve(false)}})))""")

    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Statement": [statement | {"Resource": "arn:aws:s3:::box/public.svg"}]}
    store.ask("PUT", "buckets/box/settings", json={"policy": json.dumps(policy)})
    store.ask("PUT", "buckets/box/objects/private.js", "text/javascript", body=b"secret = 1")
    store.ask("PUT", "buckets/box/objects/public.svg", "image/svg+xml", body=SCRIPTED)
    links = list(store.share("private.svg", SCRIPTED, "image/svg+xml"))
    files = f"{store.url}/file/box"

    page.go(files.replace("://", f"://{KEY_ID}:{SECRET}@") + "/private.js")
    page.go(f"{store.url}/healthz")
    assert loads("img", f"{files}/private.svg")  # The browser remembers the password.

    page.go(f"http://{store.s3_host}/")
    assert not loads("script", f"{files}/private.js")
    assert not loads("img", f"{files}/private.svg")
    for url in (f"{files}/public.svg", *links):
        assert loads("img", url), url


def test_an_expired_link_shows_a_page_that_fits_a_phone(store, page):
    page.resize(360, 640)
    for host, path in ((store.url[7:], "/v1/buckets/box/objects/a"), (store.s3_host, "/box/a")):
        link = f"http://{host}" + Signer(KEY_ID, SECRET, host).link("GET", path, now=0)
        page.go(link)
        assert page.text("h1") == "This link has expired"
        assert page.js("document.documentElement.scrollWidth") <= 360
    page.go(f"{store.url}/healthz")
    refusal = f"fetch({json.dumps(store.link('a')[:-1])}).then(response => response.json())"
    assert page.js(refusal)["code"] == "wrong_signature"
