"""Stories of changes of the ring, and of hosts. With one copy, b takes over the file from a."""

from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.layout.progress import FOLLOW_S
from dynamo.kernel.wire.control_messages import LayoutAccept, LayoutLearn, LayoutPrepare, LayoutRead
from dynamo.kernel.wire.peer_messages import Merge, Read
from tests.mutants.stories.stage import REFUSED, expect, shows

ONE_COPY = {"n": 1, "r": 1, "w": 1}
STRICT = {**ONE_COPY, "quorum": "strict"}


def keep_from_layouts(s, name):
    """Let a member learn no further layout, although it is well."""
    s.lose(LayoutLearn, LayoutPrepare, LayoutAccept, to=name)
    s.lose(LayoutRead, by=name)


@shows("pulled-before-all-use-it", size=4, **STRICT)
def a_member_writes_by_the_layout_before(s, a, b, c, d):
    keep_from_layouts(s, d)
    s.leave(a)
    s.run(2)
    s.put("k", "x", at=d)
    s.mend()
    s.steady(b)
    expect(s.read(b), ["x"])


@shows("pulled-while-earlier-writes-come", size=4, **STRICT)
def a_hindered_member_writes_to_a_slow_disk(s, a, b, c, d):
    s.put("k", "old", at=d)
    s.pause_tasks("clearing")
    s.drive(d).full, s.drive(d).has_reserve = True, False
    s.leave(a)
    s.run(FOLLOW_S - 0.5)
    s.drive(a).stalled = True
    s.world.schedule.callLater(3.0, setattr, s.drive(a), "stalled", False)
    s.put("k", "new", at=d)
    s.until(lambda: s.view(b).layout.stage != "coming")
    expect(s.read(b), ["new"])


@shows("next-before-all-use-the-last", size=4, **STRICT)
def a_member_does_not_hear_that_reads_have_switched(s, a, b, c, d):
    s.put("k", "x")
    s.pause_tasks("transfer")
    s.leave(a)
    s.until(lambda: s.view(d).layout.stage == "coming")
    keep_from_layouts(s, d)
    s.resume_tasks("transfer")
    s.until(lambda: s.view(b).layout.stage == "going")
    s.run(10)
    expect(s.read(d), ["x"])


@shows("w-of-the-old-ring-only", size=4, **STRICT)
def the_new_owner_misses_a_strict_write(s, a, b, c):
    s.pause_tasks("transfer")
    s.leave(a)
    s.until(lambda: s.view(c).layout.stage == "coming")
    s.lose(Merge, to=b)
    expect(s.write(c, "x"), 503)


@shows("switch-before-synced", size=4, **STRICT)
def the_new_owner_is_slow_to_copy(s, a, b):
    s.put("k", "x")
    s.pause_tasks("transfer", "clearing")
    s.leave(a)
    s.run(5)
    expect(s.read(b), ["x"])


@shows("only-copy-left-behind", size=4, **STRICT)
def the_only_new_owner_is_down(s, a, b, c):
    s.put("k", "x")
    s.down(b)
    s.leave(a)
    s.run(15)
    expect(s.read(c), ["x"])


@shows("unready-owner-counts", quorum="strict")
def a_new_owner_is_back_just_after_reads_have_switched(s, a, b, c, d, e):
    s.put("k", "x", w=3)
    s.world.node(d).background.runner.pause("transfer")
    s.leave(a)
    s.run(3)
    s.hold(LayoutAccept)
    s.kill(d)
    s.until(lambda: s.held)
    s.pause_tasks("transfer")
    s.up(d)
    s.until(lambda: not s.view(d).hint_holders())
    s.drive(d).stalled = True
    s.mend()
    s.deliver()
    s.until(lambda: s.view(e).layout.stage == "going")
    for owner in (b, c):
        s.lose(Read, to=owner)
    expect(s.read(e, r=1), ["x"], REFUSED)


@shows("cut-off-owners-forgotten", quorum="strict")
def most_owners_are_cut_off_before_reads_switch(s, a, b, c, d, e):
    s.put("k", "old", w=3)
    s.world.node(e).background.runner.pause("transfer")
    s.leave(b)
    s.run(5)
    s.cut(b, c)
    s.resume_tasks("transfer")
    s.run(25)
    expect((s.write(a, "new"), s.read(c)), (503, ["old"]), (200, REFUSED))


@shows("back-without-refill")
def a_new_owner_is_down_during_the_whole_change(s, a, b, c, d):
    s.put("k", "x", w=3)
    s.down(d)
    s.leave(a)
    s.steady(b)
    s.start(d)
    s.until(lambda: s.view(d).joined and s.view(d).layout == s.view(b).layout)
    expect(s.read(d, r=1), ["x"], REFUSED)
    s.run(30)
    expect(s.read(d, r=1), ["x"])


def leave_on_a_fallback(s, a, b, c, d):
    """Store the only copy on `d`, for `a`, which stays down."""
    s.down(a, b, c)
    s.put("k", "x", at=d)
    s.up(b, c)


@shows("hints-not-passed-on", **ONE_COPY)
def the_owner_of_a_hinted_file_is_removed(s, a, b, c, d):
    leave_on_a_fallback(s, a, b, c, d)
    s.remove(a, at=b)
    s.steady(b)
    expect(s.read(b), ["x"])


@shows("hints-of-the-gone-dropped", **ONE_COPY)
def the_holder_of_the_hint_is_down_meanwhile(s, a, b, c, d):
    leave_on_a_fallback(s, a, b, c, d)
    s.down(d)
    s.remove(a, at=b)
    s.steady(b)
    s.start(d)
    s.resume_tasks("handoff")
    s.run(20)
    expect(s.read(b), ["x"])


@shows("cleared-without-looking", size=3, **ONE_COPY)
def only_a_further_copy_has_the_file(s, a, b):
    s.hold(Merge, to=a)
    s.put("k", "x", at=b, n=2)
    s.kill(b)
    s.mend()
    s.up(b)
    s.run(30)
    expect(s.read(a), ["x"])


@shows("own-value-put-through")
def a_proposer_dies_before_it_tells_the_decision(s, a, b):
    s.lose(LayoutLearn, LayoutRead)
    s.leave(a)
    s.down(a)
    s.mend()
    s.leave(b)
    expect(s.roles(b)[a], "leaving")


def remove_without_a_majority(s, here, there):
    """Ask a node to remove a host, while half of the hosts or more are down."""
    s.down(*there)
    s.remove(there[0], at=here)
    expect(s.roles(here)[there[0]], "active")


@shows("half-is-most", size=4)
def half_of_the_members_change_the_ring(s, a, b, c, d):
    remove_without_a_majority(s, a, (c, d))


@shows("every-process-votes", size=3, processes={"n1": 3})
def one_large_host_changes_the_ring(s):
    remove_without_a_majority(s, "n1", ("n2", "n3"))


@shows("second-cluster-founded", size=3)
def an_empty_node_hears_of_its_cluster_which_then_goes_down(s):
    s.put("k", "x", w=3)
    for name in ("n1", "n2"):
        s.kill(name)
        s.drive(name).wipe()
    s.lose(LayoutRead, by="n1")
    s.start("n1")
    s.run(2)
    s.kill("n3")
    s.run(15)
    s.start("n2")
    s.run(20)
    expect(s.read("n1", r=1), REFUSED)


@shows("process-comes-uninvited", size=3, processes=2)
def an_empty_host_starts_while_its_cluster_is_down(s):
    s.put("k", "x", w=3)
    for host in ("n1", "n2", "n3"):
        s.kill(host)
    for process in ("n3", "n3/2"):
        s.drive(process).wipe()
    s.start("n3")
    s.run(30)
    expect(s.read("n3", r=1), REFUSED)


@shows("two-copies-on-a-host", "owners-host-stands-in", size=3, processes=2)
def one_host_is_left_for_two_copies(s, a):
    s.down(*sorted({"n1", "n2", "n3"} - {host_of(a)}))
    expect(s.write(a, "x", w=2), 503)


@shows("surplus-process-stays", size=2, processes=2, n=2)
def a_host_starts_with_fewer_processes(s):
    """The second process only hands over its data, and then ends."""
    s.stop("n2")
    s.world.process_counts["n2"] = 1
    for process in ("n2", "n2/2"):
        s.world.set_weight(process, 1.0)
    s.start("n2")
    s.run(20)
    members = s.ask("/v1/cluster", at="n1")["members"]
    expect([len(host.get("processes") or [host]) for host in members], [2, 1])
