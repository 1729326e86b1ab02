"""S3 multipart uploads.

An incomplete upload is stored in hidden records:

    KEY \\0 part/UPLOAD/NUMBER     the content of a part, always in chunks
    KEY \\0 list/UPLOAD            a tombstone with receipts, or a part list (`old_formats`)
    KEY \\0 list/UPLOAD/ETAG/ID    the claim of a completion in progress (`outcome`)
    \\0 upload/KEY \\0 UPLOAD       the upload marker, with the object's headers

Parts are co-located with their object (`dynamo.api.partitions.position`), so completion only
writes a record that references their chunks. An upload id begins with its creation time.

`creation`, `parts`, `completion` and `listings` are the S3 operations. The other modules also serve
`/v1` (`dynamo.features.file_operations`), and must not import the S3 port's `call`.
"""
