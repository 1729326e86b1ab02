"""`dynamo scrub`: verifies the cluster, a node or a bucket on demand and lists damaged files.

The command pages through each member's disk in slices of about a second. Members keep no state, so
a scrub survives their restarts and ends with the command.

    messages  the peer request for a slice, and its reply
    service   verifies a slice of this member's disk
    api       the routes below `/v1/scrub`
"""
