"""The encoding of stored and sent data: values come back unchanged, and damage is detected."""

from contextlib import suppress
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dynamo.errors import (
    BucketExists,
    Corrupt,
    MissingChunks,
    NoSuchBucket,
    NotReady,
    Overloaded,
    PeerProtocolError,
    QuorumNotMet,
    StorageFault,
    StorageFull,
)
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.row_codec import (
    BUCKET,
    CORRUPTED_ROWS,
    FORMAT,
    HINT,
    PACKED_FORMAT,
    RECORD_ROWS,
    ROW_FORMAT,
    STATE,
    Codec,
    CorruptedRow,
    Hint,
    RowCodec,
    RowSeal,
)
from dynamo.kernel.wire import batches, error_codec, node_info, peer_messages
from dynamo.kernel.wire.batches import encode_batch
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.request_signing import FRESH_S, Signer
from dynamo.node.messages import PEER_MESSAGES
from tests.support.examples import examples
from tests.support.messages import decode_ops, decode_replies

TEXT = st.text(max_size=8)
SMALL = st.binary(max_size=8)
COUNTS = st.integers(0, 2**63)
VERSIONS = st.builds(
    Version, TEXT, COUNTS, COUNTS, SMALL, COUNTS, TEXT, TEXT, st.dictionaries(TEXT, TEXT), SMALL
)
ACTORS = st.sampled_from(["n1", "n2", "n3~1"])
ETAGS = st.one_of(
    TEXT, st.binary(max_size=32).map(bytes.hex), st.sampled_from(["AB", "a b", "0" * 600])
)
CONTEXTS = st.dictionaries(TEXT, COUNTS, max_size=4)
RECORDS = st.builds(Record, CONTEXTS, st.lists(VERSIONS, max_size=3).map(tuple))
PROPERTIES = st.builds(
    BucketProperties,
    n=st.one_of(st.none(), st.integers(1, 9)),
    r=st.sampled_from([None, 1, "quorum"]),
    conflicts=st.sampled_from(["siblings", "latest"]),
    quorum=st.sampled_from([None, "sloppy", "strict"]),
)
BUCKETS = st.builds(Bucket, TEXT, COUNTS, st.booleans(), COUNTS, COUNTS, PROPERTIES)
HINTS = st.builds(Hint, COUNTS, SMALL, SMALL)
RECORD = Codec(Record)
KINDS: list[tuple[Codec[Any], st.SearchStrategy[Any]]] = [(RECORD, RECORDS), (BUCKET, BUCKETS)]
ROWS: list[tuple[RowCodec[Any], st.SearchStrategy[Any]]] = [
    (RECORD_ROWS["records"], RECORDS),
    (RECORD_ROWS["held"], RECORDS),
    (CORRUPTED_ROWS["held"], st.builds(CorruptedRow, RECORDS, SMALL)),
    (HINT, HINTS),
    (STATE, BUCKETS),
]
OPS = st.one_of(
    st.builds(peer_messages.Read, SMALL, SMALL, st.booleans()),
    st.builds(peer_messages.Merge, SMALL, SMALL, RECORDS, st.booleans(), TEXT),
    st.builds(
        peer_messages.Reserve,
        SMALL,
        SMALL,
        SMALL,
        st.one_of(st.none(), CONTEXTS),
        st.booleans(),
    ),
    st.builds(peer_messages.Scan, SMALL, SMALL, SMALL, st.integers(1, 9)),
    st.builds(peer_messages.BucketMerge, st.lists(BUCKETS, max_size=2).map(tuple)),
    st.builds(peer_messages.BucketClaim, TEXT, st.integers(1, 9), TEXT),
    st.builds(peer_messages.BucketForward, TEXT, BUCKETS),
    st.builds(
        peer_messages.ChunksKeep,
        st.text(max_size=9),
        st.lists(SMALL, max_size=3).map(tuple),
        st.just(1.5),
    ),
    st.builds(peer_messages.ChunksDiscard, st.lists(SMALL, max_size=3).map(tuple)),
)
REPLIES = st.one_of(
    st.builds(peer_messages.ReadReply, RECORDS, st.lists(TEXT, max_size=2).map(tuple)),
    st.builds(peer_messages.MergeReply, CONTEXTS),
    st.builds(peer_messages.ReserveReply, TEXT, COUNTS, COUNTS, RECORDS),
    st.builds(
        peer_messages.ScanReply,
        st.lists(st.tuples(SMALL, RECORDS), max_size=2).map(tuple),
        st.booleans(),
        rows=st.lists(st.tuples(SMALL, SMALL | RECORDS), max_size=2).map(tuple),
    ),
    st.builds(peer_messages.BucketClaimReply, TEXT, BUCKETS, st.booleans()),
    st.builds(
        peer_messages.BucketSizesReply,
        st.lists(st.tuples(SMALL, COUNTS, COUNTS), max_size=2).map(tuple),
        st.booleans(),
    ),
    st.builds(peer_messages.ErrorReply, TEXT, TEXT),
)
NESTED = b"\x91" * 100_000


@pytest.mark.parametrize(("codec", "values"), KINDS)
def test_stored_value_round_trips(codec: Codec[Any], values: st.SearchStrategy[Any]) -> None:
    """The encoding begins with a format byte."""

    @given(values)
    def check(value: Any) -> None:
        data = codec.encode(value)
        assert data[:1] == FORMAT
        assert codec.decode(data) == value

    check()


@pytest.mark.parametrize(("codec", "values"), KINDS)
@pytest.mark.long
def test_damaged_data_raises_corrupt(codec: Codec[Any], values: st.SearchStrategy[Any]) -> None:
    """The decoder raises no other exception, whether the data was cut, extended or made up."""

    @given(values, st.binary(max_size=20), st.integers(0, 200))
    def check(value: Any, noise: bytes, at: int) -> None:
        data = codec.encode(value)
        for bad in (data[: at % len(data)], data + b"\0", b"\x02" + data[1:], b""):
            with pytest.raises(Corrupt):
                codec.decode(bad)
        for maybe in (
            noise,
            FORMAT + noise,
            data[:at] + noise + data[at:],
        ):
            with suppress(Corrupt):
                codec.decode(maybe)

    check()


@pytest.mark.parametrize(
    ("codec", "head"),
    [
        (RECORD, b"\x93\x80\x90"),
        (BUCKET, b"\x97\xa0\x00\xc2\x00\x00\x90"),
    ],
)
def test_deeply_nested_data_raises_corrupt(codec: Codec[Any], head: bytes) -> None:
    """The decoder skips unknown fields, because a later version may have added them. They may be
    nested too deeply for it."""
    with pytest.raises(Corrupt):
        codec.decode(FORMAT + head + NESTED)


@pytest.mark.parametrize(("codec", "values"), ROWS)
def test_a_row_can_only_be_read_under_its_own_key(
    codec: RowCodec[Any], values: st.SearchStrategy[Any]
) -> None:

    @given(values, st.binary(max_size=20), st.binary(max_size=20))
    def check(value: Any, row: bytes, other: bytes) -> None:
        data = codec.encode(row, value)
        assert codec.decode(row, data) == value
        if other != row:
            with pytest.raises(Corrupt):
                codec.decode(other, data)

    check()


@pytest.mark.parametrize(("codec", "values"), ROWS)
def test_any_damage_to_a_row_is_detected(
    codec: RowCodec[Any], values: st.SearchStrategy[Any]
) -> None:
    """Examples are a flipped bit, missing or added bytes, and a row of another table."""

    @given(values, st.data(), st.binary(min_size=1, max_size=20))
    def check(value: Any, draws: st.DataObject, noise: bytes) -> None:
        data = codec.encode(b"row", value)
        at = draws.draw(st.integers(0, 8 * len(data) - 1))
        flipped = bytearray(data)
        flipped[at // 8] ^= 1 << at % 8
        said = msgspec.msgpack.encode(value)
        moved = RowSeal("elsewhere", (data[:1],)).seal(b"row", said)
        for bad in (bytes(flipped), data[: at // 8], data + noise, moved, FORMAT + said, b""):
            with pytest.raises(Corrupt):
                codec.decode(b"row", bad)

    check()


@given(CONTEXTS, st.lists(st.tuples(VERSIONS, ETAGS, ACTORS), max_size=3), st.binary(max_size=20))
def test_packed_record_round_trips(
    context: dict[str, int], some: list[tuple[Version, str, str]], row: bytes
) -> None:
    """Its ETags may have any form, and its actors may be in the context or not."""
    versions = tuple([replace(v, etag=etag, actor=actor) for v, etag, actor in some])
    record = Record(context, versions)
    data = RECORD_ROWS["records"].encode(row, record, PACKED_FORMAT)
    assert RECORD_ROWS["records"].decode(row, data) == record


def test_a_packed_record_takes_little_space() -> None:
    """The row has neither the ETag's hexadecimal digits nor the actor's name twice."""
    actor, etag = "n1~1~2226028183289857", "5" * 64
    record = Record({actor: 1}, (Version(actor, 1, 2, b"", 4096, etag),))
    plain, packed = (
        len(RECORD_ROWS["records"].encode(b"row", record, form))
        for form in (ROW_FORMAT, PACKED_FORMAT)
    )
    assert plain - packed > len(etag) // 2 - 2 + len(actor)


def test_a_packed_version_without_its_number_is_corrupt() -> None:
    said = msgspec.msgpack.encode(Record({"n1": 1}, (Version("n1", 1, 2, b"", 0, ""),)))
    sealed = RowSeal("records", (PACKED_FORMAT,)).seal(b"row", said)
    with pytest.raises(Corrupt):
        RECORD_ROWS["records"].decode(b"row", sealed)


@pytest.mark.parametrize("head", [b"\x94\x00\xc4\x00\xc4\x00", b"", b"\x93\x00"])
def test_a_row_with_a_valid_checksum_and_wrong_fields_is_corrupt(head: bytes) -> None:
    """Such a row may also be nested more deeply than the decoder can follow."""
    with pytest.raises(Corrupt):
        HINT.decode(b"row", RowSeal("hints").seal(b"row", head + NESTED))


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(st.lists(OPS, max_size=4), st.lists(REPLIES, max_size=4))
def test_operation_and_reply_batches_round_trip(ops: list[Any], replies: list[Any]) -> None:
    assert decode_ops(encode_batch(ops)) == ops
    assert decode_replies(encode_batch(replies)) == replies


@given(st.lists(OPS, max_size=2), st.lists(REPLIES, max_size=2), TEXT, st.integers(0, 1 << 62))
def test_an_envelope_names_the_sender(
    ops: list[Any], replies: list[Any], name: str, commit: int
) -> None:
    """The operations in it are the same as without an envelope."""
    origin = MessageOrigin(name, 7, "boot", commit)
    assert PEER_MESSAGES.requests.decode(encode_batch(ops, origin)) == (origin, ops)
    assert PEER_MESSAGES.replies.decode(encode_batch(replies, origin)) == (origin, replies)
    assert PEER_MESSAGES.requests.decode(encode_batch(ops)) == (None, ops)
    assert decode_ops(encode_batch(ops, origin)) == ops


@pytest.mark.parametrize("decode", [decode_ops, decode_replies])
def test_a_malformed_batch_is_the_peers_fault(decode: Any) -> None:
    """The decoder raises `PeerProtocolError` and no other exception."""

    @given(st.lists(OPS, min_size=1, max_size=2), st.binary(max_size=20), st.integers(0, 200))
    def check(ops: list[Any], noise: bytes, at: int) -> None:
        data = encode_batch(ops)
        for bad in (data[: at % len(data)], data + b"\0", b"\x02" + data[1:], b""):
            with pytest.raises(PeerProtocolError):
                decode(bad)
        for maybe in (
            noise,
            batches.ENVELOPE + noise,
            batches.FORMAT + noise,
            data[:at] + noise + data[at:],
        ):
            with suppress(PeerProtocolError):
                decode(maybe)

    check()
    for head in (b"", b"\x91\x93\x05\xa0", b"\x91\x94\x02\x80\x90", b"\x91\x93\x02\x80"):
        with pytest.raises(PeerProtocolError):
            decode(batches.FORMAT + head + NESTED)


@given(st.binary(max_size=30))
def test_a_malformed_hello_is_the_peers_fault(noise: bytes) -> None:
    for bad in (noise, b"[" * 100_000, b'{"name": "n1"}', b'{"x":' * 100_000):
        with pytest.raises(PeerProtocolError):
            node_info.decode_hello(bad)


ERRORS = [
    MissingChunks((b"a" * 32, b"b" * 32)),
    QuorumNotMet("write", 1, 2, "n2: no answer"),
    Overloaded("queue"),
    StorageFull(),
    StorageFault("broken"),
    Corrupt("bad"),
    NotReady("stopping"),
    BucketExists("b"),
    NoSuchBucket("b"),
]


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_an_error_keeps_its_type_and_data_over_the_network(error: Any) -> None:
    """So the coordinator treats an error in the same way, wherever it was raised."""
    fault = decode_replies(encode_batch([error_codec.encode_error(error)]))[0]
    assert isinstance(fault, peer_messages.ErrorReply)
    again = error_codec.decode_error("n2", fault)
    assert type(again) is type(error)
    for name in ("digests", "responded", "needed", "reason", "operation", "bucket"):
        assert getattr(again, name, None) == getattr(error, name, None)


def test_an_unknown_kind_of_error_is_the_peers_fault() -> None:
    """A newer node may send errors that this version does not know."""
    error = error_codec.decode_error("n2", peer_messages.ErrorReply("new_kind", "something"))
    assert isinstance(error, PeerProtocolError)
    assert error.peer == "n2"


SIGNER = Signer(["secret"])
NOW = 1_700_000_000.0
REQUEST = (b"POST", b"/peer/ops?a=b", b"body")


def test_a_signed_request_is_accepted_for_a_while() -> None:
    """A node may have several secrets, and each of them can verify the request. A node without a
    secret accepts every request."""
    header = SIGNER.sign(NOW, *REQUEST)
    for now in (NOW, NOW + FRESH_S - 1, NOW - FRESH_S + 1):
        assert Signer(["other", "secret"]).verify(now, header, *REQUEST)
    for now in (NOW + FRESH_S + 1, NOW - FRESH_S - 1):
        assert not SIGNER.verify(now, header, *REQUEST)
    assert not Signer(["Secret"]).verify(NOW, header, *REQUEST)
    assert SIGNER.required
    assert not Signer([]).required
    assert Signer([]).verify(NOW, b"", *REQUEST)


@given(st.sampled_from([0, 1, 2]), st.binary(max_size=5), st.integers(0, 12))
def test_an_altered_request_is_rejected(part: int, inserted: bytes, at: int) -> None:
    """The signature covers the method, the path and the body."""
    header = SIGNER.sign(NOW, *REQUEST)
    altered = list(REQUEST)
    altered[part] = altered[part][:at] + inserted + altered[part][at + 1 :]
    assert SIGNER.verify(NOW, header, *altered) is (tuple(altered) == REQUEST)


@given(st.binary(max_size=90))
def test_forged_signature_is_rejected(noise: bytes) -> None:
    """The time is signed too, so it cannot be replaced."""
    stamp, _, mac = SIGNER.sign(NOW, *REQUEST).partition(b":")
    bad = [noise, b"", b":", stamp, stamp + b":", b"nan:" + mac, b"inf:" + mac, b":" + mac]
    bad += [b"%.3f:" % (NOW + 1) + mac, stamp + b":" + mac[:-1], stamp + b":" + mac.upper()]
    bad += [stamp + b":" + mac + b"\xff", noise + b":" + mac]
    for header in bad:
        assert not SIGNER.verify(NOW, header, *REQUEST)


def test_bytes_cannot_be_moved_between_method_path_and_body() -> None:
    """The signature covers the length of each part as well."""
    header = SIGNER.sign(NOW, b"GET", b"/ab", b"c")
    assert not SIGNER.verify(NOW, header, b"GET", b"/a", b"bc")
    assert not SIGNER.verify(NOW, header, b"GET/", b"ab", b"c")


def test_fields_of_newer_versions_are_ignored() -> None:
    """So old and new versions of the software can work in one cluster."""
    data = msgspec.msgpack.encode([7, b"i", b"k", "new field"])
    assert HINT.decode(b"row", RowSeal("hints").seal(b"row", data)) == Hint(7, b"i", b"k")
