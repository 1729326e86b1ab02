"""Access control: who a client is, and which requests it may make.

It plugs in as the gate in front of the routes (`dynamo.http.gate`), and with routes of its own.
Keys and rights are entries of the kernel's table of buckets.

    service                 builds all of this for a node
    gate                    decides for each request, by the right that stands at its route
    credentials             finds out who the client is
    permissions             the questions that handlers can ask about their client
    condition_values        the facts about a request that bucket policies compare
    key_limits              the share of connections and memory that one key may use
    keys, keys_api          keys, their rights, the admin token, and links
    policies_api            sets, checks and imports identity policies
    imported_keys           merges a key from MinIO with local changes
    access_api              `/v1/access`
    setup                   the first key and the admin token of a cluster
    openapi                 the credentials in `/openapi.json`
    rules/                  signatures, rights, ACLs and policies, without I/O
    commands/               `dynamo key`, `dynamo token` and `dynamo link`
"""
