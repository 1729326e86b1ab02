"""S3 operations for a bucket's default encryption (`?encryption`)."""

from xml.etree import ElementTree

from dynamo.features.encryption.service import BLOCKED_ENCRYPTION
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, invalid_argument, malformed_xml, not_implemented
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import child_text, element, parse_xml, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.kernel.model.formats.encryption import ENCRYPTION

_ALGORITHM = "AES256"

_DEFAULT_TAG = "ApplyServerSideEncryptionByDefault"
_BLOCKED_TYPES_TAG = "BlockedEncryptionTypes"
_BUCKET_KEY = "bucket key"
"""Stores BucketKeyEnabled. It has no effect, but provisioning tools expect to read it back."""

operations = Operations()


@operations.route("GET /bucket?encryption", "GetEncryptionConfiguration")
async def get_encryption(store: S3Store, call: S3Call) -> HttpResponse:
    algorithm = read_configuration(call, ENCRYPTION)
    blocked_type = read_configuration(call, BLOCKED_ENCRYPTION)
    if not algorithm and not blocked_type:
        raise S3Error(
            404,
            "ServerSideEncryptionConfigurationNotFoundError",
            "The bucket does not encrypt objects by default.",
        )
    bucket_key_enabled = read_configuration(call, _BUCKET_KEY)
    elements = [element("BucketKeyEnabled", bool(bucket_key_enabled))]
    if algorithm:
        algorithm_element = element("SSEAlgorithm", algorithm)
        elements.append(element(_DEFAULT_TAG, None, algorithm_element))
    if blocked_type:
        elements.append(element(_BLOCKED_TYPES_TAG, None, element("EncryptionType", blocked_type)))
    return xml_response("ServerSideEncryptionConfiguration", [element("Rule", None, *elements)])


@operations.route("PUT /bucket?encryption", "PutEncryptionConfiguration")
async def put_encryption(store: S3Store, call: S3Call) -> HttpResponse:
    """Set the default encryption. Existing objects are unchanged."""
    body = await read_verified_body(store, call)
    rules = parse_xml(body, "ServerSideEncryptionConfiguration", call).findall("Rule")
    if len(rules) != 1:
        raise malformed_xml("Send one rule.")
    default_element, blocked_element = (
        rules[0].find(name) for name in (_DEFAULT_TAG, _BLOCKED_TYPES_TAG)
    )
    if default_element is None and blocked_element is None:
        raise malformed_xml("The rule needs a default encryption or BlockedEncryptionTypes.")
    bucket_key_enabled = (child_text(rules[0], "BucketKeyEnabled") or "").strip().lower() == "true"
    documents = {
        ENCRYPTION: "" if default_element is None else _read_algorithm(default_element),
        _BUCKET_KEY: "true" if bucket_key_enabled else "",
    }
    if blocked_element is not None:  # If omitted, the blocked types are unchanged, as on AWS.
        documents[BLOCKED_ENCRYPTION] = (
            child_text(blocked_element, "EncryptionType") or ""
        ).strip()
        if len(blocked_element) != 1 or documents[BLOCKED_ENCRYPTION] not in ("SSE-C", "NONE"):
            raise malformed_xml("The blocked EncryptionType must be SSE-C or NONE.")
    await change_configuration(store, call, documents)
    return HttpResponse(200, [])


def _read_algorithm(default_element: ElementTree.Element) -> str:
    algorithm = child_text(default_element, "SSEAlgorithm") or ""
    if algorithm.startswith("aws:"):
        raise not_implemented(f"Encryption by {algorithm} is not supported.")
    if algorithm != _ALGORITHM:
        raise malformed_xml(f"SSEAlgorithm must be {_ALGORITHM}.")
    if default_element.find("KMSMasterKeyID") is not None:
        raise invalid_argument(f"{_ALGORITHM} does not use a KMSMasterKeyID.")
    return algorithm


@operations.route("DELETE /bucket?encryption", "PutEncryptionConfiguration")
async def delete_encryption(store: S3Store, call: S3Call) -> HttpResponse:
    """Remove the default encryption and the blocked encryption types."""
    await change_configuration(store, call, {ENCRYPTION: "", BLOCKED_ENCRYPTION: ""})
    return HttpResponse(204, [])
