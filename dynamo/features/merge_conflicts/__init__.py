"""The operator's part in a merge: consent if two stores collide, and the choice of settings.

The kernel judges the meeting (`dynamo.kernel.model.merging.store_meeting`), and records the
settings that differ (`dynamo.kernel.model.merging.merge_conflicts`).

    consent          merges a store that collides
    effects          what such a merge replaces
    rules            the problem of a conflict, and the settings that each choice results in
    service          applies a choice to the bucket and its grants
    api              `/v1/cluster/merge` and `/v1/merge-conflicts/{bucket}`
"""
