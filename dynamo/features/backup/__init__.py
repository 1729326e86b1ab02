"""The node's part of online backup and restore (docs/internals/features/backup.md).

`dynamo.cli.backup` does the work, and `dynamo.features.record_transfer` moves the files.

    api              the routes that the command calls
    catalog          exports and restores buckets, access keys and permissions
    monitoring       metrics on the last backup
    permissions/     reads and changes the permissions
    rules/           formats and restore logic
"""
