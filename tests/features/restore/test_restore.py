"""Old versions and the settings of buckets through `/v1`, in a cluster that S3 clients use too."""

import base64
import hashlib
import json
from urllib.parse import quote

import pytest

from dynamo.features.restore import contents, service
from dynamo.text.timestamps import timestamp
from tests.support.cluster import API_PORT
from tests.support.s3 import ADMIN, MIB, WITH_KEYS, S3Cluster


class Box:
    """The bucket `box` with versioning, and a client of `/v1`."""

    def __init__(self, size=1, **settings):
        self.s3 = S3Cluster(size, **settings)
        self.credential = ADMIN if "access" in settings else None
        assert self.ask("PUT", "", {"conflicts": "latest"}).status == 201
        self.set(versioning="on")

    def ask(self, method, path, body=b""):
        headers = {"Content-Type": "application/json"}
        if self.credential:
            headers["Authorization"] = f"Bearer {self.credential}"
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        return self.s3.ask(method, f"/v1/buckets/box{path}", data, headers, port=API_PORT)

    def json(self, method, path, body=b""):
        answer = self.ask(method, path, body)
        assert answer.status == 200, answer
        return json.loads(answer.body)

    def refusal(self, method, path, body=b""):
        answer = self.ask(method, path, body)
        return answer.status, json.loads(answer.body).get("code")

    def set(self, **settings):
        return self.json("PUT", "/settings", settings)

    def write(self, **files):
        """Store files, or delete those that are None. Two underscores stand for a slash."""
        for name, body in files.items():
            path = f"/objects/{name.replace('__', '/')}"
            assert self.ask("DELETE" if body is None else "PUT", path, body or b"").status < 300
        self.s3.cluster.pass_time(0.01)

    def now(self):
        """Return a moment at which nothing is written."""
        self.s3.cluster.pass_time(0.01)
        moment = timestamp(self.s3.cluster.wall_ms())
        self.s3.cluster.pass_time(0.01)
        return moment

    def versions(self, key):
        return self.json("GET", f"/versions/{quote(key)}")["versions"]

    def files(self):
        keys = [file["key"] for file in self.json("GET", "/objects")["objects"]]
        return {key: self.ask("GET", f"/objects/{key}").body for key in keys}

    def restore(self, **wanted):
        outcomes, following = {}, ""
        while following is not None:
            told = self.json("POST", "/restore", {**wanted, "start_after": following})
            outcomes |= {file["key"]: file["outcome"] for file in told["files"]}
            following = told["next"]
        return outcomes


@pytest.mark.long
def test_deleted_prefix_is_listed_and_restored_in_batches(monkeypatch):
    monkeypatch.setattr(service, "CHANGED_MAX", 2)
    monkeypatch.setattr(contents, "PAGE_SIZE", 2)
    box, large = Box(3), bytes(range(256)) * 1000
    box.write(a__1=b"old", a__2=large, a__b__3=b"", ab=b"other", kept__x=b"x", kept__y=b"y")
    box.write(a__1=b"new")
    box.write(a__1=None, a__2=None, a__b__3=None, ab=None, kept__y=None, never=None)
    box.write(a__1=None)
    deleted = box.json("GET", "/deleted")
    assert (deleted["prefixes"], [file["key"] for file in deleted["objects"]]) == (["a/"], ["ab"])
    restored = dict.fromkeys(("a/1", "a/2", "a/b/3"), "restored")
    assert box.restore(prefix="a/", dry_run=True) == restored
    assert list(box.files()) == ["kept/x"]
    before = box.versions("a/1")
    assert box.restore(prefix="a/") == restored
    assert box.files() == {"a/1": b"new", "a/2": large, "a/b/3": b"", "kept/x": b"x"}
    assert [v["id"] for v in box.versions("a/1")[1:]] == [v["id"] for v in before]
    assert set(box.restore(prefix="a/").values()) == {"unchanged"}


def test_prefix_is_restored_to_a_point_in_time_and_back():
    box = Box()
    box.write(changed=b"1", gone=b"1", same=b"1", earlier=b"1")
    box.write(earlier=None)
    then, was = box.versions("earlier")[0]["modified"], box.files()
    box.write(changed=b"2", gone=None, new=b"2")
    later, became = box.versions("new")[0]["modified"], box.files()
    assert box.restore(prefix="", as_of=then) == {
        **dict.fromkeys(("changed", "gone"), "restored"),
        **dict.fromkeys(("same", "earlier"), "unchanged"),
        "new": "newer",
    }
    assert box.files() == {**was, "new": b"2"}
    assert box.restore(prefix="", as_of=then, delete_newer=True)["changed"] == "unchanged"
    assert box.files() == was
    box.restore(prefix="", as_of=later, delete_newer=True)
    assert box.files() == became


def test_a_version_is_opened_and_restored_with_its_headers_and_tags():
    box = Box()
    first = box.s3.put("f", b"1", content_type="text/x", x_amz_meta_by="me", x_amz_tagging="a=b")
    box.write(f=b"2", f2=b"other")
    old = box.versions("f")[1]["id"]
    page = box.json("GET", "/versions/f?limit=1")
    rest = box.json("GET", f"/versions/f?start_after={page['next']}")
    assert ([version["id"] for version in rest["versions"]], rest["next"]) == ([old], None)
    assert box.ask("GET", f"/objects/f?version={old}").body == b"1"
    assert box.restore(key="f", version=old) == {"f": "restored"}
    now = box.s3.get("f")
    told = [now.headers[name] for name in ("content-type", "x-amz-meta-by", "etag")]
    assert (now.body, told) == (b"1", ["text/x", "me", first.headers["etag"]])
    assert box.s3.ask("GET", "/box/f?tagging").texts("TagSet/Tag/Value") == ["b"]


def test_a_version_of_unknown_age_is_listed_as_the_newest():
    box = Box()
    box.write(f=b"1")
    then = box.now()
    box.set(versioning="paused")
    box.write(f=b"2")
    box.s3.cluster.up[0].damage("f", bucket="box")
    null, old = box.versions("f")
    assert (null["id"], null["size"], old["size"]) == ("null", None, 1)
    assert null["modified"] > then > old["modified"]


def test_a_restore_that_cannot_be_done_reports_why_and_changes_nothing():
    box = Box()
    box.write(f=b"1")
    box.write(f=None)
    marker, old = (version["id"] for version in box.versions("f"))
    for wanted, refusal in (
        ({}, (400, "bad_body")),
        ({"prefix": "\0"}, (400, "bad_body")),
        ({"prefix": "", "version": old}, (400, "bad_body")),
        ({"prefix": "", "as_of": "2026-01-01T10:00"}, (400, "bad_body")),
        ({"key": "g"}, (404, "no_such_file")),
        ({"key": "f", "version": marker}, (404, "no_such_version")),
        ({"key": "f", "version": "null"}, (404, "no_such_version")),
        ({"key": "f", "as_of": "1960-01-01T00:00:00Z"}, (404, "no_such_version")),
    ):
        assert box.refusal("POST", "/restore", wanted) == refusal, wanted
    result = box.set(versioning="off")
    assert [warning["kind"] for warning in result.pop("warnings")] == ["deletes_sooner"]
    assert result == {"versioning": "paused"}
    box.write(f=b"only copy")
    assert box.refusal("POST", "/restore", {"key": "f", "version": old}) == (400, "no_versioning")
    assert (box.files(), len(box.versions("f"))) == ({"f": b"only copy"}, 3)


@pytest.mark.parametrize("was_encrypted", [False, True])
@pytest.mark.long
def test_a_restored_file_is_encrypted_if_it_was_or_if_the_bucket_is(was_encrypted):
    box, bodies = Box(), {"large": b"L" * 200_000, "parts": b"P" * 5 * MIB + b"p", "small": b"s"}
    box.set(encryption=was_encrypted)
    box.write(large=bodies["large"], small=bodies["small"])
    upload = box.s3.begin("parts")
    etags = {1: upload.put(1, b"P" * 5 * MIB), 2: upload.put(2, b"p")}
    assert upload.complete(etags).status == 200
    box.write(large=None, parts=None, small=None)
    box.set(encryption=not was_encrypted)
    box.restore(prefix="")
    for key, body in bodies.items():
        got = box.s3.get(key)
        assert (got.body == body, got.headers["x-amz-server-side-encryption"]) == (True, "AES256")


def test_file_with_a_customer_key_is_restored_without_the_key():
    box, key = Box(), b"k" * 32
    sent = {"algorithm": b"AES256", "key": key, "key_md5": hashlib.md5(key).digest()}
    headers = {
        f"x_amz_server_side_encryption_customer_{name}": (
            value if name == "algorithm" else base64.b64encode(value)
        ).decode()
        for name, value in sent.items()
    }
    bodies = {"large": b"s" * 100_000, "small": b"s"}
    for name, body in bodies.items():
        box.s3.put(name, body, **headers)
    box.write(large=None, small=None)
    box.set(encryption=True)
    assert box.restore(prefix="") == dict.fromkeys(bodies, "restored")
    assert {name: box.s3.get(name, **headers).body for name in bodies} == bodies
    assert box.s3.get("small").status == 400


def test_a_restored_file_gets_the_lock_that_the_bucket_gives_new_files():
    box = Box()
    box.write(f=b"1")
    box.write(f=None)
    lock = (
        b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>"
        b"<DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
        b"</ObjectLockConfiguration>"
    )
    digest = {"Content-MD5": base64.b64encode(hashlib.md5(lock).digest())}
    assert box.s3.ask("PUT", "/box?object-lock", lock, digest).status == 200
    box.restore(key="f")
    assert box.s3.get("f").headers["x-amz-object-lock-mode"] == "COMPLIANCE"
    assert box.refusal("PUT", "/settings", {"versioning": "paused"}) == (400, "bad_settings")


def test_a_restore_needs_the_permissions_to_read_and_to_write_and_settings_need_an_owner():
    box, keys = Box(**WITH_KEYS), {}
    for name, rights in {
        "all": [("read", None), ("write", None)],
        "reader": [("read", None)],
        "writer": [("write", None)],
        "folder": [("read", "a/"), ("write", "a/")],
    }.items():
        key = box.s3.make_key(name)
        keys[name] = f"{key['id']}.{key['secret']}"
        for right, prefix in rights:
            box.json("PUT", f"/keys/{key['id']}", {"right": right, "prefix": prefix})
    box.credential, empty = keys["all"], box.now()
    box.write(a__f=b"1", b=b"1")
    box.write(a__f=None, b=None)
    old, denied = box.versions("b")[1]["id"], (403, "access_denied")
    assert box.refusal("PUT", "/settings", {"versioning": "paused"}) == denied
    assert box.refusal("PUT", "/settings", {}) == denied
    for box.credential in (ADMIN, keys["reader"], keys["writer"], keys["folder"]):
        assert box.refusal("POST", "/restore", {"key": "b", "version": old}) == denied
        assert box.refusal("POST", "/restore", {"key": "b"}) == denied
    assert box.refusal("POST", "/restore", {"prefix": ""}) == denied
    assert box.refusal("GET", f"/objects/b?version={old}") == denied
    assert box.restore(prefix="a/") == {"a/f": "restored"}
    box.credential = keys["reader"]
    assert box.restore(prefix="") == {"a/f": "unchanged", "b": "failed"}
    assert box.restore(prefix="", as_of=empty, delete_newer=True)["a/f"] == "failed"
    assert box.files() == {"a/f": b"1"}


def test_settings_are_those_of_s3_and_leave_its_other_rules_alone():
    box = Box()
    rules = (
        b"<LifecycleConfiguration><Rule><ID>big</ID><Status>Enabled</Status><Filter>"
        b"<ObjectSizeGreaterThan>9</ObjectSizeGreaterThan></Filter><Expiration><Days>3</Days>"
        b"</Expiration></Rule><Rule><ID>logs</ID><Status>Enabled</Status><Prefix>logs/</Prefix>"
        b"<Expiration><Days>7</Days></Expiration></Rule></LifecycleConfiguration>"
    )
    assert box.s3.ask("PUT", "/box?lifecycle", rules).status == 200
    told = box.json("GET", "/settings")
    assert (told["expiry"], told["other_rules"]) == ([{"days": 7, "prefix": "logs/"}], ["big"])
    wanted = {
        "expiry": [*told["expiry"], {"days": 1, "prefix": "tmp/"}],
        "old_versions": {"days": 30, "kept": 2},
        "cors": [{"origins": ["https://example.com"], "methods": ["GET"]}],
    }
    result = box.set(**wanted)
    assert "deletes_sooner" in [warning["kind"] for warning in result.pop("warnings")]
    assert result == wanted
    stored = box.s3.ask("GET", "/box?lifecycle")
    assert stored.texts("Rule/ID") == ["big", "logs", "old-versions-1", "expiry-1"]
    assert box.s3.ask("PUT", "/box?lifecycle", stored.body).status == 200
    assert box.json("GET", "/settings").items() >= wanted.items()
    page = box.s3.get("f", origin="https://example.com")
    assert page.headers["access-control-allow-origin"] == "https://example.com"
    box.set(expiry=[], old_versions=None, cors=[])
    assert box.s3.ask("GET", "/box?lifecycle").texts("Rule/ID") == ["big"]
    assert box.s3.ask("GET", "/box?cors").status == 404


@pytest.mark.long
def test_wrong_settings_change_nothing():
    box = Box()
    before = box.json("GET", "/settings")
    for wrong in (
        {"versioning": True},
        {"old_versions": {"days": 0}},
        {"expiry": [{"prefx": "a", "days": 1}]},
        {"expiry": [{"prefix": "\0", "days": 1}]},
        {"cors": [{"origins": ["*"], "methods": ["FLY"]}]},
        {"cors": [{"origins": ["*"], "methods": ["GET"], "exposed": ["a\r\nb: c"]}]},
    ):
        assert box.ask("PUT", "/settings", {"encryption": True, **wrong}).status == 400, wrong
    assert box.json("GET", "/settings") == before
