"""Stores the copy of another S3 store (docs/internals/features/migration.md).

`dynamo.cli.migrate` reads the source. Nodes store what it sends, as for a restore, and
`dynamo.kernel.coordinator.migration_guard` keeps all other writers out meanwhile.

    api        the routes that the command calls
    buckets    begins, finishes and abandons the migration of a bucket
    settings   converts the source's bucket settings
    files      stores, updates and removes the copied versions
    uploads    stores a large file in segments
    content    checks and encrypts the content of a request
    keys       compares the source's access keys with the cluster's
    problems   reports the unfinished migrations
    rules/     formats, and the conversion of the source's listings and policies
"""
