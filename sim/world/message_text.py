"""Short descriptions of network messages for the trace."""

import zlib

from dynamo.errors import DynamoError
from dynamo.kernel.gossip.datagram_codec import BadDatagram, GossipCodec
from dynamo.kernel.gossip.swim.messages import KINDS

CLUSTER = "sim"
"""The name of every simulated cluster. These clusters have no secret, so the trace can show their
gossip."""

_codec = GossipCodec(CLUSTER)
_HTTP_PREFIXES = (b"GET ", b"PUT ", b"POST ", b"PATCH ", b"HEAD ", b"DELETE ", b"HTTP/1.1 ")


def describe_datagram(packet: bytes) -> str:
    """Return the kind, size and checksum of a gossip datagram."""
    try:
        kind = KINDS[type(_codec.decode(packet))]
    except BadDatagram as error:
        kind = f"bad ({error.reason})"
    return f"{kind} {len(packet)} B {zlib.crc32(packet):08x}"


def describe_segment(data: bytes) -> str:
    """Return the first line of an HTTP message, with the size and checksum of the segment.

    If the message is a batch of peer operations, the text names the first four. If the segment
    continues an earlier one, the text has only its size.
    """
    if not data.startswith(_HTTP_PREFIXES):
        return f"... {len(data)} B"
    line, _, _ = data.partition(b"\r\n")
    # The segment may end between the carriage return and the line feed.
    text = line.removesuffix(b"\r").decode("ascii", "replace").removesuffix(" HTTP/1.1")
    _, separator, body = data.partition(b"\r\n\r\n")
    if separator and line.startswith(b"POST /peer/ops"):
        text += " " + _describe_operations(body)
    return f"{text} {len(data)} B {zlib.crc32(data):08x}"


def _describe_operations(body: bytes) -> str:
    # Imported lazily, so that kernel-only tests can use the network without loading features.
    from dynamo.node.messages import PEER_MESSAGES

    try:
        _, ops = PEER_MESSAGES.requests.decode(body)
    except DynamoError:
        return "(part of a batch)"
    return ", ".join(type(op).__name__ for op in ops[:4]) + (" ..." if len(ops) > 4 else "")
