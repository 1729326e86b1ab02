"""Changes the cluster's secret while all nodes run.

The change is an entry of the table of buckets, which each member follows. It calls
`Kernel.use_secrets`, and is a `ProblemSource`.
docs/internals/features/secret-rotation.md says why it is safe.

    rules      the steps, and the secrets that a member has in each
    messages   the query for a member's progress, and the delivery of a secret
    member     the secrets of this member: on its disk, and in use
    service    begins a change, and leads it from step to step
    api        `/v1/secret`
    command    `dynamo secret`
"""
