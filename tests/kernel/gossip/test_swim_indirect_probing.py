"""Indirect probes, as the helper sees them."""

from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.gossip.swim.messages import Ack, Nack, Ping, PingRequest
from tests.support.swim_machine import Bed, origin, record, sent


def bed_with(*members: MemberRecord) -> Bed:
    """Return a machine that knows these members and has no updates to send."""
    bed = Bed().know(*members)
    bed.swim.disseminator.rumours.clear()
    return bed


def test_a_helper_passes_the_response_on() -> None:
    """The answer has the number of the request, and goes to the address that the request came
    from."""
    bed = bed_with(record("b"))
    request = PingRequest(origin(record("q")), 42, "b", record("b").identity, "b:7000", 400)
    ((address, ping),) = sent(bed.receive(request, "q:1"), Ping)
    assert address == "b:7000"
    assert isinstance(ping, Ping)
    effects = bed.receive(Ack(origin(record("b")), ping.number), "b:7000")
    assert sent(effects) == [("q:1", Ack(origin(bed.swim.me), 42))]
    assert not sent(bed.run(1.0), Nack)


def test_a_helper_reports_a_missing_response_before_the_deadline() -> None:
    """The nack is sent once, after 80 % of the time. An answer that arrives later is still passed
    on."""
    bed = bed_with()
    request = PingRequest(origin(record("q")), 42, "b", 98, "b:7000", 400)
    ((_, ping),) = sent(bed.receive(request, "q:1"), Ping)
    assert isinstance(ping, Ping)
    assert sent(bed.run(0.31)) == []
    assert sent(bed.run(0.02)) == [("q:1", Nack(origin(bed.swim.me), 42))]
    bed.run(0.4)
    effects = bed.receive(Ack(origin(record("b")), ping.number), "b:7000")
    assert (("q:1", Ack(origin(bed.swim.me), 42))) in sent(effects)


def test_a_helper_ignores_the_response_of_another_member() -> None:
    """Another member may have the target's address now."""
    bed = bed_with()
    request = PingRequest(origin(record("q")), 42, "b", 98, "b:7000", 400)
    ((_, ping),) = sent(bed.receive(request, "q:1"), Ping)
    assert isinstance(ping, Ping)
    assert sent(bed.receive(Ack(origin(record("z")), ping.number), "b:7000"), Ack) == []


def test_a_flood_of_requests_does_not_fill_the_memory_of_a_helper() -> None:
    """The helper still answers pings (grafana/alloy#2916)."""
    bed = bed_with(record("b"))
    me = bed.swim.me
    for i in range(3000):
        bed.receive(PingRequest(origin(record("q")), i, "b", 98, "b:7000", 30_000_000))
    assert bed.swim.counters["relays_full"] == 3000 - 256
    assert sent(bed.receive(Ping(origin(record("b")), 1, me.name, me.identity)), Ack)
    bed.run(61)
    for i in range(3000, 3256):
        bed.receive(PingRequest(origin(record("q")), i, "b", 98, "b:7000", 30_000_000))
    assert bed.swim.counters["relays_full"] == 3000 - 256, "all requests have expired"
