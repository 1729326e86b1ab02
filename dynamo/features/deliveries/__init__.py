"""At-least-once delivery of a bucket's change feed to webhooks and mirrors.

Both plug in as a `TargetKind` (`interfaces`).

    service                 assigns deliveries to members, and collects their status (`messages`)
    worker                  reads the feed, sends changes, and checkpoints its `progress`
    rules/backlog           retry queues and backoff
    rules/delete_order      holds a mirror's deletes until earlier writes are delivered
    rules/waiting_deletes   describes those deletes
    rules/problems          health checks common to all targets
    http_client/            outbound HTTP with limits, TLS and proxies
    api                     REST routes and metrics
"""
