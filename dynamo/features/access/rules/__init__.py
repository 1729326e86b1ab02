"""Access keys: who may do what with which bucket, and how a request proves its key.

- `signature_v4`, `signature_v2`: signatures of requests, in a header or in a link
- `entries`: how keys and rights are stored in the table that all members replicate
- `access_table`: the keys and rights that a node knows
- `bucket_rules`: the answer to "is this allowed?", from the rights and from what S3 clients set:
  `acl` (access control lists) and `bucket_policy`
- `s3_actions`, `policy_conditions`, `patterns`: the parts of a bucket policy
- `cors`, `post_policy`: what web pages and upload forms may do
"""
