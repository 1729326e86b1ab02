"""Orders of events in which one rule of conditional writes matters. Chance hardly finds them.

Each situation names the answers that clients must get. Without its rule, no order of the requests
explains the answers (`tests.mutants.of_conditional_writes`).
"""

from collections.abc import Callable
from itertools import pairwise

import attrs

from dynamo.features.versioning.version_changes import update_attributes
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.record import REPLACED_IF_DECIDED_MAX, REPLACED_MAX, RETRIED_MS
from tests.features.conditional_writes.stage import STEP_S, Stage
from tests.support.transfers import transfer

ALL = ("", "Enabled", "Suspended")
"""The states of versioning."""


@attrs.frozen
class Situation:
    """A story, the answers in it, and the states of versioning in which it is told."""

    tell: Callable[[Stage], None]
    answers: dict[str, object]
    versionings: tuple[str, ...]

    def play(self, versioning=""):
        stage = Stage(versioning)
        self.tell(stage)
        return stage


SITUATIONS: dict[str, Situation] = {}


def situation(*reads, versionings=ALL, **writes):
    """Register a story with what its reads show, and the status of each write."""

    def note(tell):
        answers = writes | {f"read {number}": shown for number, shown in enumerate(reads, 1)}
        SITUATIONS[tell.__name__] = Situation(tell, answers, versionings)
        return tell

    return note


# The order of versions.


@situation("b", "b", a=200, b=200, c=200)
def plain_write_passes_a_replacement(stage):
    stage.put("x", "a")
    stage.reach("x", Merge="", Coordinate="")
    stage.put("x", "b")
    stage.reach("y", Accept="")
    stage.replace("y", "a", "c")
    stage.reach("x")
    stage.read("z")
    stage.reach("y")
    stage.read("z")


@situation("a", "a", a=200, b=200, c=200, versionings=("",))
def two_plain_writes_have_one_stamp(stage):
    stage.reach("y", Merge="", Coordinate="")
    stage.put("x", "b", wait=False)
    stage.put("y", "a")  # It has the higher ETag.
    stage.reach("z", Merge="")
    stage.replace("z", "b", "c")
    stage.reach("y")
    stage.read("x")
    stage.reach("z")
    stage.read("x")


@situation("b", a=200, b=200, versionings=("",))
def tags_change_during_a_replacement(stage):
    stage.create("x", "a")
    stage.reach("y", Merge="")
    stage.replace("y", "a", "b")
    coordinator, options = stage.node("z").coordinator, RequestOptions()
    stage.cluster.run(
        update_attributes(coordinator, "b", stage.key, lambda _: {"tags": "k=v"}, options=options)
    )
    stage.reach("y")
    stage.read("z")


@situation("m", "c", a=200, m=200, c=200)
def plain_write_does_not_pass_a_later_move(stage):
    stage.reach("x", Merge="", Coordinate="")
    stage.put("x", "a")
    stage.move_in("y", "m")
    stage.reach("x")
    stage.read("z")
    stage.replace("z", "m", "c")
    stage.read("z")


@situation("a", "a", a=200, m=200)
def move_does_not_pass_a_later_plain_write(stage):
    stage.reach("y", Accept="")
    stage.move_in("y", "m")
    stage.put("x", "a")
    stage.read("z")
    stage.reach("y")
    stage.read("z")


@situation("n", "c", "a", a=200, c=200, m=200, n=200)
def writes_follow_a_move_whose_clock_is_ahead(stage):
    stage.move_in("x", "m", ahead_ms=3_600_000)
    stage.move_in("y", "n")
    stage.read("z")
    stage.replace("z", "n", "c")
    stage.read("z")
    stage.put("y", "a")
    stage.read("z")


# Votes.


@situation("a", a=200, b=412)
def decision_is_not_stored_yet(stage):
    stage.reach("x", "12", Merge="")
    stage.create("x", "a")
    stage.reach("y", "23")
    stage.create("y", "b")
    stage.reach("x")
    stage.read("z")


@situation(404, "a", a=200)
def read_comes_between_decision_and_merge(stage):
    stage.reach("x", Merge="")
    stage.create("x", "a")
    stage.read("z")
    stage.reach("x")
    stage.read("z")


@situation("b", a=412, b=200)
def accept_comes_after_a_higher_promise(stage):
    stage.reach("x", Accept="")
    stage.create("x", "a")
    stage.reach("y", Accept="")
    stage.create("y", "b")
    stage.reach("x", Prepare="", Merge="")
    stage.reach("y")
    stage.reach("x")
    stage.read("z")


@situation("a", a=200, b=412, versionings=("",))
def two_rounds_have_one_ballot(stage):
    stage.create("x", "a", wait=False)
    stage.create("y", "b")
    stage.read("z")


@situation("a", a=200, b=412)
def prepare_meets_a_commit(stage):
    stage.reach("x", "12", Accept="", Merge="")
    stage.create("x", "a")
    stage.node("2").drive.delay = 3 * STEP_S
    stage.reach("x", "12", Merge="")
    stage.node("2").drive.delay = 0.002
    stage.reach("y", "23")
    stage.create("y", "b")
    stage.cluster.pass_time(3 * STEP_S)
    stage.reach("x")
    stage.read("z")


def leave_a_settled_tombstone_with_one_owner(stage):
    """Delete the file, and let the second round of its purge end before it reaches "1"."""
    stage.put("x", "old")
    stage.delete("x", "gone")
    collector = stage.node("1").tombstone_collector
    names, batch = collector.rounds.participants(), collector.next_batch()
    stage.cluster.run(collector.purge_everywhere(names, batch))
    stage.reach("1", TombstonePurge="234xy")
    stage.cluster.reap()
    assert [len(stage.node(role).owned(stage.key).versions) for role in "123"] == [1, 0, 0]


@situation("b", old=200, gone=200, a=412, b=200, c=412, versionings=("",))
def three_creates_meet_a_settled_tombstone(stage):
    leave_a_settled_tombstone_with_one_owner(stage)
    stage.reach("x", "12", Accept="1")
    stage.create("x", "a")
    stage.reach("y", "23", Merge="")
    stage.create("y", "b")
    stage.reach("z", "12")
    stage.create("z", "c")
    stage.reach("y")
    stage.reach("x")
    stage.read("z")


@situation("b", "b", old=200, gone=200, a=None, b=200, c=412, versionings=("",))
def lost_proposal_has_a_later_place_than_the_winner(stage):
    leave_a_settled_tombstone_with_one_owner(stage)
    stage.reach("x", "12", Accept="1")
    stage.create("x", "a")
    stage.reach("y", "23")
    stage.create("y", "b")
    stage.reach("z", "23")
    stage.read("z")
    stage.reach("z", "12")
    stage.create("z", "c")
    stage.cluster.pass_time(1)  # A round backs off before it would complete an older proposal.
    stage.read("z")


@situation("b", a=412, b=200)
def owners_restart_after_their_promise(stage):
    stage.reach("x", "23", Accept="")
    stage.create("x", "a")
    stage.reach("y", "23", Accept="")
    stage.create("y", "b")
    stage.reach("y", "23", Accept="2", Merge="")
    stage.restart("2")
    stage.restart("3")
    stage.reach("x", "13", Prepare="", Merge="")
    stage.reach("y")
    stage.reach("x")
    stage.read("z")


# Tombstones.


@situation("a", old=200, gone=200, a=200, versionings=("",))
def one_owner_misses_the_purge(stage):
    stage.put("x", "old")
    stage.delete("x", "gone")
    stage.reach("1", TombstonePurge="234xy")
    stage.cluster.purge_once(stage.node("1"))
    stage.reach("y", "23")
    stage.create("y", "a")
    stage.reach("z", "12")
    stage.read("z")


@situation("a", old=200, gone=200, a=200, versionings=("",))
def one_owner_keeps_a_settled_tombstone(stage):
    leave_a_settled_tombstone_with_one_owner(stage)
    stage.reach("y", "23")
    stage.create("y", "a")
    stage.reach("z", "12")
    stage.read("z")


def create_and_delete_without_owner_3(stage, accepting):
    """Let "3" miss two writes, whose nodes die before they store hints. Then try to purge."""
    cluster = stage.cluster
    stage.reach("x", Prepare="13", Accept=accepting, Merge="12")
    stage.create("x", "a", wait=False)
    cluster.until(lambda: stage.answers()["a"], "the create is answered")
    stage.restart("x", keep=["Accept"])
    stage.reach("y", "12")
    stage.delete("y", "gone", wait=False)
    cluster.until(lambda: stage.answers()["gone"], "the delete is answered")
    stage.restart("y")
    cluster.pass_time(RETRIED_MS / 1000 + 1)
    cluster.reap()


@situation(404, a=200, gone=200, b=404, versionings=("",))
def owner_has_only_the_proposal_of_a_deleted_file(stage):
    create_and_delete_without_owner_3(stage, "13")
    stage.reach("z", "23")
    stage.replace("z", "a", "b")
    stage.read("z")


@situation(404, a=200, gone=200, b=404, versionings=("",))
def accept_arrives_after_the_purge(stage):
    create_and_delete_without_owner_3(stage, "12")
    assert [route for route, _ in stage.waiting] == [("x", "3", "Accept")]
    assert not stage.node("1").owned(stage.key).has_history()
    stage.reach("x")
    stage.reach("z", "23")
    stage.replace("z", "a", "b")
    stage.read("z")


# Owners that lack data.


@situation("a", a=200, b=412)
def owner_loses_a_decided_proposal(stage):
    stage.reach("x", "12", Merge="")
    stage.create("x", "a")
    stage.wipe("1")
    stage.refill("1")
    stage.reach("y", "13")
    stage.create("y", "b")
    stage.reach("x")
    stage.read("z")


@situation("a", a=200, b=412)
def empty_owner_is_asked_to_vote(stage):
    stage.reach("x", "12", Merge="")
    stage.create("x", "a")
    stage.wipe("1")
    stage.reach("y", Prepare="13", Accept="13")
    stage.create("y", "b")
    stage.reach("y")
    stage.reach("x")
    stage.read("z")


@situation("b", a=412, b=200)
def lost_vote_would_complete_a_majority(stage):
    stage.reach("x", "12", Accept="1")
    stage.create("x", "a")
    stage.wipe("1")
    stage.refill("1")
    stage.reach("x", "12", Prepare="", Merge="")
    stage.reach("y", "13")
    stage.create("y", "b")
    stage.reach("x")
    stage.read("z")


@situation("a", a=200, b=412)
def new_owner_comes_after_a_decision(stage):
    cluster = stage.cluster
    stage.reach("x", "12", Merge="2")
    stage.create("x", "a")
    stage.restart("x")
    cluster.cut(stage.names["2"])
    stage.leave()
    assert transfer(cluster, stage.names["4"])
    cluster.switch()
    cluster.end()
    stage.create("y", "b")
    cluster.heal()
    stage.reach("z", "23")
    stage.repeat("z", "a")
    stage.read("z")


@situation("b", a=412, b=200)
def reads_switch_while_a_round_sleeps(stage):
    stage.leave()
    assert transfer(stage.cluster, stage.names["4"])
    stage.reach("x", "12", Merge="")
    stage.create("x", "a")
    stage.cluster.switch()
    stage.reach("y", Prepare="134", Accept="134")
    stage.reach("y", Prepare="34", Accept="34")
    stage.create("y", "b")
    stage.reach("y")
    stage.reach("x")
    stage.read("z")


# Repeated requests.


@situation("b", a=200, b=200)
def answer_is_lost_and_the_file_replaced(stage):
    stage.create("x", "a")
    stage.replace("y", "a", "b")
    stage.repeat("z", "a")
    stage.read("z")


def let_a_write_reach_only_owner_1(stage, write, name):
    stage.reach("z", Merge="1")
    write("z", name)
    stage.restart("z")
    stage.reach("z")


@situation("a", "b", 404, gone=None, a=200, b=200, c=404, versionings=("",))
def two_tries_rest_on_different_bases(stage):
    let_a_write_reach_only_owner_1(stage, stage.delete, "gone")
    stage.reach("x", "12", Accept="1")
    stage.create("x", "a")
    stage.reach("y", "23")
    stage.repeat("y", "a")
    stage.read("y")
    stage.replace("y", "a", "b")
    stage.read("y")
    stage.reach("z", "12")
    stage.replace("z", "a", "c")
    stage.read("z")


@situation("b", a=200, b=None, c=412, d=412, versionings=("",))
def second_try_is_refused_while_the_first_is_proposed(stage):
    stage.put("x", "a")
    let_a_write_reach_only_owner_1(stage, stage.put, "b")
    stage.reach("x", "12", Accept="1")
    stage.replace("x", "b", "c")
    stage.reach("y", "23")
    stage.repeat("y", "c")
    stage.reach("z", "12")
    stage.create("z", "d")
    stage.read("z")


@situation(404, a=200, b=412, gone=200)
def first_try_wakes_after_the_refusal(stage):
    stage.reach("x", Prepare="")
    stage.create("x", "b")
    stage.put("y", "a")
    stage.repeat("y", "b")
    stage.delete("y", "gone")
    stage.reach("x")
    stage.read("z")


@situation("a", a=200, b=200)
def decided_version_is_read_but_passed_by_a_plain_write(stage):
    stage.reach("x", "12", Merge="3")
    stage.create("x", "a")
    stage.reach("z", "23", Merge="")
    stage.read("z")
    stage.reach("y", "12")
    stage.put("y", "b")
    stage.repeat("y", "a")
    stage.reach("z")


@situation("b", a=200, b=200, versionings=("Enabled",))
def version_reaches_one_owner_and_is_replaced(stage):
    stage.reach("x", "12", Merge="1")
    stage.create("x", "a")
    stage.reach("y", "12")
    stage.replace("y", "a", "b")
    stage.reach("z", "23")
    stage.repeat("z", "a")
    stage.read("z")


@situation("b", a=200, b=200, c=200)
def first_try_from_a_clock_that_is_ahead_arrives_last(stage):
    """A try of a plain write that got no answer may take effect at any later time."""
    stage.create("y", "a")
    ahead = stage.node("x").hybrid
    ahead.tick(stage.cluster.wall_ms() + 2000)
    stage.reach("x", Merge="")
    stage.put("x", "b", may_repeat=True)
    stage.repeat("y", "b")
    stage.replace("z", "b", "c")
    stage.reach("x")
    stage.read("z")


def repeat_after_others(stage, count):
    stage.step_s = 0.2  # The retry comes within a minute.
    stage.create("x", "a")
    for old, new in pairwise(["a", *(f"n{number}" for number in range(count))]):
        stage.replace("y", old, new)
    stage.repeat("z", "a")


@situation(a=200, **{f"n{n}": 200 for n in range(REPLACED_MAX + 1)}, versionings=("",))
def request_for_a_busy_file_is_repeated(stage):
    repeat_after_others(stage, REPLACED_MAX + 1)


@situation(a=503, **{f"n{n}": 200 for n in range(REPLACED_IF_DECIDED_MAX + 1)})
def request_is_forgotten_before_its_retry(stage):
    repeat_after_others(stage, REPLACED_IF_DECIDED_MAX + 1)


# Writing back.


@situation("a", 404, a=None)
def read_meets_a_write_that_reached_one_owner(stage):
    let_a_write_reach_only_owner_1(stage, stage.put, "a")
    stage.reach("x", "12", Merge="")
    stage.read("x")
    stage.reach("y", "23")
    stage.read("y")
    stage.reach("x")


@situation("a", a=None, b=412)
def refusal_rests_on_a_write_that_reached_one_owner(stage):
    let_a_write_reach_only_owner_1(stage, stage.put, "a")
    stage.reach("x", "12")
    stage.create("x", "b")
    stage.reach("y", "23")
    stage.read("y")


@situation(404, gone=200, versionings=("Suspended",))
def delete_marker_comes_between_the_scan_and_the_read(stage):
    stage.reach("z", Read="")
    stage.read("z")
    stage.delete("x", "gone")
    stage.reach("z")


@situation("b", a=200, gone=200, b=200, versionings=("Enabled", "Suspended"))
def delete_marker_comes_between_the_promises_and_the_scan(stage):
    stage.reach("x", Prepare="")
    stage.create("x", "b")
    stage.create("y", "a")
    stage.reach("x", Scan="")
    stage.delete("y", "gone")
    stage.reach("x")
    stage.read("z")


@situation(404, a=200, gone=200, b=404)
def delete_is_decided_while_a_replacement_begins(stage):
    stage.put("x", "a")
    stage.reach("x", "12", Merge="")
    stage.delete_if("x", "a", "gone")
    stage.reach("y", "23")
    stage.replace("y", "a", "b")
    stage.reach("x")
    stage.read("z")
