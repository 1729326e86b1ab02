"""Rejects the parts of a request that its operation would otherwise ignore.

The checks run before the handlers, so a new operation or document is strict by default.

    headers      request headers, also those in presigned URLs and upload forms
    parameters   query parameters
    documents    the elements of XML bodies
"""
