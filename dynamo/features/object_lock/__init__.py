"""S3 Object Lock: retention periods and legal holds.

rules           when a version is protected, and how its retention may change
buckets         prevents deleting a non-empty bucket that has object lock
s3_operations   `?object-lock`, `?retention`, `?legal-hold`, and the lock headers
"""
