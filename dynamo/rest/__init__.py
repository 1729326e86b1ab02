"""The REST API for buckets and files. With the kernel it is a complete store (`apps`).

    forms/                  `/create/bucket/`, `/create/file/` and the other forms
    v1/                     buckets, files and listings under `/v1`
    openapi/                `/openapi.json`

They share the rest with S3 and with the routes of other features:

    permissions             the questions that a handler can ask about its client
    parameters, json_body   the query, the key for retries, and bodies in JSON
    write_headers           the headers of a write: stored, checked or refused
    digests                 the check of a body against what its client has sent
    conditional_requests    `If-Match` and its relatives, for reads and writes
    contexts                the causal context of a file, as a token
    siblings                concurrent versions, as a list or as multipart/mixed
    object_response, ranges the answer to a GET of a file
"""
