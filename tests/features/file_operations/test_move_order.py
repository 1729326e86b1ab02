"""Where a move is ordered among the other writes to its two names, and how it is dated."""

from datetime import datetime

import pytest
from msgspec.structs import replace

from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.requests import STRICT, Upload
from dynamo.kernel.coordinator.version_import import VersionImport
from tests.features.file_operations.store import decode


async def deliver_delayed_write(coordinator, bucket_name, key, stamp):
    bucket = await coordinator.find_bucket(bucket_name)
    with VersionImport(coordinator, bucket, key.encode(), STRICT) as target:
        draft = await target.receive(Upload(body=BufferedBody(b"delayed")))
        await target.commit(replace(draft, stamp=stamp))


@pytest.mark.parametrize(
    ("is_guest", "overwrites", "winner"),
    [(False, True, b"moved"), (False, False, b"delayed"), (True, True, b"delayed")],
)
def test_a_move_supersedes_an_unseen_write_only_if_it_may(store, is_guest, overwrites, winner):
    owner, guest = store.share_bucket()
    mover = guest if is_guest else owner
    mover.s3.put("a", b"moved")
    coordinator = store.cluster.nodes["n1"].coordinator
    stamp = coordinator.replicas.stamp()
    store.cluster.pass_time(0.1)
    decode(mover.call("POST move/b", {"bucket": owner.name, "key": "a", "overwrite": overwrites}))
    for key in "ab":
        store.cluster.run(deliver_delayed_write(coordinator, owner.name, key, stamp))
    assert (owner.get("a").body, owner.get("b").body) == (b"delayed", winner)


def test_with_a_sloppy_quorum_a_move_supersedes_every_earlier_write(store):
    bucket = store.add_bucket("sloppy")
    bucket.put("a", b"moved")
    coordinator = store.cluster.nodes["n1"].coordinator
    stamp = coordinator.replicas.stamp()
    store.cluster.pass_time(0.1)
    decode(bucket.call("POST move/b", {"bucket": bucket.name, "key": "a", "overwrite": False}))
    store.cluster.run(deliver_delayed_write(coordinator, bucket.name, "b", stamp))
    assert bucket.get("b").body == b"moved"


@pytest.mark.parametrize("kind", ["versioned", "suspended"])
def test_the_delete_marker_has_the_date_of_the_move(store, kind):
    bucket = store.add_bucket(kind)
    bucket.put("a", b"x")
    store.cluster.pass_time(3)
    start_s = store.cluster.wall_ms() // 1000
    decode(bucket.move("a", "b"))
    date = datetime.fromisoformat(bucket.s3.list_versions().text("DeleteMarker/LastModified"))
    assert start_s <= date.timestamp() <= store.cluster.wall_ms() / 1000
