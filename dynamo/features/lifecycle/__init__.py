"""Lifecycle rules, which delete files, old versions and unfinished uploads when they are due.

rules           the stored form of a rule, and when something is due
task            the background task that finds what is due on this node's disk
expiry          asks the owners, and deletes
s3_operations   `?lifecycle`, and the `ExpiryHooks` of S3
settings        `expiry` and `old_versions` in the settings of a bucket
"""
