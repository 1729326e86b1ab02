"""The bytes of gossip datagrams: size, checksum, encryption, and protection against attackers.

A reference such as serf#579 is an issue of that project on GitHub.
"""

import itertools
import random
from collections import Counter

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.gossip.datagram_codec import (
    STATE_BYTES_MAX,
    BadDatagram,
    GossipCodec,
    decode_state,
    encode_state,
)
from dynamo.kernel.gossip.swim.member import (
    ADDRESS_BYTES_MAX,
    MEMBER_BYTES_MAX,
    NAME_BYTES_MAX,
    Liveness,
    MemberId,
    MemberRecord,
    Role,
    Update,
    validation_error,
)
from dynamo.kernel.gossip.swim.messages import (
    DATAGRAM_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    Ack,
    GossipMessage,
    Message,
    Nack,
    Ping,
    PingRequest,
    State,
    encoded_size,
)
from tests.support.examples import examples
from tests.support.swim_machine import Bed, origin, record, sent

OF = origin(record("b", 3))
MESSAGES: list[Message] = [
    Ping(OF, 1, "c", 5),
    PingRequest(OF, 2**32 - 1, "c", 5, "c:7000", 400, (Update(record("d"), "e"),)),
    Ack(OF, 0, (Update(record("d", 2, Liveness.LEFT)),)),
    Nack(OF, 7),
    GossipMessage(OF, tuple(Update(record(f"m{i}")) for i in range(9))),
]


def codec(*secrets: str, cluster: str = "test") -> GossipCodec:
    """Return a codec whose nonces are consecutive numbers."""
    numbers = itertools.count()
    return GossipCodec(cluster, secrets, lambda: next(numbers).to_bytes(12, "big"))


def reason(decoder: GossipCodec, data: bytes) -> str:
    """Return why the decoder refuses these bytes."""
    with pytest.raises(BadDatagram) as caught:
        decoder.decode(data)
    return caught.value.reason


@pytest.mark.parametrize("secrets", [(), ("s",), ("new", "old")])
@pytest.mark.parametrize("message", MESSAGES)
def test_every_message_type_round_trips(message: Message, secrets: tuple[str, ...]) -> None:
    assert codec(*secrets).decode(codec(*secrets).encode(message)) == message


def test_damage_anywhere_in_a_datagram_is_detected() -> None:
    """Memberlist has a checksum in some packets only."""
    data = codec().encode(MESSAGES[1])
    for place in range(1, len(data)):
        damaged = bytearray(data)
        damaged[place] ^= 0x10
        assert reason(codec(), bytes(damaged)) == "checksum"


def test_each_kind_of_malformed_datagram_has_its_own_reason() -> None:
    data = codec().encode(MESSAGES[0])
    assert reason(codec(), b"") == "empty"
    assert reason(codec(), data[:6]) == "truncated"
    assert reason(codec(), data + b"\0" * DATAGRAM_BYTES_MAX) == "too_long"
    assert reason(codec(), b"\x02" + data[1:]) == "version"
    assert reason(codec("s"), codec("s").encode(MESSAGES[0])[:20]) == "truncated"


def test_a_truncated_datagram_is_rejected() -> None:
    for one in (codec(), codec("s")):
        data = one.encode(MESSAGES[4])
        for length in range(len(data)):
            reason(one, data[:length])


def test_messages_of_another_cluster_are_rejected() -> None:
    """Otherwise two clusters could merge if an address is used again (alertmanager#2250,
    consul#4074)."""
    for message in MESSAGES:
        assert reason(codec(), codec(cluster="other").encode(message)) == "other_cluster"
        assert reason(codec("s"), codec("s", cluster="other").encode(message)) == "key"
    state = encode_state(State("other", OF, (record("b"),)))
    with pytest.raises(BadDatagram) as caught:
        decode_state(state, "test")
    assert caught.value.reason == "other_cluster"


def test_encryption_hides_and_protects_a_message() -> None:
    """No address is readable, and every change is detected. The same message looks different each
    time."""
    one = codec("s")
    first, second = one.encode(MESSAGES[1]), one.encode(MESSAGES[1])
    assert b"c:7000" not in first
    assert first[13:] != second[13:]
    for place in range(1, len(first)):
        damaged = bytearray(first)
        damaged[place] ^= 1
        assert reason(codec("s"), bytes(damaged)) == "key"


def test_keys_can_be_changed_one_node_at_a_time() -> None:
    """All packets stay readable at each step. A node that missed the change is refused (serf#579,
    consul#719)."""
    stages = [codec("old"), codec("old", "new"), codec("new", "old"), codec("new")]
    for a, b in itertools.pairwise(stages):
        assert b.decode(a.encode(MESSAGES[0])) == MESSAGES[0]
        assert a.decode(b.encode(MESSAGES[0])) == MESSAGES[0]
    assert reason(stages[3], stages[0].encode(MESSAGES[0])) == "key"


def test_datagrams_with_another_key_or_without_one_are_rejected() -> None:
    """If only one side has a secret, both sides refuse."""
    assert reason(codec("a"), codec("b").encode(MESSAGES[0])) == "key"
    assert reason(codec("a"), codec().encode(MESSAGES[0])) == "not_sealed"
    assert reason(codec(), codec("a").encode(MESSAGES[0])) == "sealed"


def test_old_packets_that_are_sent_again_change_nothing() -> None:
    """An attacker can record packets and send them later in any order."""
    bed = Bed().know(record("c"))
    story: list[Message] = [
        GossipMessage(OF, (Update(record("b", 1)),)),
        GossipMessage(OF, (Update(record("b", 1, Liveness.SUSPECT), "c"),)),
        GossipMessage(OF, (Update(record("b", 2)),)),
        GossipMessage(OF, (Update(record("b", 3)), Update(record("me", 1, Liveness.SUSPECT), "c"))),
    ]
    for message in story:
        bed.receive(message)
    ping = bed.until_ping("b")
    bed.receive(Ack(OF, ping.number))
    story.append(Ack(OF, ping.number))
    before = bed.swim.members()
    for message in [*reversed(story), *story]:
        bed.receive(message)
    assert bed.swim.members() == before


names = st.text(min_size=1, max_size=NAME_BYTES_MAX // 4)
addresses = st.text(min_size=1, max_size=ADDRESS_BYTES_MAX // 4)
members = st.builds(
    MemberRecord,
    name=names,
    identity=st.integers(0, 2**32 - 1),
    address=addresses,
    incarnation=st.integers(1, 2**40),
    liveness=st.sampled_from([Liveness.ALIVE, Liveness.SUSPECT]),
    role=st.sampled_from(Role),
    api=addresses,
    zone=st.text(max_size=30),
    weight=st.floats(0, 1e9),
    meta=st.binary(max_size=128),
).filter(lambda member: not validation_error(member))


@pytest.mark.slow
@settings(max_examples=examples(60), deadline=None)
@given(st.lists(members, min_size=1, max_size=40), members, st.booleans())
@pytest.mark.long
def test_no_packet_is_too_large(
    crowd: list[MemberRecord], asker: MemberRecord, sealed: bool
) -> None:
    """This holds for any mix of messages and updates, and each update is still sent at some time
    (alertmanager#1412, libnetwork#2247, memberlist#348)."""
    one = codec("s") if sealed else codec()
    bed = Bed()
    crowd = [member for member in crowd if member.name != "me"]
    sender = MemberId(asker.name, asker.identity, asker.incarnation)
    effects = bed.hear(*(Update(m.with_liveness(Liveness.ALIVE)) for m in crowd))
    effects += bed.hear(*(Update(m, asker.name) for m in crowd))
    waiting = {member.name for member in crowd}
    for member in crowd:
        effects += bed.receive(Ping(sender, 1, member.name, member.identity))
        target = (member.name, member.identity, member.address)
        effects += bed.receive(PingRequest(sender, 1, *target, 400), asker.address[:64])
    effects += bed.run(3)
    for _, message in sent(effects):
        data = one.encode(message)
        assert len(data) <= DATAGRAM_BYTES_MAX
        assert one.decode(data) == message
        waiting -= {update.member.name for update in message.updates}
    assert not waiting


def test_the_largest_message_leaves_room_for_the_largest_record() -> None:
    big = record("n" * NAME_BYTES_MAX, 2**52, address="a" * ADDRESS_BYTES_MAX)
    request = PingRequest(origin(big), 2**32 - 1, big.name, 2**32 - 1, big.address, 30_000, ())
    assert encoded_size(request) + MEMBER_BYTES_MAX + NAME_BYTES_MAX + 8 <= MESSAGE_BYTES_MAX


@pytest.mark.parametrize("count", [15, 16, 17, 254, 255, 256, 257, 65535, 65536, 65537])
def test_state_with_any_member_count_round_trips(count: int) -> None:
    """At these numbers, the encoding of lengths changes (cortex#4326, mimir#551)."""
    state = State("test", OF, (record("b"),) * count)
    assert len(decode_state(encode_state(state), "test").members) == count


def test_a_malformed_state_is_rejected() -> None:
    """The decoder raises `BadDatagram` and no other exception."""
    good = encode_state(State("test", OF, (record("b"),)))
    assert decode_state(good, "test").members == (record("b"),)
    bad_member = encode_state(State("test", OF, (record("b", weight=-1.0),)))
    bad_origin = encode_state(State("test", MemberId("", 1, 1), ()))
    for data in (
        b"",
        b"\x07" + good[1:],
        good[:-1],
        good + b"\0",
        b"\0" * (STATE_BYTES_MAX + 1),
        bad_member,
        bad_origin,
    ):
        with pytest.raises(BadDatagram):
            decode_state(data, "test")


@pytest.mark.parametrize(
    "message",
    [
        Ping(MemberId("", 1, 1), 1, "c", 5),
        Ping(OF, -1, "c", 5),
        Ping(OF, 2**32, "c", 5),
        Ping(OF, 1, "c" * 200, 5),
        PingRequest(OF, 1, "c", 5, "a" * 300, 1),
        GossipMessage(OF, (Update(record("b", weight=-1.0)),)),
        GossipMessage(OF, (Update(record("b"), "s" * 200),)),
        GossipMessage(MemberId("b", 2**40, 1)),
    ],
)
def test_well_formed_messages_with_invalid_values_are_rejected(message: Message) -> None:
    """Such values could not be passed on to other members."""
    data = codec().encode(message)
    assert reason(codec(), data) in ("malformed", "bad_member")


def test_packets_without_updates_are_small() -> None:
    me = MemberId("node-17.example", 2**32 - 1, 100_000)
    for message in (Ping(me, 2**32 - 1, "node-18.example", 2**32 - 1), Ack(me, 2**32 - 1)):
        assert len(codec().encode(message)) <= 75
        assert len(codec("s").encode(message)) <= 100


def _mutated(rnd: random.Random, data: bytes) -> bytes:
    """Return the bytes with a few random changes."""
    changed = bytearray(data)
    for _ in range(rnd.randint(1, 4)):
        place = rnd.randrange(len(changed) + 1)
        kind = rnd.randrange(4)
        if kind == 0 and place < len(changed):
            changed[place] = rnd.randrange(256)
        elif kind == 1:
            del changed[place : place + rnd.randint(1, 9)]
        elif kind == 2:
            changed[place:place] = rnd.randbytes(rnd.randint(1, 9))
        else:
            changed[place:place] = bytes([rnd.randrange(256)]) * rnd.randint(1, 40)
    return bytes(changed)


def test_hostile_datagrams_do_no_harm() -> None:
    """The decoder raises only `BadDatagram`. Messages that it accepts do not harm the node either
    (memberlist#357, #361, #363, #368, #369)."""
    rnd = random.Random(29)
    plain, sealing = codec(), codec("s")
    bed = Bed().know(record("b"), record("c"))
    seen = Counter[str]()
    for i in range(10_000):
        if i % 4 == 0:
            data, one = rnd.randbytes(rnd.randrange(200)), rnd.choice([plain, sealing])
        elif i % 4 == 1:
            one = rnd.choice([plain, sealing])
            data = _mutated(rnd, one.encode(rnd.choice(MESSAGES)))
        else:
            # A damaged message with a valid checksum, which a member with a bug could send.
            inner = msgspec.msgpack.encode(rnd.choice(MESSAGES))
            data, one = _framed(plain, _mutated(rnd, inner)), plain
        try:
            message = one.decode(data)
        except BadDatagram as bad:
            seen[bad.reason] += 1
        else:
            seen["accepted"] += 1
            for _, answer in sent(bed.receive(message)):
                plain.encode(answer)
            bed.now += 0.001
    assert {"checksum", "key", "malformed", "version", "accepted"} <= set(seen)
    assert len(bed.swim.members()) < 2000


def _framed(one: GossipCodec, message: bytes) -> bytes:
    """Return a datagram with a valid checksum around any bytes."""
    import zlib

    inner = one.cluster_hash + message
    return b"\x01" + zlib.crc32(inner).to_bytes(4) + inner


def test_pings_from_elsewhere_use_up_no_updates() -> None:
    """With a secret, an attacker can still send an old ping again."""
    bed = Bed().know(*[record(f"m{i}") for i in range(5)])
    old = Ping(origin(record("m1")), 1, "me", bed.swim.me.identity)
    waiting = bed.swim.pending_updates
    assert waiting > 0
    for _ in range(100):
        ((where, answer),) = sent(bed.receive(old, "attacker:1"), Ack)
        assert (where, answer.updates) == ("attacker:1", ())
    assert bed.swim.pending_updates == waiting


def test_a_long_message_has_less_space_for_updates() -> None:
    """The limit is for the whole packet and not only for its updates (memberlist#348)."""
    target, address = "t" * NAME_BYTES_MAX, "a" * ADDRESS_BYTES_MAX
    bed = Bed().know(*[record(f"m{i:02}") for i in range(60)], record(target, address=address))
    request = PingRequest(OF, 1, target, record(target).identity, address, 400)
    ((_, ping),) = sent(bed.receive(request), Ping)
    assert 1200 < len(codec("s").encode(ping)) <= DATAGRAM_BYTES_MAX
