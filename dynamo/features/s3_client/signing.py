"""Signs requests to another store with SigV4, adapting to its region and clock."""

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

import attrs

from dynamo.features.access.rules.signature_v4 import (
    ALGORITHM,
    ClientSignature,
    SignedRequestParts,
    sign,
    signing_key,
)
from dynamo.features.s3_client.responses import ErrorResponse
from dynamo.text.keys import StoreKey
from dynamo.text.urls import TargetUrl

DEFAULT_REGION = "us-east-1"

_REGION_IN_HOST = re.compile(
    r"(?:^|\.)s3[.-](?:.*\.)?([a-z]{2}(?:-[a-z]+)+-[0-9]+)\.(?:vpce\.)?"
    r"(?:amazonaws\.com(?:\.cn)?|backblazeb2\.com)$"
)


def guess_region(url: TargetUrl, region: str) -> str:
    """Return the configured region, or else the region in the hostname."""
    match = _REGION_IN_HOST.search(url.host)
    return match[1] if match and region == DEFAULT_REGION else region


@attrs.define(eq=False, repr=False)
class S3RequestSigner:
    url: TargetUrl
    region: str
    wall_ms: Callable[[], int]
    _ahead_s: float = 0.0
    """Seconds by which the store's clock is ahead of ours."""

    def sign(self, line: SignedRequestParts, key: StoreKey) -> dict[bytes, bytes]:
        now = datetime.fromtimestamp(self.wall_ms() / 1000 + self._ahead_s, UTC)
        timestamp = now.strftime("%Y%m%dT%H%M%SZ").encode()
        scope = b"%b/%b/s3/aws4_request" % (timestamp[:8], self.region.encode())
        fields = {**line.fields, b"x-amz-date": timestamp}
        if key.session_token:
            fields[b"x-amz-security-token"] = key.session_token.encode()
        signed_headers = {**fields, b"host": self.url.authority.encode()}
        names = tuple(sorted(signed_headers))
        draft = ClientSignature(
            key.id, timestamp, scope, names, b"", fields[b"x-amz-content-sha256"]
        )
        signing_inputs = draft.describe(
            SignedRequestParts(line.method, line.path, line.query, signed_headers)
        )
        signature = sign(signing_key(key.secret, scope), signing_inputs["StringToSign"])
        parts = (ALGORITHM, key.id.encode(), scope, b";".join(names), signature)
        fields[b"authorization"] = b"%b Credential=%b/%b, SignedHeaders=%b, Signature=%b" % parts
        return fields

    def adapt_to_error(self, error: ErrorResponse) -> bool:
        """Adopt the region or time from an error response. Return False if it has neither."""
        if error.code in ("AuthorizationHeaderMalformed", "InvalidRegion") and error.region:
            self.region = error.region
            return True
        if error.code == "RequestTimeTooSkewed":
            with suppress(ValueError, OverflowError):
                target_time = parsedate_to_datetime(error.date).replace(tzinfo=UTC).timestamp()
                self._ahead_s = target_time - self.wall_ms() / 1000
                return True
        return False
