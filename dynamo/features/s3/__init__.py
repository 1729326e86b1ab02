"""The S3 API, on a port of its own (`listen.s3`). It serves the same buckets and files as `/v1`.

`s3_api` finds the operation that a request asks for. Operations are functions of an `S3Call`.
"""
