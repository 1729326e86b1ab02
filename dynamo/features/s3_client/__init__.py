"""The client for other S3 stores, which mirrors and migrations share.

It does no I/O. A mirror sends its requests with treq, and `dynamo migrate` from threads.

    requests          encodes a request, and decides when to send it again in another form
    signing           SigV4, with the store's region and clock
    responses         parses errors and ETags
    listing           the queries and pages of listings
    header_encoding   non-ASCII header values
"""
