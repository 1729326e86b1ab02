"""Authentication and authorization logic, without I/O.

- `signature_v4`, `signature_v2`: request signatures and presigned URLs
- `entries`: the stored format of keys and grants
- `access_table`: the in-memory index of keys and grants
- `operation`: what a route asks to have authorized
- `decision`: combines grants, policies and ACLs into a decision
- `reach`: the folders of a client, and whether it may create buckets, for the console
- `effective_access`, `extreme_cases`: all that a client may do in a bucket
- `key_classes`: groups the keys for which that is the same
- `activities`, `access_summary`, `anonymous_access`: the words and labels for that
- `bucket_rules`, `acl`: a bucket's access settings
- `bucket_policy`, `statements`, `policy_review`: parse policies, evaluate them, and find mistakes
- `mistyped_names`: finds what makes a resource or a prefix miss its files
- `caching`: finds the anonymous operations that a policy limits by address, header or time
- `named_uploaders`: finds the keys that may upload only because a bucket policy names them
- `old_formats`: finds stored statements whose meaning has been corrected
- `identity_policy`, `minio_rules`: key policies, and MinIO's semantics for imported ones
- `people`: the person behind a session, and the condition keys for their claims
- `token_groups`: what a statement means if a token lists only some of a person's groups
- `claim_review`: finds claim keys that do not fit the issuers and trust rules
- `action_names`: the names that routes and refusals use for actions
- `missing_permission`: the narrowest grant or statement that would allow a refused operation
- `session_limits`: what temporary credentials may not do
- `s3_actions`, `policy_conditions`, `patterns`: the elements of a policy
- `condition_keys`, `condition_values`: the condition keys, and their values for an operation
- `cors`, `post_policy`: CORS rules, and POST policies for browser uploads
"""
