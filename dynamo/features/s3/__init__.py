"""The S3 API, on a port of its own (`listen.s3`). It serves the same buckets and files as `/v1`.

An operation is a function of an `S3Call`, declared at its handler with `@operations.route`. Locks,
lifecycle rules, webhooks and mirrors have theirs in their own folders, and `dynamo.node.s3_port`
hands them in.

    api, operations, call     admit a request, find its operation, read its bucket and key
    store, hooks              what the operations use, and where other features take part in them
    errors, error_answers     the codes of errors, and their responses
    xml                       reads and writes XML
    buckets, listing          make, delete and list buckets; list objects
    objects, attributes       PUT, GET and HEAD; GetObjectAttributes
    copying, deletion         CopyObject; DeleteObject and DeleteObjects (`delete_conditions`)
    post_object, multipart/   uploads by HTML forms; uploads in parts
    uploads, aws_chunked      read the body of a request
    digests, checksums        Content-MD5 and the ETag; the algorithms of `x-amz-checksum-*`
    versioning, tagging       `?versioning`, `?versions` and `?tagging`
    encryption                the headers of SSE-S3 and SSE-C; `?encryption` is `bucket_encryption`
    access/                   ACLs, bucket policies and CORS
    bucket_configuration      reads and changes a setting of a bucket
    stored_objects, notes     find an object if the client may; its tags, locks and ACL
    validation/               rejects headers, parameters and XML elements that would be ignored
    unsupported_operations    settings of features that do not exist here
    storage_classes           `x-amz-storage-class`
    minio/                    MinIO's health checks and its listings with metadata
    keepalive_responses       keeps the connection of a long copy alive
    commands/                 `dynamo connect`
"""
