"""No error or audit entry repeats a secret, even if the client has sent it in the wrong place."""

from base64 import b64encode

import pytest

from dynamo.client import Client, Failure
from dynamo.text.redaction import redact_key_id
from tests.support.s3 import ADMIN, API_PORT, S3_PORT, WITH_KEYS, S3Cluster
from tests.support.signing import Signer

SECRET = "sesame-1234"
KEY = f"app.{SECRET}"
AS_ADMIN = {"Authorization": f"Bearer {ADMIN}"}

each_port = pytest.mark.parametrize(("port", "path"), [(API_PORT, "/v1/buckets"), (S3_PORT, "/")])


@pytest.fixture(scope="module")
def node() -> S3Cluster:
    node = S3Cluster(1, **WITH_KEYS)
    node.make_key("app", id="app", secret=SECRET)
    node.make_key("odd", id="odd", secret="with:a-colon")
    return node


def basic(credential: str) -> dict[str, str]:
    return {"Authorization": f"Basic {b64encode(credential.encode()).decode()}"}


@pytest.mark.parametrize("credential", [KEY, f"app:{SECRET}", "odd.with:a-colon", ADMIN])
def test_a_generated_client_may_send_its_credential_as_basic(node, credential) -> None:
    assert node.ask("GET", "/v1/buckets", b"", basic(credential), port=API_PORT).status == 200
    assert node.ask("GET", "/v1/buckets", b"", basic(credential[:-1]), port=API_PORT).status == 403


@each_port
def test_a_refused_login_is_not_repeated(node, port, path) -> None:
    now = node.cluster.wall_ms() / 1000
    for headers in (
        basic(f"unknown.{SECRET}"),
        basic(f"{KEY}:"),
        basic(f"{SECRET}:app"),
        {"Authorization": f"Bearer DK{'A' * 20}:{SECRET}.x"},
        {"Authorization": KEY},
        Signer(KEY, "x", "localhost").headers("GET", path, now=now),
        Signer(SECRET, "app", "localhost").headers("GET", path, now=now),
    ):
        response = node.ask("GET", path, b"", headers, port=port)
        assert response.status in (400, 403)
        assert SECRET.encode() not in response.body


def test_a_wrong_signature_shows_no_signed_secret(node) -> None:
    now = node.cluster.wall_ms() / 1000
    signer = Signer("app", "wrong", "localhost")
    secrets = dict.fromkeys(
        ["x-amz-security-token", "x-amz-server-side-encryption-customer-key"], SECRET
    )
    for response in (
        node.ask("GET", "/docs/f", b"", signer.headers("GET", "/docs/f", b"", secrets, now=now)),
        node.ask("GET", signer.link("GET", "/docs/f", now, X_Amz_Security_Token=SECRET)),
    ):
        assert "\nhost:localhost\n" in response.text("CanonicalRequest")
        assert SECRET.encode() not in response.body


def test_a_whole_key_in_place_of_its_id_is_not_repeated(node) -> None:
    for method, end in (("DELETE", ""), ("GET", ""), ("POST", "/rotate"), ("DELETE", "/rights")):
        response = node.ask(method, f"/v1/keys/{KEY}{end}", b"", AS_ADMIN, port=API_PORT)
        assert SECRET.encode() not in response.body
    log = node.ask("GET", "/v1/audit", b"", AS_ADMIN, port=API_PORT).body
    assert b"/v1/keys/(hidden)/rights" in log
    assert SECRET.encode() not in log


def test_an_invalid_secret_in_a_body_is_not_repeated(node) -> None:
    for method, path, body in (
        ("PUT", "/v1/token", b'{"token": "998877"}'),
        ("POST", "/v1/keys", b'{"secret": 998877}'),
    ):
        response = node.ask(method, path, body, AS_ADMIN, port=API_PORT)
        assert response.status == 400
        assert b"998877" not in response.body


@pytest.mark.parametrize("key_id", ["backup.user", "mobile application", "DK" + "A" * 20])
def test_an_ordinary_id_stays_visible(key_id) -> None:
    assert redact_key_id(key_id) == key_id


def test_the_client_does_not_repeat_the_password_in_an_address() -> None:
    with pytest.raises(Failure, match=r"'https://\(hidden\)@localhost/docs' is not"):
        Client(f"https://app:{SECRET}@localhost/docs")
