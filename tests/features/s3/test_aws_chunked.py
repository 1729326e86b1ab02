"""Bodies of uploads that S3 clients send in frames (`aws-chunked`)."""

import pytest

from dynamo.errors import AccessDenied
from dynamo.features.access.rules.signature_v4 import ChunkSignatureVerifier, signing_key
from dynamo.features.s3.aws_chunked import AwsChunkedDecoder
from dynamo.features.s3.errors import S3Error
from dynamo.http.request_body import BufferedBody

SCOPE = b"20130524/us-east-1/s3/aws4_request"
REQUEST = b"106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e"
FRAMES = (
    (b"a" * 65536, b"b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2"),
    (b"a" * 1024, b"1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7"),
)
END = b"0;chunk-signature=2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992\r\n"
CHECKSUM = b"x-amz-checksum-crc32c:sOO8/Q=="
SIGNATURE = (
    b"x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435"
)
"""The signatures are those of the example in "Signature calculations for trailing headers" in the
AWS documentation."""


def read_signed(trailers: bytes) -> tuple[bytes, dict[str, str]]:
    """Return the content and the trailers of the example's body, which ends in `trailers`."""
    key = signing_key("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", SCOPE)
    frames = b"".join(b"%x;chunk-signature=%s\r\n%s\r\n" % (len(d), s, d) for d, s in FRAMES)
    signer = ChunkSignatureVerifier(key, b"20130524T000000Z", SCOPE, REQUEST)
    body = AwsChunkedDecoder(BufferedBody(frames + END + trailers), 66560, signer)
    with pytest.raises(StopIteration) as done:
        body.read(10**6).send(None)
    content: bytes = done.value.value
    return content, body.trailers


@pytest.mark.parametrize(
    "trailers",
    [
        CHECKSUM + b"\r\n" + SIGNATURE + b"\r\n\r\n",
        CHECKSUM + b"\n\r\n" + SIGNATURE + b"\r\n\r\n",
    ],
    ids=["AWS", "MinIO for Go"],
)
def test_signed_trailers_are_read_as_clients_send_them(trailers: bytes) -> None:
    content, found = read_signed(trailers)
    assert content == b"a" * 66560
    assert found == {"x-amz-checksum-crc32c": "sOO8/Q=="}


@pytest.mark.parametrize(
    "trailers",
    [
        CHECKSUM + b"\r\n\r\n",
        CHECKSUM + b"\r\n\r\nx-amz-trailer-signature:\r\n\r\n",
        CHECKSUM.replace(b"sOO8", b"sOO9") + b"\r\n" + SIGNATURE + b"\r\n\r\n",
        CHECKSUM.replace(b"sOO8", b"sOO9") + b"\r\n\r\n" + SIGNATURE + b"\r\n\r\n",
    ],
)
def test_trailers_need_their_signature(trailers: bytes) -> None:
    with pytest.raises(AccessDenied):
        read_signed(trailers)


@pytest.mark.parametrize("size", [b"-3", b"+3", b"0x3", b"0_3", b"", b"3" * 17])
def test_a_frame_has_a_plain_size(size: bytes) -> None:
    """With a negative one, a node would read the same frame for ever."""
    body = AwsChunkedDecoder(BufferedBody(size + b"\r\nnew\r\n0\r\n\r\n"), 3)
    with pytest.raises(S3Error, match="malformed"):
        body.read(7).send(None)
