"""The Python client (docs/reference/python-client.md). Commands use it too.

library, results                     `Client`, and what it returns and raises
request_headers, bucket_properties   its arguments
reads, open_file                     `stat` and `get`, and the file object of `open`
put_content                          the `data` and `length` of `put`
derived_metadata                     what an update must not carry over
calls                                the URL and the reply of a route in `dynamo.api`
node_client, attempts, node_list     retries and failover
known_members                        the members to which requests may fail over
user_files                           where the login and the known members are stored
balanced_client, balanced_nodes      the address of each file
partition_aware                      the optional routing of requests to the owners of a file
transport, response_headers          single requests through urllib3
network_errors                       why they fail
queue_wait                           the longer timeout for a busy node
download, paths, paging, versions    streaming, names and listings
upload, multipart                    the choice between one PUT and parts, and the parts
upload_source, upload_limits         what an upload reads, and how large it may be
pipe_body                            keeps the PUT of a pipe alive while that pauses
stored_copy, stored_move, deletion   copies, moves and bulk deletes
keepalive                            idempotent requests that may take minutes
node_release                         the refusal of a node whose release is not supported
login, failure                       credentials and errors
"""

# The command line starts without the library.
lazy from .failure import Failure
lazy from .library import Client
lazy from .open_file import OpenFile
lazy from .results import (
    CommonPrefix,
    ConditionFailed,
    Conflict,
    FetchedFile,
    FetchedSibling,
    FileInfo,
    FileStat,
    FileVersion,
    NotFound,
    PutResult,
)

__all__ = [
    "Client",
    "CommonPrefix",
    "ConditionFailed",
    "Conflict",
    "Failure",
    "FetchedFile",
    "FetchedSibling",
    "FileInfo",
    "FileStat",
    "FileVersion",
    "NotFound",
    "OpenFile",
    "PutResult",
]
