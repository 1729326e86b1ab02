"""Deliveries send the change feed of a bucket to a target outside the cluster, at least once.

Webhooks and mirrors plug in as a `TargetKind` (`interfaces`). Deliveries themselves hand in a peer
message, routes, problems and metrics.

    service         which member runs which delivery, and the state of all (`messages`)
    worker          runs one: reads the feed, sends, and stores its `progress`
    rules/backlog   when a change is tried again
    rules/problems  the problems that all kinds of targets can have
    http_client/    treq with limits, TLS and proxies. It never calls a port of the cluster
    api             the routes and the metrics
    status_table    the table of `dynamo status`
"""
