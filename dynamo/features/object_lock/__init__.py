"""S3 Object Lock: retention periods and legal holds.

rules           when a version is protected, and how its retention may change
buckets         applies the default retention, and prevents deleting a non-empty bucket
years           calendar years
periods         parses and formats retention periods
service         reads and changes the locks of a version, with their permission checks
api             `/v1` routes for those locks
s3_operations   `?object-lock`, `?retention`, `?legal-hold`, and the lock headers
"""
