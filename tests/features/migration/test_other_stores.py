"""Sources that behave as AWS and R2 are documented to, and keys with few permissions."""

import gzip

import pytest

from dynamo.features.s3_client.header_encoding import decode_metadata, encode_ascii
from tests.features.migration.fake_minio import LOCK, OWNER, VERSIONING, Reply, error, xml

TEMPORARY = 75
LIST_BUCKETS = "GET /?max-buckets=10000"

RETENTION = {
    "x_amz_object_lock_mode": "GOVERNANCE",
    "x_amz_object_lock_retain_until_date": "2999-01-01T00:00:00Z",
}


@pytest.fixture
def cloud(plain):
    plain.minio.is_minio = False
    return plain


def refuse(migration, status, code, *fragments):
    """Refuse the requests whose line has one of the fragments. A HEAD gets no body."""

    def alter(line, reply):
        if any(fragment in line + "$" for fragment in fragments):
            return Reply(status) if line.startswith("HEAD") else error(status, code)
        return None

    migration.minio.alter = alter


def hide(migration, *names):
    """Deny documents of files, and omit their headers, as AWS does without the permission."""
    prefixes = {
        "tagging": ("x-amz-tagging-count",),
        "retention": ("x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date"),
    }

    def alter(line, reply):
        for name in names:
            if "/box/" in line and line.endswith(f"{name}="):
                return error(403, "AccessDenied")
            for header in prefixes[name]:
                del reply.headers[header]
        return None

    migration.minio.alter = alter


def heal(migration):
    migration.minio.alter = lambda line, reply: None


def list_keys(migration):
    return [key for key, _, _ in migration.list_versions()]


def is_finished(migration):
    return migration.site.call("PUT /box/probe", b"1").status == 200


def test_tags_that_the_key_may_not_read_are_a_loss_and_arrive_once_it_may(cloud):
    cloud.minio.put("box/a", b"1", tags="team=red")
    cloud.minio.put("box/b", b"2")
    hide(cloud, "tagging")
    assert cloud.run(status=1).count("s3:GetObjectTagging") == 1
    assert list_keys(cloud) == ["a", "b"]
    assert "s3:GetObjectTagging" in cloud.run("--finish", status=1)
    heal(cloud)
    cloud.run("--finish")
    assert b"red" in cloud.site.call("GET /box/a?tagging").body


def test_tags_that_are_unreadable_in_one_folder_only_are_a_loss_too(cloud):
    cloud.minio.put("box/open/a", b"1", tags="team=red")
    cloud.minio.put("box/closed/a", b"1")
    refuse(cloud, 403, "AccessDenied", "closed/a?tagging")
    assert "s3:GetObjectTagging" in cloud.run("--finish", status=1)
    assert b"red" in cloud.site.call("GET /box/open/a?tagging").body


def test_tags_are_copied_from_a_store_that_sends_no_count(cloud):
    cloud.minio.put("box/a", b"1", tags="team=red")
    cloud.minio.alter = lambda line, reply: reply.headers.__delitem__("x-amz-tagging-count")
    cloud.run("--finish")
    assert b"red" in cloud.site.call("GET /box/a?tagging").body


def test_a_store_without_tags_is_asked_once_and_loses_nothing(cloud):
    for key in "abc":
        cloud.minio.put(f"box/{key}", b"1")
    refuse(cloud, 501, "NotImplemented", "a?tagging", "b?tagging", "c?tagging")
    cloud.run("--jobs 1")
    assert sum("/box/" in line and "tagging" in line for line in cloud.minio.requests) == 1


def test_seaweedfs_is_asked_only_for_the_tags_that_it_counts(cloud):
    cloud.minio.put("box/a", b"1", server="SeaweedFS 30GB 4.18")
    cloud.minio.put("box/b", b"1", server="SeaweedFS 30GB 4.18", tags="team=red")
    cloud.run("--finish")
    assert "GET /box/a?tagging=" not in cloud.minio.requests
    assert b"red" in cloud.site.call("GET /box/b?tagging").body


def test_a_file_without_a_hold_in_seaweedfs_is_no_loss(cloud):
    cloud.minio.add_bucket("box", object_lock=LOCK)
    cloud.minio.put("box/a", b"1")
    refuse(cloud, 404, "NoSuchObjectLegalHold", "a?legal-hold")
    assert "legal holds" not in cloud.run("--finish --accept-loss")


def test_a_narrower_key_removes_no_copied_tag_or_lock(cloud):
    cloud.minio.add_bucket("box", versioning=VERSIONING, object_lock=LOCK)
    cloud.minio.put("box/a", b"1", tags="team=red", **RETENTION)
    cloud.run("--accept-loss")
    hide(cloud, "tagging", "retention")
    output = cloud.run("--finish --accept-loss")
    assert "s3:GetObjectTagging" in output
    assert "s3:GetObjectRetention" in output
    assert b"red" in cloud.site.call("GET /box/a?tagging").body
    assert b"GOVERNANCE" in cloud.site.call("GET /box/a?retention").body


@pytest.mark.parametrize(
    ("headers", "message"),
    [
        ({**RETENTION, "x_amz_object_lock_event_hold": "ON"}, "event hold stays behind"),
        ({"x_amz_object_lock_mode": "GOVERNANCE"}, "shows no date"),
        ({"x_amz_object_lock_vault": "ON"}, "Its lock 'vault' stays behind"),
        ({"x_amz_missing_meta": "2"}, "Some of its metadata stays behind"),
    ],
)
def test_what_a_copy_cannot_have_is_named_by_the_first_run_and_by_the_finish(
    cloud, headers, message
):
    cloud.minio.add_bucket("box", object_lock=LOCK, versioning=VERSIONING)
    cloud.minio.put("box/a", b"1", **headers)
    for words in ("", "--finish"):
        losses = cloud.report(words, status=1)["buckets"][0]["losses"]
        assert any(loss.startswith("box/a: ") and message in loss for loss in losses)
    assert list_keys(cloud) == ["a"]


def test_a_released_event_hold_is_no_loss(cloud):
    cloud.minio.add_bucket("box", object_lock=LOCK, versioning=VERSIONING)
    cloud.minio.put("box/a", b"1", **RETENTION, x_amz_object_lock_event_hold="OFF")
    assert "event hold" not in cloud.run("--accept-loss")


def test_events_for_eventbridge_are_a_loss(cloud):
    document = b"<NotificationConfiguration><EventBridgeConfiguration/></NotificationConfiguration>"
    cloud.minio.add_bucket("box", notification=document)
    assert "notification" in cloud.run("--finish", status=1)


def test_an_archived_file_is_named_and_keeps_no_deleted_file_alive(cloud):
    for key in ("cold", "gone"):
        cloud.minio.put(f"box/{key}", b"1")
    cloud.run()
    cloud.minio.erase("box/gone")
    cloud.minio.put("box/frozen", b"1")
    refuse(cloud, 403, "InvalidObjectState", "GET /box/cold$", "GET /box/frozen$")
    (loss,) = cloud.report("--finish --accept-loss")["buckets"][0]["losses"]
    assert loss.startswith("box/frozen: ")
    assert "Restore it in the source" in loss
    assert list_keys(cloud) == ["cold"]


def test_a_key_for_one_bucket_copies_it_if_it_is_named(cloud):
    cloud.minio.put("box/a", b"1")
    cloud.minio.put("box/b", b"1")
    refuse(cloud, 403, "AccessDenied", f"{LIST_BUCKETS}$")
    assert "name the buckets after the URL" in cloud.run(status=4)
    assert "no bucket typo" in cloud.run("typo", status=3)
    cloud.run("box")
    cloud.minio.erase("box/b")
    cloud.run("box --finish")
    assert list_keys(cloud) == ["a"]


def test_a_key_that_may_only_list_and_read_files_copies_them_all(cloud):
    cloud.minio.put("box/a", b"1")

    def allow_only_files(line, reply):
        is_allowed = "list-type" in line or line.endswith("/box/a")
        return None if is_allowed else error(403, "AccessDenied")

    cloud.minio.alter = allow_only_files
    output = cloud.run("box --finish", status=1)
    assert all(f"s3:GetObject{name}" in output for name in ("Tagging", "Retention", "LegalHold"))
    assert "s3:ListBucketMultipartUploads" in output
    cloud.run("box --finish --accept-loss")
    assert list_keys(cloud) == ["a"]


def test_minio_is_recognized_although_it_does_not_list_its_buckets(plain):
    plain.minio.put("box/a", b"1")
    listing = (
        f"<ListBucketResult><Contents><Owner><ID>{OWNER}</ID></Owner></Contents></ListBucketResult>"
    )

    def alter(line, reply):
        if line == LIST_BUCKETS:
            return error(403, "AccessDenied")
        return xml(listing) if "fetch-owner" in line else None

    plain.minio.alter = alter
    assert plain.report("box")["is_minio"]


@pytest.mark.parametrize("tag", ["ContinuationToken", "NextContinuationToken"])
def test_every_page_of_the_buckets_is_read(cloud, tag):
    cloud.minio.add_bucket("second")

    def split(line, reply):
        if line != LIST_BUCKETS:
            return None
        bucket = "<Buckets><Bucket><Name>box</Name></Bucket></Buckets>"
        return xml(f"<ListAllMyBucketsResult>{bucket}<{tag}>2</{tag}></ListAllMyBucketsResult>")

    cloud.minio.alter = split
    assert [bucket["name"] for bucket in cloud.report()["buckets"]] == ["box", "second"]
    pages = {line for line in cloud.minio.requests if line.startswith("GET /?")}
    assert pages == {LIST_BUCKETS, "GET /?continuation-token=2&max-buckets=10000"}


@pytest.mark.parametrize(
    ("status", "code", "fragment"),
    [
        (400, "InvalidRequest", "GET /$"),
        (400, "InvalidArgument", "max-buckets"),
        (501, "NotImplemented", "max-buckets"),
    ],
)
def test_a_store_may_demand_or_refuse_a_limit_on_the_buckets(cloud, status, code, fragment):
    refuse(cloud, status, code, fragment)
    assert [bucket["name"] for bucket in cloud.report()["buckets"]] == ["box"]


@pytest.mark.parametrize(
    ("status", "code", "message"),
    [(301, "PermanentRedirect", "region 'eu-west-1'"), (403, "AccessDenied", "403 AccessDenied")],
)
def test_no_migration_begins_for_a_bucket_that_cannot_be_listed(cloud, status, code, message):
    def alter(line, reply):
        refusal = error(status, code)
        refusal.headers["x-amz-bucket-region"] = "eu-west-1"
        return refusal if "/box" in line else None

    cloud.minio.alter = alter
    assert message in cloud.run(status=1)
    assert cloud.site.call("HEAD /box").status == 404


def test_a_file_that_the_store_decompresses_is_copied_as_it_is_stored(cloud, monkeypatch):
    stored = gzip.compress(b"text" * 100)
    cloud.minio.put("box/a", stored, content_encoding="gzip")
    send = cloud.minio.send

    def decompress(node, method, target, headers, body, timeout_s):
        reply = send(node, method, target, headers, body, timeout_s)
        if target != "/box/a" or "gzip" in headers.get("accept-encoding", ""):
            assert "accept-encoding" not in headers["authorization"]
            return reply
        return Reply(200, b"text" * 100, {"ETag": "W/" + reply.headers["ETag"]})

    monkeypatch.setattr(cloud.minio, "send", decompress)
    assert cloud.counts() == {"copied": 1}
    assert cloud.counts("--finish") == {}
    copy = cloud.site.call("GET /box/a")
    assert (copy.body, copy.headers["content-encoding"]) == (stored, "gzip")


@pytest.mark.parametrize(
    ("owner", "is_decoded"),
    [
        *((owner, True) for owner in ("0f" * 32, "0f" * 16, "")),
        *((owner, False) for owner in (OWNER, "admin-root", "db", "cafe" * 8)),
    ],
)
def test_metadata_is_decoded_only_from_a_store_that_encodes_it(plain, owner, is_decoded):
    encoded = "=?UTF-8?B?S8O2bG4=?="
    plain.minio.is_minio = owner == OWNER
    plain.minio.other_owner = owner
    plain.minio.root_id = "cafe" * 8
    plain.key = plain.minio.root_id, plain.key[1]
    plain.minio.put("box/a", b"1", x_amz_meta_city=encoded)
    plain.run()
    assert plain.counts("--finish") == {}
    value = plain.site.call("HEAD /box/a").headers["x-amz-meta-city"]
    assert value.encode("latin-1").decode() == ("Köln" if is_decoded else encoded)


@pytest.mark.parametrize("text", ["Köln", "東京 " * 30 + "x"])
def test_encoded_metadata_is_decoded(text):
    assert decode_metadata(encode_ascii(b"x-amz-meta-a", text.encode()).decode()) == text


@pytest.mark.parametrize(
    "text",
    [
        *("plain", "=?UTF-8?Q?ascii?=", "=?ISO-8859-1?Q?K=F6ln?=", "=?UTF-8?Q?=F6?="),
        *("=?UTF-8?Q?=C3=B6=0D=0AX:_y?=", "=?UTF-8?B?ö?=", "see =?UTF-8?B?S8O2bG4=?="),
    ],
)
def test_other_metadata_stays_as_it_is(text):
    assert decode_metadata(text) == text


@pytest.mark.parametrize(
    ("status", "code"), [(503, "SlowDownRead"), (500, "InternalError"), (400, "RequestTimeout")]
)
@pytest.mark.parametrize("fragment", ["GET /box/a$", "/box/a?tagging"])
def test_a_temporary_error_is_never_accepted_as_a_loss(cloud, status, code, fragment):
    cloud.minio.put("box/a", b"1")
    cloud.minio.put("box/b", b"2")
    refuse(cloud, status, code, fragment)
    output = cloud.run("--finish --accept-loss", status=TEMPORARY)
    assert "box/a: It could not be read" in output
    assert "accept-loss" not in output
    assert list_keys(cloud) == ["b"]
    assert not is_finished(cloud)
    heal(cloud)
    cloud.run("--finish")
    assert list_keys(cloud) == ["a", "b"]


def test_a_missing_file_is_no_loss_while_its_listing_fails(cloud):
    cloud.minio.put("box/a", b"1")

    def alter(line, reply):
        if line == "GET /box/a":
            return error(404, "NoSuchKey")
        return error(503, "SlowDown") if "prefix=a" in line else None

    cloud.minio.alter = alter
    cloud.run("--finish --accept-loss", status=TEMPORARY)
    assert not is_finished(cloud)


def test_an_unavailable_source_is_not_blamed_on_the_key(cloud):
    refuse(cloud, 503, "SlowDown", f"{LIST_BUCKETS}$")
    assert "AWS_ACCESS_KEY_ID" not in cloud.run(status=75)


@pytest.mark.parametrize("is_copied", [False, True])
@pytest.mark.parametrize(("status", "code"), [(400, "ExpiredToken"), (403, "InvalidAccessKeyId")])
def test_an_expired_token_ends_the_run_at_once(cloud, is_copied, status, code):
    for key in "abcdef":
        cloud.minio.put(f"box/{key}", b"1")
    if is_copied:
        cloud.run()
    refuse(cloud, status, code, "/box/")
    output = cloud.run("--finish --accept-loss --jobs 1", status=4)
    assert "AWS_SESSION_TOKEN" in output
    assert len({line.split()[1] for line in cloud.minio.requests if "/box/" in line}) == 1
    assert not is_finished(cloud)
