"""The operations on files that `/v1` shares with S3, whose services they call.

uploads_api        multipart uploads, and the limits by which clients choose them
streams            a PUT of unknown length, which can continue as a multipart upload
copies_api         copies and moves, with `copies` and `moves`
restored_metadata  carries tags, locks and the ACL over to a new version of the same file
versions_api       deletes one version or sibling
permissions        prepares the checks that a handler makes itself
slow_responses     keeps the connection alive during a completion, copy or move
"""
