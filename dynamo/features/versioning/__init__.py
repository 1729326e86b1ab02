"""Object versioning.

`service.VersionedFiles` implements the coordinator's `Files` extension point. The kernel defines
the record keys of versions (`dynamo.kernel.model.formats.versions`).

    rules/           version ordering, also against imports; old versions; history for restores
    service          writes, reads and lists current versions
    current_versions reduces a scan to the current version of each file
    reader           finds the newest version, and those written by earlier attempts
    listing          paginated listings of all versions
    version_changes  metadata updates and permanent deletion; a client's is in `version_deletion`
    intact_successors checks that an old version may be erased
    sibling_deletion deletes one sibling, and keeps the others
    old_formats      lists backdated versions in the order of their writes
    api              the REST routes
    counter          file and byte counts, with `version_counts`, `deleted_runs`, `restored_bytes`
"""
