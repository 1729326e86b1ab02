"""Reports and settles the settings in which a bucket differed between two merged clusters.

The merge records them (`dynamo.kernel.model.merge_conflicts`).

    rules            the problem, and the settings that each choice results in
    service          applies a choice to the bucket and its grants
    api, command     `/v1/merge-conflicts/{bucket}` and `dynamo bucket settle`
"""
