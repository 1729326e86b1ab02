"""The on-disk encoding of records, hints and bucket states.

Every value starts with a format byte. The encoding is deterministic, because `dynamo.kernel.model`
keeps maps and versions sorted. LMDB has no checksums, so rows carry a CRC-32 over table name, key
and content, which detects both corrupt and misplaced rows.
"""

import struct
import zlib
from collections.abc import Iterable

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
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.standing import Standing

FORMAT = b"\x01"
"""First byte of values without a checksum."""

ROW_FORMAT = b"\x02"
"""First byte of rows with a checksum."""

BROKEN_FORMAT = b"\x03"
"""First byte of a `CorruptedRow`."""

APART_FORMAT = b"\x04"
"""Format byte of a record with separate body rows and unpacked versions. It is only read."""

PACKED_FORMAT = b"\x05"
"""Format byte of a record with separate body rows and packed versions (`RecordCodec`)."""

_RECORD_FORMATS = frozenset(ROW_FORMAT + APART_FORMAT + PACKED_FORMAT)

SEAL_BYTES = 5
"""Length of the format byte and the checksum."""

DIGEST_BYTES_MAX = 255
"""The longest binary ETag that can be packed."""

_encode = msgspec.msgpack.Encoder().encode
_unpack_checksum = struct.Struct(">xI").unpack_from
decode_record_payload = msgspec.msgpack.Decoder(Record).decode

ScannedRow = bytes | Record
"""A record in a scan: its stored row, whose checksum was verified, or the decoded record."""


class Hint(msgspec.Struct, frozen=True, array_like=True):
    """A reminder that an unreachable owner still needs the record of a key."""

    sequence: int
    """Changes with each write of the key. A delivered hint is only deleted if this is unchanged."""

    bucket_id: bytes
    key: bytes


class CorruptedRow(msgspec.Struct, frozen=True, array_like=True):
    """A placeholder for a corrupt record until it is repaired from other replicas."""

    known: Record
    """Versions merged since the corruption. They may be incomplete, so they are not served."""

    corrupt_bytes: bytes

    is_unrecoverable: bool = False
    """True if no other node can have a copy."""


class ScrubPosition(msgspec.Struct, frozen=True, array_like=True):
    """The cursor after which the scrub resumes."""

    part: int = 0
    """The phase of the pass (`dynamo.kernel.repair.scrub`)."""

    bucket_id: bytes = b""
    key: bytes = b""


class Codec[T]:
    """Encodes and decodes one type, without a checksum.

    `decode` raises `Corrupt` if the bytes have another format or type.
    """

    def __init__(self, value_type: type[T]) -> None:
        self._type_name = value_type.__name__ if isinstance(value_type, type) else str(value_type)
        self._decode = msgspec.msgpack.Decoder(value_type).decode

    def encode(self, value: T) -> bytes:
        return FORMAT + _encode(value)

    def decode(self, data: bytes) -> T:
        if data[:1] != FORMAT:
            raise Corrupt(f"A {self._type_name} has the unknown format {data[:1].hex() or 'none'}.")
        try:
            return self._decode(memoryview(data)[1:])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise Corrupt(f"A {self._type_name} does not decode: {error}.") from error


class RowSeal:
    """Adds and verifies the format byte and checksum of one table's rows.

    `formats` lists the valid format bytes, the default first.
    """

    def __init__(self, table: str, formats: tuple[bytes, ...] = (ROW_FORMAT,)) -> None:
        self._table = table
        self._default_format = formats[0]
        # Precompute the CRC of the prefix that all rows share.
        self._prefix_crcs = {
            row_format: zlib.crc32(b"%b%b " % (row_format, table.encode()))
            for row_format in formats
        }

    def seal(self, row: bytes, payload: bytes, row_format: bytes = b"") -> bytes:
        """Prefix a value with its format byte and checksum, for storage under the key `row`."""
        row_format = row_format or self._default_format
        return (
            row_format
            + zlib.crc32(payload, zlib.crc32(row, self._prefix_crcs[row_format])).to_bytes(4)
            + payload
        )

    def are_intact(self, rows: Iterable[tuple[bytes, bytes]]) -> bool:
        """Return True if `unseal` would accept all rows. It copies them, so it suits short ones."""
        crcs = self._prefix_crcs
        try:
            for row, data in rows:
                crc = zlib.crc32(row + data[SEAL_BYTES:], crcs[data[:1]])
                if crc != _unpack_checksum(data)[0]:
                    return False
        except KeyError, struct.error:
            return False
        return True

    def unseal(self, row: bytes, data: bytes) -> memoryview:
        """Return the content of a stored row. Raises `Corrupt` if it is damaged or misplaced."""
        prefix_crc = self._prefix_crcs.get(data[:1])
        if prefix_crc is None:
            row_format = data[:1].hex() or "none"
            raise Corrupt(f"A row of {self._table} has the unknown format {row_format}.")
        # A memoryview avoids a copy of the content.
        payload = memoryview(data)[SEAL_BYTES:]
        if data[1:SEAL_BYTES] != zlib.crc32(payload, zlib.crc32(row, prefix_crc)).to_bytes(4):
            raise Corrupt(f"A row of {self._table} is damaged. Its checksum is wrong.")
        return payload


class RowCodec[T]:
    """Encodes and decodes the values of one table, with a checksum (`RowSeal`).

    `decode` raises `Corrupt` if the row is damaged, misplaced or of another type.
    """

    def __init__(
        self, value_type: type[T], table: str, formats: tuple[bytes, ...] = (ROW_FORMAT,)
    ) -> None:
        self._type_name = value_type.__name__
        self._table = table
        self._seal = RowSeal(table, formats)
        self.are_intact = self._seal.are_intact
        self._decode = msgspec.msgpack.Decoder(value_type).decode

    def encode(self, row: bytes, value: T, row_format: bytes = b"") -> bytes:
        return self._seal.seal(row, _encode(value), row_format)

    def decode(self, row: bytes, data: bytes) -> T:
        payload = self._seal.unseal(row, data)
        try:
            return self._decode(payload)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise Corrupt(f"A {self._type_name} does not decode: {error}.") from error

    def decode_intact(self, row: bytes, data: bytes | None) -> T | None:
        """Return a row's value, or None if it is missing or corrupt."""
        try:
            return None if data is None else self.decode(row, data)
        except Corrupt:
            return None

    def read(self, view: View, row: bytes) -> T | None:
        """Return a row's value, or None if it is missing. Raises `Corrupt`."""
        data = view.get(self._table, row)
        return None if data is None else self.decode(row, data)

    def write(self, txn: Transaction, row: bytes, value: T) -> None:
        txn.put(self._table, row, self.encode(row, value))


class RecordCodec(RowCodec[Record]):
    """The codec for records. `PACKED_FORMAT` shrinks rows so that more fit in memory.

    The ETag and actor name make up nearly half of a small file's row, so in a packed version:

    - `actor` is empty if it equals the first actor in the context.
    - A hexadecimal `etag` is moved to the start of `body` as length-prefixed binary. For any other
      ETag, that length is 0.

    Rows with long chunk lists end with a summary (`dynamo.kernel.storage.row_summaries`).
    """

    def __init__(self, table: str) -> None:
        super().__init__(Record, table, (ROW_FORMAT, APART_FORMAT, PACKED_FORMAT))

    def encode(self, row: bytes, value: Record, row_format: bytes = b"") -> bytes:
        row_record = value
        if row_format == PACKED_FORMAT:
            first_actor = next(iter(value.context), "")
            packed_versions = tuple(
                [_pack_version(version, first_actor) for version in value.versions]
            )
            row_record = Record(value.context, packed_versions, value.replaced)
        payload = _encode(row_record)
        if len(payload) >= row_summaries.ROW_BYTES_MIN and row_summaries.needs_row_summary(value):
            payload = row_summaries.add_row_summary(row, payload, value)
        return self._seal.seal(row, payload, row_format)

    def encode_to_send(self, row: bytes, value: Record) -> bytes:
        """Encode a record for a peer, without a summary, which would duplicate its bodies."""
        return super().encode(row, value)

    def decode_summary_or_row(self, row: bytes, data: bytes) -> Record:
        """Decode only a row's summary, or the whole row if it has none."""
        if len(data) >= row_summaries.ROW_BYTES_MIN and (summary := self.read_summary(row, data)):
            return summary.record
        return self.decode(row, data)

    def read_summary(self, row: bytes, data: bytes) -> row_summaries.Outline | None:
        """Return a row's summary if it is intact, without verifying the rest of the row."""
        if len(data) < row_summaries.ROW_BYTES_MIN or data[:1] not in (ROW_FORMAT, PACKED_FORMAT):
            return None
        return row_summaries.find_row_summary(row, memoryview(data)[SEAL_BYTES:])

    def decode(self, row: bytes, data: bytes) -> Record:
        record = RowCodec.decode(self, row, data)  # `super()` would be 10% slower.
        if data[:1] == PACKED_FORMAT:
            try:
                for version in record.versions:
                    force_setattr(version, "body", _unpack_version(version, record.context))
            except IndexError:
                raise Corrupt("A version in a packed record lacks its ETag length.") from None
        return record


def decode_scanned(row: ScannedRow) -> Record | None:
    """Return the record of a scanned row, or None if it does not decode.

    A stored row yields its record without content, as from `Record.strip`.
    """
    if not isinstance(row, bytes):
        return row
    is_packed = row[:1] == PACKED_FORMAT
    if not is_packed and row[:1] not in (ROW_FORMAT, APART_FORMAT):
        return None  # The row may come from a later release.
    try:
        record = decode_record_payload(row[SEAL_BYTES:])
        for version in record.versions:
            body = _unpack_version(version, record.context) if is_packed else version.body
            # Nothing shares the version yet, and a copy would cost more than the decoding.
            force_setattr(version, "body", b"")
            if not version.stripped and (body or version.chunks):
                force_setattr(version, "stripped", True)
            if version.chunks:
                force_setattr(version, "chunks", ())
                force_setattr(version, "sizes", ())
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, IndexError:
        return None
    return record


def decode_as_stored(row: ScannedRow) -> Record | None:
    """Like `decode_scanned`, but faster: it neither unpacks nor strips the versions.

    Do not use their `actor`, `etag` or content.
    """
    if not isinstance(row, bytes):
        return row
    try:
        return decode_record_payload(row[SEAL_BYTES:]) if row[0] in _RECORD_FORMATS else None
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, IndexError:
        return None


def decode_listed(row: ScannedRow) -> tuple[Version, str] | None:
    """Return a row's only version, as stored, and its ETag. Return None for any other row."""
    record = decode_as_stored(row)
    if record is None or len(record.versions) != 1 or not record.context:
        return None
    version = record.versions[0]
    if not isinstance(row, bytes) or row[0] != PACKED_FORMAT[0]:
        return version, version.etag
    if not (body := version.body):
        return None
    return version, body[1 : 1 + body[0]].hex() if body[0] else version.etag


def _pack_version(version: Version, first_actor: str) -> Version:
    try:
        digest = bytes.fromhex(version.etag)
    except ValueError:
        digest = b""
    # `fromhex` accepts uppercase and spaces, which would not round-trip.
    if digest.hex() != version.etag or len(digest) > DIGEST_BYTES_MAX:
        digest = b""
    return replace(
        version,
        actor="" if version.actor == first_actor else version.actor,
        etag="" if digest else version.etag,
        body=b"%c%b%b" % (len(digest), digest, version.body),
    )


def _unpack_version(version: Version, context: Context) -> bytes:
    """Restore the actor and ETag of a freshly decoded version in place, and return its body."""
    if not version.actor:
        force_setattr(version, "actor", next(iter(context), ""))
    body = version.body
    start = 1 + body[0]
    if start > 1:
        force_setattr(version, "etag", body[1:start].hex())
    return body[start:]


META = RowSeal("meta")

REFS = RowSeal("refs")

BODY = RowSeal("bodies")

RECORD_ROWS = {table: RecordCodec(table) for table in ("records", "held")}

CORRUPTED_ROWS: dict[str, RowCodec[CorruptedRow]] = {
    table: RowCodec(CorruptedRow, table, (BROKEN_FORMAT,)) for table in RECORD_ROWS
}

HINT: RowCodec[Hint] = RowCodec(Hint, "hints")
PROPOSAL: RowCodec[Proposal] = RowCodec(Proposal, "proposals")
FRAGMENT: RowCodec[Fragment] = RowCodec(Fragment, "fragments")
STATE: RowCodec[Bucket] = RowCodec(Bucket, "buckets")
WATERMARK: RowCodec[MessageOrigin] = RowCodec(MessageOrigin, "meta")
BUCKET: Codec[Bucket] = Codec(Bucket)
ACTORS: Codec[dict[str, str]] = Codec(dict[str, str])
MEMBER_LIST: Codec[list[MemberRecord]] = Codec(list[MemberRecord])
ADDRESSES: Codec[list[str]] = Codec(list[str])
STANDING: Codec[Standing] = Codec(Standing)
SCRUB_POSITION: Codec[ScrubPosition] = Codec(ScrubPosition)
LAYOUT: Codec[Layout] = Codec(Layout)
PROMISE: Codec[AcceptorState] = Codec(AcceptorState)
