"""A folder, or some of its files, as one zip file that is made while the client reads it.

It sits above the coordinator, and only adds routes.

    rules/records  the bytes of the zip format
    rules/paths    names that are safe to unpack
    spooled_bytes  keeps on disk what belongs at the end of the zip file
    service        finds and reads the files
    api            the routes

docs/internals/features/console.md explains the design.
"""
