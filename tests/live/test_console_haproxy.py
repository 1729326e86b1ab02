"""The console behind TLS and the file that `dynamo connect haproxy` prints, in real browsers.

Only the file's ports, paths and user differ, and its lines for TLS are enabled. All users log in by
single sign-on, except in Firefox. A wait for a browser blocks the reactor, except in a thread.
"""

import hmac
import json
import re
from contextlib import closing
from random import Random

import pytest
import pytest_twisted
from PIL import Image
from twisted.internet import reactor
from twisted.internet.ssl import PrivateCertificate
from twisted.internet.threads import deferToThread
from twisted.web.server import Site

from dynamo.config.client_certificates import derive_client_ca_pems, issue_server_certificate
from tests.live.test_console_sign_in import NEEDS_PROVIDER, dynamo, running_provider, sign_in
from tests.support.balancers import KEY_ID, KEY_SECRET, TOKEN, BalancedCluster
from tests.support.firefox import running_firefox
from tests.support.live_webhook import Webhook
from tests.support.processes import SMALL_RING, Client, Cluster, free_ports, until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux", "haproxy")]

PART_BYTES = 5 << 20
OTHER_SECRET = "the secret of another company's cluster"
OTHER_CA = derive_client_ca_pems([OTHER_SECRET], "live").decode()
"""The authority of the mirror's target and of the webhook. The nodes do not trust it."""
DIALOG_IS_CLOSED = "!document.querySelector('dialog[open]')"


class ClusterBehindPrintedFile(BalancedCluster):
    async def render_balancer_file(self):
        self.balancer.has_stock_haproxy_settings = False
        printed = await deferToThread(dynamo, self, f"--node {self['n1'].url} connect haproxy")
        return printed.stdout


class SignedWebhook(Webhook):
    """A receiver that requires the token "a-token", and a signature with "a-secret"."""

    def render_POST(self, request):
        signature = hmac.digest(b"a-secret", request.content.read(), "sha256").hex()
        request.content.seek(0)
        sent = [request.getHeader(name) for name in ("Authorization", "X-Dynamo-Signature")]
        self.is_up = sent == ["Bearer a-token", f"sha256={signature}"]
        return super().render_POST(request)


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory):
    settings = {**SMALL_RING, "limits": {"max_object_bytes": PART_BYTES}}
    running = ClusterBehindPrintedFile(
        "haproxy", tmp_path_factory.mktemp("site"), settings=settings
    )
    try:
        await running.start()
        yield running
        assert running.tracebacks() == ""
    finally:
        await running.close()


@pytest_twisted.async_yield_fixture(scope="module")
async def page(cluster, browser):
    """A tab of Chromium in which olga has logged in, as the admin and the owner of all buckets."""
    console = f"{cluster.balancer.url}/"
    async with running_provider(cluster, console) as provider:
        for line in (
            f"issuer add Company {provider} --client-id public --ca {cluster.balancer.ca}",
            f"key trust {KEY_ID} --issuer Company --claim groups=staff",
            "key trust --admin --issuer Company --claim groups=operators",
        ):
            await deferToThread(dynamo, cluster, line)
        with closing(browser.open(console)) as page:
            sign_in(page, "Company", "olga")
            page.wait_for_text("olga (admin)")
            yield page
            assert [error for error in page.errors if "Failed to load resource" not in error] == []


@pytest.fixture(scope="module")
def other_certificate(tmp_path_factory):
    issued = issue_server_certificate(OTHER_SECRET, "live", ["localhost"], reactor.seconds())
    path = tmp_path_factory.mktemp("other") / "server.pem"
    path.touch(0o600)
    path.write_bytes(issued.certificate + issued.key)
    return path


@pytest_twisted.async_yield_fixture()
async def other_store(other_certificate, tmp_path):
    """A cluster of one node, with the bucket "copies" and the S3 address `s3_url`."""
    (port,) = free_ports(1)
    settings = {
        "tls": {"cert": str(other_certificate), "key": str(other_certificate)},
        "access": "keys",
        "cluster": {"secret": OTHER_SECRET, "admin_token": TOKEN, "partitions": 32},
        "bootstrap": {"key_id": "guest", "key_secret": "the-secret-of-guest"},
        "listen": {"s3": f"127.0.0.1:{port}"},
    }
    store = Cluster(tmp_path, ["m1"], settings, token=TOKEN)
    store["m1"].conf.chmod(0o600)
    (tmp_path / "ca.pem").write_text(OTHER_CA)
    store.client, store.s3_url = Client(tmp_path / "ca.pem"), f"https://localhost:{port}"
    try:
        await store.start()
        assert (await store.ask("m1", "PUT", "/v1/buckets/copies")).status == 201
        yield store
    finally:
        await store.close()


@pytest_twisted.async_yield_fixture()
async def webhook(other_certificate):
    receiver = SignedWebhook()
    options = PrivateCertificate.loadPEM(other_certificate.read_bytes()).options()
    server = reactor.listenSSL(0, Site(receiver), options, interface="127.0.0.1")
    receiver.url = f"https://localhost:{server.getHost().port}/hook"
    yield receiver
    await server.stopListening()


async def make_bucket(cluster, name):
    assert (await cluster.ask("n1", "PUT", f"/v1/buckets/{name}")).status == 201


def upload(tab, bucket, *paths):
    tab.js(f"location.hash = '#/files/{bucket}/'")
    tab.wait(f"document.querySelector('h1').innerText.includes('{bucket}')")
    tab.wait_for_text("Upload files")
    tab.choose(*paths)
    for path in paths:
        tab.wait(f"document.querySelector('.list [data-name={json.dumps(path.name)}]')")


def press(tab, selector):
    """Press a button as soon as it is there. The mouse would miss one that is being moved."""
    tab.wait(f"!document.querySelector({json.dumps(f'{selector}:enabled')}).click()")


def fill(tab, form, **fields):
    for name, text in fields.items():
        tab.wait(f"!document.querySelector('{form} [name={name}]').focus()")
        tab.write(text)


def open_setting(tab, bucket, name):
    tab.js(f"location.hash = '#/settings/{bucket}'")
    tab.wait(f"document.querySelector('.settings h1').innerText.includes('{bucket}')")
    press(tab, f"button[aria-label^='{name}: ']")


def submit(tab, **fields):
    """Type into the fields of the open dialog, and press its button."""
    tab.wait("document.querySelector('dialog[open] input')")
    tab.js("document.querySelector('dialog[open] details')?.setAttribute('open', '')")
    fill(tab, "dialog[open]", **fields)
    press(tab, "dialog[open] .buttons .main")


@NEEDS_PROVIDER
@pytest_twisted.ensureDeferred
async def test_a_file_is_uploaded_in_parts_and_downloaded(cluster, page, tmp_path):
    await make_bucket(cluster, "films")
    content = Random(1).randbytes(3 * PART_BYTES + 1)
    (tmp_path / "film.zip").write_bytes(content)
    upload(page, "films", tmp_path / "film.zip")
    assert set(re.findall(r"&part=(\d)", " ".join(page.requested))) == {"1", "2", "3", "4"}
    assert (await cluster.ask("n1", "GET", "/v1/buckets/films/uploads")).json()["uploads"] == []

    page.click(".list [data-name] a")
    link = page.wait("document.querySelector('.details a.main').href")
    assert link.startswith(f"{cluster.balancer.url}/")
    assert (await cluster.client.ask("GET", link)).body == content


@NEEDS_PROVIDER
@pytest_twisted.ensureDeferred
async def test_a_mirror_copies_over_tls(cluster, page, other_store, tmp_path):
    async def has_copy():
        as_guest = {"Authorization": "Bearer guest.the-secret-of-guest"}
        path = "/v1/buckets/copies/objects/plan.txt"
        return (await other_store.ask("m1", "GET", path, headers=as_guest)).body == b"the plan"

    await make_bucket(cluster, "plans")
    open_setting(page, "plans", "Mirrors")
    target = {"url": other_store.s3_url, "there": "copies"}
    submit(page, **target, key_id="guest", secret="the-secret-of-guest")
    page.wait("document.querySelector('dialog [role=alert]').innerText.includes('certificate')")
    submit(page, ca=OTHER_CA)
    page.wait(DIALOG_IS_CLOSED)

    (tmp_path / "plan.txt").write_text("the plan")
    upload(page, "plans", tmp_path / "plan.txt")
    await until(has_copy, "the file is copied")
    page.js("location.hash = '#/settings/plans'")
    page.wait_for_text("Up to date. 1 change sent")


@NEEDS_PROVIDER
@pytest_twisted.ensureDeferred
async def test_a_webhook_gets_signed_events_over_tls(cluster, page, webhook, tmp_path):
    def use_console():
        open_setting(page, "inbox", "Webhooks")
        submit(page, url=webhook.url, token="a-token", secret="a-secret", ca=OTHER_CA)
        page.wait_for_text("sends its events to the webhook")
        upload(page, "inbox", tmp_path / "letter.txt")
        page.js("location.hash = '#/settings/inbox'")
        page.wait_for_text("Up to date. 1 change sent")

    await make_bucket(cluster, "inbox")
    (tmp_path / "letter.txt").write_text("a letter")
    await deferToThread(use_console)
    assert {key: exists for key, (_, exists) in webhook.told.items()} == {"letter.txt": True}


@NEEDS_PROVIDER
@pytest_twisted.ensureDeferred
async def test_the_serving_node_is_reached_although_its_stream_makes_it_the_busiest(cluster, page):
    node = page.wait("document.querySelector('.seen-by b').innerText")
    page.js(f"location.hash = '#/node/{node}'")
    press(page, "[aria-label='Pause: Disk scrub']")
    page.wait("""document.querySelector("[aria-label='Resume: Disk scrub']")""")

    def list_tasks(name):
        headers = {"Authorization": f"Bearer {TOKEN}", "Dynamo-Node": name}
        return cluster.client.ask("GET", f"{cluster.balancer.url}/v1/background", headers=headers)

    for name in cluster.nodes:
        tasks = (await list_tasks(name)).json()["tasks"]
        assert any(task["state"] == "paused" for task in tasks) == (name == node)
    for unknown in ("n9", "%zz"):
        assert (await list_tasks(unknown)).code == "other_node"


@NEEDS_PROVIDER
def test_after_a_logout_the_issuer_asks_who_the_user_is(page):
    button = "[...document.querySelectorAll('button')].find(b => b.textContent === '%s')"
    page.leave_by(f"{button % 'Log out'}.click()")
    page.wait(button % "Continue with Company")
    page.leave_by(f"{button % 'Continue with Company'}.click()")
    assert page.js("location.pathname").startswith("/interaction/")
    page.leave_by("user.value = 'olga'; user.form.submit()")
    page.wait_for_text("olga (admin)")


@pytest.mark.needs("firefox")
@pytest_twisted.ensureDeferred
async def test_firefox_uploads_previews_and_changes_a_setting(cluster, tmp_path_factory, tmp_path):
    await make_bucket(cluster, "photos")
    Image.new("RGB", (40, 30), "red").save(tmp_path / "red.png")
    (tmp_path / "note.txt").write_text("Grüße <b>")
    (tmp_path / "large.zip").write_bytes(Random(2).randbytes(PART_BYTES + 1))
    files = sorted(tmp_path.iterdir())
    async with running_firefox(tmp_path_factory.mktemp("firefox")) as tab:
        tab.go(f"{cluster.balancer.url}/")
        fill(tab, ".login", username=KEY_ID, password=KEY_SECRET)
        tab.click_button("Log in")
        tab.wait("document.querySelector('.bucket-table')")

        upload(tab, "photos", *files)
        tab.click("[data-name='red.png'] a")
        tab.wait("document.querySelector('img.preview').naturalWidth === 40")
        tab.js("location.hash = '#/files/photos/note.txt'")
        tab.wait("document.querySelector('.details pre').innerText === 'Grüße <b>'")

        open_setting(tab, "photos", "Size limit")
        submit(tab, most="20 MB")
        tab.wait_for_text("At most 20 MB")
        assert tab.errors == []
        tab.reload()
        tab.wait_for_text("At most 20 MB")

    assert (await cluster.ask("n1", "GET", "/v1/buckets/photos")).json()["max_bytes"] == 20_000_000
    for path in files:
        stored = await cluster.ask("n1", "GET", f"/v1/buckets/photos/objects/{path.name}")
        assert stored.body == path.read_bytes()


@pytest_twisted.ensureDeferred
async def test_a_decommission_is_cancelled_although_the_balancer_avoids_its_node(cluster):
    async def post(node, path, body=b"{}"):
        headers = {"Authorization": f"Bearer {TOKEN}", "Dynamo-Node": node}
        headers["Content-Type"] = "application/json"
        answer = await cluster.client.ask(
            "POST", f"{cluster.balancer.url}/v1/{path}", body, headers
        )
        assert answer.status < 300, answer

    async def is_avoided():
        states = re.findall(
            rf"Server nodes/{leaver} is (UP|DOWN)", cluster.balancer.log.read_text()
        )
        return states[-1:] == ["DOWN"]

    async def has_settled():
        return (await cluster.ask(leaver, "GET", "/v1/cluster")).json()["change"] is None

    leaver, *others = cluster.nodes
    for name in others:
        await post(name, "background/transfer/pause")
    await post(leaver, "cluster/leave", b'{"force": true}')
    await until(is_avoided, "the balancer avoids the leaving node")
    await post(leaver, "cluster/leave", b'{"cancel": true}')
    for name in others:
        await post(name, "background/transfer/resume")
    await until(has_settled, "the decommission is undone")


@NEEDS_PROVIDER
@pytest_twisted.ensureDeferred
async def test_the_console_outlives_the_decommission_of_its_node(cluster, page):
    """This test comes last, because the node does not return."""
    node = page.wait("document.querySelector('.seen-by b').innerText")
    page.js(f"location.hash = '#/node/{node}'")
    page.click_button("Decommission")
    page.click_button(f"Decommission {node}", "dialog")
    assert await cluster[node].ended() == 0
    page.wait(f"document.querySelector('.seen-by b').innerText !== '{node}'")
    page.wait_for_text(f"{node} has left the cluster")
    assert "not responding" not in page.text()
