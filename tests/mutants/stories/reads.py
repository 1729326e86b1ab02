"""Stories of owners that lack a write: what reads show meanwhile, and how the owners get it."""

from random import Random

from dynamo.kernel.wire.peer_messages import Merge, Read
from tests.mutants.stories.stage import LARGE, REFUSED, expect, shows


def read_while_silent(s, at, silent, seconds, **options):
    """Return a read to which a node, or each other one, answers only after some seconds."""
    s.hold(Read, to=silent)
    s.world.schedule.callLater(seconds, s.mend)
    s.world.schedule.callLater(seconds, s.release)
    return s.read(at, **options)


def damage(s, name, seed=1):
    """Flip a bit in the only record of a node."""
    drive = s.drive(name)
    assert drive.flip_record_bit(Random(seed), lambda table, *_: table == "records", lambda _: True)


@shows("r-minus-one", "listing-hears-one", size=3, quorum="strict")
def an_owner_misses_a_delete_without_noticing(s, a, b):
    s.put("k", "x", w=3)
    s.lose(Merge, to=a)
    s.delete("k", at=b)
    expect(s.names(a, r=2), [])
    expect(s.read(a), [])


@shows("awaiting-ignored", "listing-ignores-awaiting", size=3)
def an_owner_is_back_before_its_hints(s, a, b):
    s.down(a)
    s.put("k", "x", at=b)
    s.up(a)
    expect(s.names(a, r=1), ["k"])
    for other in sorted({"n1", "n2", "n3"} - {a}):  # A wrong guess makes the listing scan `a`.
        s.world.node(a).coordinator.replicas.replication.lag.note_backlog(other)
    expect(s.names(a, r=1), ["k"])
    expect(read_while_silent(s, a, "", 0.5, r=1), ["x"])


@shows("lagging-body-counts")
def the_only_owner_reads_an_old_body_from_its_disk(s, a, b, c, d):
    s.put("k", "old" * 2000, w=3)
    s.down(a)
    s.put("k", "new", at=b, w=3)
    s.drive(a).latency.has_cold_cache = True
    s.up(a)
    s.down(b, c)
    expect(read_while_silent(s, a, d, 2.0), ["new"], REFUSED)


@shows("stand-ins-outvote")
def two_fallbacks_answer_before_the_only_owner(s, a, b, c, d):
    s.put("k", "x", w=3)
    s.down(b, c)
    expect(read_while_silent(s, d, a, 0.5), ["x"])


@shows("refill-counts-too-early", size=3)
def an_owner_is_read_before_it_has_recovered_its_disk(s, a):
    s.pause_tasks("refill")
    s.put("k", "x", w=3)
    s.kill(a)
    s.drive(a).wipe()
    s.up(a)
    expect(s.read(a, r=1), ["x"])


@shows("empty-disk-answers", size=3, quorum="strict")
def an_owner_is_asked_before_it_has_found_its_ring(s, a, b, c):
    s.lose(Merge, to=c)
    s.put("k", "x", at=b)
    s.kill(a)
    s.drive(a).wipe()
    ips = [host.machine.ip for host in s.world.hosts.values()]
    for path in s.world.network.paths([s.world.hosts[a].machine.ip], ips):
        path.firewall = "drop"
    s.start(a)
    expect(read_while_silent(s, c, b, 1.0), ["x"], REFUSED)


@shows("damage-is-not-found", "rows-unverified", size=3)
def an_owner_reads_a_damaged_record(s, a):
    body = "x" * 250
    for seed in range(6):  # Some of the flips hit the body.
        s.put("k", body, w=3)
        damage(s, a, seed)
        expect(s.read(a, r=1), [body])
        s.run(2)


@shows("chunks-unverified", size=3)
def an_owner_reads_a_damaged_chunk(s, a):
    s.put("k", LARGE, w=3)
    assert s.drive(a).flip_chunk_bit(Random(1), lambda _: True)
    expect(s.read(a, r=1), [LARGE])


@shows("scrub-idle", size=3)
def a_record_that_nobody_reads_is_damaged(s, a, b, c):
    s.put("k", "x", w=3)
    damage(s, a)
    s.world.node(a).background.runner.resume("scrub")
    s.run(40)
    s.down(b, c)
    expect(s.read(a, r=1), ["x"])


@shows("mended-by-the-first", size=3, quorum="strict")
def a_damaged_record_finds_only_the_owner_that_missed_it(s, a, b, c):
    s.lose(Merge, to=c)
    s.put("k", "x", at=b)
    s.down(b)
    damage(s, a)
    for _ in range(2):  # The first read starts the repair.
        expect(s.read(a), REFUSED)
        s.run(10)


def leave_on_one_owner(s, a, keys):
    """Let `a` store files and crash before it has sent them. So there are no hints."""
    s.hold(Merge, by=a)
    for key in keys:
        s.put(key, "x", at=a, w=1)
    s.kill(a)
    s.mend()
    s.up(a)


@shows("no-read-repair", size=3)
def a_read_repairs_the_owners(s, a, b):
    leave_on_one_owner(s, a, ["k"])
    s.read(a, r=3)
    s.run(1)
    expect(s.read(b, r=1), ["x"])


@shows("repair-writes-the-stale-back", size=3)
def a_read_meets_an_old_version(s, a, b):
    s.put("k", "old", w=3)
    s.lose(Merge, to=a)
    s.put("k", "new", at=b)
    s.mend()
    s.read(a, r=3)
    s.run(1)
    expect(s.read(a, r=3), ["new"])


@shows(
    "owners-never-compared",
    "odd-partitions-never-compared",
    "tree-skips-leaves",
    "mending-pulls-only",
    size=3,
    partitions=4,
)
def anti_entropy_repairs_the_owners(s, a, b, c):
    keys = [f"k{number}" for number in range(20)]
    leave_on_one_owner(s, a, keys)
    s.resume_tasks("antientropy")
    s.run(40)
    for at in (b, c):
        for key in keys:
            expect(s.read(at, key, r=1), ["x"])


@shows("late-owner-without-hint", "handoff-drops-unacknowledged", size=3)
def an_owner_fails_during_a_write_and_its_first_handoff(s, a, b):
    s.resume_tasks("handoff")
    s.lose(Merge, to=b)
    s.put("k", "x", at=a)
    s.run(5)
    s.mend()
    s.run(30)
    expect(s.read(b, r=1), ["x"])


@shows("record-without-chunks", size=3)
def an_owner_gets_a_large_file_by_handoff(s, a, b, c):
    s.pause_tasks("mending")  # It would fetch the missing chunks afterwards.
    s.resume_tasks("handoff")
    s.down(c)
    s.put("k", LARGE, at=a)
    s.up(c)
    s.run(5)
    s.down(a, b)
    expect(s.read(c, r=1), [LARGE])


@shows("hint-dropped-though-changed", size=3)
def an_owner_misses_a_write_while_it_gets_the_one_before(s, a, b):
    s.lose(Merge, to=b)
    s.put("k", "old", at=a)
    s.hold(Merge, to=b)
    s.resume_tasks("handoff")
    s.until(lambda: s.held)
    s.lose(Merge, to=b)
    s.put("k", "new", at=a)
    s.run(0.1)
    s.mend()
    s.deliver()
    s.run(20)
    expect(s.read(b, r=1), ["new"])


def delete_while_a_copy_is_away(s, a, c, d):
    """Delete a file of which the fallback `d` has a copy for `c`, while `d` is down."""
    s.down(c)
    s.put("k", "x", at=a, w=3)
    s.down(d)
    s.up(c)
    s.delete("k", at=a, w=3)
    s.resume_tasks("handoff")


@shows("reaped-without-those-away", size=4)
def a_fallback_returns_with_a_deleted_file(s, a, b, c, d):
    delete_while_a_copy_is_away(s, a, c, d)
    s.run(60)
    s.up(d)
    s.run(5)
    expect(s.read(a, r=3), [])


@shows("removed-member-speaks", "stale-sender-accepted", "removed-member-serves", size=4)
def a_removed_member_returns_with_a_deleted_file(s, a, b, c, d):
    delete_while_a_copy_is_away(s, a, c, d)
    s.remove(d, at=a)
    s.steady(a)
    s.run(60)
    s.start(d)
    s.run(10)
    expect(s.read(a, r=3), [])
    expect(s.read(d, r=1), REFUSED)
