"""Object lock: versions that nobody may delete before a date, or while a legal hold is on.

rules           when a version is protected, and how a retention may change
buckets         the coordinator's `DeletionCheck`: such a bucket goes only when it is empty
s3_operations   `?object-lock`, `?retention`, `?legal-hold`, and the `LockHooks` of S3
"""
