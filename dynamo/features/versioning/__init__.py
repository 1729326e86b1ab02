"""Versioning: buckets that keep every version of a file.

`service.VersionedFiles` is the coordinator's `Files` for such buckets. The keys of versions are a
format of the kernel (`dynamo.kernel.model.formats.versions`).

    rules/           the order of versions, and what each notes of those before it
    service          writing, reading and listing the current files
    reader           scanning a file for its newest version, and for those of earlier tries
    listing          pages of all versions
    version_changes  changing the notes of a version, and deleting it for good
    api, verb        the routes under /v1, and `dynamo versions`
    counter          the storage's `FileCounter`, with `version_counts` and `restored_bytes`
"""
