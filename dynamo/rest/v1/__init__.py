"""The resource API under `/v1`: `buckets`, `files`, their `listing` and `bulk_delete`.

- The path names the bucket and the key. It is percent-decoded once, so a key may have slashes.
- Query parameters choose the quorum of this one request: `n`, `r`, `w`, `timeout`, `quorum`.
- `link_parameters` name a download or limit an upload.
- Headers carry the causal context, digests to check, and metadata to store.
- A PUT of a bucket that exists changes only the properties that it names.
- Errors are JSON problem documents (RFC 9457).
"""
