"""Distinguishes web site visitors from S3 clients, which share the S3 port.

Each site has its own host name, so that its scripts cannot reach other buckets. `BUCKET.NAME`
serves both the site and S3. A custom domain, which is the bucket's name, serves only the site.
"""

import re
from functools import lru_cache
from typing import NamedTuple

import attrs

from dynamo.api.settings import Website
from dynamo.features.website.rules import WEBSITE, decode_site
from dynamo.http.browser_guard import HOSTS_MAX, find_subdomain, is_own_host
from dynamo.http.request_head import RequestHead
from dynamo.kernel.storage.bucket_table import BucketTable

_SDK_HEADER = re.compile(rb"amz-sdk-|x-amz-(?!cf-|source-)")
"""Matches headers that only S3 clients send, excluding the x-amz- headers that CloudFront adds."""

_PRESIGNED = re.compile(rb"(?:^|&)(?:X-Amz-Signature|AWSAccessKeyId)=")
_BUCKET_QUERY = re.compile(
    rb"(?:^|&)(?:(?:list-type|prefix|delimiter|marker|max-keys)(?:[=&]|$)"
    rb"|(?:location|versions|acl|tagging|uploads|website)=?(?:&|$))"
)
_OBJECT_QUERY = re.compile(
    rb"(?:^|&)(?:(?:versionId|partNumber|uploadId)=|(?:acl|tagging|attributes)=?(?:&|$))"
)


class HostedSite(NamedTuple):
    """The site that the Host header of a request names."""

    bucket: str
    site: Website
    is_custom_domain: bool


@attrs.frozen
class WebsiteHostResolver:
    """Maps Host headers to website buckets. `names` are the node's lowercase host names."""

    buckets: BucketTable
    names: frozenset[str]

    def find(self, head: RequestHead) -> HostedSite | None:
        """Return the site that a request addresses, or None if it is an S3 request."""
        name, is_custom = _parse_host(head.fields.get(b"host", b""), self.names)
        if not name or (not is_custom and _is_s3_request(head)):
            return None
        bucket = self.buckets.get(name)
        site = decode_site(bucket.properties.document(WEBSITE)) if bucket.exists else None
        return None if site is None else HostedSite(name, site, is_custom)

    def is_custom_domain(self, head: RequestHead) -> bool:
        """Return True if a request is for a website's custom domain."""
        hosted_site = self.find(head)
        return hosted_site is not None and hosted_site.is_custom_domain


def is_presigned(head: RequestHead) -> bool:
    """Return True for a presigned S3 URL. A CDN's signed URLs have other parameters."""
    return _PRESIGNED.search(head.query) is not None


@lru_cache(maxsize=HOSTS_MAX)
def _parse_host(header: bytes, names: frozenset[str]) -> tuple[str, bool]:
    """Parse a Host header into (candidate bucket name or "", is_custom_domain)."""
    if name := find_subdomain(header, names):
        return name, False
    host = header.decode("latin-1").strip().lower()
    # A bucket must not take over a name under which clients reach the node itself.
    return "" if is_own_host(host, names) else host.partition(":")[0].removesuffix("."), True


def _is_s3_request(head: RequestHead) -> bool:
    fields = head.fields
    if head.method not in (b"GET", b"HEAD") or fields.get(b"authorization", b"").startswith(b"AWS"):
        return True
    if is_presigned(head) or any(map(_SDK_HEADER.match, fields)):
        return True
    # A link to a page may use the same parameter names as S3.
    s3_query = _BUCKET_QUERY if head.path == b"/" else _OBJECT_QUERY
    return bool(s3_query.search(head.query)) and b"text/html" not in fields.get(b"accept", b"")
