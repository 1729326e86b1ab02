"""Keys with a chosen id and secret, rights in all buckets, and the rotation of a secret."""

import base64
import json
from typing import Any
from urllib.parse import quote

import pytest

from dynamo.features.access.keys import KeyExists
from dynamo.features.access.rules.signature_v4 import presign_query
from dynamo.text.keys import join_id_and_secret
from tests.support.cluster import API_PORT
from tests.support.s3 import ADMIN, WITH_KEYS, S3Cluster

SECRET = "pä ss.:/wörd"


class Store(S3Cluster):
    def api(self, method: str, path: str, body: Any = None, who: str = ADMIN) -> tuple[int, Any]:
        headers = {"Authorization": f"Bearer {who}", "Content-Type": "application/json"}
        data = b"" if body is None else json.dumps(body).encode()
        answer = self.ask(method, path, data, headers, port=API_PORT)
        return answer.status, json.loads(answer.body or "null")

    def signed(self, method: str, path: str, key_id: str, secret: str) -> str:
        """Send a request to the S3 port of n2. Return the code of its error, or ""."""
        now = self.cluster.wall_ms() / 1000
        query = presign_query(method.encode(), path.encode(), b"localhost", key_id, secret, now, 60)
        return self.ask(method, f"{path}?{query.decode()}", at="n2").code


@pytest.fixture(scope="module")
def store() -> Store:
    made = Store(2, **WITH_KEYS)
    assert made.api("PUT", "/v1/buckets/box", {})[0] == 201
    return made


@pytest.mark.parametrize(
    "key_id", ["admin", "a b c", "a/b/c", "a.b@x.org", "a:bc", "jürgen", "a%2Eb", "...", "x" * 255]
)
def test_each_id_that_minio_takes_works_in_each_kind_of_credential(
    store: Store, key_id: str
) -> None:
    store.make_key("", id=key_id, secret=SECRET)
    assert store.signed("PUT", "/box/k", key_id, SECRET) == "AccessDenied"
    store.api("PUT", f"/v1/buckets/box/keys/{quote(key_id, safe='')}", {"right": "write"})
    assert store.signed("PUT", "/box/k", key_id, SECRET) == ""
    assert store.signed("PUT", "/box/k", key_id, "another secret") == "SignatureDoesNotMatch"
    for text in (f"{key_id}.{SECRET}", join_id_and_secret(key_id, SECRET)):
        assert store.api("GET", "/v1/access", who=text)[1]["key"]["id"] == key_id
        assert store.api("GET", "/v1/access", who=text + "x")[1]["code"] == "wrong_secret"
    basic = {"Authorization": b"Basic " + base64.b64encode(f"{key_id}:{SECRET}".encode())}
    told = store.ask("GET", "/v1/access", headers=basic, port=API_PORT)
    assert json.loads(told.body)["key"]["id"] == key_id


@pytest.mark.parametrize(
    "wanted",
    [{"id": each} for each in ("", "ab", "a,b", " abc", "a\nb", "AllUsers", "x" * 256)]
    + [{"secret": each} for each in ("", "short", "two\nlines here")],
)
def test_an_id_or_a_secret_that_cannot_work_is_rejected(store: Store, wanted: Any) -> None:
    assert store.api("POST", "/v1/keys", wanted)[1]["code"] == "bad_parameter"


def test_only_one_concurrent_creation_of_a_key_id_succeeds(store: Store) -> None:
    results: list[Any] = []
    for name, node in store.cluster.nodes.items():
        making = node.access_setup.keys.make(
            "", None, create_buckets=False, key_id="twice", secret=f"the secret of {name}"
        )
        store.cluster.begin(making).addErrback(lambda f: f.trap(KeyExists)).addBoth(results.append)
    store.cluster.until(lambda: len(results) == 2, "both have ended")
    (made,) = (each for each in results if each is not KeyExists)
    assert store.signed("GET", "/", "twice", made.secret) == ""
    assert store.api("POST", "/v1/keys", {"id": "twice", "secret": made.secret})[0] == 201


def test_global_grant_covers_later_buckets_and_ends_with_its_key(store: Store) -> None:
    key = "all", SECRET
    store.make_key("", id="all", secret=SECRET)
    store.api("PUT", "/v1/keys/all/rights", {"right": "write", "prefix": "in/"})
    store.api("PUT", "/v1/buckets/later", {})
    assert store.signed("PUT", "/later/in/k", *key) == ""
    assert store.signed("PUT", "/later/out", *key) == "AccessDenied"
    assert store.signed("GET", "/later/in/k", *key) == "AccessDenied"
    assert store.api("GET", "/v1/buckets/later/keys")[1]["in_all_buckets"] == [
        {"key": "all", "right": "write", "prefix": "in/"}
    ]
    store.api("PUT", "/v1/keys/all/rights", {"right": "owner"})
    assert store.signed("PUT", "/later", *key) == "BucketAlreadyOwnedByYou"
    store.api("DELETE", "/v1/keys/all/rights?right=owner")
    assert store.signed("PUT", "/later", *key) == "BucketAlreadyExists"
    store.api("DELETE", "/v1/keys/all")
    assert store.make_key("", id="all", secret=SECRET, reuse_id=True)["in_all_buckets"] == []


def test_a_rotation_keeps_buckets_and_ends_the_old_secret_after_the_overlap(store: Store) -> None:
    first = store.make_key("app", id="app")["secret"]
    assert store.signed("PUT", "/own", "app", first) == ""

    def work(*secrets: str) -> list[bool]:
        return [not store.signed("PUT", "/own/k", "app", each) for each in secrets]

    second = store.api("POST", "/v1/keys/app/rotate", {"overlap": "5s"})[1]["secret"]
    assert work(first, second) == [True, True]
    # A client with the old secret gets no link that outlives it.
    link = store.api("POST", "/v1/links", {"bucket": "own", "key": "k"}, f"app.{first}")[1]["url"]
    path = link.removeprefix("http://localhost")
    assert store.ask("GET", path, port=API_PORT).status == 200
    store.cluster.pass_time(5)
    assert work(first, second) == [False, True]
    assert store.ask("GET", path, port=API_PORT).status == 403
    store.api("POST", "/v1/keys/app/rotate", {"secret": SECRET})
    assert work(second, SECRET) == [False, True]
    store.api("DELETE", "/v1/keys/app")
    assert store.api("POST", "/v1/keys/app/rotate", {})[0] == 404


@pytest.mark.parametrize(("queued_s", "code"), [(0, "AccessDenied"), (30, "")])
def test_a_presigned_url_does_not_expire_in_the_queue(
    store: Store, monkeypatch: pytest.MonkeyPatch, queued_s: int, code: str
) -> None:
    key_id = f"queued-{queued_s}"
    store.make_key("", id=key_id, secret=SECRET)
    signed_at = store.cluster.wall_ms() / 1000 - 30
    query = presign_query(b"GET", b"/", b"localhost", key_id, SECRET, signed_at, 10)
    monkeypatch.setattr("dynamo.http.request.Request.age_s", queued_s)
    assert store.ask("GET", f"/?{query.decode()}").code == code
