"""The bodies of files on their way between clients and members.

`contents` chooses the nodes and the cipher. `uploads` cuts a body into chunks, which
`chunk_maker` encrypts and names, and `chunk_fan_out` sends to the replicas. `downloads` fetches
them again. For a range of a large file, `chunk_lists` finds their names, and `parts_cache` the
parts that were encrypted.
"""
