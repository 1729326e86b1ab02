"""A mirror says "up to date" and "equal" only if that is true."""

import gc
from collections import Counter

import pytest
from twisted.logger import capturedLogs

from dynamo.features.deliveries import service, worker
from dynamo.features.mirrors import paired_listing, replicator
from dynamo.features.mirrors.s3_client.errors import FailedRequestInfo, StoreRefused
from dynamo.features.mirrors.s3_client.remote_bucket import RemoteBucketClient
from dynamo.features.s3_client import listing
from tests.features.mirrors.test_mirror_last_copies import sites, state_of  # noqa: F401
from tests.features.mirrors.test_mirror_targets import habit  # noqa: F401
from tests.features.mirrors.test_mirrors import TAGS
from tests.support.cluster import body_of
from tests.support.sites import make_sites, settle

pytestmark = pytest.mark.long

# ruff: noqa: F811


@pytest.fixture
def small_pages(monkeypatch):
    for module in (listing, paired_listing):
        monkeypatch.setattr(module, "PAGE_SIZE", 2)


@pytest.fixture
def other_sites(monkeypatch):
    monkeypatch.setattr(replicator, "RESOURCE", "unknown")
    return make_sites(1, 1)


def test_lost_copies_are_noticed_without_a_change_and_sent_again(sites, small_pages):
    here, there = sites
    for key in "abcde":
        here.put(key, key.encode())
    here.mirror_to(there)
    settle(here)
    for key in "abcde":
        there.ask("DELETE", f"/box/{key}")
    here.cluster.pass_time(65)
    assert there.contents() == here.contents()
    problems = here.call("GET", "/v1/problems")["problems"]
    assert "mirror_lost_copies" in [each["code"] for each in problems]


def test_a_verification_compares_tags_and_if_asked_contents(sites, monkeypatch):
    here, there = sites
    for key in ("tagged", "rotten"):
        here.put(key, b"good")
    mirror = here.mirror_to(there)
    settle(here)
    there.ask("PUT", "/box/tagged?tagging", TAGS % b"theirs")
    ask, is_rotten = RemoteBucketClient.request, [True]

    async def rot(target, method, key="", query={}, **more):  # noqa: B006
        answer = await ask(target, method, key, query, **more)
        if is_rotten and (method, key, query) == ("GET", "rotten", {}):
            return answer._replace(body=b"g00d")
        if "body" in more and b"good" in more["body"].data:
            is_rotten.clear()
        return answer

    monkeypatch.setattr(RemoteBucketClient, "request", rot)
    assert here.verify(mirror) == {"tagged": "different"}
    both = dict.fromkeys(("tagged", "rotten"), "different")
    assert here.verify(mirror, depth="content") == both
    assert here.verify(mirror, depth="content", repair=True) == both
    assert here.verify(mirror, depth="content") == {}


def test_a_verification_sees_all_versions_of_a_file_that_fill_several_pages(sites, small_pages):
    here, there = sites
    here.keep_versions()
    there.make_bucket()
    there.keep_versions()
    there.put("b", b"theirs")
    for key in "abbbc":
        here.put(key)
    mirror = here.mirror_to(there)
    here.resume(mirror, "overwrite")
    settle(here)
    assert here.verify(mirror) == {"b": "extra"}


def test_a_copy_that_was_changed_under_its_label_is_not_equal(other_sites):
    here, there = other_sites
    here.put("file", x_amz_meta_who="me")
    mirror = here.mirror_to(there)
    settle(here)
    label = there.get("file").headers["x-amz-meta-dynamo-original"]
    there.put("file", x_amz_meta_dynamo_original=label)
    assert here.verify(mirror) == here.verify(mirror, repair=True) == {"file": "partial"}
    assert here.verify(mirror) == {}
    there.put("file", b"y", x_amz_meta_who="me", x_amz_meta_dynamo_original=label)
    assert here.verify(mirror) == {"file": "different"}


def test_delete_markers_without_versions_may_be_absent_on_the_target(other_sites, habit):
    here, there = other_sites

    @habit
    async def keep_no_idle_marker(ask, method, key, query, more):
        is_idle = method == "DELETE" and not query
        if is_idle and (head := await ask("HEAD", key, accept=(404,))).status == 404:
            return head._replace(status=204)
        return await ask(method, key, query, **more)

    here.keep_versions()
    mirror = here.mirror_to(there)
    for method in ("DELETE", "PUT", "DELETE", "DELETE", "PUT"):
        before = there.history()
        here.ask(method, "/box/file")
        settle(here)
        assert set(before) <= set(there.history())
        assert here.verify(mirror) == {}
    assert len(there.history()) == 3


@pytest.fixture
def refusing(habit):
    """Let the store refuse the names in the first result. The second counts the tries."""
    refused, tries = set(), Counter()

    @habit
    async def refuse(ask, method, key, query, more):
        if method != "PUT" or key not in refused:
            return await ask(method, key, query, **more)
        tries[key] += 1
        answer = await ask("GET", "missing", accept=(404,))
        raise StoreRefused(answer._replace(status=413, body=b""), FailedRequestInfo(method))

    return refused, tries


def test_rejected_files_beyond_the_tracking_limit_block_nothing(other_sites, refusing, monkeypatch):
    monkeypatch.setattr(service, "PAGE_MAX", 4)
    monkeypatch.setattr(worker, "RETRY_LIST_PAGES", 3)
    (here, there), (refused, _) = other_sites, refusing
    refused |= {f"bad{number:02}" for number in range(20)}
    for key in (*sorted(refused), "good"):
        here.put(key)
    mirror = here.mirror_to(there)
    here.cluster.pass_time(4)
    assert list(there.contents()) == ["good"]
    here.restart()
    here.cluster.pass_time(1)
    assert (state_of(here)["refused"], state_of(here)["has_more_refused"]) == (12, True)
    refused.clear()
    here.resume(mirror)
    settle(here)
    assert there.contents() == here.contents()


def test_large_rejected_file_is_retried_with_backoff(other_sites, refusing):
    (here, there), (refused, tries) = other_sites, refusing
    refused.add("large")
    here.put("large", body_of(1_000_000))
    mirror = here.mirror_to(there)
    here.cluster.pass_time(140)
    assert (tries["large"], state_of(here)["refused"]) == (4, 1)
    refused.clear()
    here.resume(mirror)
    settle(here, seconds=5)


def test_a_file_for_which_the_store_has_no_space_is_rejected_and_others_pass(sites):
    here, there = sites
    there.call("PUT", "/v1/buckets/box", {"conflicts": "latest", "max_bytes": 1000}, 201)
    here.put("large", body_of(1_100_000))
    here.put("small")
    here.mirror_to(there)
    here.cluster.pass_time(20)
    state = state_of(here)
    assert (state["refused_keys"], state["failed"], list(there.contents())) == (
        ["large"],
        3,
        ["small"],
    )


def test_queued_mirrors_log_nothing_when_garbage_collected(monkeypatch):
    monkeypatch.setattr(replicator, "RESOURCE", "unknown")
    here, there = make_sites(1, 1)
    for prefix in "abcdef":
        here.put(prefix)
        here.mirror_to(there, prefix=prefix)
    here.cluster.pass_time(0.3)
    with capturedLogs() as events:
        del here, there
        gc.collect()
    assert [event for event in events if "log_failure" in event] == []
