"""Which events a webhook gets, and how many requests, on whole nodes in virtual time."""

import json
from ipaddress import ip_address

import pytest

from tests.features.webhooks.test_webhooks import DELETE, PATH, PUT, Hooked, filters
from tests.support.cluster import API_PORT
from tests.support.receiver import Posted, notification, rule
from tests.support.s3 import BUCKET

pytestmark = pytest.mark.long


def copy_onto_itself(store: Hooked, key: str) -> None:
    store.put(key, b"", x_amz_copy_source=f"{BUCKET}/{key}", x_amz_metadata_directive="REPLACE")


def work_in_turn(store: Hooked, seconds: float) -> None:
    """Make the receiver do one request after the other, even if its sender has left."""
    free = [0.0]

    def delay(posted: Posted) -> float:
        now = store.reactor.seconds()
        free[0] = max(free[0], now) + seconds
        return free[0] - now

    store.receiver.delay = delay


def rest(store: Hooked) -> None:
    def is_at_rest() -> bool:
        return store.cluster.whole() and all(n.view.second_ring is None for n in store.cluster.up)

    store.cluster.until(is_at_rest, "the ring has changed", 200)


def grow(store: Hooked, *names: str) -> None:
    for name in names:
        store.cluster.start(name, "n1", events=store.events)
    rest(store)


def shrink(store: Hooked, *names: str) -> None:
    for name in names:
        headers = {"Content-Type": "application/json"}
        asked = store.ask(
            "POST", "/v1/cluster/leave", b'{"force":true}', headers, at=name, port=API_PORT
        )
        assert asked.status < 300, asked
        store.cluster.until(lambda n=name: n not in store.cluster.nodes["n1"].ring(), "left", 200)
        store.cluster.pass_time(10)
        store.cluster.nodes[name].kill()


def change(store: Hooked, path: str, settings: dict, method: str = "PUT") -> None:
    body, headers = json.dumps(settings).encode(), {"Content-Type": "application/json"}
    assert store.ask(method, f"/v1/buckets/{path}", body, headers, port=API_PORT).status < 300


def more_copies(store: Hooked) -> None:
    for n in (1, 3):
        change(store, BUCKET, {"n": n, "r": 1, "w": 1}, "PATCH")
        store.cluster.pass_time(200)


def lose_disks(store: Hooked) -> None:
    for name, seed in (("n2", "n1"), ("n3", "n1"), ("n1", "n2")):
        store.restart(name, seed, wipe=True)
        store.cluster.pass_time(15)


CHANGES = {
    "one to three": (1, lambda store: grow(store, "n2", "n3")),
    "one to six": (1, lambda store: grow(store, "n2", "n3", "n4", "n5", "n6")),
    "three to five": (3, lambda store: grow(store, "n4", "n5")),
    "five to two": (5, lambda store: shrink(store, "n5", "n4", "n3")),
    "more copies": (3, more_copies),
    "all disks": (3, lose_disks),
}


@pytest.mark.parametrize(
    "name", ["one to three", *(pytest.param(c, marks=pytest.mark.long) for c in [*CHANGES][1:])]
)
def test_no_change_of_the_ring_reports_an_unchanged_file(name: str) -> None:
    size, do = CHANGES[name]
    store = Hooked(size)
    for number in range(12):
        store.put(f"old{number}", x_amz_tagging="a=b" * (number % 2))
    store.notify(rule())
    for number in range(12):
        store.put(f"told{number}", x_amz_tagging="a=b" * (number % 2))
    store.ask("DELETE", f"/{BUCKET}/old0")
    assert len(store.settle(3)) == 13
    store.put("before")
    do(store)
    store.put("after")
    assert set(store.settle(15)) == {(PUT, "after"), (PUT, "before")}


def test_deleting_a_missing_file_emits_no_event() -> None:
    store = Hooked(3)
    store.notify(rule())
    store.ask("DELETE", f"/{BUCKET}/never")
    assert store.settle() == []
    store.put("a")
    store.ask("DELETE", f"/{BUCKET}/a")
    assert store.settle() == [(DELETE, "a")]
    store.ask("DELETE", f"/{BUCKET}/a")
    assert store.settle() == []
    on = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    store.ask("PUT", f"/{BUCKET}?versioning", on)
    last = [store.put("b").headers["x-amz-version-id"] for _ in range(2)][1]
    for events in ([(PUT, "b")], []):
        store.settle()
        store.ask("DELETE", f"/{BUCKET}/b?versionId={last}")
        assert store.settle() == events


@pytest.mark.parametrize(
    ("prefix", "key"),
    [
        ("year%3D2026/", "year=2026/a"),
        ("my+photos/", "my photos/a"),
        ("c++/", "c++/a"),
        ("100%/", "100%/a"),
        ("%C3%A4%2A", "ä*a"),
    ],
)
def test_a_filter_is_read_as_aws_and_as_minio_read_it(prefix: str, key: str) -> None:
    store = Hooked()
    store.notify(rule(more=filters(prefix=prefix)))
    store.put(key)
    store.put("other")
    assert store.settle() == [(PUT, key)]
    assert store.ask("GET", PATH).texts(".//Value") == [prefix]


def test_a_wildcard_is_rejected_and_unknown_events_beside_known_ones_are_not() -> None:
    store = Hooked()
    refused = store.ask("PUT", PATH, notification(rule(more=filters(suffix="*.jpg"))))
    assert (refused.status, b"never match" in refused.body) == (400, True)
    for event in ("ObjectRetention:Put", "ObjectAnnotation:*", "MultipartUpload:*"):
        assert store.ask("PUT", PATH, notification(rule(events=[f"s3:{event}"]))).status == 400
        store.notify(rule(events=[f"s3:{PUT}", f"s3:{event}"]))


@pytest.mark.parametrize("event", ["Delete", "DeleteMarkerCreated"])
def test_a_rule_for_expiries_gets_them_and_no_other_delete(event: str) -> None:
    store, expiries = Hooked(day_s=5), rule(events=["s3:LifecycleExpiration:*"])
    settings = {"expiry": [{"prefix": "", "days": 1}]}
    if event == "DeleteMarkerCreated":
        settings["versioning"] = "on"
    change(store, f"{BUCKET}/settings", settings)
    store.notify(expiries)
    store.put("expires")
    store.put("deleted")
    store.ask("DELETE", f"/{BUCKET}/deleted")
    assert store.settle(8) == [(f"LifecycleExpiration:{event}", "expires")]
    store.put("expires")
    store.ask("DELETE", f"/{BUCKET}/expires")
    assert store.settle() == []
    change(store, "carts", {"conflicts": "siblings"})
    assert store.ask("PUT", "/carts?notification", notification(expiries)).status == 400


def test_the_expiry_of_old_versions_and_of_their_marker_is_no_event() -> None:
    store = Hooked(day_s=5)
    change(store, f"{BUCKET}/settings", {"versioning": "on", "old_versions": {"days": 1}})
    store.put("a")
    store.put("b")
    store.notify(rule())
    store.put("a")
    store.ask("DELETE", f"/{BUCKET}/b")
    assert store.settle() == [(PUT, "a"), ("ObjectRemoved:DeleteMarkerCreated", "b")]
    assert store.settle(10) == []
    assert store.ask("GET", f"/{BUCKET}?versions").texts(".//Key") == ["a"]


def test_an_event_has_an_address_and_the_names_of_metadata_that_minio_has() -> None:
    store = Hooked()
    store.notify(rule())
    store.ask("PUT", f"/{BUCKET}/a", b"x", {"x-amz-meta-file_name": "a", "x-amz-meta-md5sum": "b"})
    store.cluster.pass_time(1)
    (record,) = store.receiver.records
    assert ip_address(record["requestParameters"]["sourceIPAddress"]).is_unspecified
    names = set(record["s3"]["object"]["userMetadata"])
    assert names == {"X-Amz-Meta-File_name", "X-Amz-Meta-Md5sum"}


def test_an_upload_is_reported_once_although_its_file_is_copied_onto_itself() -> None:
    store = Hooked()
    store.put("old")
    store.cluster.pass_time(1)
    store.notify(rule(events=[f"s3:{PUT}"]))
    store.put("new")
    for key in ("new", "new", "old"):
        copy_onto_itself(store, key)
    assert store.settle() == [(PUT, "new")]
    copy_onto_itself(store, "new")
    assert store.settle() == []
    assert not [name for name in store.get("new").headers if "uploaded" in name]


@pytest.mark.parametrize("seconds", [2, 9])
def test_serial_receiver_gets_each_event_once(seconds: int) -> None:
    store = Hooked()
    store.notify(rule())
    work_in_turn(store, seconds)
    for number in range(20):
        store.put(f"{number:02}")
    store.cluster.pass_time(20 * seconds + 2)
    assert (len(store.receiver.posted), store.status()["sent"]) == (20, 20)


def test_a_receiver_that_serves_one_connection_until_it_ends_gets_each_event_once() -> None:
    store = Hooked()
    store.notify(rule())
    store.receiver.has_one_thread, store.receiver.delay = True, lambda posted: 0.05
    for number in range(30):
        store.put(str(number))
    store.cluster.pass_time(4)
    assert (len(store.receiver.posted), store.status()["sent"]) == (30, 30)


def test_senders_of_several_buckets_do_not_overload_a_slow_receiver() -> None:
    store = Hooked(3)
    work_in_turn(store, 1)
    for bucket in (f"bucket-{number}" for number in range(6)):
        store.make_bucket(bucket)
        store.notify(rule(), bucket=bucket)
        for number in range(10):
            store.put(str(number), bucket=bucket)
    store.cluster.pass_time(62)
    assert len(store.receiver.posted) == 60
    assert sum(each["sent"] for each in store.api("/v1/deliveries")["deliveries"]) == 60


def test_a_slow_receiver_that_works_in_parallel_gets_all_requests_at_once() -> None:
    store = Hooked()
    store.notify(rule())
    store.receiver.delay = lambda posted: 8.0
    for number in range(30):
        store.put(str(number))
    store.cluster.pass_time(5 * 8 + 2)
    assert store.status()["sent"] == 30


def test_a_receiver_that_is_slower_than_the_time_out_gets_one_request_at_a_time() -> None:
    store = Hooked()
    store.notify(rule())
    work_in_turn(store, 15)
    for number in range(20):
        store.put(str(number))
    store.cluster.pass_time(100)
    assert len(store.receiver.posted) <= 12
    assert "raise the webhook's `timeout`" in store.status()["last_error"]


def test_a_file_at_which_the_receiver_stalls_blocks_no_other() -> None:
    store = Hooked()
    store.notify(rule())
    store.receiver.answer = lambda posted: None if b"poison" in posted.body else 200
    store.put("poison")
    for number in range(8):
        store.settle(7)
        store.put(str(number))
        assert store.settle(0.5) == [(PUT, str(number))]


@pytest.mark.parametrize(
    ("pause", "least", "most"),
    [
        (b"20", 20, 21),
        (b"9" * 400, 60, 61),
        (b"soon", 0, 1),
        (b"Fri, 15 Jan 2027 08:00:30 GMT", 25, 31),
    ],
)
def test_a_receiver_can_ask_for_a_pause(pause: bytes, least: int, most: int) -> None:
    store = Hooked()
    store.notify(rule())
    store.receiver.headers = b"Retry-After: %b\r\n" % pause
    store.receiver.answer = lambda posted: 429 if len(store.receiver.posted) == 1 else 200
    store.put("a")
    took = store.cluster.until(lambda: bool(store.receiver.accepted), "it is sent again", 100)
    assert least <= took < most
    assert json.loads(store.receiver.accepted[0].body)["Key"] == f"{BUCKET}/a"
