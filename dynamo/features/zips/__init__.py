"""Streams a folder or selected files as a zip archive.

    rules/records  the zip format
    rules/paths    file names that are safe to extract
    spooled_bytes  buffers the central directory on disk
    service        lists and reads the files
    api            the REST routes

See docs/internals/features/console.md for the design.
"""
