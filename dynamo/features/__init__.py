"""All that a node runs beyond the kernel, one package per feature. Commands are in `dynamo.cli`.

A feature may have I/O-free logic (`rules`), a service, inter-node messages and routes.
`dynamo.node` plugs it into the kernel's extension points (docs/internals/architecture.md). Each
package's docstring has an overview of its modules.

Interfaces for clients:

    s3                  the S3 API, for the same buckets and files as `/v1`
    file_operations     multipart uploads, copies and moves under `/v1`
    console             the web console
    website             static website hosting
    zips                downloads of a folder or a selection as a zip archive

Files and buckets:

    bucket_settings     validation of a bucket's settings, and quotas
    conditional_writes  linearizable `If-Match` and `If-None-Match`, by Paxos
    versioning          object versions and delete markers
    restore             undelete and point-in-time restore in versioned buckets
    object_lock         retention periods and legal holds
    lifecycle           expiry of files, noncurrent versions and incomplete uploads
    tags                object and bucket tags

Security:

    access              access keys, grants, ACLs and policies
    identity            temporary credentials (STS) and single sign-on (OpenID Connect)
    key_usage           when each access key was last used
    audit               the audit log
    encryption          encryption at rest, of file contents and stored credentials
    secret_rotation     rotation of the cluster secret without downtime

Events and replication to other stores:

    feed                the change feed of a bucket
    deliveries          at-least-once delivery of that feed to webhooks and mirrors
    webhooks            S3 event notifications over HTTP
    s3_client           the client for other S3 stores, which migrations use too
    mirrors             asynchronous replication of a bucket to another S3 store

Hardware and capacity:

    multicore           several processes on one host, each a ring member
    disks               several disks on one host, each a ring member
    metadata_dir        the databases of all disks on an SSD
    space_usage         what holds the space of a full disk
    compaction          returns the unused space of the database to the disk
    erasure_coding      background conversion of large files from replicas to fragments

Backup and recovery:

    backup              online backup and restore of a whole cluster
    record_transfer     moves records between a command and the cluster, for both of these
    migration           copies buckets and users from MinIO or another S3 store
    snapshots           the hold under which an operator takes disk snapshots
    rebuild             automatic eviction of a node or disk that stays down
    scrub               verification of stored data on demand
    aside               listing, restoring and discarding set-aside files
    merge_conflicts     consent to the merge of two stores, and the choice of their settings

Setup, diagnosis and upgrades:

    bootstrap           the access key and buckets that the configuration file asks for
    apply               buckets and access keys from a YAML file
    shared_settings     checks that the members agree on their shared settings
    trace               live request tracing
    usage               requests, errors and bytes by access key and by bucket
    rollback            whether the cluster can return to the previous release
    old_formats         reads values in formats that are no longer written
"""
