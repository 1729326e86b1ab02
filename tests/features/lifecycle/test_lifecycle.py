"""Files, versions and uploads that expire, on a cluster in one process."""

import itertools
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from dynamo.errors import DynamoError, NotReady, QuorumNotMet
from dynamo.features.lifecycle import task as task_module
from dynamo.features.lifecycle.expiry import FileExpirer
from dynamo.features.lifecycle.rules import (
    ABANDONED_DAYS,
    LIFECYCLE,
    Filter,
    LifecycleRule,
    encode_rules,
)
from dynamo.features.lifecycle.task import LifecycleTask
from dynamo.features.versioning.version_changes import update_attributes
from dynamo.kernel.coordinator.requests import PutRequest, Upload, WriteResult
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD
from dynamo.kernel.model.formats.upload_names import make_upload_id, marker_key, parts_prefix
from dynamo.kernel.model.formats.versions import NULL, record_key
from tests.support.cluster import Body, TestCluster
from tests.support.versioned_bucket import STRICT, VersionedBucket

DAY_S = 10.0


def rule(prefix: str = "", **parts: Any) -> LifecycleRule:
    return LifecycleRule(id=prefix, is_enabled=True, filter=Filter(prefix=prefix), **parts)


class Expiring:
    """A bucket with lifecycle rules, and the background task of each node."""

    def __init__(
        self,
        *rules: LifecycleRule,
        versioning: str = "Enabled",
        conflicts: str = "latest",
        size: int = 3,
    ) -> None:
        self.cluster = TestCluster(size, n=size, conflicts=conflicts, quorum="strict")
        self.bucket = VersionedBucket(self.cluster, versioning)
        texts = {LIFECYCLE: encode_rules(rules)}
        coordinator = self.cluster.nodes["n1"].coordinator
        self.cluster.run(coordinator.change_documents("b", lambda _: texts))
        nodes = self.cluster.nodes.items()
        self.expiries = {
            n: FileExpirer(node.coordinator, int(DAY_S * 1000), node.features.audit)
            for n, node in nodes
        }
        self.tasks = {
            n: LifecycleTask(node.coordinator, node.records, DAY_S, node.features.audit)
            for n, node in nodes
        }

    def pass_days(self, days: float) -> None:
        """Let time pass, and let each node look through the bucket once."""
        self.cluster.pass_time(days * DAY_S)
        for name in self.cluster.names:
            while self.cluster.run(self.tasks[name].step()):
                pass

    def expiring(self, expiry: FileExpirer) -> Coroutine[Any, Any, None]:
        """Find the due versions of the file "k" now, and return the work that expires them."""
        review = expiry.start_review(self.cluster.nodes["n1"].buckets.get("b"))
        files = self.bucket.page().versions
        due = [(file.id, review.successors) for file in files if review.review(file) == "delete"]

        async def work() -> None:
            for version_id, successors in due:
                await expiry.expire_noncurrent("b", "k", version_id, successors)
            await expiry.expire_current("b", "k")

        return work()

    def expire(self, meanwhile: Callable[[], Awaitable[object]]) -> None:
        """Apply the rules to the file "k". Do something else right before it is changed."""
        racing: Any = Racing(self.cluster.nodes["n1"].coordinator, meanwhile)
        expiry = FileExpirer(racing, int(DAY_S * 1000), self.expiries["n1"].audit)
        self.cluster.run(self.expiring(expiry))

    def delete_rules(self, at: str) -> None:
        """Delete all rules of the bucket through the node `at`."""
        self.cluster.run(self.deleting_rules(at))

    async def deleting_rules(self, at: str) -> Bucket:
        coordinator = self.cluster.nodes[at].coordinator
        return await coordinator.change_documents("b", lambda _: {LIFECYCLE: ""})

    def versions(self) -> list[str]:
        """Return the file of each version, delete markers with an exclamation mark."""
        return [v.key + "!" * v.is_delete_marker for v in self.bucket.page().versions]


@pytest.mark.long
def test_one_node_deletes_each_expired_file() -> None:
    """It is the first of the file's owners, so the nodes share the work without a leader."""
    world = Expiring(rule("old/", days=2), versioning="")
    names = [f"{folder}/{i}" for folder in ("new", "old") for i in range(20)]
    for name in names:
        world.bucket.put(name, b"x")
    world.pass_days(1.5)
    assert world.bucket.files() == sorted(names)
    world.pass_days(1)
    assert world.bucket.files() == sorted(names[:20])
    assert sum(task.handled_count for task in world.tasks.values()) == 20
    assert max(task.handled_count for task in world.tasks.values()) < 20


def test_another_owner_takes_over_if_the_first_one_is_down() -> None:
    world = Expiring(rule(days=1), versioning="")
    world.bucket.put("k", b"x")
    ring, bucket_id = world.cluster.ring, world.cluster.nodes["n1"].buckets.get("b").bucket_id
    responsible = ring.ranking(ring.partition(bucket_id, b"k"))[0]
    world.cluster.cut(responsible)
    del world.tasks[responsible]
    world.cluster.pass_time(2 * DAY_S)
    for task in world.tasks.values():
        while world.cluster.run(task.step()):
            pass
    assert [task.handled_count for task in world.tasks.values()].count(1) == 1
    other = next(iter(world.tasks))
    assert world.bucket.content("k", at=other) is None


def test_a_version_is_kept_if_its_file_is_restored_while_the_node_is_paused() -> None:
    """The node has read that the version is due, and has not yet deleted it."""
    world = Expiring(rule(noncurrent_days=100))
    cluster, bucket = world.cluster, world.bucket
    bucket.put("k", b"x")
    marker = bucket.delete("k")
    cluster.pass_time(101 * DAY_S)
    expiring = cluster.begin(world.expiring(world.expiries["n1"]))
    cluster.pass_time(0.003)  # It has sent its second read, that of the current version.
    cluster.nodes["n1"].machine.pause()
    for other in ("n2", "n3"):
        cluster.told(other, "n1", "dead")
    bucket.delete("k", marker, at="n2")
    cluster.pass_time(60)
    cluster.nodes["n1"].machine.resume()
    with pytest.raises(NotReady):
        cluster.wait(expiring)
    assert bucket.content("k", at="n2") == b"x"


def test_a_file_is_kept_if_its_rule_is_deleted_while_the_node_is_paused() -> None:
    """The node has read that the file is due, and has not yet hidden it."""
    world = Expiring(rule(days=1))
    cluster = world.cluster
    world.bucket.put("k", b"x")
    cluster.pass_time(2 * DAY_S)
    expiring = cluster.begin(world.expiring(world.expiries["n1"]))
    cluster.pass_time(0.001)
    cluster.nodes["n1"].machine.pause()
    for other in ("n2", "n3"):
        cluster.told(other, "n1", "dead")
    world.delete_rules(at="n2")
    cluster.pass_time(60)
    cluster.nodes["n1"].machine.resume()
    with pytest.raises(NotReady):
        cluster.wait(expiring)
    assert world.bucket.content("k", at="n2") == b"x"


def test_deleting_a_rule_during_expiry_spares_the_remaining_versions() -> None:
    world = Expiring(rule(noncurrent_days=1))
    for _ in range(5):
        world.bucket.put("k", b"x")
    world.cluster.pass_time(2 * DAY_S)
    world.expire(lambda: world.deleting_rules("n2"))
    assert world.versions() == ["k"] * 4


def test_an_upload_is_kept_if_its_rule_was_deleted_while_the_node_was_paused() -> None:
    world = Expiring(rule(abort_days=1))
    cluster = world.cluster
    name = marker_key("k", make_upload_id(cluster.wall_ms(), "0" * 32))
    first, other, _ = cluster.ranking(name)
    cluster.run(
        cluster.nodes[first].coordinator.put(
            PutRequest("b", name, Upload(body=Body(b"")), options=STRICT)
        )
    )
    cluster.cut(first)
    world.delete_rules(at=other)
    cluster.heal(first)
    cluster.nodes[first].view.has_slept = True
    world.pass_days(2)
    assert cluster.live(other, name)


@pytest.mark.long
def test_upload_survives_if_its_rule_is_deleted_during_the_scan() -> None:
    world = Expiring(rule(abort_days=1))
    cluster, coordinator = world.cluster, world.cluster.nodes["n1"].coordinator
    for number in range(300):
        world.bucket.put(f"a{number}", b"x")
    part = f"{parts_prefix('z', make_upload_id(cluster.wall_ms(), '0' * 32))}00001"
    cluster.run(coordinator.put(PutRequest("b", part, Upload(body=Body(b"x")), options=STRICT)))
    cluster.pass_time(0.9 * DAY_S)
    for task in world.tasks.values():
        cluster.run(task.step())  # This looks at the first records only.
    world.delete_rules(at="n1")
    world.pass_days(0.6)
    assert cluster.live("n2", part)


def test_an_expired_version_is_hidden_once_although_two_nodes_act() -> None:
    world = Expiring(rule(days=1))
    world.bucket.put("k", b"x")
    world.cluster.pass_time(2 * DAY_S)
    for each in [
        world.cluster.begin(world.expiries[name].expire_current("b", "k")) for name in ("n1", "n2")
    ]:
        world.cluster.wait(each)
    assert world.versions() == ["k!", "k"]


def test_old_versions_and_the_last_delete_marker_expire() -> None:
    world = Expiring(rule(noncurrent_days=1), rule(removes_markers=True))
    for _ in range(3):
        world.bucket.put("k", b"x")
    world.pass_days(2)
    assert world.versions() == ["k"]
    world.bucket.delete("k")
    world.pass_days(2)
    world.pass_days(1)
    assert world.versions() == []


def test_all_siblings_of_a_file_expire_in_one_scan() -> None:
    world = Expiring(rule(days=1), versioning="", conflicts="siblings")
    for body in (b"a", b"b", b"c"):
        world.cluster.put("n1", "k", body, context={})
    assert len(world.cluster.live("n1", "k")) == 3
    world.pass_days(2)
    assert world.cluster.bodies("n1", "k") == []


def test_no_bucket_is_starved() -> None:
    """There may be so many buckets that the first is due again before the last was looked at."""
    world = Expiring(rule(days=1), versioning="")
    coordinator = world.cluster.nodes["n1"].coordinator
    world.cluster.run(coordinator.create_bucket("other", BucketProperties()))
    world.bucket.switch("Enabled")  # The changed bucket is now the last one in the table.
    world.bucket.put("k", b"x")
    for _ in range(2):
        world.cluster.pass_time(2 * DAY_S)
        for task in world.tasks.values():
            world.cluster.run(task.step())
    assert world.versions() == ["k!", "k"]


class Racing:
    """A coordinator or its replicas. A client does something right before a write."""

    def __init__(self, real: Any, act: Callable[[], Awaitable[object]]) -> None:
        self._real, self._act = real, act

    @property
    def replicas(self) -> Racing:
        return Racing(self._real.replicas, self._act)

    async def write(self, order: WriteRequest) -> WriteResult:
        await self._act()
        return await self._real.write(order)  # type: ignore[no-any-return]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


def test_a_file_that_is_written_while_it_expires_is_kept() -> None:
    """This holds for each state of versioning, and in buckets with siblings."""
    for conflicts, versioning in itertools.product(
        ("latest", "siblings"), ("", "Enabled", "Suspended")
    ):
        world = Expiring(rule(days=1), versioning="", conflicts=conflicts)
        world.bucket.put("k", b"old")
        world.bucket.switch(versioning)
        world.cluster.pass_time(2 * DAY_S)
        world.expire(partial(world.bucket.putting, "k", b"new", "n2"))
        for at in world.cluster.names:
            assert world.bucket.content("k", at=at) == b"new", (conflicts, versioning)


@pytest.mark.parametrize("is_null", [False, True])
def test_a_version_that_is_locked_while_it_expires_is_kept(is_null: bool) -> None:
    """This holds for versions from before versioning was enabled, too."""
    world = Expiring(rule(noncurrent_days=1), versioning="" if is_null else "Enabled")
    cluster, bucket = world.cluster, world.bucket
    old = bucket.put("k", b"old") or NULL
    bucket.switch("Enabled")
    bucket.put("k", b"new")
    cluster.pass_time(2 * DAY_S)

    def lock() -> Awaitable[str]:
        coordinator, texts = cluster.nodes["n2"].coordinator, {LEGAL_HOLD: "ON"}
        return update_attributes(
            coordinator, "b", "k", lambda _: texts, options=STRICT, version_id=old
        )

    world.expire(lock)
    for at in cluster.names:
        assert bucket.content("k", old, at=at) == b"old"


def test_delete_marker_replaces_null_version_if_versioning_is_suspended() -> None:
    for conflicts in ("latest", "siblings"):
        world = Expiring(rule(days=1), versioning="Suspended", conflicts=conflicts)
        assert world.bucket.put("k", b"x") == NULL
        world.bucket.put("old", b"null")
        world.bucket.switch("Enabled")
        kept = world.bucket.put("old", b"kept")
        world.bucket.switch("Suspended")
        world.pass_days(2)
        found = [(v.key, v.id, v.is_delete_marker) for v in world.bucket.page().versions]
        assert found == [("k", NULL, True), ("old", NULL, True), ("old", kept, False)], conflicts


def test_abandoned_uploads_are_deleted_with_their_parts() -> None:
    """They do after some time even without a rule."""
    for rules, days in (((rule("k", abort_days=1),), 2), ((), ABANDONED_DAYS + 1)):
        world = Expiring(*rules)
        coordinator = world.cluster.nodes["n1"].coordinator
        upload_id = make_upload_id(world.cluster.wall_ms(), "0" * 32)
        names = [marker_key("k", upload_id), f"{parts_prefix('k', upload_id)}00001"]
        for name in names:
            upload = Upload(body=Body(b"x" * 70_000))
            world.cluster.run(coordinator.put(PutRequest("b", name, upload, options=STRICT)))
        world.pass_days(0.5)
        assert all(world.cluster.nodes["n2"].held(name).siblings() for name in names)
        world.pass_days(days)
        for node in world.cluster.nodes.values():
            assert not any(node.held(name).siblings() for name in names)


@pytest.mark.parametrize(
    ("rules", "kept_days", "limit_days"),
    [([rule(abort_days=2)], 1, 4), ([], ABANDONED_DAYS - 1, 2 * ABANDONED_DAYS + 1)],
)
def test_a_part_that_a_restore_has_left_without_its_marker_expires(rules, kept_days, limit_days):
    world = Expiring(*rules)
    cluster = world.cluster
    for key in "kkl":
        world.bucket.put(key, b"x")
    part = f"{parts_prefix('k', make_upload_id(cluster.wall_ms(), '0' * 32))}00001"
    request = PutRequest("b", part, Upload(body=Body(b"x" * 70_000)), options=STRICT)
    cluster.run(cluster.nodes["n1"].coordinator.put(request))
    holder_counts = []
    for _ in range(limit_days):
        world.pass_days(1)
        holder_counts.append(sum(bool(n.held(part).siblings()) for n in cluster.nodes.values()))
    assert holder_counts[:kept_days] == [3] * kept_days
    assert holder_counts[-1] == 0
    assert world.versions() == list("kkl")


@pytest.mark.parametrize("has_rules", [False, True])
def test_abandoned_upload_is_deleted_although_all_replicas_are_corrupt(
    has_rules: bool,
) -> None:
    """No client can find it any more."""
    world = Expiring(*([rule("k", abort_days=1)] if has_rules else []))
    nodes = world.cluster.nodes.values()
    upload_id = make_upload_id(world.cluster.wall_ms(), "0" * 32)
    names = [marker_key("k", upload_id), f"{parts_prefix('k', upload_id)}00001"]
    for name in names:
        put = world.cluster.nodes["n1"].coordinator.put
        world.cluster.run(put(PutRequest("b", name, Upload(body=Body(b"x")), options=STRICT)))
    world.cluster.pass_time(1)
    for node in nodes:
        for name in names:
            node.damage(name)
    for _ in range(2):
        world.pass_days(ABANDONED_DAYS + 1)
        world.cluster.mend()  # The look has reported the records. Now they are unrecoverable.
    assert all(node.owned(name).is_tombstone() for node in nodes for name in names)


@pytest.mark.long
def test_file_is_kept_if_its_delete_marker_is_deleted_while_its_versions_expire() -> None:
    """The newest version that is left becomes the present one."""
    world = Expiring(rule(noncurrent_days=1))
    for i in range(60):
        world.bucket.put("k", b"%d" % i)
    marker = world.bucket.delete("k")
    world.cluster.pass_time(2 * DAY_S)
    expiring = world.cluster.begin(world.expiring(world.expiries["n1"]))
    world.cluster.pass_time(0.02)
    world.bucket.delete("k", marker)
    world.cluster.wait(expiring)
    assert world.bucket.content("k") is not None


def test_a_file_that_is_corrupt_everywhere_does_not_keep_the_others_from_expiring() -> None:
    world = Expiring(rule(days=1), versioning="")
    cluster, names = world.cluster, [f"k{number}" for number in range(12)]
    for name in names:
        world.bucket.put(name, b"x")
    cluster.pass_time(1)
    for node in cluster.nodes.values():
        node.damage("k3")
    cluster.pass_time(2 * DAY_S)
    for task in world.tasks.values():
        for _ in range(9):
            with suppress(DynamoError):  # The runner tries again, too.
                cluster.run(task.step())
    names.remove("k3")
    assert [name for name in names if world.bucket.content(name) is not None] == []


def test_an_unreadable_version_does_not_keep_the_others_from_expiring() -> None:
    world = Expiring(rule(noncurrent_days=1, removes_markers=True))
    ids = {key: [world.bucket.put(key, b"x") for _ in range(3)] for key in ("kept", "gone")}
    world.bucket.delete("gone")
    for key, (_, damaged, _) in ids.items():
        for node in world.cluster.nodes.values():
            node.damage(record_key(key, damaged))
    world.pass_days(2)
    # Without the delete marker, the file "gone" would be there again once its version is readable.
    assert world.versions() == ["gone!", "gone", "kept", "kept"]
    assert world.bucket.content("kept", ids["kept"][2]) == b"x"


def test_a_file_that_cannot_be_read_does_not_keep_the_others_from_expiring() -> None:
    """Its other owners are down. The files behind it have other owners."""
    world = Expiring(rule(days=1), versioning="")
    task, tried = world.tasks["n1"], list[str]()

    class Unreadable:
        day_ms = int(DAY_S * 1000)

        async def expire_current(self, bucket: str, key: str) -> None:
            tried.append(key)
            raise QuorumNotMet("read", 1, 2)

        async def abort_upload(
            self, bucket: str, key: str, upload_id: str, initiated_ms: int
        ) -> None: ...

    task.expiry = Unreadable()
    for number in range(12):
        world.bucket.put(f"k{number}", b"x")
    world.cluster.pass_time(2 * DAY_S)
    for _ in range(9):
        with suppress(DynamoError):
            world.cluster.run(task.step())
    assert len(tried) > 1


def test_a_scan_reads_only_its_prefixes_and_continues_after_a_restart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(task_module, "STEP_RECORDS", 4)
    monkeypatch.setattr(task_module, "CHECKPOINT_MS", 0)
    disabled = LifecycleRule("off", False, Filter(), days=1)
    world = Expiring(*(rule(each, days=9) for each in ("b/", "b/1", "d/")), disabled, versioning="")
    for folder, number in itertools.product("abcde", range(3)):
        world.bucket.put(f"{folder}/{number}", b"x")
    node, read_page, seen = world.cluster.nodes["n1"], LifecycleTask.read_page, []

    def record_page(*arguments: Any) -> Any:
        seen.extend(page := read_page(*arguments))
        return page

    def restart_and_step(days_later: int = 0) -> bytes:
        seen.clear()
        monkeypatch.setattr(type(node.coordinator), "wall_ms", lambda _: days_later * 86_400_000)
        task = LifecycleTask(node.coordinator, node.records, 86400, node.features.audit)
        world.cluster.run(task.step())
        return b" ".join(key for key, _ in seen)

    monkeypatch.setattr(LifecycleTask, "read_page", record_page)
    pages = [b"b/0 b/1 b/2 d/0", b"b/2 d/0 d/1 d/2", b"d/1 d/2", b""]
    assert [restart_and_step() for _ in pages] == pages
    assert [restart_and_step(1) for _ in pages] == pages
    changed = {LIFECYCLE: encode_rules([rule("a/", days=9)])}
    world.cluster.run(node.coordinator.change_documents("b", lambda _: changed))
    assert restart_and_step(1) == b"a/0 a/1 a/2"


@pytest.mark.parametrize("page_size", [1, 2, 256])
def test_the_versions_of_one_file_do_not_count_for_the_next(page_size, monkeypatch) -> None:
    monkeypatch.setattr(task_module, "STEP_RECORDS", page_size)
    world = Expiring(rule(noncurrent_days=1, noncurrent_kept=1), size=1)
    for key in "aaabccddd":
        world.bucket.put(key, b"x")
    world.pass_days(2)
    assert world.versions() == list("aabccdd")


def test_a_file_that_is_replaced_after_the_scan_does_not_expire() -> None:
    world = Expiring(rule(days=1), versioning="")
    world.bucket.put("k", b"old")
    world.cluster.pass_time(2 * DAY_S)
    world.cluster.cut("n3")
    world.bucket.put("k", b"new")
    world.cluster.heal()
    world.cluster.run(world.expiries["n3"].expire_current("b", "k"))
    assert world.bucket.content("k") == b"new"


def test_a_marker_that_the_scan_found_alone_stays_if_a_version_is_below_it() -> None:
    world = Expiring(rule(removes_markers=True))
    world.bucket.put("k", b"x")
    world.bucket.delete("k")
    world.cluster.run(world.expiries["n1"].expire_current("b", "k"))
    assert world.versions() == ["k!", "k"]


def test_a_noncurrent_version_that_became_current_is_left_to_the_next_scan() -> None:
    world = Expiring(rule(noncurrent_days=1, days=1))
    old, new = (world.bucket.put("k", body) for body in (b"old", b"new"))
    world.cluster.pass_time(2 * DAY_S)
    world.bucket.delete("k", new)
    world.cluster.run(world.expiries["n1"].expire_noncurrent("b", "k", old, [new]))
    assert world.versions() == ["k"]
