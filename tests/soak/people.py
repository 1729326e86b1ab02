"""Follows the guide's recipe for private folders in Chromium through nginx, and offboards a user.

It needs `make test-clients` for `oidc-provider` and the balancer's ports 443, 9443, 8080
and 9080. For these, run it as root, or in a network namespace (`unshare -rn`) with loopback up.
"""

import re
import shlex
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.internet.task import react
from twisted.internet.threads import deferToThread

from tests.live.test_console_sign_in import ROOT, dynamo, running_provider, sign_in
from tests.support.balancers import BalancedCluster
from tests.support.browser import Browser

RUNNING_CLIENT = """
import select, sys
from botocore.exceptions import ClientError

def is_refused(call, **arguments):
    try:
        call(Bucket="keycloak-home", **arguments)
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"] == 403

own, other = sys.argv[1:]
assert is_refused(s3.get_object, Key=f"{other}/{other}.txt")
assert is_refused(s3.put_object, Key=f"{other}/new")
assert is_refused(s3.delete_object, Key=f"{other}/{other}.txt")
assert is_refused(s3.list_objects_v2, Prefix=f"{other}/")
assert is_refused(s3.list_objects_v2)
print(s3.meta.endpoint_url, flush=True)
count = 0
while not select.select([sys.stdin], [], [], 0)[0] or count < 200:
    s3.put_object(Bucket="keycloak-home", Key=f"{own}/count", Body=b"%d" % count)
    response = s3.get_object(Bucket="keycloak-home", Key=f"{own}/count")
    assert response["Body"].read() == b"%d" % count
    count += 1
print(2 * count)
"""


def follow_recipe(cluster, provider, folder):
    guide = (ROOT / "docs/guides/single-sign-on.md").read_text()
    recipe = guide.partition("## Private folders")[2].partition("###")[0]
    (folder / "home.json").write_text(next(p for p in recipe.split("\n\n") if "Statement" in p))
    dynamo(cluster, f"issuer add Keycloak {provider} --client-id public --ca {cluster.balancer.ca}")
    for line in re.findall(r"(?m)^    dynamo (.*)", recipe):
        dynamo(cluster, line.replace("home.json", shlex.quote(str(folder / "home.json"))))


def upload(page, user, folder):
    """Log in, and upload a file into the user's own folder."""
    sign_in(page, "Keycloak", user)
    page.wait(f"location.hash === '#/files/keycloak-home/{user}/'")
    page.wait_for_text("Upload files")
    (folder / f"{user}.txt").write_text(user)
    page.choose(folder / f"{user}.txt")
    page.wait(f"document.querySelector('table')?.innerText.includes('{user}.txt')")


def start_client(cluster, page, user, other):
    """Check the other folder in the console, and run the console's example for boto3."""
    page.js("location.hash = '#/files/keycloak-home/'")
    page.wait_for_text(other)
    page.click_button("Use it from programs")
    page.click_button("boto3")
    page.wait_for_text("aws_session_token")
    example = page.text("dialog code").partition("s3.upload_file")[0]
    page.press("Escape")
    page.js(f"location.hash = '#/files/keycloak-home/{other}/'")
    page.wait_for_text("may not list")
    assert f"{other}.txt" not in page.text()
    command = [sys.executable, "-c", example + RUNNING_CLIENT, user, other]
    env = {"AWS_CA_BUNDLE": cluster.balancer.ca, "AWS_MAX_ATTEMPTS": "1"}
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    client = subprocess.Popen(command, env=env, text=True, **pipes)
    assert client.stdout.readline().strip() == cluster.balancer.s3_url, client.communicate("")
    return client


def check(cluster, provider, folder):
    follow_recipe(cluster, provider, folder)
    console = f"{cluster.balancer.url}/"
    with Browser() as browser, closing(browser.open(console)) as ann:
        upload(ann, "ann", folder)
        with closing(browser.open(console)) as olga:
            upload(olga, "olga", folder)
            leaving = start_client(cluster, ann, "ann", "olga")
            staying = start_client(cluster, olga, "olga", "ann")
            dynamo(cluster, "issuer logout Keycloak ann")
            assert "logged out their holder" in leaving.stderr.read()
            leaving.communicate()
            count, errors = staying.communicate("")
            assert staying.returncode == 0, errors
            olga.js("location.hash = '#/files/keycloak-home/olga/'")
            olga.wait_for_text("olga.txt")
        ann.js("location.hash = '#/files/keycloak-home/ann/'")
        ann.wait_for_text("logged out their holder")
    print(f"ann is logged out. The client of olga made {int(count)} requests, and none failed.")


async def main(reactor):
    with TemporaryDirectory() as folder:
        cluster = BalancedCluster("nginx", Path(folder), ["n1", "n2"])
        cluster.balancer.use_ports({port: port for port in cluster.balancer.ports})
        try:
            await cluster.start()
            async with running_provider(cluster, "https://127.0.0.1/") as provider:
                await deferToThread(check, cluster, provider, Path(folder))
        finally:
            await cluster.close()


if __name__ == "__main__":
    react(main)
