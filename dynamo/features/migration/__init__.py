"""`dynamo migrate`: copies another S3 store (docs/internals/features/migration.md).

The command reads the source and keeps no state. Nodes store what it sends, as for a restore, and
`dynamo.kernel.coordinator.migration_guard` keeps all other writers out meanwhile.

    command    the options, and the order of a run's steps
    summary    the question before a run, and its result
    engine/    lists and reads the source, and sends the differences
    api        the routes that the command calls
    buckets    begins, finishes and abandons the migration of a bucket
    settings   converts the source's bucket settings
    files      stores, updates and removes the copied versions
    uploads    stores a large file in segments
    content    checks and encrypts the content of a request
    keys       compares the source's access keys with the cluster's
    problems   reports the unfinished migrations
    rules/     formats, the comparison of two histories, and the verification of content
"""
