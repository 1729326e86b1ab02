"""Tags of files and buckets. Policies, lifecycle rules and mirrors read them (`rules`).

Clients set them in `dynamo.features.s3.tagging` and `dynamo.features.file_tags`.
"""
