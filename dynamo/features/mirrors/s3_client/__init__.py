"""Requests to another S3 store, and what this node learns about that store."""
