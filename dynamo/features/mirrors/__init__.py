"""Mirrors: continuous copies of buckets in other S3 stores (docs/internals/features/mirrors.md)."""
