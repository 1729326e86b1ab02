"""Change feed logic that needs no I/O (docs/internals/features/feed.md)."""
