"""Mirrors to stand-ins that answer as AWS, Ceph, R2 and B2 do, on a simulated network."""

import gzip
import time
import unicodedata
from email.header import decode_header, make_header
from urllib.parse import quote

import pytest

from dynamo.features.mirrors.s3_client import uploader
from dynamo.rest.write_headers import STORED_HEADERS
from sim.world.reactor import Reactor
from tests.support.fake_providers import (
    B2,
    R2,
    SSE,
    Aws,
    Ceph,
    OtherStore,
    Refusal,
    allow_only,
    write_reply,
)
from tests.support.s3 import MIB
from tests.support.sites import make_sites, settle

pytestmark = pytest.mark.long

IP = "10.0.2.1"
KEY = {"key_id": "backup.user", "secret": "secret"}


class Scene:
    def __init__(self, kind=OtherStore, host=IP) -> None:
        (self.here,) = make_sites(1)
        cluster = self.here.cluster
        reactor = Reactor(cluster.network.add_machine("store", IP))
        cluster.network.names[host] = IP
        self.store, self.url = kind(reactor, cluster.wall), f"http://{host}"
        reactor.listenTCP(80, self.store)

    def set_key(self, **more):
        self.here.call("PUT", "/v1/remotes/far", {"url": self.url, **KEY, **more})

    def add(self, status=200, **more):
        self.set_key()
        body = {"remote": "far", **more}
        self.mirror = self.here.call("POST", "/v1/buckets/box/mirrors", body, status)
        return self.mirror

    def copy(self, **more):
        self.add(**more)
        settle(self.here)

    def verify(self):
        return self.here.verify(self.mirror["id"])

    def state(self, after_s=30):
        self.here.cluster.pass_time(after_s)
        return self.here.deliveries()[0]

    def put_parts(self, key, *sizes):
        upload, parts = self.here.begin(key), [bytes([n]) * size for n, size in enumerate(sizes)]
        upload.complete({n: upload.put(n, part) for n, part in enumerate(parts, 1)})
        return b"".join(parts)

    def calls(self, name):
        return [call for call in self.store.calls if call.name == name]

    def refuse(self, name, *refusal, times=10**6):
        left = [None] * times

        def rule(call):
            if call.name == name and left:
                left.pop()
                raise Refusal(*refusal)

        self.store.rules.append(rule)


@pytest.mark.parametrize("has_versions", [False, True])
@pytest.mark.parametrize("kind", [Aws, Ceph, R2, B2])
def test_files_overwrites_and_deletes_arrive(kind, has_versions):
    scene = Scene(kind)
    here = scene.here
    if has_versions:
        here.keep_versions()
    files = {"_SUCCESS": b"", "dir/": b"", "a b+c%20ü": b"odd", "changed": b"1", "gone": b"x"}
    for key, body in files.items():
        here.put(key, body)
    here.put("full", b"m", x_amz_meta_m="m" * 2020, cache_control="max-age=5")
    here.put("secret", b"s", x_amz_server_side_encryption="AES256") if kind is not R2 else None
    scene.copy()
    for body in (b"2", b"3"):
        here.put("changed", body)
        settle(here)
    here.ask("DELETE", "/box/gone")
    settle(here)
    del files["gone"]
    files |= {"changed": b"3", "full": b"m"} | ({} if kind is R2 else {"secret": b"s"})
    assert scene.store.bodies() == files
    assert scene.store.current("full").headers["x-amz-meta-m"] == "m" * 2020
    assert len(scene.store.files["full"]) == 1
    assert (scene.verify(), scene.store.uploads) == ({}, {})


def test_an_overwrite_at_ceph_keeps_its_condition_and_is_rejected_only_once():
    scene = Scene(Ceph)
    scene.copy()
    for body in (b"1", b"2", b"3"):
        scene.here.put("a", body)
        settle(scene.here)
    sent = [call.headers.get("if-match", "*")[:1] for call in scene.calls("PUT")]
    assert sent == ["*", '"', "c", "c"]


def test_conditions_are_omitted_for_a_provider_that_fails_them_all():
    scene = Scene()

    def fail_conditions(call):
        if call.headers.keys() & {"if-match", "if-none-match"}:
            raise Refusal(412, "PreconditionFailed")

    scene.store.rules.append(fail_conditions)
    scene.copy()
    for body in (b"1", b"2"):
        scene.here.put("a", body)
        settle(scene.here)
        assert scene.store.bodies() == {"a": body}


def test_real_412_does_not_trigger_provider_workaround():
    scene = Scene()
    scene.here.put("a", b"1")
    scene.copy()

    def write_first(call):
        if call.name == "PUT":
            scene.store.rules.clear()
            scene.store.current("a").etag = "0" * 32

    scene.store.rules.append(write_first)
    scene.here.put("a", b"2")
    scene.state()
    assert all(call.headers["if-match"].startswith('"') for call in scene.calls("PUT")[1:])


@pytest.mark.parametrize(("name", "lacked"), [("PUT", "x-amz-tagging"), ("DELETE", "if-match")])
def test_missing_provider_feature_does_not_disable_conditional_put(name, lacked):
    scene = Scene()

    def lack(call):
        if call.name == name and lacked in call.headers:
            raise Refusal(501, "NotImplemented")

    scene.store.rules.append(lack)
    scene.here.put("a", x_amz_tagging="a=b")
    scene.copy()
    scene.here.ask("DELETE", "/box/a")
    settle(scene.here)
    scene.here.put("b", x_amz_tagging="a=b")
    settle(scene.here)
    assert scene.store.bodies() == {"b": b"x"}
    assert scene.calls("PUT")[-1].headers["if-none-match"] == "*"


def test_tag_rejected_by_aws_does_not_affect_other_files():
    scene = Scene(Aws)
    scene.refuse("PUT", 400, "InvalidTag", times=1)
    scene.here.put("a", x_amz_tagging="a=b")
    scene.copy()
    scene.here.put("b", x_amz_tagging="a=b")
    settle(scene.here)
    assert (set(scene.store.bodies()), scene.store.current("b").tags) == ({"a", "b"}, {"a": "b"})


@pytest.mark.parametrize("kind", [Aws, R2])
def test_headers_that_are_not_ascii_keep_their_meaning(kind):
    scene, title = Scene(kind), "Größe  " * 20 + "!"
    headers = {"x-amz-meta-title": title, "content-disposition": 'inline; filename="Größe.pdf"'}
    scene.here.ask("PUT", "/box/a", b"x", {name: text.encode() for name, text in headers.items()})
    scene.copy()
    there = scene.store.current("a").headers
    assert str(make_header(decode_header(there["x-amz-meta-title"]))) == title
    if kind is Aws:
        assert there["content-disposition"] == "inline; filename*=UTF-8''Gr%C3%B6%C3%9Fe.pdf"
    assert scene.verify() == {}


def test_uneven_parts_reach_r2_and_even_ones_keep_their_etag():
    scene = Scene(R2)
    first = scene.put_parts("first", 5 * MIB, 5 * MIB + 1)
    scene.copy()
    sent = scene.store.count_bytes()
    second, even = (
        scene.put_parts("second", 5 * MIB, 5 * MIB + 1),
        scene.put_parts("even", 5 * MIB, 1),
    )
    settle(scene.here)
    assert scene.store.bodies() == {"first": first, "second": second, "even": even}
    assert (sent, scene.store.count_bytes() - sent) == (2 * len(first), len(second + even))
    assert scene.store.current("even").etag == scene.here.get("even").headers["etag"].strip('"')
    assert (scene.verify(), scene.store.uploads) == ({}, {})


def test_a_body_that_is_too_large_for_a_proxy_is_sent_in_parts():
    scene = Scene()
    scene.refuse("PUT", 413, "")
    scene.here.put("a", bytes(9 * MIB))
    scene.copy()
    assert scene.store.bodies() == {"a": bytes(9 * MIB)}


@pytest.mark.parametrize(
    "end",
    [b"<Error><Code>InternalError</Code></Error>", b"<Error><Code>SlowDown</Code></Error>", b""],
)
def test_a_slow_completion_that_fails_with_status_200_sends_no_part_again(end):
    scene = Scene()
    store, ends = scene.store, [end]

    def complete_slowly(call):
        if call.name == "POST uploadId":
            body = ends.pop() if ends else store.reply_to(call)[2]
            reply = 200, {}, b'<?xml version="1.0"?>\n  ' + body
            return store.clock.callLater(45, write_reply, call, reply, store.now())
        return None

    store.rules.append(complete_slowly)
    body = scene.put_parts("a", 1000)
    scene.copy()
    assert (store.bodies(), store.count_bytes()) == ({"a": body}, 1000)
    assert len(scene.calls("POST uploadId")) == 2


@pytest.mark.parametrize("has_versions", [False, True])
def test_a_listing_continues_behind_empty_pages(has_versions):
    scene = Scene()
    if has_versions:
        scene.here.keep_versions()
    scene.here.put("a")
    scene.copy()
    scene.store.files["z"] = [type(scene.store.current("a"))("z", b"only there")]
    marks = ("continuation-token", "key-marker")

    def begin_with_nothing(call):
        mark = next((call.query[name] for name in marks if name in call.query), " ")
        if call.name.startswith("GET bucket") and "prefix" in call.query and mark in (" ", "!"):
            more = "".join(
                f"<Next{name}>{'!!' if mark == '!' else '!'}</Next{name}>"
                for name in ("ContinuationToken", "KeyMarker")
            )
            text = f"<ListBucketResult><IsTruncated>true</IsTruncated>{more}</ListBucketResult>"
            write_reply(call, (200, {}, text.encode()), 0)
            return True
        return False

    scene.store.rules.append(begin_with_nothing)
    assert set(scene.verify()) == {"z"}


def test_listing_without_progress_is_not_treated_as_complete():
    scene = Scene()
    scene.copy()
    text = b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"
    scene.store.get_bucket = lambda call: (200, {}, text)
    path = f"/v1/buckets/box/mirrors/{scene.mirror['id']}/verify"
    assert "does not terminate" in str(scene.here.call("POST", path, {}, 409))


def test_a_key_with_permissions_for_one_prefix_is_enough():
    scene = Scene()
    scene.store.rules.append(allow_only(scene.store, "mine/"))
    assert "mirror BUCKET/PREFIX" in str(scene.add(409))
    scene.here.put("mine/a", b"1")
    scene.here.put("mine/b", b"1")
    scene.copy(prefix="mine/")
    scene.here.put("mine/a", b"2")
    scene.here.ask("DELETE", "/box/mine/b")
    settle(scene.here)
    assert (scene.store.bodies(), scene.verify()) == ({"mine/a": b"2"}, {})


def test_a_copy_that_the_key_may_not_read_is_not_mistaken_for_missing():
    scene = Scene()
    scene.here.put("a", b"1")
    scene.copy()
    scene.refuse("HEAD", 403, "AccessDenied")
    scene.here.put("a", b"2")
    assert "needs the permission s3:GetObject" in scene.state()["last_error"]
    assert scene.store.bodies() == {"a": b"1"}


def test_a_policy_that_demands_encryption_is_met():
    scene = Scene()

    def demand(call):
        if call.name in ("PUT", "POST uploads") and SSE not in call.headers:
            raise Refusal(403, "AccessDenied")

    scene.store.rules.append(demand)
    scene.here.put("a", x_amz_tagging="a=b")
    scene.copy()
    assert scene.store.current("a").tags == {"a": "b"}


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("may_read_default", [False, True])
def test_no_copy_evades_the_kms_key_of_the_target(is_encrypted, may_read_default):
    scene, may_use_kms = Scene(), []

    def use_kms(call):
        if (
            call.name in ("PUT", "POST uploads")
            and call.headers.setdefault(SSE, "aws:kms") == "aws:kms"
            and not may_use_kms
        ):
            raise Refusal(403, "AccessDenied")

    def get_default(call):
        if not may_read_default:
            raise Refusal(403, "AccessDenied")
        return 200, {}, b"<Configuration><SSEAlgorithm>aws:kms</SSEAlgorithm></Configuration>"

    scene.store.rules.append(use_kms)
    scene.store.get_bucket_encryption = get_default
    scene.here.put("a", **({"x_amz_server_side_encryption": "AES256"} if is_encrypted else {}))
    scene.add()
    assert "kms:GenerateDataKey" in scene.state()["last_error"]
    assert scene.store.bodies() == {}
    may_use_kms.append(True)
    scene.state(after_s=600)
    assert scene.store.current("a").headers[SSE] == "aws:kms"


def test_the_words_of_a_target_stay_out_of_the_problems():
    scene = Scene()
    scene.copy()
    scene.refuse("PUT", 403, "AccessDenied", 'The "token" planted: is bad')
    scene.here.put("a")
    assert "planted" in scene.state(after_s=120)["last_error"]
    problems = str(scene.here.call("GET", "/v1/problems"))
    assert "403 AccessDenied" in problems
    assert "planted" not in problems + str(scene.here.call("GET", "/v1/events?past=100"))


def test_an_encrypted_file_gets_the_key_that_the_bucket_has_by_default():
    scene, kms = Scene(), {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "arn:key"}

    def use_default(call):
        if SSE not in call.headers:
            call.headers |= kms

    scene.store.rules.append(use_default)
    scene.here.put("a", x_amz_server_side_encryption="AES256")
    scene.copy()
    assert kms.items() <= scene.store.current("a").headers.items()


@pytest.mark.parametrize(("host", "arrives"), [(IP, False), ("a.r2.cloudflarestorage.com", True)])
def test_only_known_encrypting_providers_may_omit_confirmation(host, arrives):
    scene = Scene(R2, host)
    scene.here.put("a", x_amz_server_side_encryption="AES256")
    scene.add()
    assert (scene.state()["state"] == "current", "a" in scene.store.bodies()) == (arrives, arrives)


def test_expired_key_stops_the_mirror_and_a_new_key_resumes_the_upload():
    scene, tokens = Scene(), ["first"]

    def check_token(call):
        if call.query.get("partNumber") == "2" and tokens == ["first"]:
            tokens[:] = ["second"]
        if call.headers.get("x-amz-security-token") not in tokens:
            raise Refusal(400, "ExpiredToken")
        assert "x-amz-security-token" in call.headers["authorization"]

    scene.copy()
    scene.set_key(session_token="first")
    scene.store.rules.append(check_token)
    body = scene.put_parts("a", 5 * MIB, 1)
    state = scene.state(120)
    assert (state["state"], state["refused"]) == ("failing", 0)
    assert "temporary key has expired" in state["last_error"]
    scene.set_key(session_token="second")
    settle(scene.here)
    assert scene.store.bodies() == {"a": body}
    assert scene.store.count_bytes() == len(body) + 1
    assert "'second'" not in str(scene.here.call("GET", "/v1/remotes"))


@pytest.mark.parametrize("is_upload_lost", [False, True])
def test_a_long_upload_survives_a_restart_of_the_source(monkeypatch, is_upload_lost):
    monkeypatch.setattr(uploader, "SAVE_EVERY_BYTES", 4 * MIB)
    scene = Scene()

    def refuse_last_part(call):
        if call.query.get("partNumber") == "2":
            raise Refusal(503, "SlowDown")

    scene.copy()
    scene.store.rules.append(refuse_last_part)
    body = scene.put_parts("a", 5 * MIB, 1)
    scene.state(30)
    scene.store.rules.remove(refuse_last_part)
    if is_upload_lost:
        scene.store.uploads.clear()
    scene.here.restart()
    scene.state(300)
    assert scene.store.bodies() == {"a": body}
    assert scene.store.count_bytes() // (5 * MIB) == 1 + is_upload_lost


def test_provider_clock_skew_is_tolerated():
    scene = Scene()
    store, wall = scene.store, scene.store.now
    store.now = lambda: wall() + 400 * 86400
    day = scene.here.cluster.wall_ms()

    def check_time(call):
        if call.headers["x-amz-date"][:4] == str(time.gmtime(day / 1000).tm_year):
            raise Refusal(403, "RequestTimeTooSkewed")

    store.rules.append(check_time)
    scene.here.put("a")
    scene.copy()
    assert store.bodies() == {"a": b"x"}


def test_keys_that_collide_on_r2_do_not_overwrite_each_other():
    scene = Scene(R2)
    composed, apart = (unicodedata.normalize(form, "café") for form in ("NFC", "NFD"))
    scene.here.put(composed, b"first")
    scene.copy()
    scene.here.put(apart, b"second")
    assert "Unicode normalization" in scene.state()["last_error"]
    scene.here.ask("DELETE", f"/box/{quote(apart)}")
    settle(scene.here)
    assert scene.store.bodies() == {composed: b"first"}


def test_a_file_that_r2_would_unpack_is_compared_as_it_is_stored():
    scene = Scene(R2)
    scene.here.put("a", gzip.compress(bytes(999)), content_encoding="gzip")
    scene.copy()
    assert (scene.verify(), len(scene.calls("PUT"))) == ({}, 1)


def test_an_upload_that_ceph_has_lost_starts_over():
    scene = Scene(Ceph)

    def lose_upload(call):
        if call.name == "POST uploadId":
            scene.store.rules.clear()
            scene.store.uploads.clear()

    scene.store.rules.append(lose_upload)
    body = scene.put_parts("a", 10)
    scene.copy()
    assert scene.store.bodies() == {"a": body}


def test_an_error_page_of_a_proxy_is_not_blamed_on_the_key():
    scene = Scene()
    scene.store.reply_to = lambda call: (403, {}, b"<html>Blocked</html>")
    assert "may come from a proxy" in str(scene.add(409))


def test_a_header_that_b2_rejects_is_left_out():
    scene = Scene(B2)
    scene.here.put("a", content_disposition="inline; filename=a(2).png", content_language="de")
    scene.copy()
    assert {"content-disposition", "content-language"} & scene.store.current(
        "a"
    ).headers.keys() == {"content-language"}
    assert scene.verify() == {"a": "partial"}


@pytest.mark.parametrize(
    ("kind", "limits"), [(Aws, []), (B2, ["Tags"]), (R2, ["versions", "Tags"])]
)
def test_a_mirror_says_what_its_copies_lack(kind, limits):
    scene = Scene(kind)
    scene.here.keep_versions()
    scene.here.put("a", x_amz_tagging="a=b")
    scene.here.put("b")
    scene.copy()
    told = scene.mirror["limits"]
    assert all(word in sentence for word, sentence in zip(limits, told, strict=True))
    assert scene.store.bodies() == {"a": b"x", "b": b"x"}
    scene.here.restart()
    assert scene.verify() == ({"a": "partial"} if limits else {})


COPIED_HEADERS = [*(name.decode() for name in STORED_HEADERS), "x-amz-meta-a"]


def test_a_header_that_is_removed_from_a_file_is_removed_from_its_copy():
    scene, values = Scene(), dict.fromkeys(COPIED_HEADERS, "x")
    values["content-disposition"] = 'inline; filename="content-disposition"'
    for name, value in values.items():
        scene.here.ask("PUT", f"/box/{name}", b"same", {name: value.encode()})
    scene.copy()
    for name in values:
        assert name in scene.store.current(name).headers
        scene.here.ask("PUT", f"/box/{name}", b"same")
    settle(scene.here)
    assert [name for name in values if name in scene.store.current(name).headers] == []


def test_verify_reports_each_extra_header_except_a_default_of_the_store():
    scene = Scene()
    for name in (*COPIED_HEADERS, "dir/a,b"):
        scene.here.put(name)
    scene.copy()
    for name in COPIED_HEADERS:
        scene.store.current(name).headers[name] = "attachment"
    scene.store.current("dir/a,b").headers["content-disposition"] = 'inline; filename="a%2Cb"'
    assert scene.verify() == dict.fromkeys(COPIED_HEADERS, "partial")
    scene.here.verify(scene.mirror["id"], repair=True)
    assert scene.verify() == {}


def test_the_encryption_of_a_file_is_copied_and_verified():
    scene = Scene(B2)
    scene.here.put("a", b"same")
    scene.copy()
    assert SSE not in scene.store.current("a").headers
    scene.here.put("a", b"same", x_amz_server_side_encryption="AES256")
    settle(scene.here)
    assert scene.verify() == {}
    del scene.store.current("a").headers[SSE]
    assert scene.verify() == {"a": "different"}
