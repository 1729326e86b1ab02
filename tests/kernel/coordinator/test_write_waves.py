"""Many simultaneous writes start together, and a few do not wait."""

from __future__ import annotations

import random

import pytest
from twisted.internet.task import Clock

from dynamo.kernel.coordinator.write_waves import (
    CROWD_MIN,
    WAIT_MAX_S,
    WAVE_FULL,
    WAVE_FULL_ON_HOST,
    WriteWaves,
)

STEP_S = 0.0001


class Clients:
    """Clients that each send a write soon after the answer to their last one."""

    def __init__(self, count, write_s=0.01, seed=0):
        self.clock, self.write_s, self.rng = Clock(), write_s, random.Random(seed)
        self.waves = WriteWaves(self.clock)
        self.starts, self.waits = [], []
        for _ in range(count):
            self.clock.callLater(self.rng.uniform(0, write_s), self.send)

    def send(self):
        sent, turn = self.clock.seconds(), self.waves.enter(3)
        if turn is None:
            self.start(None, sent)
        else:
            turn.addCallback(self.start, sent)

    def start(self, _, sent):
        self.starts.append(self.clock.seconds())
        self.waits.append(self.clock.seconds() - sent)
        self.clock.callLater(self.write_s, self.answer)

    def answer(self):
        self.waves.leave()
        self.clock.callLater(self.rng.uniform(0, 0.001), self.send)

    def run(self, seconds):
        self.starts, self.waits = [], []
        self.clock.pump([STEP_S] * int(seconds / STEP_S))


def test_a_few_clients_never_wait():
    clients = Clients(CROWD_MIN - 1)
    clients.run(0.3)
    assert set(clients.waits) == {0}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("count", [CROWD_MIN, 12, WAVE_FULL])
def test_many_clients_fall_into_step_and_then_hardly_wait(count, seed):
    clients = Clients(count, seed=seed)
    clients.run(0.2)
    clients.run(0.1)
    assert len(clients.starts) == count * len(set(clients.starts))
    assert max(clients.waits) < 0.002


def test_a_full_wave_does_not_wait_for_the_last_one():
    clients = Clients(5 * WAVE_FULL)
    clients.run(0.2)
    clients.run(0.1)
    assert len(set(clients.starts)) > 2 * 0.1 / clients.write_s


@pytest.mark.parametrize("write_s", [0.002, 0.05])
@pytest.mark.parametrize("count", [9, 30, 70])
def test_no_write_waits_longer_than_the_limit(count, write_s):
    clients = Clients(count, write_s)
    clients.run(0.3)
    assert max(clients.waits) <= WAIT_MAX_S + STEP_S


def test_writes_that_hang_delay_a_single_client_only_a_little():
    clients = Clients(1)
    for _ in range(50):
        clients.waves.enter(3)
    clients.run(0.1)
    clients.run(0.1)
    assert 0 < max(clients.waits) < WAIT_MAX_S / 10


def test_nobody_waits_once_the_crowd_has_gone():
    clock = Clock()
    waves = WriteWaves(clock)
    for _ in range(30):
        waves.enter(3)
    clock.advance(WAIT_MAX_S)
    for _ in range(30):
        waves.leave()
    assert waves.enter(3) is not None
    clock.advance(WAIT_MAX_S)
    assert waves.enter(3) is None
    assert not clock.getDelayedCalls()


def test_a_write_whose_client_leaves_does_not_stop_its_wave():
    clock = Clock()
    waves = WriteWaves(clock)
    gone, staying = [waves.enter(3) for _ in range(CROWD_MIN + 1)][-2:]
    gone.addErrback(lambda _: waves.leave())
    gone.cancel()
    clock.advance(WAIT_MAX_S)
    assert staying.called


def test_writes_with_one_copy_never_wait():
    waves = WriteWaves(Clock())
    assert [waves.enter(1) for _ in range(50)] == [None] * 50


@pytest.mark.parametrize(("processes", "full"), [(1, WAVE_FULL), (2, WAVE_FULL_ON_HOST)])
def test_a_full_wave_starts_at_once(processes, full):
    clock = Clock()
    waves = WriteWaves(clock, lambda: processes)
    for _ in range(50):
        waves.enter(3)
    clock.advance(WAIT_MAX_S)
    first, *_ = [waves.enter(3) for _ in range(full - 1)]
    clock.advance(0)
    assert not first.called
    waves.enter(3)
    clock.advance(0)
    assert first.called
