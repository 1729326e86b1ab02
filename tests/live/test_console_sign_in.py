"""Single sign-on with Chromium, through round-robin nginx, against npm's `oidc-provider`."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from dynamo.cli.commands.connect import BALANCERS
from tests.features.access.policies import allow, document
from tests.support.balancers import KEY_ID, TOKEN, BalancedCluster
from tests.support.fork_server import die_with_parent
from tests.support.processes import free_ports, until

ROOT = Path(__file__).parents[2]
TOOLS = ROOT / ".venv-tools"
SECRET = "a secret: with+odd%characters"

NEEDS_PROVIDER = pytest.mark.skipif(
    not (shutil.which("node") and (TOOLS / "node_modules/oidc-provider").is_dir()),
    reason="Node.js or oidc-provider is not installed",
)

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("linux", "chromium", "nginx"),
    NEEDS_PROVIDER,
]


@pytest_twisted.async_yield_fixture()
async def cluster(tmp_path, monkeypatch):
    configure = BALANCERS["nginx"]
    monkeypatch.setitem(BALANCERS, "nginx", lambda n: configure(n).replace("least_conn;", ""))
    running = BalancedCluster("nginx", tmp_path, ["n1", "n2"])
    try:
        await running.start()
        yield running
    finally:
        await running.close()


@pytest_twisted.async_yield_fixture()
async def provider(cluster):
    async with running_provider(cluster, f"{cluster.balancer.url}/") as url:
        yield url


@asynccontextmanager
async def running_provider(cluster, console):
    """Run the provider with a certificate of the balancer's private CA, and yield its URL."""
    (port,) = free_ports(1)
    url = f"https://127.0.0.1:{port}"
    script = ROOT / "tests/support/oidc_provider/provider.mjs"
    certificate = cluster.balancer.folder / "balancer.pem"
    command = ["node", script, str(port), certificate, console, SECRET]
    process = subprocess.Popen(command, cwd=TOOLS, preexec_fn=die_with_parent)

    async def is_ready():
        assert process.poll() is None
        return (await cluster.client.ask("GET", f"{url}/jwks")).status == 200

    try:
        await until(is_ready, "the provider is ready")
        yield url
    finally:
        process.kill()
        process.wait()


def dynamo(cluster, line, stdin="", status=0):
    command = [sys.executable, "-m", "dynamo.cli", *line.split()]
    env = {**os.environ, **cluster.client_variables()}
    done = subprocess.run(
        command, input=stdin, env=env, capture_output=True, text=True, check=False
    )
    assert done.returncode == status, done.stderr
    return done


def configure(cluster, provider):
    """Add a public and a confidential client. Return the ID of the public client's rule."""
    add = f"issuer add Company {provider} --client-id public"
    assert "certificate" in dynamo(cluster, add, status=1).stderr
    ca = f"--ca {cluster.balancer.ca}"
    dynamo(cluster, f"{add} {ca}")
    options = "--audience store --client-id confidential --client-secret-file -"
    dynamo(cluster, f"issuer add Operations {provider} {options} {ca}", f"{SECRET}\n")
    dynamo(cluster, "key make reports")
    for key, group in (("--admin", "operators"), (KEY_ID, "staff"), ("reports", "finance")):
        added = dynamo(cluster, f"key trust {key} --issuer Operations --claim groups={group}")
    assert "AWS_ENDPOINT_URL_STS=https://127.0.0.1:" in added.stdout
    added = dynamo(cluster, f"key trust {KEY_ID} --issuer Company --claim groups=staff --json")
    rule = json.loads(added.stdout)["id"]
    assert rule in dynamo(cluster, "issuer ls").stdout
    return rule


def sign_in(page, issuer, user):
    page.call("Network.clearBrowserCookies")
    button = f"[...document.querySelectorAll('button')].find(b => b.innerText.endsWith('{issuer}'))"
    page.wait(f"{button} !== undefined")
    page.leave_by(f"{button}.click()")
    page.leave_by(f"user.value = '{user}'; user.form.submit()")


@pytest_twisted.ensureDeferred
async def test_users_sign_in_through_a_round_robin_balancer(cluster, provider, browser):
    rule = await deferToThread(configure, cluster, provider)
    assert (await cluster.ask("n1", "PUT", "/v1/buckets/shared")).status == 201
    assert (
        await cluster.ask("n1", "PUT", "/v1/buckets/shared/objects/plan.txt", b"x")
    ).status == 200
    console = f"{cluster.balancer.url}/"
    with closing(browser.open(f"{console}?code=stale&state=other")) as page:
        page.wait_for_text("not started in this tab")
        sign_in(page, "Company", "")
        page.wait_for_text("Company refused the login: <b>cancelled</b>")
        sign_in(page, "Company", "guest")
        page.wait_for_text("groups is missing; sub is 'guest'")

        page.js("location.hash = '#/files/shared/'")
        sign_in(page, "Company", "ann")
        page.wait_for_text("plan.txt")
        assert page.js("location.href") == f"{console}#/files/shared/"
        assert "Keys" not in page.text("nav")
        credential = page.js("JSON.parse(sessionStorage['dynamo-credentials']).key")

    with closing(browser.open(console)) as page:
        sign_in(page, "Operations", "olga")
        page.click_button("reports")
        page.wait_for_text("olga (admin)")
        assert "logged in as olga" in page.js("document.body.textContent")

    await deferToThread(dynamo, cluster, f"key untrust {rule}")
    with closing(browser.open(console)) as page:
        page.wait_for_text("Continue with Company")
        page.js(f"sessionStorage['dynamo-credentials'] = JSON.stringify({{key: '{credential}'}})")
        page.leave_by("location.reload()", documents=2)  # Logging out reloads it again.
        page.wait_for_text("trust rule or issuer was removed")
        page.js(f"document.querySelector('[name=token]').value = {json.dumps(TOKEN)}")
        page.click_button("Log in")
        page.wait_for_text("Activity")


def configure_private_folders(cluster, provider):
    own_prefix = {"StringLike": {"s3:prefix": "${Company:sub}/*"}}
    policy = document(
        allow("GetObject PutObject DeleteObject", "home/${Company:sub}/*"),
        allow("ListBucket", "home", Condition=own_prefix),
    )
    dynamo(cluster, f"issuer add Company {provider} --client-id public --ca {cluster.balancer.ca}")
    dynamo(cluster, "bucket make home")
    dynamo(cluster, "key make people")
    dynamo(cluster, "key policy people -", json.dumps(policy))
    dynamo(cluster, "key trust people --issuer Company --claim groups=staff")


@pytest_twisted.ensureDeferred
async def test_a_user_of_private_folders_lands_in_their_own(cluster, provider, browser, tmp_path):
    await deferToThread(configure_private_folders, cluster, provider)
    (tmp_path / "notes.txt").write_text("notes")
    with closing(browser.open(f"{cluster.balancer.url}/")) as page:
        sign_in(page, "Company", "ann")
        page.wait_for_text("There is nothing in this folder.")
        assert page.js("location.hash") == "#/files/home/ann/"
        assert page.text(".visitor .cut") == "ann"
        page.wait("performance.getEntries().some(({name}) => name.includes('/deleted?'))")
        page.choose(tmp_path / "notes.txt")
        page.wait("document.querySelector('.list table')?.innerText.includes('notes.txt')")
        assert sum("/deleted?" in url for url in page.requested) == 1

        page.click("h1 a.up")
        page.wait("document.querySelector('.bucket-table')")
        assert "New bucket" not in page.text()
        assert page.js("document.querySelector('.bucket-table a').hash") == "#/files/home/ann/"
        page.js("location.hash = '#/files/home/olga/'")
        page.wait_for_text("may not list 'home/olga/'")
        page.click(".own-folders a")
        page.wait("location.hash === '#/files/home/ann/'")
