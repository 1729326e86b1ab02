"""Names and layouts that features store, and that the kernel has to read.

Every node must merge, count and purge such data alike, whichever features it runs. So the formats
are here, and the rules for their use are with the features. None of them may change.

    versions      keys and ids of old versions, delete markers, and the documents that ask for them
    merge_attributes  notes of a version that decide a merge, such as locks
    proposals     conditional writes that are not decided yet
    fragments     the part of a coded file that one member keeps
    metadata      the kinds of names in the metadata of a version
    authors       who has made a version
    encryption    the document of a bucket that encrypts its files
    parts         the list of the parts in which a file was uploaded
    upload_names  keys of uploads that are not complete
    deliveries    keys of the progress of webhooks and mirrors
    entries       names in the table of buckets that are no buckets
    last_backup   the entry with the time of the last complete backup
"""
