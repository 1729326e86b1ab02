"""Stories of writes that are concurrent, repeated or late. Of five nodes, a, b and c are owners."""

from unittest.mock import patch

from dynamo.features.compaction import copier
from dynamo.kernel.wire.peer_messages import Merge, Reserve
from sim.clients import requests
from sim.shell import BUCKET
from tests.mutants.stories.stage import LARGE, expect, shows, writing


def begin_late(s, at, request, kind=Merge):
    """Send a write, and keep its requests of this kind from arriving until `deliver`."""
    s.hold(kind, by=at)
    s.send(at, request)
    s.until(lambda: s.held)


@shows("one-name-for-all-reserved", "reserved-dot-given-again")
def a_write_overtakes_one_that_has_its_dot(s, a, b, c, d, e, *, meanwhile=lambda: None):
    nothing = s.get("k").context
    begin_late(s, d, writing("1", context=nothing))
    meanwhile()
    s.put("k", "2", at=e, context=nothing)
    s.deliver()
    expect(s.read(a, r=3), ["1", "2"])


@shows("reservations-lost-in-a-crash")
def the_node_that_gave_a_dot_crashes(s, a, b, c, d, e):
    a_write_overtakes_one_that_has_its_dot(s, a, b, c, d, e, meanwhile=lambda: (s.kill(a), s.up(a)))


@shows("siblings-left-behind")
def two_clients_create_a_file_through_a_stranger(s, a, b, c, d):
    nothing = s.get("k").context
    for body in "12":
        s.put("k", body, at=d, context=nothing, w=3)
    expect(s.read(a), ["1", "2"])


def write_twice_around(s, a, lose_data):
    """Let two clients create the file through `a`, which loses the first write in between."""
    s.pause_tasks("refill")
    nothing = s.get("k").context
    s.put("k", "1", at=a, context=nothing, w=3)
    s.kill(a)
    lose_data()
    s.up(a)
    s.put("k", "2", at=a, context=nothing, w=3)
    expect(s.read(a, r=3), ["1", "2"])


@shows("actor-kept-after-a-wipe", size=3)
def a_node_writes_with_an_empty_disk(s, a):
    write_twice_around(s, a, s.drive(a).wipe)


@shows("rollback-unnoticed", size=3)
def a_node_writes_with_a_disk_that_was_put_back(s, a):
    s.kill(a)
    before = s.drive(a).snapshot()
    s.up(a)
    write_twice_around(s, a, lambda: s.drive(a).roll_back(before))


def overlap_two_tries(s, owner, other):
    begin_late(s, other, writing("x", attempt=1))
    s.write(owner, "x", attempt=2)
    s.deliver()


@shows("retry-makes-a-sibling")
def the_first_try_arrives_after_the_second(s, a, b, c, d):
    overlap_two_tries(s, a, d)
    expect(s.read(a, r=3), ["x"])


@shows("late-try-deletes-the-stored-one")
def a_node_of_an_older_release_gets_two_tries(s, a, b, c, d):
    """It drops all versions of a write that the record remembers as replaced."""
    overlap_two_tries(s, a, d)
    node = s.world.node(a)
    record = node.records.read(node.buckets.get(BUCKET).bucket_id, b"k")
    expect({v.body for v in record.versions if v.write not in record.replaced}, {b"x"})


@shows("late-try-published")
def the_first_try_gets_its_dot_after_a_newer_write(s, a, b, c, d, e):
    begin_late(s, d, writing("old", attempt=1), Reserve)
    s.write(e, "old", attempt=2, w=3)
    s.put("k", "new", at=e, w=3)
    s.mend()
    s.deliver()
    expect(s.read(a, r=3), ["new"])


@shows("other-try-unnoticed", size=3)
def the_first_try_waits_at_a_sleeping_node(s, a, b):
    s.pause(a)
    s.send(a, writing("old", attempt=1))
    s.run(2)
    s.lose(Merge, to=a)
    s.write(b, "old", attempt=2)
    s.put("k", "new", at=b)
    s.resume(a)
    s.run(2)
    expect(s.read(b, r=3), ["new"])


@shows("write-of-a-client-that-left", size=3)
def a_client_gives_up_on_a_sleeping_node(s, a, b):
    s.pause(a)
    s.send(a, writing("old"), patience_s=1)
    s.run(2)
    s.put("k", "new", at=b)
    s.resume(a)
    s.run(2)
    expect(s.read(b, r=3), ["new"])


@shows("second-identity-on-a-retry", "replaced-write-forgotten", size=3)
def a_write_is_repeated_after_a_newer_one(s, a, b):
    s.write(a, "old", attempt=1, w=3)
    s.put("k", "new", at=a, w=3)
    s.write(b, "old", attempt=2)
    expect(s.read(a, r=3), ["new"])


@shows("repeated-delete-forgotten", size=3)
def a_delete_is_repeated_after_a_minute(s, a, b):
    s.put("k", "old", at=a, w=3)
    s.write(a, None, attempt=1, w=3)
    s.run(60)
    s.put("k", "new", at=a, w=3)
    s.write(b, None, attempt=2)
    expect(s.read(a, r=3), ["new"])


@shows("delete-knows-one-copy", size=3)
def a_node_deletes_a_file_that_it_has_missed(s, a, b):
    s.lose(Merge, to=a)
    s.put("k", "x", at=b)
    s.delete("k", at=a)
    expect(s.read(b, r=3), [])


@shows("latest-by-own-clock", size=2, conflicts="latest")
def a_node_whose_clock_is_behind_has_missed_a_write(s, a, b):
    s.world.hosts[b].wall_clock.jump(30)
    s.lose(Merge, to=a)
    s.put("k", "old", at=b, w=1)
    s.put("k", "new", at=a)
    expect(s.read(b), ["new"])


@shows("read-version-outlives-its-delete", conflicts="latest")
def a_client_deletes_a_version_that_most_owners_lack(s, a, b, c, d):
    s.world.node(c).hybrid.tick(s.world.node(c).coordinator.wall_ms() + 2000)
    s.lose(Merge, to=a)
    s.lose(Merge, to=b)
    s.put("k", "x", at=c, w=1)
    seen = s.get("k", at=c, r=3).context
    s.write(a, None, context=seen, w=1)
    s.mend()
    expect(s.read(d, r=3), [])


@shows("stamp-below-what-it-replaces", size=2, conflicts="latest")
def the_last_write_has_the_stamp_of_a_clock_that_is_far_ahead(s, a, b):
    nothing = s.get("k").context
    s.world.hosts[b].wall_clock.jump(86_400)
    s.put("k", "old", at=b)
    s.down(b)
    s.write(a, "new", context=nothing, w=1)
    expect(s.read(a, r=1), ["new"])


@shows("conditional-write-ignored", size=1)
def a_bucket_with_siblings_gets_a_condition(s, a):
    request = requests.object_request(b"PUT", BUCKET, "k", {}, [(b"If-None-Match", b"*")], b"x")
    expect(s.answer(a, request).status, 501)


@shows("hand-kept", size=4)
def a_fallback_gives_a_dot_again_after_its_handoff(s, a, b, c, d):
    nothing = s.get("k").context
    s.resume_tasks("handoff")
    for body in "12":
        s.down(c)
        s.put("k", body, at=d, context=nothing)
        s.up(c)
        s.run(5)
    expect(s.read(a, r=3), ["1", "2"])


@shows("chunk-freed-too-early", size=3)
def one_of_two_equal_files_is_deleted(s, a):
    for key in ("k", "twin"):
        s.put(key, LARGE, w=3)
    s.delete("twin", w=3)
    s.run(1)
    expect(s.read(a), [LARGE])


@shows("discard-without-looking", size=3)
def the_upload_of_an_equal_file_fails(s, a):
    s.put("k", LARGE, w=3)
    s.lose(Merge)
    s.write(a, LARGE, key="twin")
    s.run(1)
    expect(s.read(a), [LARGE])


@shows("compaction-keeps-old-record", size=1)
def a_file_is_overwritten_during_a_compaction(s, a):
    s.put("k", "1")
    context = s.get("k").context
    node = s.world.node(a)
    s.drive(a).leave_free_pages()
    with patch.object(copier, "BATCH_BYTES", 1):
        s.until(lambda: node.background.runner.status("compaction").done)
        s.put("k", "2", context=context)
        s.until(lambda: node.kernel.storage.engine.bytes_used() < 1 << 20)
    s.kill(a)
    s.up(a)
    expect(s.read(a), ["2"])
