"""The REST API for buckets and files: the forms, and `/v1`."""
