"""Tests of the rule by which a mirror's deletes wait for earlier writes."""

from random import Random

import pytest

from dynamo.features.deliveries.rules.backlog import Backlog
from dynamo.features.deliveries.rules.delete_order import MISSED, RENAMES_MAX, Damage, DeleteOrder
from dynamo.features.feed.rules.changes import Change, ChangePage


class Model:
    """A source whose files are renamed, a feed that reports states, and a target."""

    def __init__(self, capacity):
        self.source = {f"{number}/0" for number in range(8)}
        self.target = set(self.source)
        self.log = []
        self.capacity = capacity
        self.resume("0", [])

    def resume(self, position, changes):
        self.backlog = Backlog(position, 0, changes)
        self.order = DeleteOrder(self.backlog, self.capacity)
        self.position, self.attempts = int(position), []

    def rename(self, key):
        new_key = f"{key[0]}/{int(key[2:]) + 1}"
        self.source ^= {key, new_key}
        self.log += [new_key, key]

    def read(self, now, count):
        self.order.begin_read(now)
        keys = dict.fromkeys(self.log[self.position :][:count])
        self.position = min(len(self.log), self.position + count)
        events = {key: "stored" if key in self.source else "deleted" for key in keys}
        changes = tuple(Change(key, event, None, "", now, now) for key, event in events.items())
        has_more = self.position < len(self.log)
        page = ChangePage(changes, str(self.position), has_more, 0, not has_more)
        self.order.add_page(changes, page)

    def begin(self, now):
        if changes := self.backlog.take_batch(now, 2):
            self.attempts.append((changes, self.order.begin_attempt(changes)))

    def end(self, index, now, *, fails):
        changes, permits = self.attempts.pop(index)
        keys = [change.key for change in changes]
        if fails:
            self.backlog.fail(changes, now, is_down=True, capacity=100)
        else:
            self.target |= self.source.intersection(keys)
            self.target -= {key for key in keys if key not in self.source and permits.request(key)}
            self.backlog.succeed(changes)
        self.order.end_attempt(permits, changes, keys if fails else (), is_down=fails)


@pytest.mark.parametrize("capacity", [3, 100])
@pytest.mark.parametrize("seed", range(30))
def test_every_delete_arrives_and_none_before_the_new_name_unless_too_many_wait(seed, capacity):
    rng, model = Random(seed), Model(capacity)
    for now in range(1, 1500):
        step = rng.random()
        if step < 0.1:
            key = rng.choice(sorted(model.source))
            if int(key[2:]) < RENAMES_MAX and now < 500:
                model.rename(key)
        elif step < 0.4 and not model.order.is_full:
            model.read(now, rng.randrange(1, 4))
        elif step < 0.7:
            model.begin(now)
        elif step < 0.98 and model.attempts:
            model.end(rng.randrange(len(model.attempts)), now, fails=rng.random() < 0.1)
        elif step >= 0.98 and now < 500:
            model.resume(model.backlog.position, model.backlog.retry_list + model.order.changes)
        assert capacity == 3 or len({key[0] for key in model.target}) == 8
    assert (model.target, len(model.order), len(model.backlog)) == (model.source, 0, 0)


def test_a_name_that_is_deleted_on_every_page_starves_no_delete():
    model = Model(capacity=100)
    model.rename("0/0")
    for now in range(1, 20):
        model.log += ["lock", f"other{now}"]
        model.read(now, 10)
        model.begin(now)
        while model.attempts:
            model.end(0, now, fails=False)
            model.begin(now)
    assert model.target == model.source


def test_a_webhook_gets_deletes_in_the_order_of_the_feed():
    model = Model(capacity=0)
    model.rename("0/0")
    model.read(1, 2)
    assert [change.key for change in model.backlog.take_batch(1, 2)] == ["0/1", "0/0"]


CURRENT = Damage("v2", is_current=True)
OLD = Damage("v1", is_current=False)


def reject(model, key, damage, times=3):
    """Fail the attempts to send a file, by default until it counts as rejected."""
    for _ in range(times):
        now = max(0, model.backlog.due_at)
        changes = model.backlog.take_batch(now, 1)
        assert [change.key for change in changes] == [key]
        permits = model.order.begin_attempt(changes)
        permits.damaged = {key: damage} if damage else {}
        model.backlog.refuse(changes, {key: 0}, now, 100)
        model.order.end_attempt(permits, changes, [key], is_down=False)


def rename_to_unreadable(damage, capacity=100):
    model = Model(capacity)
    model.rename("0/0")
    model.read(1, 2)
    model.read(2, 2)
    reject(model, "0/1", damage)
    return model


@pytest.mark.parametrize(("damage", "blockers"), [(CURRENT, {"0/1": "v2"}), (OLD, {}), (None, {})])
def test_of_rejected_files_only_a_damaged_current_version_holds_deletes(damage, blockers):
    order = rename_to_unreadable(damage).order
    assert (order.blockers, "0/0" in order) == (blockers, bool(blockers))


@pytest.mark.parametrize(("damage", "is_held"), [(CURRENT, True), (None, True), (OLD, False)])
def test_a_later_failure_releases_deletes_only_if_the_damaged_version_is_old(damage, is_held):
    model = rename_to_unreadable(CURRENT)
    reject(model, "0/1", damage, times=1)
    assert ("0/0" in model.order, bool(model.order.blockers)) == (is_held, is_held)


@pytest.mark.parametrize("event", ["stored", "deleted"])
def test_deletes_go_on_when_the_damaged_file_is_sent_or_deleted(event):
    model = rename_to_unreadable(CURRENT)
    model.log.append("0/1")
    if event == "deleted":
        model.source.remove("0/1")
    for now in range(1000, 1006):
        model.read(now, 2)
        model.begin(now)
        while model.attempts:
            model.end(0, now, fails=False)
    assert (model.target, model.order.blockers) == (model.source, {})


def test_a_damaged_file_that_was_written_after_a_delete_does_not_block_it():
    model = Model(capacity=100)
    model.rename("0/0")
    model.read(1, 2)
    model.read(2, 2)
    model.begin(2)
    model.log.append("1/0")
    model.read(3, 2)
    reject(model, "1/0", CURRENT)
    assert ("0/0" in model.order, model.order.blockers) == (True, {})
    model.end(0, 4, fails=False)
    assert "0/0" not in model.order


def test_a_damaged_file_that_the_audit_has_found_holds_no_delete():
    model = Model(capacity=100)
    model.order.add_missed([Change("1/0", "stored", None, "", 0, MISSED)], ends_round=True)
    reject(model, "1/0", CURRENT)
    model.source.remove("0/0")
    model.log.append("0/0")
    model.read(1, 2)
    model.read(2, 2)
    assert ("0/0" in model.order, "0/0" in model.backlog) == (False, True)


def test_a_damaged_file_is_named_only_once_a_delete_has_its_barrier():
    model = Model(capacity=100)
    model.rename("0/0")
    model.read(1, 2)
    reject(model, "0/1", CURRENT)
    assert model.order.blockers == {}
    model.read(2, 2)
    assert model.order.blockers == {"0/1": "v2"}


def test_too_many_deletes_do_not_wait_for_a_damaged_file():
    model = rename_to_unreadable(CURRENT, capacity=2)
    model.source.remove("1/0")
    model.log.append("1/0")
    model.read(3, 2)
    assert "0/0" not in model.order
