"""The client against servers with unusual certificates, framing and timing."""

import socket
import ssl
from contextlib import contextmanager
from http.client import parse_headers
from http.server import BaseHTTPRequestHandler, HTTPServer
from io import BytesIO
from pathlib import Path
from threading import Thread

import pytest

from dynamo.client import Client, Failure, node_client
from dynamo.client.login import Login, read_login, store_login
from dynamo.client.node_client import REAL_TIME
from dynamo.config.client_certificates import derive_client_ca_pems, issue_server_certificate
from dynamo.http.request_head import FIELDS_MAX
from tests.cli.conftest import _own_environment, store
from tests.client.test_library import FILE, client
from tests.support.scripted_node import FakeTime, Reply, run_command, scripted_node

__all__ = ["_own_environment", "client", "store"]

CHUNKED = b"HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n"


@pytest.fixture(autouse=True)
def _trust(_own_environment, monkeypatch) -> None:
    Path("ca.pem").write_bytes(derive_client_ca_pems(["secret"], "demo"))
    monkeypatch.setenv("DYNAMO_CA", "ca.pem")


def certified(host: str, secret: str = "secret") -> ssl.SSLContext:
    issued = issue_server_certificate(secret, "demo", [host], REAL_TIME.wall())
    Path("node.pem").write_bytes(issued.certificate + issued.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("node.pem")
    return context


@contextmanager
def client_that_gets(response: bytes, *, has_tls: bool = False):
    """Serve these bytes as soon as a request's headers have arrived, and hang up."""

    class Handler(BaseHTTPRequestHandler):
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            self.wfile.write(b"HTTP/1.0 204 OK\r\n\r\n" if self.path == "/" else response)

        do_PUT = do_GET

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if has_tls:
            server.socket = certified("127.0.0.1").wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.01,)).start()
        url = f"http{'s' * has_tls}://127.0.0.1:{server.server_port}"
        try:
            yield Client(url, timing=FakeTime().timing)
        finally:
            server.shutdown()


def test_a_chunked_response_is_whole_or_an_error(monkeypatch) -> None:
    monkeypatch.setattr(node_client, "BLOCK_BYTES", 1)
    with client_that_gets(CHUNKED) as client, pytest.raises(Failure, match="was closed"):
        client.request("GET", "/zip")
    with client_that_gets(CHUNKED + b"0\r\n\r\n") as client:
        assert client.request("GET", "/zip").body == b"abc"
        monkeypatch.setattr(node_client, "BODY_BYTES_MAX", 2)
        with pytest.raises(Failure, match="larger than"):
            client.request("GET", "/zip")


def test_a_file_with_over_100_metadata_entries_is_readable(client, store) -> None:
    metadata = {str(number): "v" for number in range(FIELDS_MAX)}
    headers = {f"X-Dynamo-Meta-{name}": value for name, value in metadata.items()}
    client.put("photos", "f", b"abc")
    stored = client.request("GET", FILE).headers
    headers |= {name: stored[name] for name in ("ETag", "Last-Modified", "X-Dynamo-Version")}
    store.prepare(f"GET {FILE}", *[Reply(200, b"abc", headers)] * 2)
    assert client.get("photos", "f").metadata == metadata
    assert run_command("cp", "photos/f", "./f", url=store.url).exit_code == 0
    assert Path("f").read_bytes() == b"abc"


def test_the_metadata_of_a_response_is_bounded() -> None:
    response = b"HTTP/1.1 200 OK\r\n" + b"X-Dynamo-Meta-a: b\r\n" * 3500 + b"\r\n"
    with client_that_gets(response) as client, pytest.raises(Failure, match="100 headers"):
        client.request("GET", FILE)


def test_too_many_headers_are_no_outage(client, store) -> None:
    store.prepare(f"GET {FILE}", Reply(200, b"", {f"h{number}": "" for number in range(101)}))
    with pytest.raises(Failure, match="100 headers"):
        client.get("photos", "f")
    assert len(store.requests("GET")) == 1


@pytest.mark.parametrize("has_tls", [False, True])
def test_the_early_refusal_of_an_upload_is_reported(has_tls) -> None:
    refusal = b'HTTP/1.1 413 No\r\nContent-Length: 20\r\n\r\n{"code":"too_large"}'
    with client_that_gets(refusal, has_tls=has_tls) as client, pytest.raises(Failure) as raised:
        client.request("PUT", FILE, bytes(32 << 20))
    assert raised.value.code == "too_large"


def test_the_timeout_for_a_response_grows_with_the_upload(store, monkeypatch) -> None:
    def record(sock, seconds) -> None:
        timeouts.append(seconds)
        original(sock, seconds)

    client = Client(store.url, timeout=15)
    timeouts = []
    original = socket.socket.settimeout
    monkeypatch.setattr(socket.socket, "settimeout", record)
    store.prepare(f"PUT {FILE}", Reply(200))
    for size, waited_s in ((2 << 20, 19), (1, 15)):
        client.request("PUT", FILE, bytes(size))
        assert timeouts[-2:] == [15, waited_s]


def test_a_rejected_certificate_is_an_error_only_without_another_address(store) -> None:
    with scripted_node(certified("127.0.0.1", "other")) as untrusted:
        assert Client([untrusted.url, store.url]).request("POST", "/readyz").status == 200
        with pytest.raises(Failure, match="is not trusted") as raised:
            Client(untrusted.url).buckets()
    assert not raised.value.is_temporary


@pytest.mark.parametrize(("name", "exit_code"), [("localhost", 0), ("other.test", 1)])
def test_a_member_may_have_a_certificate_for_the_name_that_the_user_gave(name, exit_code) -> None:
    with scripted_node(certified(name)) as member:
        member.prepare("POST /v1/cluster/leave", Reply(200, {}))
        member.prepare("GET /v1/buckets", Reply(200, {"buckets": []}))
        with scripted_node(certified("localhost")) as entry:
            entry.members = member.members
            url = entry.url.replace("127.0.0.1", "localhost")
            assert run_command("ring", "cancel", "n1", url=url).exit_code == exit_code
        assert run_command("ls", url=url).exit_code == exit_code


@pytest.mark.parametrize(("issuer", "exit_code"), [("nodes", 0), ("secret", 0), ("other", 1)])
def test_a_member_may_have_the_ca_that_the_balancer_reports(issuer, exit_code) -> None:
    with (
        scripted_node(certified("127.0.0.1", issuer)) as member,
        scripted_node(certified("127.0.0.1")) as balancer,
    ):
        member.prepare("POST /v1/cluster/leave", Reply(200, {}))
        balancer.members = member.members
        ca = derive_client_ca_pems(["nodes"], "demo").decode()
        balancer.prepare("GET /v1/secret/ca", Reply(200, {"ca": ca}))
        assert run_command("ring", "cancel", "n1", url=balancer.url).exit_code == exit_code


def test_retiring_a_ca_keeps_the_trust_in_the_balancer(store, monkeypatch) -> None:
    monkeypatch.delenv("DYNAMO_CA")
    balancer = issue_server_certificate(
        "other", "demo", ["store.test"], REAL_TIME.wall()
    ).certificate.decode()
    store_login(Login(store.url, ca=Path("ca.pem").read_text() + balancer))
    next_ca = derive_client_ca_pems(["next"], "demo").decode()
    store.prepare("GET /v1/secret", Reply(200, {"next_ca": next_ca}))
    store.prepare("DELETE /v1/secret/ca", Reply(200, {}))
    assert run_command("secret", "drop-ca", "--yes", url=store.url).exit_code == 0
    assert read_login().ca == balancer + next_ca


def test_headers_are_read_as_the_standard_library_does() -> None:
    head = (
        b"X-A: 1\r\nx-a:2 \r\nX-Empty:\r\nX-Folded: a\r\n\tb\r\nContent-Length: 3\r\n"
        b"X-Dynamo-Meta-b: \xc3\x85: c\nContent-Encoding: gzip\r\n\r\n"
    )
    interim = b"HTTP/1.1 100 Continue\r\nX-Interim: 1\r\n\r\n"
    with client_that_gets(interim + b"HTTP/1.0 200 OK\r\n" + head + b"abc") as client:
        response = client.request("GET", FILE)
    expected = parse_headers(BytesIO(head)).items()
    unfolded = [(name, value.replace("\r\n\t", " ")) for name, value in expected]
    assert (sorted(response.headers.items()), response.body) == (sorted(unfolded), b"abc")


def test_a_header_line_is_bounded() -> None:
    response = b"HTTP/1.1 200 OK\r\nX-Long: " + b"a" * 70_000 + b"\r\n\r\n"
    with client_that_gets(response) as client, pytest.raises(Failure):
        client.request("GET", FILE)


def test_an_authority_of_the_system_needs_no_key_usage() -> None:
    """`openssl req -x509` omits that extension, which only the strict mode requires."""
    context = Login().tls_context()
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
