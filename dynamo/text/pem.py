"""Normalizes certificate and key files to PEM, and diagnoses common mix-ups.

Only the framing is inspected, so that the CLI need not import a TLS library.
"""

import base64
import binascii
import json
import re
from typing import NamedTuple

_BEGIN = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----")
_CERTIFICATES = ("CERTIFICATE", "X509 CERTIFICATE")
_KEYS = ("PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "DSA PRIVATE KEY")
_ENCRYPTED_KEY = "ENCRYPTED PRIVATE KEY"
_LABEL_DESCRIPTIONS = {
    "OPENSSH": "has an SSH key",
    "REQUEST": "has a certificate signing request",
    "PRIVATE KEY": "has a private key",
    "PUBLIC KEY": "has a public key",
    "PKCS7": "has a PKCS #7 bundle, which `openssl pkcs7 -print_certs -in FILE` unpacks",
    "TRUSTED": "has a certificate with OpenSSL's additions, which `openssl x509 -in FILE` removes",
    "CERTIFICATE": "has a certificate",
}
"""Descriptions of unexpected file contents, by a word in the first PEM label."""

_SEQUENCE = rb"\x30(?:\x82..|\x81.|[\0-\x7f])"
_DER = (
    (_SEQUENCE + rb"\x02\x01\x03", "PKCS12"),
    (_SEQUENCE + rb"\x06", "PKCS7"),
    (_SEQUENCE + rb"\x02\x01\0\x30", "PRIVATE KEY"),
    (_SEQUENCE + rb"\x02\x01\0\x02", "RSA PRIVATE KEY"),
    (_SEQUENCE + rb"\x02\x01\x01\x04", "EC PRIVATE KEY"),
    (_SEQUENCE * 2 + rb"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x05", _ENCRYPTED_KEY),
    (_SEQUENCE * 2 + rb"\x06", "PUBLIC KEY"),
    (_SEQUENCE * 2 + rb"\x02\x01\0", "CERTIFICATE REQUEST"),
    (_SEQUENCE * 2, "CERTIFICATE"),
)
"""The leading bytes of DER formats, as exported by Windows and Java, with their PEM labels."""


class CertificateWithKey(NamedTuple):
    """A certificate, optionally with its chain, and its private key, in PEM."""

    certificate: bytes
    key: bytes

    def __repr__(self) -> str:
        return "CertificateWithKey(...)"  # A log line or a traceback must not show the key.


class _Block(NamedTuple):
    label: str
    content: bytes

    def __str__(self) -> str:
        lines = re.findall(".{1,64}", base64.b64encode(self.content).decode())
        return "\n".join((f"-----BEGIN {self.label}-----", *lines, f"-----END {self.label}-----\n"))


def read_certificates(data: bytes) -> str:
    """Return the certificates in a file, in their order."""
    blocks = _read_blocks(data)
    certificates = [
        _Block("CERTIFICATE", block.content) for block in blocks if block.label in _CERTIFICATES
    ]
    if not certificates:
        raise _missing_block_error("certificate", "CERTIFICATE", blocks)
    return "".join(map(str, certificates))


def read_private_key(data: bytes) -> str:
    """Return the first private key in a file."""
    blocks = _read_blocks(data)
    for block in blocks:
        if block.label in _KEYS:
            return str(block)
        if block.label == _ENCRYPTED_KEY:
            raise ValueError(
                "is encrypted with a passphrase, which a node cannot prompt for; give a copy "
                "without one, which `openssl pkey -in FILE -out COPY` creates"
            )
    raise _missing_block_error("private key", "PRIVATE KEY", blocks)


def _missing_block_error(expected: str, label: str, blocks: list[_Block]) -> ValueError:
    first_label = blocks[0].label if blocks else ""
    if first_label == "PKCS12":
        return ValueError(
            "is a PKCS #12 archive; give the PEM file that `openssl pkcs12 -nodes -in FILE -out "
            "COPY` creates from it"
        )
    prefix = next(
        (
            f"{description}, but"
            for word, description in _LABEL_DESCRIPTIONS.items()
            if word in first_label
        ),
        "has",
    )
    return ValueError(
        f"{prefix} no {expected}; give a PEM file with the line -----BEGIN {label}-----"
    )


def _read_blocks(data: bytes) -> list[_Block]:
    # The text around the blocks may be in any encoding.
    text = data.decode(json.detect_encoding(data), "replace")
    if not text.strip():
        raise ValueError("is empty; give a PEM file")
    # PEM passed through a variable or JSON may have escaped line breaks.
    _, *parts = _BEGIN.split(re.sub(r"\\[rn]", "\n", text))
    if not parts:
        labels = [label for signature, label in _DER if re.match(signature, data, re.DOTALL)]
        return [_Block(label, data) for label in labels[:1]]
    return [_read_block(*pair) for pair in zip(parts[::2], parts[1::2], strict=True)]


def _read_block(label: str, text: str) -> _Block:
    body, end, _ = text.partition(f"-----END {label}-----")
    if not end:
        raise ValueError(f"lacks the line -----END {label}-----; copy all of it again")
    if "Proc-Type:" in body:
        return _Block(_ENCRYPTED_KEY, b"")
    try:
        return _Block(label, base64.b64decode("".join(body.split()).encode(), validate=True))
    except binascii.Error, UnicodeError:
        raise ValueError(f"is damaged after -----BEGIN {label}-----; copy it again") from None
