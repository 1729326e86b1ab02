"""The audit log: who has deleted files, who has changed access, buckets or the ring, and who was
refused.

Each process records what it was asked itself, through the server's seam `Audit`. A search asks all.

    rules      an entry, a search, and how the findings of all members become one page
    requests   the entries for a request
    recorder   takes entries, and has them written
    segments   the files of the log, within their limit of room
    messages   the question to a member
    api        `GET /v1/audit`
    command    `dynamo audit`
"""
