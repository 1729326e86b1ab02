"""The routes of the REST API, each with its method, path, query, body and reply. See `route`.

The node, `/openapi.json`, the client and the commands use these declarations. Permissions and
balancing stay with the handlers. There is one module for each area, which loads on first use.

Clients also read the replies of the previous release, so a field that is added needs a default.
"""

lazy from . import (  # noqa: F401
    access,
    apply,
    aside,
    audit,
    buckets,
    changes,
    cluster,
    copies,
    deliveries,
    disks,
    erasure_coding,
    events,
    files,
    issuers,
    key_policies,
    keys,
    locks,
    maintenance,
    merging,
    mirrors,
    node,
    problems,
    redundancy,
    ring,
    scrub,
    secret,
    settings,
    traffic,
    uploads,
    versions,
    webhooks,
    zips,
)
