"""Who uses what: requests, errors and bytes by access key and by bucket.

Each process counts in memory the requests that it serves, through the HTTP server's `UsageCounter`
hook. `/metrics` has its totals, and `GET /v1/usage` adds up the last minutes of all members.

    rules      the counters, the bound on their labels, and the ranking
    meter      finds the key and the bucket of a request, and counts it
    messages   the peer request for a member's counts
    api        `GET /v1/usage`
"""
