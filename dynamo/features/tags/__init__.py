"""Object and bucket tags, as used by policies, lifecycle rules and mirrors.

`rules` has the stored format and the limits, and `api` the REST routes. The S3 operations are in
`dynamo.features.s3.tagging`.
"""
