"""The rules of buckets with versioning, without I/O."""
