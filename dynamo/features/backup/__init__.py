"""Backups: all of a running cluster in a folder, and back (docs/internals/features/backup.md).

The command does the work and holds the folder. The nodes keep no session for it.

    api            the routes that the command calls
    catalog        buckets, keys and rights, out of the cluster and into it
    monitoring     the time of the last backup, and its metrics; `status_line` prints it
    export         records and their contents, out of the cluster
    ingest         the same, into it
    permissions/   revocations, and the permissions that a restore gives
    rules/         what is saved and sent, the format of the folder, and what a restore may change
    engine/        creates, restores, checks and prunes snapshots
    commands/      `dynamo backup`
"""
