"""S3 lifecycle rules, which expire files, noncurrent versions and incomplete multipart uploads.

rules           the stored form of rules, and their evaluation
task            the background scan for expired data on this node
cursors         the stored progress of that scan
expiry          confirms an expiration with a read quorum, and deletes
retained_parts  frees the parts that this node has kept for an object that will not arrive
s3_operations   `?lifecycle`, and the expiration headers
aws_format      the XML and JSON forms of rules
settings        `expiry` and `old_versions` in the REST bucket settings
"""
