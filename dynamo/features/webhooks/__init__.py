"""Webhooks: S3 event notifications over HTTP, as a `TargetKind` of `dynamo.features.deliveries`.

rules/notification        bucket notification rules and event names
rules/s3_events           the JSON payload
rules/concurrency_limit   adaptive concurrency per receiver
rules/problems            remedies for `dynamo status`
registry                  the configured webhooks
service                   signs and posts events
s3_operations             `?notification`, and S3's `EventHooks`
webhooks_api, rules_api   REST routes for webhooks and for bucket rules
"""
