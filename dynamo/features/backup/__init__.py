"""Backups: all of a running cluster in a folder, and back (docs/internals/features/backup.md).

The command does the work and holds the folder. The nodes only answer it, and remember nothing.

    api            the routes that the command calls
    catalog        buckets, keys and rights, out of the cluster and into it
    reading        records and their contents, out of the cluster
    writing        the same, into it
    rules/         what is saved and sent, the format of the folder, and what a restore may change
    verbs/         `dynamo backup`
"""
