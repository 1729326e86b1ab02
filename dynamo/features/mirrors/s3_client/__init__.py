"""Writes to a mirror's S3 target through `dynamo.features.s3_client`, and detects its quirks."""
