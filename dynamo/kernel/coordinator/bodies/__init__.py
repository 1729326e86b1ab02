"""Streaming of file contents between clients and replicas.

`contents` selects the nodes and the cipher. `uploads` splits a body into chunks, `chunk_buffer`
collects the large ones, `chunk_maker` encrypts and hashes them, and `chunk_fan_out` replicates
them. `downloads` reads them back, and `version_leases` protects the long ones.
`readmission` brings recovered replicas back, and `leased_source` supplies the chunks of a copy.
`chunk_lists` and `parts_cache` cache the metadata that range reads need.
"""
