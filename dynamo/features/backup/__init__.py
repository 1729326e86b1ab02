"""Online backup and restore of a whole cluster (docs/internals/features/backup.md).

The CLI does the work and owns the backup directory. Nodes keep no session state.

    api              the routes that the CLI calls
    catalog          exports and restores buckets, access keys and permissions
    export, ingest   export and restore records and their content; `content_comparison` checks
                     the repair of a locked version
    monitoring       metrics on the last backup; `status_line` prints its age
    permissions/     keeps revoked access from being restored
    rules/           formats, encryption, retention and restore logic
    engine/          creates, restores, checks and prunes snapshots
    commands/        `dynamo backup`
"""
