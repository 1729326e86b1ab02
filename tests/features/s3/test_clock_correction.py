"""Dates, preconditions, expiry, locks and restores after all clocks have moved by ten days."""

import json
from datetime import datetime

import pytest
from msgspec.structs import replace

from dynamo.kernel.coordinator import writes
from dynamo.kernel.model.formats.metadata import DATE_META
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from dynamo.kernel.storage.records import record_jobs
from dynamo.rest.conditional_requests import parse_date
from dynamo.rest.object_response import http_date
from dynamo.text.quantities import DAY_S
from dynamo.text.timestamps import timestamp
from tests.support.s3 import API_PORT, Answer, S3Cluster

pytestmark = pytest.mark.long

JUMP_S = 10 * DAY_S
AGREEMENT_S = 30.0
NODES = ("n1", "n2", "n3", "n4")
BUCKETS = ("box", "siblings", "versions")


def send_json(s3: S3Cluster, method: str, path: str, body: object) -> None:
    headers = {"Content-Type": "application/json"}
    answer = s3.ask(
        method, f"/v1/buckets/{path}", json.dumps(body).encode(), headers, port=API_PORT
    )
    assert answer.status < 300, answer


def move_clocks(s3: S3Cluster, seconds: float) -> None:
    s3.cluster.wall.jump(seconds)
    s3.cluster.pass_time(AGREEMENT_S)


def read_date(answer: Answer) -> int:
    return parse_date(answer.headers["last-modified"]) or 0


def is_now(s3: S3Cluster, text: str | None) -> bool:
    assert text is not None
    return (
        abs((parse_date(text) or datetime.fromisoformat(text).timestamp()) - s3.cluster.wall()) < 5
    )


@pytest.fixture(scope="module")
def s3() -> S3Cluster:
    s3 = S3Cluster(len(NODES))
    s3.make_bucket()
    send_json(s3, "PUT", "siblings", {"conflicts": "siblings"})
    assert (
        s3.ask("PUT", "/versions", b"", {"x-amz-bucket-object-lock-enabled": "true"}).status == 200
    )
    move_clocks(s3, JUMP_S)
    for bucket in BUCKETS:
        s3.put("early", b"old", bucket)
    move_clocks(s3, -JUMP_S)
    return s3


@pytest.mark.parametrize("bucket", BUCKETS)
def test_preconditions_see_each_overwrite_of_a_file_with_a_future_date(s3, bucket) -> None:
    old = s3.get("early", bucket)
    assert read_date(old) > s3.cluster.wall() + JUMP_S / 2
    for node in NODES:
        s3.cluster.pass_time(1)
        assert s3.ask("PUT", f"/{bucket}/early", node.encode(), at=node).status == 200
        old_date = old.headers["last-modified"]
        new = s3.get("early", bucket, if_modified_since=old_date)
        new_date = new.headers["last-modified"]
        assert new.body == node.encode()
        assert read_date(new) == read_date(old) + 1
        assert s3.get("early", bucket, if_modified_since=new_date).status == 304
        assert s3.get("early", bucket, if_unmodified_since=old_date).status == 412
        assert s3.get("early", bucket, if_unmodified_since=new_date).status == 200
        old = new


@pytest.mark.parametrize("bucket", ["box", "versions"])
def test_a_conditional_overwrite_follows_a_future_date(s3, bucket) -> None:
    old = s3.get("early", bucket)
    s3.cluster.pass_time(1)
    s3.put("early", b"conditional", bucket, if_match=old.headers["etag"])
    assert read_date(s3.get("early", bucket)) == read_date(old) + 1


@pytest.mark.parametrize("bucket", BUCKETS)
def test_a_file_from_after_the_correction_keeps_the_right_date_when_overwritten(s3, bucket) -> None:
    for node in NODES:
        s3.cluster.pass_time(10)
        assert s3.ask("PUT", f"/{bucket}/late", node.encode(), at=node).status == 200
        assert is_now(s3, s3.get("late", bucket).headers["last-modified"])


@pytest.mark.parametrize("bucket", ["box", "versions"])
def test_each_kind_of_write_has_the_right_date_in_each_response(s3, bucket) -> None:
    upload = s3.begin("new/parts", bucket)
    etag = upload.put(1, b"part")
    s3.cluster.pass_time(6)
    assert upload.complete({1: etag}).status == 200
    s3.put("new/conditional", b"x", bucket, if_none_match="*")
    copy = s3.put(
        "new/copy",
        b"",
        bucket,
        x_amz_copy_source=f"/{bucket}/new/parts",
        x_amz_copy_source_if_unmodified_since=http_date(int(s3.cluster.wall()) + 1),
    )
    path = f"/v1/buckets/{bucket}/objects"
    listing = json.loads(s3.ask("GET", f"{path}?prefix=new/", port=API_PORT).body)
    attributes = {"x-amz-object-attributes": "ETag"}
    dates = [
        copy.text("LastModified"),
        *s3.ask("GET", f"/{bucket}?prefix=new/").texts("Contents/LastModified"),
        *s3.ask("GET", f"/{bucket}?versions&prefix=new/").texts("Version/LastModified"),
        *(file["modified"] for file in listing["objects"]),
        s3.ask("HEAD", f"{path}/new/copy", port=API_PORT).headers["last-modified"],
        s3.ask("GET", f"/{bucket}/new/copy?attributes", b"", attributes).headers["last-modified"],
    ]
    assert [is_now(s3, date) for date in dates] == [True] * 12
    condition = {"x-amz-if-match-last-modified-time": dates[-1]}
    assert s3.ask("DELETE", f"/{bucket}/new/copy", b"", condition).status == 204


def test_a_restore_selects_by_the_dates_that_listings_show(s3) -> None:
    s3.put("restored", b"good", "versions")
    as_of = timestamp(s3.cluster.wall_ms() + 1000)
    s3.cluster.pass_time(3)
    s3.put("restored", b"bad", "versions")
    send_json(s3, "POST", "versions/restore", {"key": "restored", "as_of": as_of})
    assert s3.get("restored", "versions").body == b"good"


def list_s3_dates(s3, limit, marker):
    start = f"&key-marker=a&version-id-marker={marker}" if marker else ""
    page = s3.ask("GET", f"/box?versions&prefix=a&max-keys={limit}{start}")
    return page.texts("Version/LastModified"), page.text("NextVersionIdMarker")


def list_rest_dates(s3, limit, marker):
    path = f"/v1/buckets/box/versions/a?limit={limit}&start_after={marker}"
    page = json.loads(s3.ask("GET", path, port=API_PORT).body)
    return [version["modified"] for version in page["versions"]], page["next"]


def date_as_release_0_9(draft, stamp, now_ms, replaced):
    if wall_ms_of(stamp) <= now_ms + CLOCK_SKEW_MS:
        return draft
    return replace(draft, meta={**draft.meta, DATE_META: f"{stamp} {now_ms}"})


def test_a_clock_that_is_behind_makes_no_version_look_older() -> None:
    s3 = S3Cluster(1)
    s3.make_bucket()
    send_json(s3, "PUT", "box/settings", {"versioning": "on"})
    s3.put("a")
    (first_date,) = s3.ask("GET", "/box?versions").texts("Version/LastModified")
    move_clocks(s3, -JUMP_S)
    s3.put("a")
    s3.ask("DELETE", "/box/a")
    listing = s3.ask("GET", "/box?versions")
    second_date, listed_first_date = listing.texts("Version/LastModified")
    assert first_date == listed_first_date < second_date < listing.text("DeleteMarker/LastModified")


@pytest.mark.parametrize("is_from_0_9", [False, True])
def test_sorting_versions_by_date_gives_the_order_of_their_writes(monkeypatch, is_from_0_9) -> None:
    """`mc undo` deletes the first ones in that order."""
    if is_from_0_9:
        monkeypatch.setattr(record_jobs, "with_date", date_as_release_0_9)
        monkeypatch.setattr(writes, "with_date", date_as_release_0_9)
    s3 = S3Cluster(1)
    s3.make_bucket()
    send_json(s3, "PUT", "box/settings", {"versioning": "on"})
    jumps_s = (0, JUMP_S, 0, 0, -JUMP_S, 0, 2 * JUMP_S)
    for seconds in jumps_s:
        move_clocks(s3, seconds)
        s3.put("a")
    s3.put("b")
    *expected, other_date = s3.ask("GET", "/box?versions").texts("Version/LastModified")
    assert is_now(s3, other_date)
    assert len(expected) == len(jumps_s)
    assert expected == sorted(set(expected), reverse=True)
    for list_page in (list_s3_dates, list_rest_dates):
        for limit in (1, 2, 3):
            dates, marker = list_page(s3, limit, "")
            while marker:
                page_dates, marker = list_page(s3, limit, marker)
                dates += page_dates
            assert dates == expected


def test_a_wrong_correction_ends_no_lock_and_expires_no_file() -> None:
    s3 = S3Cluster(1)
    assert s3.ask("PUT", "/box", b"", {"x-amz-bucket-object-lock-enabled": "true"}).status == 200
    send_json(s3, "PUT", "box/settings", {"expiry": [{"prefix": "", "days": 2}]})
    expiration = s3.put("before").headers["x-amz-expiration"]
    until = timestamp(s3.cluster.wall_ms() + 1000 * DAY_S)
    move_clocks(s3, -JUMP_S)
    answer = s3.put(
        "during",
        b"",
        content_md5="1B2M2Y8AsgTpgAmY7PhCfg==",
        x_amz_object_lock_mode="COMPLIANCE",
        x_amz_object_lock_retain_until_date=until,
    )
    move_clocks(s3, JUMP_S)
    assert s3.ask("POST", "/v1/background/lifecycle/hurry", port=API_PORT).status < 300
    s3.cluster.pass_time(10)
    assert read_date(s3.get("during")) < s3.cluster.wall() - JUMP_S
    assert s3.get("during").headers["x-amz-expiration"] == expiration
    version_id = answer.headers["x-amz-version-id"]
    assert s3.ask("DELETE", f"/box/during?versionId={version_id}").status == 403


@pytest.mark.parametrize("is_conditional", [False, True])
def test_a_default_retention_counts_from_the_date_of_an_overwrite(is_conditional) -> None:
    s3 = S3Cluster(1)
    assert s3.ask("PUT", "/box", b"", {"x-amz-bucket-object-lock-enabled": "true"}).status == 200
    send_json(s3, "PUT", "box/settings", {"default_retention": {"mode": "COMPLIANCE", "days": 1}})
    etag = s3.put("a").headers["etag"]
    move_clocks(s3, -JUMP_S)
    version_id = s3.put("a", **{"if_match": etag} if is_conditional else {}).headers[
        "x-amz-version-id"
    ]
    move_clocks(s3, JUMP_S)
    response = s3.get("a")
    until = datetime.fromisoformat(response.headers["x-amz-object-lock-retain-until-date"])
    assert DAY_S <= until.timestamp() - read_date(response) < DAY_S + 2
    assert s3.ask("DELETE", f"/box/a?versionId={version_id}").status == 403
