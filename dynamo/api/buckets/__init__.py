"""The routes below `/v1/buckets/{bucket}` for old versions and for settings."""
