"""The log from which each client gets the events that it has not seen."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.ops.events.event_log import Event, EventLog

Step = tuple[str, int]
STEPS = st.lists(st.tuples(st.sampled_from(("happen", "set", "remove", "read")), st.integers(0, 3)))


class Reader:
    """A client that keeps the states it was sent, and begins anew if it has to."""

    def __init__(self) -> None:
        self.seen = 0
        self.states: dict[bytes, bytes] = {}
        self.notices: list[bytes] = []
        self.resets = 0

    def read(self, log: EventLog) -> None:
        events = log.events_after(self.seen)
        if events is None:
            self.resets += 1
            self.states, events = {}, log.states()
        for event in events:
            name, _, value = event.data.partition(b"=")
            if event.kind == "state":
                self.states[name] = value
            else:
                self.notices.append(event.data)
        self.seen = log.last_number


@given(STEPS)
def test_a_client_that_reads_now_and_then_knows_the_present_states(steps: list[Step]) -> None:
    """It gets each notice once and in order, unless it has to begin anew."""
    log, reader, states = EventLog(capacity=5), Reader(), dict[bytes, bytes]()
    happened: list[bytes] = []
    for count, (step, number) in enumerate([*steps, ("read", 0)]):
        name, value = b"%d" % number, b"%d" % count
        if step == "happen":
            happened.append(value)
            log.add_notice("happened", value)
        elif step == "set":
            states[name] = value
            log.set_state("state", str(number), name + b"=" + value)
        elif step == "remove":
            states.pop(name, None)
            log.remove_state("state", str(number))
        else:
            reader.read(log)
            assert reader.states == states
    if reader.resets:
        assert set(reader.notices) <= set(happened)
        assert reader.notices == sorted(reader.notices, key=int)
    else:
        assert reader.notices == happened


def test_a_state_that_did_not_change_is_no_event() -> None:
    log = EventLog()
    log.set_state("members", "n1", b"alive")
    log.set_state("members", "n1", b"alive")
    log.remove_state("members", "n2")
    assert (log.last_number, log.events_after(1)) == (1, [])


def test_only_the_latest_notices_are_kept() -> None:
    """A client that misses an older one has to begin anew."""
    log = EventLog(capacity=2)
    for number in range(1, 5):
        log.add_notice("happened", b"%d" % number)
    latest = [Event(4, "happened", b"4"), Event(3, "happened", b"3")]
    assert log.latest_notices(10) == latest
    assert log.latest_notices(1) == latest[:1]
    assert log.events_after(2) == latest[::-1]
    assert log.events_after(1) is None


def test_future_sequence_number_is_unknown() -> None:
    assert EventLog().events_after(1) is None
    assert EventLog().events_after(-1) is None
