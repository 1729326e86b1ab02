"""Webhooks, which get the changes of a bucket as the events of S3.

They are a `TargetKind` of `dynamo.features.deliveries`.

    rules/notification        the rules of a bucket, and the names of events
    rules/s3_events           the JSON that a receiver gets
    rules/concurrency_limit   how many requests it gets at once
    rules/problems            what `dynamo status` advises
    registry                  the webhooks that an operator has allowed
    service                   signs and posts
    s3_operations             `?notification`, and the `EventHooks` of S3
    webhooks_api              `/v1/webhooks`, for the admin
    rules_api                 the rules of a bucket below `/v1`
    command                   `dynamo webhook`
"""
