"""Mirrors: continuous copies of buckets in other S3 stores (docs/internals/mirrors.md)."""
