"""Tests of webhooks with real nodes, sockets and TLS."""

import io
import os
import subprocess
import sys
from pathlib import Path

import pytest
import pytest_twisted
from PIL import Image
from twisted.internet import reactor
from twisted.internet.ssl import PrivateCertificate
from twisted.internet.threads import deferToThread
from twisted.web.resource import Resource
from twisted.web.server import Site

from dynamo.config.client_certificates import derive_client_ca_pems, issue_server_certificate
from dynamo.features.deliveries.http_client.client import HttpClientFactory
from dynamo.features.deliveries.interfaces import DeliveryFailed
from tests.support.fork_server import die_with_parent
from tests.support.processes import ROOT, Cluster, free_ports, until
from tests.support.receiver import notification, rule

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest_twisted.ensureDeferred
async def test_the_thumbnail_maker_gets_what_it_missed_although_the_sender_dies(
    tmp_path: Path,
) -> None:
    port, *s3_ports = free_ports(4)
    (tmp_path / "secret").write_text("a long random text\n")
    webhook = {"url": f"http://127.0.0.1:{port}/", "secret_file": str(tmp_path / "secret")}
    own = {f"n{n}": {"listen": {"s3": f"127.0.0.1:{s3}"}} for n, s3 in enumerate(s3_ports, 1)}
    cluster = Cluster(tmp_path, settings={"events": {"webhooks": {"hook": webhook}}}, own=own)
    photo, path, maker = io.BytesIO(), "objects/a%20b%2B%C3%A4.png", None
    Image.new("RGB", (1024, 512), "red").save(photo, "PNG")

    async def find_failing():
        (found,) = (await cluster.ask("n1", "GET", "/v1/deliveries")).json()["deliveries"]
        return found if found["state"] == "failing" else None

    async def find_thumbnail(status: int):
        answer = await cluster.ask(other, "GET", f"/v1/buckets/thumbnails/{path}")
        return answer if answer.status == status else None

    try:
        await cluster.start()
        bucket = f"http://127.0.0.1:{s3_ports[0]}/photos"
        assert (await cluster.client.ask("PUT", bucket)).status == 200
        asked = await cluster.client.ask("PUT", f"{bucket}?notification", notification(rule()))
        assert asked.status == 200
        await cluster.ask("n1", "PUT", f"/v1/buckets/photos/{path}", photo.getvalue())
        failing = await until(find_failing, "the webhook fails")
        assert failing["last_error"] == f"Connection refused by 127.0.0.1:{port}."
        cluster[failing["member"]].kill()
        other = min(set(own) - {failing["member"]})
        maker = subprocess.Popen(
            [sys.executable, str(ROOT / "examples" / "thumbnails.py"), str(port)],
            env={**os.environ, "NODE": cluster[other].url, "SECRET_FILE": webhook["secret_file"]},
            stdout=subprocess.PIPE,
            preexec_fn=die_with_parent,
        )
        assert b"Waiting for events" in await deferToThread(maker.stdout.readline)
        small = await until(lambda: find_thumbnail(200), "the thumbnail is made")
        assert Image.open(io.BytesIO(small.body)).size == (256, 128)
        assert (await cluster.client.ask("POST", webhook["url"], b"{}")).status == 403
        await cluster.ask(other, "DELETE", f"/v1/buckets/photos/{path}")
        await until(lambda: find_thumbnail(404), "the thumbnail is deleted")
        assert cluster.tracebacks() == ""
    finally:
        if maker is not None:
            maker.kill()
            maker.communicate()
        await cluster.close()


@pytest_twisted.ensureDeferred
async def test_only_a_trusted_certificate_for_the_right_host_is_accepted() -> None:
    issued, page = (
        issue_server_certificate("secret", "c", ["localhost"], reactor.seconds()),
        Resource(),
    )
    page.isLeaf, page.render = True, lambda request: b"hi"
    options = PrivateCertificate.loadPEM(issued.certificate + issued.key).options()
    server = reactor.listenSSL(0, Site(page), options, interface="127.0.0.1")
    own: list[tuple[str, int]] = []
    http, port = HttpClientFactory(reactor, own), server.getHost().port
    right, wrong = (derive_client_ca_pems([each], "c").decode() for each in ("secret", "other"))

    def ask(host: str, ca: str, body: bytes = b""):
        return http.make_client(f"https://{host}:{port}", ca=ca).request(b"GET", b"/", {}, body)

    try:
        assert (await ask("localhost", wrong + right, bytes(3_000_000))).body == b"hi"
        for host, ca, why in (
            ("localhost", "", "No trusted authority"),
            ("localhost", wrong, "No trusted authority"),
            ("127.0.0.1", right, "Its subjectAltName does not include 127.0.0.1"),
        ):
            with pytest.raises(DeliveryFailed, match=f"certificate is not valid. {why}"):
                await ask(host, ca)
        own.append(("0.0.0.0", port))
        with pytest.raises(DeliveryFailed, match="is a port of this cluster"):
            await ask("localhost", right)
    finally:
        http.close()
        await server.stopListening()
