"""The parts of a request that `/v1`, S3 and the forms read with the same code.

Each API adds only what is its own: the names of its headers, its limits and its errors. The query
is parsed by `dynamo.http.query`, because signatures need it too.
"""
