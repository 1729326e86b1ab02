"""The tags of a file under `/v1`. It only adds routes (`api`).

They are the tags that S3 shows, with the same rights. Their rules lie in `dynamo.features.tags`,
below access control, which reads them.
"""
