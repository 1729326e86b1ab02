"""Tells the visit of a web site from the request of an S3 client. Both come to the S3 port.

A site has a host name of its own, so that its scripts reach no other bucket. That is the bucket's
name before a name of the node, or the bucket's name alone if that is a domain.
"""

from __future__ import annotations

import re

import attrs

from dynamo.features.website.rules import WEBSITE, Website, decode_site
from dynamo.http.browser_guard import is_own_host, name_before
from dynamo.http.request_head import RequestHead
from dynamo.kernel.storage.bucket_table import BucketTable

_OF_CLIENTS = (b"authorization", b"x-amz-", b"amz-sdk-")
"""Beginnings of the headers that only S3 clients send."""

_S3_QUERY = re.compile(
    rb"(?:^|&)(?:list-type|prefix|delimiter|marker|max-keys|location|versions|versionId|partNumber"
    rb"|acl|tagging|attributes|uploads|uploadId|website)(?:[=&]|$)"
)
"""Parameters of S3 in requests without a key. A link to a page may have them as well."""


@attrs.frozen
class SiteHosts:
    """The sites of all buckets that a node knows. `names` are its host names, in lower case."""

    buckets: BucketTable
    names: frozenset[str]

    def find(self, head: RequestHead) -> tuple[str, Website] | None:
        """Return the bucket and the site that a request visits, or None if it is no visit."""
        fields = head.fields
        if head.method not in (b"GET", b"HEAD") or b"authorization" in fields:
            return None
        if b"Signature=" in head.query or not (name := self._bucket_of(fields.get(b"host", b""))):
            return None
        bucket = self.buckets.get(name)
        site = decode_site(bucket.properties.document(WEBSITE)) if bucket.is_there else None
        if site is None or any(field.startswith(_OF_CLIENTS) for field in fields):
            return None
        if _S3_QUERY.search(head.query) and b"text/html" not in fields.get(b"accept", b""):
            return None
        return name, site

    def is_visit(self, head: RequestHead) -> bool:
        """Return True if a request visits a site."""
        return self.find(head) is not None

    def _bucket_of(self, header: bytes) -> str:
        """Return the name of the bucket that a Host header may stand for, or ""."""
        if name := name_before(header, self.names):
            return name
        host = header.decode("latin-1").strip().lower()
        # A bucket must not take a name under which clients reach the node itself.
        return "" if is_own_host(host, self.names) else host.partition(":")[0].removesuffix(".")
