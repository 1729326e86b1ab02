"""The S3 API, served on `listen.s3` for the same buckets and files as `/v1`.

Each operation is a handler declared with `@operations.route`. Other features define further
operations, which `dynamo.node.s3_port` registers.

    api, operations, call     authenticate, route and parse a request
    store, hooks              the handlers' dependencies, and extension points for features
    errors, error_responses   error codes and XML error responses
    xml                       parses and generates XML
    buckets, listing          bucket operations; ListObjects
    objects, attributes       PUT, GET and HEAD; GetObjectAttributes
    copying, deletion         CopyObject; DeleteObject and DeleteObjects (`delete_conditions`)
    copy_source               authorizes a copy and shares its chunks, for `/v1` too
    post_object, multipart/   browser form uploads; multipart uploads
    form_redirect             where a form upload sends the browser
    uploads, aws_chunked      read request bodies
    digests, checksums        Content-MD5 and ETags; `x-amz-checksum-*` algorithms
    versioning, tagging       `?versioning`, `?versions` and `?tagging`
    encryption                SSE-S3 and SSE-C headers; `?encryption` is in `bucket_encryption`
    access/                   ACLs, bucket policies and CORS
    bucket_configuration      reads and updates bucket configuration
    version_lookup            finds a version, or the error for a missing one
    stored_objects            object lookups with authorization
    mutable_metadata          the tags, locks and ACL of a new object
    validation/               rejects headers, parameters and XML elements that cannot be ignored
    unsupported_operations    stubs for unsupported bucket features
    storage_classes           `x-amz-storage-class`
    minio/                    MinIO's health checks and listings with metadata
"""
