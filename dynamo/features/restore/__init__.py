"""Restores files or folders as they were, in a bucket with versioning. No version is destroyed.

It sits above the coordinator, and has one route.

    rules      which version a file had at some moment, and how sure that is
    service    what becomes of each file of a request
    contents   reads an old version, and writes it again
    metadata   the tags, locks and rights that the new version gets
    api, verb  the route, and `dynamo restore`
"""
