"""Tags of files and buckets. Policies, lifecycle rules and mirrors read them (`rules`).

Clients set them only through S3, in `dynamo.features.s3.tagging`.
"""
