"""What a run copies, updates and removes."""

import base64
import zlib
from random import Random

import pytest

from dynamo.cli.migrate.engine import transfer
from dynamo.features.record_transfer.rules import protocol as record_protocol
from dynamo.kernel.membership.protocol_versions import ProtocolVersionTracker
from dynamo.kernel.wire.protocol import OLDEST
from dynamo.text.timestamps import timestamp
from tests.features.migration.fake_minio import START_MS, VERSIONING, Reply, error
from tests.features.migration.stage import Migration
from tests.features.write_table.stage import KeyedSite

UNTIL = "2100-01-01T00:00:00.123Z"
SSE = "x-amz-server-side-encryption"


def lock(mode):
    return {"x-amz-object-lock-mode": mode, "x-amz-object-lock-retain-until-date": UNTIL}


@pytest.fixture
def small_segments(monkeypatch):
    monkeypatch.setattr(record_protocol, "SEGMENT_BYTES", 100_000)
    monkeypatch.setattr(transfer, "WHOLE_BYTES_MAX", 150_000)


def test_a_run_keeps_history_and_attributes_and_a_repeat_reads_no_file(locked):
    minio = locked.minio
    first = minio.put("box/a", b"1", tags="z=1&a=", x_amz_meta_by="ann", **lock("COMPLIANCE"))
    minio.put("box/a")
    for number in range(5):
        minio.put("box/tie", b"%d" % number, date_ms=START_MS)
    assert locked.counts() == {"copied": 7}
    locked.assert_equal()
    headers = locked.site.call(f"GET /box/a?versionId={first.id}").headers
    assert (headers["etag"], headers["x-amz-meta-by"]) == (f'"{first.etag}"', "ann")
    assert (headers["x-amz-tagging-count"], headers["x-amz-object-lock-retain-until-date"]) == (
        "2",
        UNTIL,
    )

    assert locked.counts() == {}
    assert not [line for line in minio.requests if " /box/" in line]
    assert set(locked.operator.asked) <= {
        "cluster",
        "access",
        "buckets",
        "begin",
        "listing",
        "keys",
    }


def test_a_dry_run_changes_nothing(plain):
    plain.minio.put("box/a", b"1")
    assert plain.counts("--dry-run --finish") == {"copied": 1}
    assert plain.site.call("GET /box").status == 404


@pytest.mark.parametrize("size", [10, 70_000, 250_001, 300_000])
@pytest.mark.parametrize("part_count", [1, 3])
@pytest.mark.parametrize("headers", [{}, {SSE: "AES256"}])
def test_content_of_every_shape_is_copied(plain, small_segments, size, part_count, headers):
    body = Random(size).randbytes(size)
    parts = [body] if part_count == 1 else [body[:3], body[3 : size // 2], body[size // 2 :]]
    checksum = base64.b64encode(zlib.crc32(body).to_bytes(4)).decode()
    version = plain.minio.put("box/a", *parts, x_amz_checksum_crc32=checksum, **headers)
    assert plain.counts() == {"copied": 1}
    answer = plain.site.call("GET /box/a", x_amz_checksum_mode="ENABLED")
    assert (answer.body, answer.headers["etag"]) == (body, f'"{version.etag}"')
    assert answer.headers.get(SSE) == headers.get(SSE)
    assert answer.headers["x-amz-checksum-crc32"] == checksum
    assert plain.site.call(f"GET /box/a?partNumber={part_count}").body == parts[-1]
    assert plain.site.call("GET /box?uploads").texts("Upload") == []


@pytest.mark.parametrize("size", [10, 250_000])
def test_damaged_content_is_read_again_and_never_stored(plain, small_segments, size):
    plain.minio.put("box/a", bytes(size))
    damage_count = 1000

    def damage(line, reply):
        nonlocal damage_count
        if line.startswith("GET /box/a?") and damage_count:
            damage_count -= 1
            reply.body = b"x" + reply.body[1:]

    plain.minio.alter = damage
    assert (
        "box/a: It was not copied. Its content does not match its ETag. Any earlier content"
    ) in plain.run(status=1)
    assert plain.list_versions() == []
    assert plain.site.call("GET /box?uploads").texts("Upload") == []
    damage_count = 1
    assert plain.counts() == {"copied": 1}
    plain.assert_equal()


@pytest.mark.parametrize(
    ("size", "route"), [(10, "files"), (99_999, "files"), (250_000, "segments")]
)
def test_content_that_is_damaged_on_its_way_to_the_node_is_sent_again(
    plain, small_segments, size, route
):
    plain.minio.put("box/a", bytes(size))
    send = plain.operator.send
    damaged_paths = []

    def damage_once(method, path, body, headers):
        if path.endswith(route) and not damaged_paths:
            damaged_paths.append(path)
            body = body[:-5] + b"x" + body[-4:]
        return send(method, path, body, headers)

    plain.operator.send = damage_once
    assert plain.counts() == {"copied": 1}
    assert damaged_paths
    plain.assert_equal()


def test_an_interrupted_file_starts_again_and_leaves_no_segments(plain, small_segments):
    plain.minio.put("box/a", bytes(250_000), **{SSE: "AES256"})

    def interrupt(route, body):
        if route == "segments" and plain.operator.asked[route] == 2:
            raise KeyboardInterrupt

    plain.operator.before = interrupt
    plain.run(status=1)
    assert len(plain.site.call("GET /box?uploads").texts("Upload")) == 1
    plain.operator.before = lambda route, body: None
    plain.minio.put("box/a", b"x" * 250_000, **{SSE: "AES256"})
    plain.run()
    plain.assert_equal()
    assert plain.site.call("GET /box?uploads").texts("Upload") == []


def test_a_large_file_is_stored_although_the_response_to_its_join_is_lost(plain, small_segments):
    plain.minio.put("box/a", bytes(250_000))
    send = plain.operator.send

    def send_twice(method, path, body, headers):
        send(method, path, body, headers)
        return send(method, path, body, headers)

    plain.operator.send = send_twice
    assert plain.counts("--finish") == {"copied": 1}
    plain.assert_equal()


def test_kms_files_are_counted_and_customer_keys_are_named(plain):
    plain.minio.put("box/kms", b"1", **{SSE: "aws:kms"})
    plain.minio.put("box/own", b"1", **{f"{SSE}-customer-algorithm": "AES256"})
    assert plain.counts(status=1) == {"copied": 1, "checked_by_size": 1}
    assert plain.site.call("GET /box/kms").headers[SSE] == "AES256"
    assert "box/own: It was not copied" in plain.run("--dry-run", status=1)


def test_tags_and_locks_follow_the_source_in_place_but_compliance_binds(locked):
    minio = locked.minio
    held = minio.put("box/held", b"1", **lock("GOVERNANCE"), x_amz_object_lock_legal_hold="ON")
    gone = minio.put("box/gone", b"1", **lock("GOVERNANCE"))
    minio.put("box/kept", b"1", **lock("COMPLIANCE"))
    locked.run()
    held.headers, held.tags = {}, "a=1"
    minio.erase("box/gone", gone)
    assert locked.counts() == {"updated": 1, "removed": 1}
    locked.assert_equal()
    headers = locked.site.call("GET /box/held").headers
    assert headers["x-amz-tagging-count"] == "1"
    assert not [name for name in headers if "object-lock" in name]
    minio.erase("box/kept")
    assert "Compliance retention protects" in locked.run(status=1)
    assert locked.site.call("GET /box/kept").body == b"1"


def test_a_file_has_the_source_s_date_even_over_a_later_copy_or_in_the_future(plain):
    now_ms = plain.site.cluster.wall_ms()
    for date_ms in (START_MS + 5000, START_MS, 0, START_MS - 5000, now_ms + 10**9):
        if date_ms:
            plain.minio.put("box/a", b"%d" % date_ms, date_ms=date_ms)
        else:
            plain.minio.erase("box/a")
        plain.run()
        plain.assert_equal()
        assert plain.counts() == {}
    plain.run("--finish")
    plain.bucket().put("b", b"new")
    assert plain.list_versions()[1][1] < timestamp(now_ms + 10**8)


def test_unlisted_keys_come_with_their_history(locked):
    for parts in ([b"1"], [], [b"2"]):
        locked.minio.put("box/img/thumb", *parts)
    locked.minio.put("box/img", b"large")
    locked.run("--finish")
    locked.assert_equal()


def test_names_with_a_backslash_are_reported_as_not_searched(plain):
    plain.minio.put("box/a/b", b"1")
    assert "Could not search" not in plain.run()
    plain.minio.put("box/a/c\\d", b"1")
    assert "A key such as a/c\\d/thumb would stay behind" in plain.run()
    plain.minio.put("box/e\\f/g", b"1")
    assert "in folders with a backslash, such as e\\f/" in plain.run("--finish", status=1)
    plain.run("--finish --accept-loss")


def test_a_metadata_name_that_breaks_the_listing_is_copied(plain):
    plain.minio.put("box/a", b"1", **{"x-amz-meta-$id": "7"})
    neighbor = plain.minio.put("box/b", b"2", tags="old=1")
    plain.run()
    neighbor.tags = "new=2"
    plain.run("--finish")
    plain.assert_equal()
    assert plain.site.call("HEAD /box/a").headers["x-amz-meta-$id"] == "7"
    assert plain.site.call("GET /box/b?tagging").xml.findtext("TagSet/Tag/Key") == "new"


def test_a_key_that_cannot_search_says_so(plain):
    plain.minio.put("box/a", b"1")
    plain.key = "reader", "reader-secret"
    assert "Could not search for the keys" in plain.run(status=1)
    plain.assert_equal()


def test_a_file_that_is_listed_but_unreadable_is_named_and_one_that_just_went_is_not(plain):
    plain.minio.put("box/a", b"1")
    plain.minio.alter = lambda line, _: error(404, "NoSuchKey") if "/box/a" in line else None
    assert "box/a: It was not copied" in plain.run(status=1)

    def delete(line, reply):
        if "/box/a" in line and plain.minio.buckets["box"].files.pop("a", None):
            return error(404, "NoSuchKey")
        return None

    plain.minio.alter = delete
    assert plain.counts() == {"changed_meanwhile": 1}


def replace_store(migration):
    migration.minio.deployment_id = "second"


def recreate_bucket(migration):
    migration.minio.add_bucket("box")


def delete_bucket(migration):
    del migration.minio.buckets["box"]


def narrow_key(migration):
    migration.key = "reader", "reader-secret"


def fail_listing(migration):
    migration.minio.page_size = 1
    migration.minio.alter = lambda line, _: error(500, "X") if "key-marker" in line else None


def list_nothing(migration):
    migration.minio.alter = lambda line, _: Reply(200, b"<html/>") if "versions" in line else None


def deny_confirmation(migration):
    migration.minio.alter = lambda line, _: error(403, "X") if "/box/b?" in line else None


def confirm_by_proxy(migration):
    migration.minio.alter = lambda line, _: Reply(404) if "/box/b?" in line else None


def recreate_during_run(migration):
    def recreate(line, reply):
        if "/box/b?" in line:
            migration.minio.buckets["box"].created_ms += 1

    migration.minio.alter = recreate


@pytest.mark.parametrize(
    "spoil",
    [
        *(replace_store, recreate_bucket, delete_bucket, narrow_key, fail_listing, list_nothing),
        *(deny_confirmation, confirm_by_proxy, recreate_during_run),
    ],
)
def test_a_doubtful_source_removes_nothing_and_cannot_finish(plain, spoil):
    for key in "abcd":
        plain.minio.put(f"box/{key}", b"1")
    plain.run()
    copies = plain.list_versions()
    plain.minio.erase("box/a")
    plain.minio.erase("box/b")
    spoil(plain)
    plain.run("--finish --accept-loss", status=75 if spoil is fail_listing else 1)
    assert plain.list_versions() == copies
    assert plain.bucket().put("new", b"1").status == 409


def test_another_store_gives_its_current_files_and_a_finish_reviews_their_tags(locked):
    minio = locked.minio
    minio.is_minio = False
    for key in "abcde":
        minio.put(f"box/{key}", b"old", **lock("GOVERNANCE"))
    assert "The source is not MinIO" in locked.run(status=1)
    minio.put("box/a", b"new")
    minio.put("box/b")
    minio.buckets["box"].files["c"][0].tags = "a=1"
    assert "old versions and delete markers stay behind" in locked.run("--finish --accept-loss")
    bodies = [(key, body) for key, _, body in locked.list_versions()]
    assert bodies == [("a", b"new"), ("c", b"old"), ("d", b"old"), ("e", b"old")]
    assert locked.site.call("GET /box/c").headers["x-amz-tagging-count"] == "1"


@pytest.mark.parametrize("seed", range(3))
def test_runs_between_random_writes_and_node_failures_converge(seed):
    rng = Random(seed)
    site = KeyedSite(size=3)
    migration = Migration(site)
    minio = migration.minio
    minio.add_bucket("box")
    bucket = minio.buckets["box"]
    for _ in range(5):
        for _ in range(12):
            path = f"box/{rng.choice(('a', 'b', 'a/b'))}"
            history = bucket.files.get(path[4:], [])
            action = rng.random()
            if action < 0.15:
                status = rng.choice((b"Enabled", b"Suspended"))
                bucket.documents["versioning"] = VERSIONING.replace(b"Enabled", status)
            elif action < 0.35 and history:
                minio.erase(path, rng.choice(history))
            elif action < 0.45 and bucket.documents:
                minio.put(path)
            else:
                date_ms = START_MS + rng.randrange(3) if path == "box/b" else 0
                minio.put(path, rng.randbytes(4), date_ms=date_ms)
        absent = rng.choice(site.names[1:])
        site.cluster.nodes[absent].kill()
        site.cluster.pass_time(20)
        migration.run()
        site.restart(absent)
        migration.assert_equal()
    assert migration.counts("--finish") == {}


def test_a_migration_waits_for_a_member_that_may_accept_the_writes_of_clients(plain, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(ProtocolVersionTracker, "all_support", lambda _, version: version < OLDEST)
        patch.setattr(ProtocolVersionTracker, "members_before", lambda _, version: ["n2"])
        assert "Upgrade and start n2." in plain.run(status=1)
    assert plain.site.call("GET /box").status == 404
    plain.run()
    assert plain.site.call("GET /box").status == 200
