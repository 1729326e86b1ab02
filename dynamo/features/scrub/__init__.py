"""`dynamo scrub`: verifies the cluster, a node or a bucket now, and lists each damaged file.

The command asks each member for one slice of work after the other. Members keep no state, so the
list has no limit, a scrub continues after a member restarts, and it ends with the command.

messages  the request for a slice, and its result
service   verifies a slice of this member's disk
api       the routes below `/v1/scrub`
command   the subcommand
"""
