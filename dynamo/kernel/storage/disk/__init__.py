"""Bytes on a disk: the ordered store, chunk files and group commit. Nothing here knows records."""
