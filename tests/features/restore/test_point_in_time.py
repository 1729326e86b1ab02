"""What a restore knows of the past, what it brings back, and what it does to a bucket's counts."""

import base64
import hashlib
import zlib
from random import Random

import msgspec
import pytest

from dynamo.features.restore import service
from dynamo.features.versioning import version_counts
from dynamo.features.versioning.version_changes import update_attributes
from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.storage.facts import write_fact
from tests.features.restore.test_restore import Box
from tests.support.cluster import API_PORT
from tests.support.s3 import MIB, WITH_KEYS, request_of

DAY_S = 10
SHORT_DAYS = {"lifecycle": {"day_seconds": DAY_S}}


def tell(box, **wanted):
    """Restore all files. Return the code or the outcome of each, with the codes of its remarks."""
    files = box.json("POST", "/restore", {"prefix": "", **wanted})["files"]
    said = {
        f["key"]: [f.get("code", f["outcome"]), *(r["code"] for r in f["remarks"])] for f in files
    }
    return {key: " ".join(words) for key, words in said.items()}


def remove(box, key, place):
    """Delete a version for good. The newest has the place 0."""
    path = f"/box/{key}?versionId={box.versions(key)[place]['id']}"
    assert box.s3.ask("DELETE", path).status == 204


def count(box):
    box.s3.cluster.pass_time(CACHE_S)
    told = box.json("GET", "")
    assert told["exact"]
    return told["objects"], told["bytes"]


def configure(box, path, body):
    digest = {"Content-MD5": base64.b64encode(hashlib.md5(body).digest())}
    assert box.s3.ask("PUT", f"/box{path}", body, digest).status == 200


def allow_locks(box):
    lock = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    configure(box, "?object-lock", lock + b"</ObjectLockConfiguration>")


@pytest.fixture(params=["noted", "of release 0.3"])
def is_noted(request, monkeypatch):
    if request.param != "noted":
        writer = "dynamo.features.versioning.service.with_history"
        monkeypatch.setattr(writer, lambda draft, newest: draft)
    return request.param == "noted"


@pytest.mark.long
def test_a_file_whose_version_has_expired_is_not_mistaken_for_a_new_one(is_noted):
    box = Box(**SHORT_DAYS)
    box.set(old_versions={"days": 1})
    box.write(ledger=b"old", twice=b"old", traceless=b"old", same=b"old")
    then = box.now()
    box.write(ledger=b"new", twice=b"2", traceless=None, new=b"new")
    box.write(twice=b"3")
    assert tell(box, as_of=then, dry_run=True)["new"] == "newer"
    box.s3.cluster.pass_time(2 * DAY_S)
    box.write(traceless=b"another")
    assert tell(box, as_of=then, delete_newer=True) == {
        "ledger": "not_kept" if is_noted else "maybe_not_kept",
        "new": "deleted" if is_noted else "maybe_not_kept",
        "same": "unchanged",
        "traceless": "maybe_not_kept",
        "twice": "maybe_not_kept",
    }
    assert box.files().keys() >= {"ledger", "same", "traceless", "twice"}
    told = box.json("POST", "/restore", {"prefix": "", "as_of": then})
    assert (told["whole_since"] > then, told["kept_days"], told["as_of"]) == (True, 1, then)
    one = {"key": "ledger", "as_of": then, "delete_newer": True}
    assert box.refusal("POST", "/restore", one) == (404, "no_such_version")
    assert b"did not exist" not in box.ask("POST", "/restore", one).body


def test_version_removed_by_a_client_is_reported_as_not_kept():
    box = Box()
    assert box.ask("PATCH", "", {"conflicts": "latest", "quorum": "strict"}).status == 200
    box.write(first=b"1", middle=b"1", later=b"1", marker=b"1")
    box.write(middle=b"2", marker=None)
    then = box.now()
    box.write(first=b"2", later=b"2", marker=b"2")
    assert box.s3.put("middle", b"3", if_match=box.s3.get("middle").headers["etag"]).status == 200
    box.write(later=b"3")
    for key in ("first", "middle", "later", "marker"):
        remove(box, key, 1)
    assert tell(box, as_of=then, delete_newer=True) == {
        "first": "not_kept",
        "middle": "not_kept",
        "later": "restored maybe_older",
        "marker": "deleted",
    }
    assert box.files() == {"first": b"2", "middle": b"3", "later": b"1"}


def test_what_was_replaced_while_versioning_was_paused_is_not_kept(is_noted):
    box = Box()
    box.set(versioning="paused")
    box.write(f=b"1")
    then = box.now()
    box.write(f=b"2")
    box.set(versioning="on")
    assert tell(box, as_of=then, delete_newer=True)["f"].endswith("not_kept")
    assert box.files() == {"f": b"2"}


def test_purged_file_is_distinguished_from_one_that_never_existed():
    box = Box()
    box.write(gone=b"1")
    box.write(gone=None, never=None)
    remove(box, "gone", 1)
    assert tell(box) == {"gone": "not_kept", "never": "unchanged"}


def test_whole_second_time_is_inclusive_and_invalid_time_is_rejected():
    box = Box()
    for body in (b"early", b"good", b"bad"):
        box.write(f=body)
        box.s3.cluster.pass_time(1.3)
    shown = box.s3.ask("HEAD", f"/box/f?versionId={box.versions('f')[1]['id']}")
    assert tell(box, as_of=shown.headers["last-modified"]) == {"f": "restored same_second"}
    for as_of in ("2999-01-01T00:00Z", "1970-01-01T00:00Z", "0001-01-01T00:00Z", "1000w", "30"):
        wanted = {"prefix": "", "as_of": as_of, "delete_newer": True}
        assert box.refusal("POST", "/restore", wanted) == (400, "bad_body"), as_of
    assert box.files() == {"f": b"good"}


@pytest.mark.long
def test_restore_recovers_all_file_metadata():
    box = Box()
    allow_locks(box)
    extras = {
        "x_amz_meta_by": "me",
        "cache_control": "no-store",
        "x_amz_tagging": "a=b",
        "x_amz_acl": "public-read",
        "x_amz_server_side_encryption": "AES256",
        "x_amz_object_lock_mode": "GOVERNANCE",
        "x_amz_object_lock_retain_until_date": "2099-01-01T00:00:00Z",
        "x_amz_object_lock_legal_hold": "ON",
    }
    crc = base64.b64encode(zlib.crc32(b"x").to_bytes(4)).decode()
    box.s3.put("small", x_amz_checksum_crc32=crc, **extras)
    upload = box.s3.begin("parts", **extras)
    assert upload.complete({1: upload.put(1, b"P" * 5 * MIB), 2: upload.put(2, b"p")}).status == 200

    def describe(key):
        asked = {"x-amz-checksum-mode": "ENABLED"}
        heads = (box.s3.ask("HEAD", f"/box/{key}{q}", headers=asked) for q in ("", "?partNumber=1"))
        varying = ("date", "last-modified", "x-amz-version-id", "x-amz-request-id")
        shown = [{n: v for n, v in h.headers.items() if n not in varying} for h in heads]
        return shown, [box.s3.ask("GET", f"/box/{key}{q}").body for q in ("", "?acl", "?tagging")]

    before, then = [describe("small"), describe("parts")], box.now()
    box.s3.put("small", x_amz_meta_by="me", cache_control="no-store")
    box.write(parts=None)
    assert tell(box, as_of=then) == {"parts": "restored", "small": "restored"}
    assert [describe("small"), describe("parts")] == before
    assert set(tell(box, as_of=then).values()) == {"unchanged"}


@pytest.mark.long
def test_restore_reports_unrecoverable_items():
    box = Box(**WITH_KEYS)
    key = box.s3.make_key("writer")
    for right in ("read", "write"):
        box.json("PUT", f"/keys/{key['id']}", {"right": right})
    box.credential = f"{key['id']}.{key['secret']}"
    box.write(f=b"1")
    then, coordinator = box.now(), box.s3.cluster.nodes["n1"].coordinator
    notes = {"acl": '["",[["AllUsers","READ"]]]', "tags": "a=b"}
    box.s3.cluster.run(update_attributes(coordinator, "box", "f", lambda _: notes, options=STRICT))
    box.write(f=None)
    said = {"f": "restored changed_since changed_since no_acl"}
    assert tell(box, as_of=then, dry_run=True) == tell(box, as_of=then) == said
    assert tell(box, as_of=then)["f"].startswith("unchanged")


@pytest.mark.long
def test_a_file_that_changes_during_a_restore_stays(monkeypatch):
    monkeypatch.setattr(service, "CONCURRENCY", 1)
    box = Box(3)
    for body in (b"old", None):
        box.write(**dict.fromkeys(("a", "b", "c", "y", "z"), body))

    def post(**wanted):
        headers = {"Content-Type": "application/json"}
        return request_of("POST", "/v1/buckets/box/restore", msgspec.json.encode(wanted), headers)

    put = request_of("PUT", "/v1/buckets/box/objects/z", b"new", None)
    answer, *_ = box.s3.send_together(post(prefix=""), post(key="y"), put, port=API_PORT)
    outcomes = [file["outcome"] for file in msgspec.json.decode(answer.body)["files"]]
    assert outcomes == ["restored", "restored", "restored", "unchanged", "failed"]
    assert (box.files()["z"], len(box.versions("y"))) == (b"new", 3)


def test_corrupt_version_does_not_replace_an_intact_one():
    box = Box()
    box.write(f=Random(1).randbytes(2 * MIB))
    then = box.now()
    box.write(f=b"sound")
    node = box.s3.cluster.nodes["n1"]
    node.rot(min(node.chunks.stored))
    assert tell(box, as_of=then) == {"f": "no_such_version"}
    assert box.files() == {"f": b"sound"}


@pytest.mark.parametrize("size", [60_000, 600_000])
@pytest.mark.long
def test_a_restored_file_takes_the_space_that_it_had(size):
    box, body = Box(3), Random(1).randbytes(size)
    assert box.ask("PATCH", "", {"conflicts": "latest", "max_bytes": size * 5 // 3}).status == 200
    box.write(f=body)
    then = box.now()
    for _ in range(2):
        box.write(f=None)
        assert count(box) == (0, size)
        assert tell(box) == {"f": "restored"}
        assert count(box) == (1, size)
    box.write(f=bytes(size // 2))
    assert tell(box, as_of=then) == {"f": "restored"}
    assert (box.files(), count(box)) == ({"f": body}, (1, size * 3 // 2))
    assert box.ask("PUT", "/objects/g", bytes(size // 2)).status == 507
    for place in (0, -1, -1, -1):
        remove(box, "f", place)
        assert count(box)[1] == size * 3 // 2
    remove(box, "f", -1)
    remove(box, "f", -1)
    assert count(box) == (1, size // 2)


@pytest.mark.long
def test_file_count_stays_accurate_under_any_version_change():
    box, rng = Box(), Random(2)
    for _ in range(80):
        key, choice = f"k{rng.randrange(4)}", rng.random()
        if choice < 0.6:
            box.write(**{key: b"x" if choice < 0.35 else None})
        elif choice < 0.7:
            box.set(versioning=rng.choice(["on", "paused"]))
        elif box.ask("GET", f"/versions/{key}").status == 200:
            remove(box, key, rng.randrange(len(box.versions(key))))
        assert count(box)[0] == len(box.files())


@pytest.mark.parametrize("stale", [None, version_counts.VersionCount(1, None, 2, 1)])
def test_versions_that_an_earlier_release_has_stored_are_counted(stale, monkeypatch):
    monkeypatch.setattr(version_counts, "SCANNED_MAX", 2)
    box = Box()
    for body in (b"1", b"2"):
        box.write(**{f"k{number}": body for number in range(8)})
    box.write(k0=None)
    records = box.s3.cluster.nodes["n1"].records

    def forget(txn, effects):
        (bucket_id,) = version_counts.list_counted_buckets(txn)
        txn.delete("meta", b"versions:" + bucket_id)
        if stale:
            write_fact(txn, b"versions:" + bucket_id, msgspec.msgpack.encode(stale))

    box.s3.cluster.wait(records.submit(forget, frees_space=True))
    box.write(k1=None, k7=None)
    box.s3.cluster.pass_time(15)
    assert count(box) == (5, 16)
