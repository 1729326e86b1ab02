"""The encoding of records, hints and bucket states on disk.

Everything starts with a format byte, so that later versions can recognise it. Equal values give
equal bytes, because `dynamo.kernel.model` keeps maps and versions sorted.

Rows also have a CRC-32 checksum (ISO 3309, as in zlib), because LMDB has none. It covers the table,
the key of the row and its content. So it detects damaged rows, and also rows that appear under a
wrong key. CRC-32 detects every burst of up to 32 wrong bits.
"""

from __future__ import annotations

import zlib
from typing import Generic, TypeVar

import msgspec
from msgspec.structs import force_setattr, replace

from dynamo.errors import Corrupt
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.record import Context, Record, Version
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.layout.paxos import AcceptorState
from dynamo.kernel.storage import row_summaries
from dynamo.kernel.wire.commit_watermarks import MessageOrigin

FORMAT = b"\x01"
"""First byte of values without a checksum."""

ROW_FORMAT = b"\x02"
"""First byte of rows with a checksum."""

BROKEN_FORMAT = b"\x03"
"""First byte of a `CorruptedRow`."""

APART_FORMAT = b"\x04"
"""First byte that earlier releases gave to a record whose long bodies are stored apart."""

PACKED_FORMAT = b"\x05"
"""First byte of a record whose long bodies are stored apart, and whose versions are packed
(`RecordCodec`)."""

SEAL_BYTES = 5
"""Length of the format byte and the checksum."""

DIGEST_BYTES_MAX = 255
"""An ETag that stands for more bytes is not packed."""

T = TypeVar("T")
_encode = msgspec.msgpack.Encoder().encode


class Hint(msgspec.Struct, frozen=True, array_like=True):
    """A note that an absent owner still needs the record of a key."""

    sequence: int
    """Number that changes with each new write of the key. A delivered hint is deleted only if the
    number is still the same."""

    bucket_id: bytes
    key: bytes


class CorruptedRow(msgspec.Struct, frozen=True, array_like=True):
    """Replaces the row of a corrupt record until other replicas have sent their copies."""

    known: Record
    """Data that was merged since. It is not used to answer requests, because it may be
    incomplete."""

    corrupt_bytes: bytes
    """The corrupt row."""

    is_unrecoverable: bool = False
    """True if no other node can have a copy."""


class ScrubPosition(msgspec.Struct, frozen=True, array_like=True):
    """Position of the scrub, which continues after this entry."""

    part: int = 0
    """The kind of data (`dynamo.kernel.repair.scrub`)."""

    bucket_id: bytes = b""
    key: bytes = b""


class Codec(Generic[T]):
    """Encodes and decodes one type, without a checksum.

    `decode` raises `Corrupt` if the bytes have another format or type.
    """

    def __init__(self, kind: type[T]) -> None:
        self._kind = kind.__name__ if isinstance(kind, type) else str(kind)
        self._decode = msgspec.msgpack.Decoder(kind).decode

    def encode(self, value: T) -> bytes:
        return FORMAT + _encode(value)

    def decode(self, data: bytes) -> T:
        if data[:1] != FORMAT:
            raise Corrupt(f"A {self._kind} has the unknown format {data[:1].hex() or 'none'}.")
        try:
            return self._decode(memoryview(data)[1:])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise Corrupt(f"A {self._kind} does not decode: {error}.") from error


class RowSeal:
    """Puts a format byte and a checksum before the values of one table, and checks them.

    `forms` are the format bytes that a row may have, the usual one first.
    """

    def __init__(self, table: str, forms: tuple[bytes, ...] = (ROW_FORMAT,)) -> None:
        self._table = table
        self._form = forms[0]
        # Each checksum continues from that of the part that all rows of the table share.
        self._begun = {form: zlib.crc32(b"%b%b " % (form, table.encode())) for form in forms}

    def seal(self, row: bytes, said: bytes, form: bytes = b"") -> bytes:
        """Return `said` with format byte and checksum, to be stored under the key `row`."""
        form = form or self._form
        return form + zlib.crc32(said, zlib.crc32(row, self._begun[form])).to_bytes(4) + said

    def unseal(self, row: bytes, data: bytes) -> memoryview:
        """Return the content of a stored row. Raises `Corrupt` if it is damaged or misplaced."""
        begun = self._begun.get(data[:1])
        if begun is None:
            form = data[:1].hex() or "none"
            raise Corrupt(f"A row of {self._table} has the unknown format {form}.")
        # A memoryview avoids a copy of the content.
        said = memoryview(data)[SEAL_BYTES:]
        if data[1:SEAL_BYTES] != zlib.crc32(said, zlib.crc32(row, begun)).to_bytes(4):
            raise Corrupt(f"A row of {self._table} is damaged. Its checksum is wrong.")
        return said


class RowCodec(Generic[T]):
    """Encodes and decodes the values of one table, with a checksum (`RowSeal`).

    `decode` raises `Corrupt` if the row is damaged, misplaced or of another type.
    """

    def __init__(self, kind: type[T], table: str, forms: tuple[bytes, ...] = (ROW_FORMAT,)) -> None:
        self._kind = kind.__name__
        self._seal = RowSeal(table, forms)
        self._decode = msgspec.msgpack.Decoder(kind).decode

    def encode(self, row: bytes, value: T, form: bytes = b"") -> bytes:
        return self._seal.seal(row, _encode(value), form)

    def decode(self, row: bytes, data: bytes) -> T:
        said = self._seal.unseal(row, data)
        try:
            return self._decode(said)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise Corrupt(f"A {self._kind} does not decode: {error}.") from error


class RecordCodec(RowCodec[Record]):
    """Encodes and decodes the records of one table, and packs those with `PACKED_FORMAT`.

    A store has a row for each small file, and all these rows should fit into memory. Two texts take
    nearly half of such a row: the ETag, and the actor's name, which is in the context too. So in a
    packed version

    - `actor` is empty if it is the first actor in the context;
    - a hexadecimal `etag` is empty. The bytes that it stands for are at the beginning of `body`,
      after one byte with their number. For any other ETag this number is 0.

    A row with a long list of chunks ends with an outline (`dynamo.kernel.storage.row_summaries`).
    """

    def __init__(self, table: str) -> None:
        super().__init__(Record, table, (ROW_FORMAT, APART_FORMAT, PACKED_FORMAT))

    def encode(self, row: bytes, value: Record, form: bytes = b"") -> bytes:
        stored = value
        if form == PACKED_FORMAT:
            first = next(iter(value.context), "")
            packed = tuple([_pack(version, first) for version in value.versions])
            stored = Record(value.context, packed, value.replaced)
        said = _encode(stored)
        if len(said) >= row_summaries.ROW_BYTES_MIN and row_summaries.needs_outline(value):
            said = row_summaries.add_outline(row, said, value)
        return self._seal.seal(row, said, form)

    def encode_to_send(self, row: bytes, value: Record) -> bytes:
        """Encode a record that has all its bodies. An outline would repeat them."""
        return super().encode(row, value)

    def decode_brief(self, row: bytes, data: bytes) -> Record:
        """Return the record in the outline of a row. If there is none, decode the whole row."""
        if len(data) >= row_summaries.ROW_BYTES_MIN and (outline := self.outline(row, data)):
            return outline.record
        return self.decode(row, data)

    def outline(self, row: bytes, data: bytes) -> row_summaries.Outline | None:
        """Return the outline of a row, if it has an intact one. The rest is not verified."""
        if len(data) < row_summaries.ROW_BYTES_MIN or data[:1] not in (ROW_FORMAT, PACKED_FORMAT):
            return None
        return row_summaries.find_outline(row, memoryview(data)[SEAL_BYTES:])

    def decode(self, row: bytes, data: bytes) -> Record:
        record = RowCodec.decode(self, row, data)  # `super` would add a tenth to the time.
        if data[:1] == PACKED_FORMAT:
            try:
                for version in record.versions:
                    _unpack(version, record.context)
            except IndexError:
                raise Corrupt("A version in a packed record has no number in its body.") from None
        return record


def _pack(version: Version, first: str) -> Version:
    try:
        digest = bytes.fromhex(version.etag)
    except ValueError:
        digest = b""
    # `fromhex` also takes capital letters and spaces, which could not be restored.
    if digest.hex() != version.etag or len(digest) > DIGEST_BYTES_MAX:
        digest = b""
    return replace(
        version,
        actor="" if version.actor == first else version.actor,
        etag="" if digest else version.etag,
        body=b"%c%b%b" % (len(digest), digest, version.body),
    )


def _unpack(version: Version, context: Context) -> None:
    """Restore a packed version in place. It was just decoded, so nobody else has it yet."""
    if not version.actor:
        force_setattr(version, "actor", next(iter(context), ""))
    body = version.body
    start = 1 + body[0]
    if start > 1:
        force_setattr(version, "etag", body[1:start].hex())
    force_setattr(version, "body", body[start:])


META = RowSeal("meta")
"""The seal of the facts that a node stores about itself."""

REFS = RowSeal("refs")
"""The seal of the numbers of references to chunks."""

BODY = RowSeal("bodies")
"""The seal of the bodies that are stored apart from their records."""

RECORD_ROWS = {table: RecordCodec(table) for table in ("records", "held")}
"""Codecs of the tables that hold records."""

CORRUPTED_ROWS: dict[str, RowCodec[CorruptedRow]] = {
    table: RowCodec(CorruptedRow, table, (BROKEN_FORMAT,)) for table in RECORD_ROWS
}
"""Codecs for corrupt rows in the same tables."""

HINT: RowCodec[Hint] = RowCodec(Hint, "hints")
PROPOSAL: RowCodec[Proposal] = RowCodec(Proposal, "proposals")
FRAGMENT: RowCodec[Fragment] = RowCodec(Fragment, "fragments")
STATE: RowCodec[Bucket] = RowCodec(Bucket, "buckets")
SIGHTING: RowCodec[MessageOrigin] = RowCodec(MessageOrigin, "meta")
BUCKET: Codec[Bucket] = Codec(Bucket)
ACTORS: Codec[dict[str, str]] = Codec(dict[str, str])
REMEMBERED: Codec[list[MemberRecord]] = Codec(list[MemberRecord])
SCRUB_POSITION: Codec[ScrubPosition] = Codec(ScrubPosition)
LAYOUT: Codec[Layout] = Codec(Layout)
PROMISE: Codec[AcceptorState] = Codec(AcceptorState)
