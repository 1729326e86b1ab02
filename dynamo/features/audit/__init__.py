"""The audit log: deletes, changes to access, buckets or the ring, and denied requests.

Each process logs its own requests through the `Audit` extension point. Searches query all members.

    rules             entries, queries, and merging results into pages
    wording           the words for an entry's action and client
    moves             the new name of a moved file
    filters           reads filters, also in the forms that the output has
    requests          builds the entries for a request
    visibility        what observers and the owners of buckets may see
    values            limits the size of old and new values
    recorder          buffers and writes entries
    segments          the log files and their size limit
    coverage          when a log began, and which entries are lost for good
    coverage_tracker  derives that from the kernel's state
    messages          the peer search request
    api               `GET /v1/audit`, and the same for one bucket
"""
