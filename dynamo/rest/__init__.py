"""The REST API for buckets and files. It depends on the kernel, but on no feature.

    apps                    collects the routes
    forms/                  the form API: `/create/bucket/`, `/create/file/` and others
    v1/                     buckets, files and listings under `/v1`
    bucket_body             options in the body of a request about a whole bucket
    openapi/                `/openapi.json`

These modules are shared with S3 and other features:

    permissions             the permission checks available to handlers
    anonymous_access        what clients without a key may do in a bucket
    bucket_editor           the one way for a request to create a bucket or change its settings
    bucket_properties       validates a change of a bucket's properties
    warning_header          the warnings of a change, for responses without a field for them
    parameters, json_body   query parameters, idempotency keys and JSON bodies
    write_headers           which headers a write stores, verifies or rejects
    deletion                deletes one file or a list of files
    digests                 verifies request bodies
    conditional_requests    `If-Match` and other preconditions
    contexts                causal context tokens
    listed_locks            object locks in listings
    siblings                siblings as JSON or multipart/mixed
    object_response, ranges GET and HEAD responses
"""
