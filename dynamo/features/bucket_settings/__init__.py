"""Bucket settings and quotas, through the extension points `SettingsReview` and `QuotaCheck`.

rules/          validation, warnings and values of a change
review          applies these rules to every change by a client
permissions     who may read and change each field
api             `/v1/buckets/{bucket}/settings`
quotas, usage   enforce quotas
"""
