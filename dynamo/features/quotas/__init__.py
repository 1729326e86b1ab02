"""Quotas: a bucket with the property `max_bytes` takes no files beyond that size.

`service.Quotas` is the coordinator's `QuotaCheck`. The kernel counts the bytes
(`dynamo.kernel.coordinator.buckets.bucket_totals`).
"""
