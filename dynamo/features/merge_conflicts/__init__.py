"""The operator's part in a merge: consent if two stores collide, and the choice of settings.

The kernel judges the meeting (`dynamo.kernel.model.store_meeting`), and records the settings that
differ (`dynamo.kernel.model.merge_conflicts`).

    consent          merges a store that collides
    effects          what such a merge replaces
    merge_command    `dynamo merge`
    rules            the problem of a conflict, and the settings that each choice results in
    service          applies a choice to the bucket and its grants
    command          `dynamo bucket settle`
    api              `/v1/cluster/merge` and `/v1/merge-conflicts/{bucket}`
"""
