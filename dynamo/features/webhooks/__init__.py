"""Webhooks, which get the changes of a bucket as the events of S3."""
