"""Authentication and authorization: access keys, grants, ACLs and policies.

The feature supplies the authorization hook that runs before each route (`dynamo.http.gate`). Keys
and grants are stored in the kernel's replicated bucket table.

    service           assembles these parts for a node
    credentials       authenticates a request
    gate              checks the permission that a route declares
    private_responses marks responses for caches and browsers
    proxies           refuses forwarded requests on a node that is open by default
    permissions       the permission checks available to handlers
    enforced_access   describes each of those checks as an operation
    authorizer        decides an operation, if need be with the file's ACL and tags
    enforcer          raises refusals, and repeats the checks before a write
    guest_writes      keeps a guest from replacing the files of other users
    refusals          says what was refused, and what would allow it
    presigning        signs a URL with a client's secret
    request_values    parses a request's connection, signature and arguments
    policy_problems   the policies that `dynamo doctor` reports
    key_limits        per-key limits on connections and memory
    keys, keys_api    manage keys, grants and the admin token
    links_api         creates presigned URLs
    bucket_cors       applies a bucket's CORS rules; `rest_cors` says where under `/v1`
    policies_api      sets, checks and imports identity policies
    imported_keys     merges a key from MinIO with local changes
    access_api        `/v1/access`
    bucket_access_api reports who can use a bucket
    anonymous_access_cache   what clients without a key may do, for the list of buckets
    claimed_keys      finds the key that a refused request has named
    setup             creates a cluster's first key and admin token
    token_delivery    sends a new admin token to all members (`messages`)
    openapi           the security schemes in `/openapi.json`
    rules/            signatures, grants, ACLs and policies, without I/O
"""
