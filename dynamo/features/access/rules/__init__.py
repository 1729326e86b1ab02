"""Access keys: who may do what with which bucket, and how a request proves its key.

- `signature_v4`, `signature_v2`: signatures of requests, in a header or in a link
- `entries`: how keys and rights are stored in the table that all members replicate
- `access_table`: the keys and rights that a node knows
- `decision`: authorizes a request from the grants and the following
- `bucket_rules`, `acl`, `bucket_policy`: the access settings of a bucket, and the policy engine
- `identity_policy`, `minio_rules`: the policy of a key, and MinIO's reading of an imported one
- `s3_actions`, `policy_conditions`, `patterns`: the parts of a bucket policy
- `cors`, `post_policy`: what web pages and upload forms may do
"""
