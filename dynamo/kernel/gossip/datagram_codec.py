"""The wire format of gossip datagrams (at most 1400 bytes).

    without a secret    0x01  crc32(4)   cluster(4)  message
    with a secret       0x81  nonce(12)  ChaCha20-Poly1305(cluster(4)  message)  tag(16)

The first byte is the format version; its high bit indicates encryption. `cluster` is a hash of the
cluster name, to filter out other clusters' traffic. With a secret, the version byte and the full
name are also authenticated. The message is MessagePack (`dynamo.kernel.gossip.swim.messages`).

For rolling rotation, the first secret encrypts and all secrets decrypt. A node with a secret
rejects plaintext, except while the cluster's first secret is being introduced.

Replays are harmless: updates are ordered by incarnation, and each reply is accepted only once.
"""

import hashlib
import zlib
from collections.abc import Callable, Sequence
from typing import Literal

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from dynamo.kernel.gossip.swim.member import (
    MemberId,
    MemberRecord,
    is_valid_address,
    is_valid_name,
    validation_error,
)
from dynamo.kernel.gossip.swim.messages import (
    DATAGRAM_BYTES_MAX,
    GossipMessage,
    Message,
    Ping,
    PingRequest,
    State,
)

VERSION = 1
SEALED = 0x80
CLUSTER_BYTES = 4
CRC_BYTES = 4
NONCE_BYTES = 12
TAG_BYTES = 16
NUMBER_MAX = 2**32 - 1

STATE_BYTES_MAX = 8 * 2**20
"""Size limit for a full state exchange; enough for more than 10,000 members."""

DropReason = Literal[
    "held",
    "empty",
    "too_long",
    "version",
    "not_sealed",
    "sealed",
    "truncated",
    "checksum",
    "key",
    "other_cluster",
    "malformed",
    "bad_member",
]
"""The reasons for which a datagram is dropped. The metrics use these as labels."""


class BadDatagram(Exception):
    """The bytes are not a valid message for this node."""

    def __init__(self, reason: DropReason) -> None:
        super().__init__(reason)
        self.reason = reason


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Message).decode
_decode_state = msgspec.msgpack.Decoder(State).decode


def derive_key(secret: str) -> bytes:
    """Return the 32-byte key for a secret from the configuration."""
    return hashlib.blake2b(secret.encode(), digest_size=32, person=b"dynamo-gossip").digest()


class GossipCodec:
    """Encodes and decodes the datagrams of one cluster.

    `secrets` may be empty. The first one encrypts. `nonce` returns 12 random bytes that never
    repeat, such as `os.urandom(12)`. It is needed only with a secret.
    """

    def __init__(
        self,
        cluster: str,
        secrets: Sequence[str] = (),
        nonce: Callable[[], bytes] | None = None,
        *,
        sends_open: bool = False,
        accepts_open: bool = False,
    ) -> None:
        """`sends_open` and `accepts_open` allow plaintext while a secret is being introduced."""
        assert nonce is not None or not secrets, "sealing needs a source of nonces"
        self._cluster_name = cluster.encode()
        self.cluster_hash = hashlib.blake2b(self._cluster_name, digest_size=CLUSTER_BYTES).digest()
        self.use_secrets(secrets)
        self._make_nonce = nonce
        self._encrypts = bool(secrets) and not sends_open
        self._accepts_open = accepts_open or not secrets
        # Associated data: the cluster name is authenticated but not sent.
        self._associated_data = bytes([VERSION | SEALED]) + self._cluster_name

    def use_secrets(self, secrets: Sequence[str]) -> None:
        """Replace the secrets. The first encrypts; all decrypt."""
        self._ciphers = [ChaCha20Poly1305(derive_key(secret)) for secret in secrets]

    def encode(self, message: Message) -> bytes:
        """Return the message as a datagram of at most `DATAGRAM_BYTES_MAX` bytes."""
        payload = self.cluster_hash + _encode(message)
        if self._encrypts and self._make_nonce is not None:
            nonce = self._make_nonce()
            ciphertext = self._ciphers[0].encrypt(nonce, payload, self._associated_data)
            datagram = bytes([VERSION | SEALED]) + nonce + ciphertext
        else:
            datagram = bytes([VERSION]) + zlib.crc32(payload).to_bytes(CRC_BYTES) + payload
        assert len(datagram) <= DATAGRAM_BYTES_MAX, "a message leaves room for its envelope"
        return datagram

    def decode(self, datagram: bytes) -> Message:
        """Return the message in a datagram. Raises only `BadDatagram`."""
        if not datagram:
            raise BadDatagram("empty")
        if len(datagram) > DATAGRAM_BYTES_MAX:
            raise BadDatagram("too_long")
        if datagram[0] & ~SEALED != VERSION:
            raise BadDatagram("version")
        payload = (
            self._decrypt(datagram) if datagram[0] & SEALED else self._verify_checksum(datagram)
        )
        if payload[:CLUSTER_BYTES] != self.cluster_hash:
            raise BadDatagram("other_cluster")
        try:
            message: Message = _decode(payload[CLUSTER_BYTES:])
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise BadDatagram("malformed") from error
        _validate_message(message)
        return message

    def _decrypt(self, datagram: bytes) -> bytes:
        if not self._ciphers:
            raise BadDatagram("sealed")
        if len(datagram) < 1 + NONCE_BYTES + TAG_BYTES + CLUSTER_BYTES:
            raise BadDatagram("truncated")
        nonce = datagram[1 : 1 + NONCE_BYTES]
        ciphertext = datagram[1 + NONCE_BYTES :]
        for cipher in self._ciphers:
            try:
                return cipher.decrypt(nonce, ciphertext, self._associated_data)
            except InvalidTag:
                continue
        raise BadDatagram("key")

    def _verify_checksum(self, datagram: bytes) -> bytes:
        if not self._accepts_open:
            raise BadDatagram("not_sealed")
        if len(datagram) < 1 + CRC_BYTES + CLUSTER_BYTES:
            raise BadDatagram("truncated")
        payload = datagram[1 + CRC_BYTES :]
        if zlib.crc32(payload).to_bytes(CRC_BYTES) != datagram[1 : 1 + CRC_BYTES]:
            raise BadDatagram("checksum")
        return payload


def encode_state(state: State) -> bytes:
    """Encode a full state for peer HTTP, which provides authentication."""
    return bytes([VERSION]) + _encode(state)


def decode_state(body: bytes, cluster: str) -> State:
    """Decode and validate a full state. Raise only `BadDatagram`."""
    if not body:
        raise BadDatagram("empty")
    if len(body) > STATE_BYTES_MAX:
        raise BadDatagram("too_long")
    if body[0] != VERSION:
        raise BadDatagram("version")
    try:
        state = _decode_state(body[1:])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise BadDatagram("malformed") from error
    if state.cluster != cluster:
        raise BadDatagram("other_cluster")
    _validate_origin(state.origin)
    if any(validation_error(member) for member in state.members):
        raise BadDatagram("bad_member")
    return state


def _validate_message(message: Message) -> None:
    """Reject invalid or oversized fields, which this node would otherwise propagate."""
    _validate_origin(message.origin)
    for update in message.updates:
        if validation_error(update.member) or not is_valid_name(update.source):
            raise BadDatagram("bad_member")
    if not isinstance(message, GossipMessage) and not 0 <= message.number <= NUMBER_MAX:
        raise BadDatagram("malformed")
    if isinstance(message, Ping | PingRequest) and not is_valid_name(message.target):
        raise BadDatagram("malformed")
    if isinstance(message, PingRequest) and not is_valid_address(message.address):
        raise BadDatagram("malformed")


def _validate_origin(origin: MemberId) -> None:
    if validation_error(MemberRecord(origin.name, origin.identity, "?", origin.incarnation)):
        raise BadDatagram("bad_member")
