"""A MinIO of four drives, some of which have missed changes or are offline."""

from copy import deepcopy

import pytest

from dynamo.client.failure import EXIT_TEMPFAIL
from tests.features.migration.fake_minio import (
    LOCK,
    VERSIONING,
    FakeMinio,
    Reply,
    encrypt_answer,
    error,
    make_archive,
    make_meta,
)
from tests.features.migration.stage import Migration
from tests.features.write_table.stage import KeyedSite

HOLD = "x-amz-object-lock-legal-hold"
UNTIL = "x-amz-object-lock-retain-until-date"


class FourDrives(FakeMinio):
    """The drives in `stale` keep the files of `box` as they were at `fall_behind`."""

    def __init__(self):
        super().__init__()
        self.stale = set[int]()
        self.offline = set[int]()
        self.stale_listings = list[bool]()
        """For each of the next listings, whether it comes from a stale drive."""

        self.has_stale_responses = False
        self.add_bucket("box", versioning=VERSIONING, object_lock=LOCK)

    def fall_behind(self, *drives):
        self.stale = set(drives)
        self.old = deepcopy(self.buckets["box"])

    def _list(self, bucket, query):
        is_stale = self.stale_listings and self.stale_listings.pop(0)
        return super()._list(self.old if is_stale else bucket, query)

    def _serve_file(self, history, query, request_headers):
        history = self.old.files["a"] if self.has_stale_responses else history
        return super()._serve_file(history, query, request_headers)

    def _serve_admin(self, name, query):
        if name != "inspect-data":
            return super()._serve_admin(name, query)
        files = {}
        for drive in sorted({0, 1, 2, 3} - self.offline):
            files[f"/d{drive}/.minio.sys/format.json"] = b"{}"
            if query["volume"] == "box":
                bucket = self.old if drive in self.stale else self.buckets["box"]
                for key, history in bucket.files.items():
                    files[f"/d{drive}/box/{key}/xl.meta"] = make_meta(history, 4)
        return Reply(200, encrypt_answer(make_archive(files)))


@pytest.fixture
def four():
    migration = Migration(KeyedSite(), FourDrives())
    lock = {"x-amz-object-lock-mode": "GOVERNANCE", UNTIL: "2100-01-01T00:00:00Z"}
    migration.minio.put("box/a", b"1", tags="keep=no", **lock)
    return migration


def protect(migration, *stale_drives):
    migration.minio.fall_behind(*stale_drives)
    (version,) = migration.minio.buckets["box"].files["a"]
    version.tags = "keep=yes"
    version.headers |= {HOLD: "ON", UNTIL: "2200-01-01T00:00:00Z"}


def assert_protected(migration):
    headers = migration.site.call("HEAD /box/a").headers
    assert (headers[HOLD], headers[UNTIL][:4]) == ("ON", "2200")
    assert migration.site.call("GET /box/a?tagging").text("TagSet/Tag/Value") == "yes"


def assert_unfinished(migration, words="--finish --accept-loss", status=EXIT_TEMPFAIL):
    output = migration.run(words, status=status)
    assert "--accept-loss" not in output
    assert migration.bucket().put("new", b"1").status == 409
    return output


@pytest.mark.parametrize("is_copied", [True, False])
@pytest.mark.parametrize("listings", [(True, True), (True, False), (False, True)])
@pytest.mark.parametrize("has_stale_responses", [False, True])
def test_a_copy_gets_the_tags_and_locks_of_most_drives(
    four, is_copied, listings, has_stale_responses
):
    if is_copied:
        four.run()
    protect(four, 0)
    four.minio.stale_listings = list(listings)
    four.minio.has_stale_responses = has_stale_responses
    assert "drives have missed changes" in four.run("--finish")
    assert_protected(four)


@pytest.mark.parametrize("offline", [{0}, {1}, {0, 1}])
def test_a_finish_needs_only_enough_drives_to_know_the_majority(four, offline):
    four.run()
    protect(four, 0)
    four.minio.stale_listings = [True, True]
    four.minio.offline = offline
    four.run("--finish")
    assert_protected(four)


def test_drives_are_not_called_stale_while_writers_may_run(four):
    protect(four, 0)
    assert "missed" not in four.run()
    assert_protected(four)


def test_a_finish_waits_for_the_drives_that_would_decide(four):
    four.run()
    protect(four, 0)
    four.minio.offline = {2, 3}
    assert "Start the servers and drives that are offline" in assert_unfinished(four)
    four.minio.offline = set()
    four.run("--finish")
    assert_protected(four)


def test_a_finish_waits_for_a_version_that_too_few_drives_show(four):
    four.run()
    four.minio.fall_behind(0)
    version = four.minio.put("box/a", b"2")
    four.minio.offline = {2, 3}
    four.minio.stale_listings = [True, True]
    four.minio.alter = lambda line, _: error(503, "SlowDownRead") if version.id in line else None
    assert "does not list a version of 'a'" in assert_unfinished(four)


def test_a_version_that_a_stale_drive_has_kept_is_not_revived(four):
    version = four.minio.put("box/a", b"2")
    four.run()
    four.minio.fall_behind(0)
    four.minio.erase("box/a", version)
    four.run("--finish")
    four.assert_equal()


def test_a_response_from_before_a_copy_in_place_is_not_stored(four):
    four.run()
    four.minio.fall_behind(0)
    (version,) = four.minio.buckets["box"].files["a"]
    version.date_ms += 1000
    version.headers["x-amz-meta-owner"] = "ann"
    four.minio.has_stale_responses = True
    assert "has missed its latest change" in assert_unfinished(four)
    four.minio.has_stale_responses = False
    four.run("--finish")
    assert four.site.call("HEAD /box/a").headers["x-amz-meta-owner"] == "ann"


def test_drives_without_a_majority_are_a_loss(four):
    four.run()
    protect(four, 0, 1)
    assert "blocks the finish" in four.run()
    assert "box/a: MinIO's drives disagree" in four.run("--finish", status=1)
    four.run("--finish --accept-loss")


def test_drives_that_agree_cost_no_request_for_a_file(four):
    four.run()
    assert "missed" not in four.run("--finish")
    assert not [line for line in four.minio.requests if "/box/a" in line]


@pytest.mark.parametrize("listings", [(True, True), (True, False), (False, True)])
def test_a_key_that_cannot_read_the_drives_reviews_each_lockable_version(four, listings):
    four.key = "reader", "reader-secret"
    four.run(status=1)
    protect(four, 0)
    four.minio.stale_listings = list(listings)
    output = four.run("--finish --accept-loss")
    assert "tags and locks that a drive has missed" in output
    assert "incomplete" not in output
    assert_protected(four)


@pytest.mark.parametrize("key", ["root", "reader"])
@pytest.mark.parametrize("stale_drives", [(), (0, 1)])
def test_a_lock_that_changes_during_the_finish_cannot_be_accepted(four, key, stale_drives):
    four.key = key, four.key[1]

    def write(route, body):
        if route == "files":
            protect(four, *stale_drives)

    four.operator.before = write
    assert "has changed during the finish" in assert_unfinished(four, status=1)


@pytest.mark.parametrize(
    "spoil",
    [
        lambda reply: error(503, "SlowDown"),
        lambda reply: Reply(200, reply.body[:-1]),
        lambda reply: Reply(200, encrypt_answer(make_archive({"GetRawData-err.txt": b"EOF"}))),
    ],
)
@pytest.mark.parametrize("passed_count", [0, 1])
def test_an_interrupted_search_is_no_loss(four, spoil, passed_count):
    four.run()
    searches = []

    def interrupt(line, reply):
        if "volume=box" in line:
            searches.append(line)
            return spoil(reply) if len(searches) > passed_count else None
        return None

    four.minio.alter = interrupt
    assert "The search of MinIO's drives failed" in assert_unfinished(four)


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_an_unlisted_key_that_is_unreadable_for_now_is_no_loss(four, method):
    four.minio.put("box/a/thumb", b"1")
    four.minio.alter = lambda line, _: error(503, "X") if f"{method} /box/a/t" in line else None
    assert_unfinished(four)


def test_a_removal_that_cannot_be_confirmed_for_now_is_no_loss(four):
    four.run()
    four.minio.erase("box/a")
    four.minio.alter = lambda line, _: error(503, "X") if "/box/a?" in line else None
    assert "unknown whether 'a' is gone" in assert_unfinished(four)


def test_a_file_that_comes_and_goes_during_the_finish_cannot_be_accepted(plain):
    plain.minio.put("box/a", b"1")
    plain.run()
    plain.minio.erase("box/a")
    plain.minio.alter = lambda line, _: Reply(200, b"2") if "/box/a?" in line else None
    assert "has changed during the finish" in assert_unfinished(plain, status=1)
