"""Stories of buckets that change while a node is cut off, sleeps, or hears of it late."""

from dynamo.kernel.wire.peer_messages import BucketForward, BucketList, BucketMerge
from tests.mutants.stories.stage import REFUSED, expect, shows


def tell_late(s, c, change):
    """Make a change whose news reaches `c` once more, at `deliver`."""
    s.hold(BucketMerge, to=c)
    change()
    s.mend()
    s.run(3)


@shows("bucket-id-reused", "bucket-delete-repeated", size=3)
def a_deletion_is_repeated_after_the_bucket_was_made_again(s, a, b):
    once = (b"Idempotency-Key", b"1")
    s.put("k", "old", w=3)
    s.pause_tasks("reaper")
    s.delete_bucket(a, once)
    s.change_bucket(a)
    expect(s.read(a), [])
    s.put("k", "new")
    s.delete_bucket(b, once)
    expect(s.read(a), ["new"])


@shows("bucket-delete-unnamed", size=3)
def a_deletion_arrives_after_the_bucket_was_made_again(s, a, b, c):
    tell_late(s, c, lambda: s.delete_bucket(a))
    s.change_bucket(a)
    s.put("k", "x", w=3)
    s.deliver()
    expect(s.read(c), ["x"])


@shows("bucket-create-named-anew", size=3)
def a_creation_arrives_after_the_deletion(s, a, b, c):
    s.delete_bucket(a)
    tell_late(s, c, lambda: s.change_bucket(a))
    s.delete_bucket(a)
    s.deliver()
    expect(s.write(c, "x", w=1), 404)


@shows("bucket-change-stamped-late", size=3)
def a_change_arrives_after_a_newer_one(s, a, b, c):
    tell_late(s, c, lambda: s.change_bucket(a, r=1))
    s.change_bucket(a, r=3)
    s.deliver()
    expect(s.ask("/v1/buckets/b", at=c)["r"], 3)


@shows("bucket-answered-early", size=3)
def nobody_hears_of_a_deletion(s, a):
    s.lose(BucketMerge, BucketForward, BucketList)
    expect(s.delete_bucket(a), 503)


@shows("bucket-denied-by-few", size=3)
def a_node_is_cut_off_while_a_bucket_is_made(s, a, b, c):
    s.delete_bucket(a)
    s.cut(c)
    s.change_bucket(a)
    s.put("k", "x", at=a)
    expect(s.read(c), REFUSED)


@shows("deleted-bucket-acknowledged", size=3)
def a_node_writes_before_it_hears_that_the_bucket_was_made_again(s, a, b, c):
    s.lose(BucketMerge, BucketForward, to=c)
    s.lose(BucketList, by=c)
    ips = [host.machine.ip for host in s.world.hosts.values()]
    for path in s.world.network.paths(ips, [s.world.hosts[c].machine.ip]):
        path.loss = 1.0  # Reminders are datagrams.
    s.delete_bucket(a)
    s.change_bucket(a)
    expect((s.write(c, "x"), s.read(a)), (503, []), (200, ["x"]))


def write_after_the_deletion(s, a, b, c, *, then=lambda: None):
    s.cut(c)
    s.until(lambda: not any(s.view(c).is_healthy(n) or s.view(c).is_suspected(n) for n in (a, b)))
    s.delete_bucket(a)
    then()
    s.run(5)
    s.put("k", "x", at=c, w=1)
    s.heal()
    s.resume_tasks("handoff")
    s.run(30)


@shows("deleted-bucket-not-restored", "isolated-files-forgotten", size=3)
def a_node_that_is_cut_off_writes_after_the_deletion(s, a, b, c):
    write_after_the_deletion(s, a, b, c)
    expect(s.read(a), ["x"])


@shows("stranded-files-forgotten", size=3)
def the_others_make_the_bucket_again_meanwhile(s, a, b, c):
    write_after_the_deletion(s, a, b, c, then=lambda: s.change_bucket(a))
    expect((s.read(a), s.ask("/v1/aside", at=c)["count"]), ([], 1))


@shows("pause-unnoticed", size=3)
def a_machine_stands_still_while_its_bucket_is_deleted(s, a, b, c):
    s.put("k", "x", w=3)
    s.pause(c)
    s.cut(c)
    s.run(15)
    s.delete_bucket(a)
    s.heal()
    s.world.schedule.callLater(0.1, s.resume, c)  # The request waits in its socket by then.
    expect(s.read(c, r=1), [], REFUSED)
