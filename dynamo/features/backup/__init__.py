"""Online backup and restore of a whole cluster (docs/internals/features/backup.md).

The CLI does the work and owns the backup directory. `dynamo.features.record_transfer` moves
the files.

    api              the routes that the CLI calls
    catalog          exports and restores buckets, access keys and permissions
    monitoring       metrics on the last backup; `status_line` prints its age
    permissions/     keeps revoked access from being restored
    rules/           formats, encryption, retention and restore logic
    engine/          creates, restores, checks and prunes snapshots
    commands/        `dynamo backup`
"""
