"""A real node mirrors to stand-ins on loopback, and calls a webhook, through a proxy."""

import os
import subprocess
import sys

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.support.fake_providers import B2, R2, Aws, Ceph, OtherStore, Refusal, allow_only
from tests.support.processes import Cluster, free_ports, reactor, until
from tests.support.proxy import ProxyServer, with_tls
from tests.support.receiver import notification, rule

pytestmark = [pytest.mark.live, pytest.mark.long]


def listen(factory, ports: list) -> int:
    ports.append(reactor.listenTCP(0, factory, interface="127.0.0.1"))
    return ports[-1].getHost().port


def require_token(call) -> None:
    if (
        call.headers.get("x-amz-security-token") != "token"
        or "=backup.user/" not in call.headers["authorization"]
    ):
        raise Refusal(403, "InvalidAccessKeyId")


@pytest_twisted.ensureDeferred
async def test_a_node_serves_four_stores_and_a_webhook_with_a_proxy(tmp_path, monkeypatch):
    ports, hook = [], OtherStore(reactor)
    aws, *others = stores = [kind(reactor) for kind in (Aws, Ceph, R2, B2)]
    aws.rules += [require_token, allow_only(aws, "mine/")]
    secure, ca = with_tls(aws, "localhost", reactor)
    (tmp_path / "ca.pem").write_text(ca)
    aws_port, hook_port, (s3_port,) = listen(secure, ports), listen(hook, ports), free_ports(1)
    tunnel, forwarder = (ProxyServer(reactor, ("127.0.0.1", p)) for p in (aws_port, hook_port))
    direct = [f"127.0.0.1:{listen(store, ports)}" for store in others]
    monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{listen(tunnel, ports)}")
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{listen(forwarder, ports)}")
    monkeypatch.setenv("no_proxy", ",".join(direct))
    hook.post = lambda call: (200, {}, b"")
    settings = {
        "listen": {"s3": f"127.0.0.1:{s3_port}"},
        "events": {"webhooks": {"hook": {"url": f"http://127.0.0.1:{hook_port}/a/b"}}},
    }
    cluster = Cluster(tmp_path, ["n1"], settings)

    async def s3(method: str, path: str, body: bytes = b"", **headers: str) -> None:
        url = f"http://127.0.0.1:{s3_port}/box{path}"
        assert (await cluster.client.ask(method, url, body, headers)).status < 300

    async def arrives(files: dict[str, bytes]) -> None:
        async def look() -> bool:
            return all(store.bodies() == files for store in stores)

        await until(look, f"all stores have {files}")

    try:
        await cluster.start()
        await s3("PUT", "")
        await s3("PUT", "?notification", notification(rule()))
        await s3("PUT", "/mine/a", b"1", **{"x-amz-tagging": "a=b", "x-amz-meta-a": "Größe"})
        await s3("PUT", "/mine/empty")
        command = [sys.executable, "-m", "dynamo.cli", "mirror", "add", "box/mine/"]
        command += [f"https://localhost:{aws_port}", "--ca", str(tmp_path / "ca.pem")]
        env = {
            **os.environ,
            "DYNAMO_NODE": cluster["n1"].url,
            "DYNAMO_REMOTE_KEY": "backup%2Euser.secret",
            "DYNAMO_REMOTE_SESSION_TOKEN": "token",
        }
        done = await deferToThread(
            subprocess.run, command, env=env, capture_output=True, timeout=60
        )
        assert done.returncode == 0, done.stderr
        for name, place in enumerate(direct):
            url, add = f'{{"url": "http://{place}"}}', f'{{"remote": "{name}"}}'
            await cluster.ask("n1", "PUT", f"/v1/remotes/{name}", url.encode())
            await cluster.ask("n1", "POST", "/v1/buckets/box/mirrors", add.encode())
        await arrives({"mine/a": b"1", "mine/empty": b""})
        await s3("PUT", "/mine/a", b"2")
        await s3("DELETE", "/mine/empty")
        await arrives({"mine/a": b"2"})
        assert tunnel.heads[0].startswith(b"CONNECT localhost:")
        assert forwarder.heads[0].startswith(b"POST http://127.0.0.1:")
        assert b"ObjectCreated" in hook.calls[0].body
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()
        for port in ports:
            await port.stopListening()
